"""A folder that was on a mounted share, and no longer is, is down."""

import shutil
from pathlib import Path

import pytest
from support.file_bus import file_bus
from support.waiting import until

from esb.admin.control_bus import create_control_bus
from esb.admin.monitoring.status import read_status
from esb.admin.operation.targets import probe_target
from esb.clock import SystemClock
from esb.engine.bus import Bus
from esb.engine.mounts import guard, mount_table
from esb.engine.mounts.mount_table import ROOT, has_lost_share, parse_mounts
from esb.engine.store.opening import open_store
from esb.features.page.problems import list_problems

DISK = "1 0 8:1 / / rw - ext4 /dev/sda rw\n"
NFS = "2 1 0:50 / /mnt/my\\040nas rw - nfs4 nas:/ rw\n"
AUTOMOUNT = "3 1 0:40 / /mnt/my\\040nas rw - autofs systemd-1 rw\n"
BIND = "2 1 8:1 /srv/x /mnt/my\\040nas rw - ext4 /dev/sda rw\n"


@pytest.mark.parametrize(
    ("before", "now", "is_lost"),
    [
        pytest.param(NFS, "", True, id="unmounted"),
        pytest.param(BIND, "", True, id="bind mount of the same disk"),
        pytest.param(NFS.replace("2 1", "2 3") + AUTOMOUNT, AUTOMOUNT, True, id="automount fails"),
        pytest.param(NFS, BIND, True, id="host of a container has lost it"),
        pytest.param(NFS, NFS.replace("0:50", "0:77").replace("nfs4", "cifs"), False, id="mounted anew"),
        pytest.param(BIND, BIND.replace("8:1 /srv", "9:2 /pods").replace("ext4", "xfs"), False, id="new container"),
        pytest.param(BIND.replace("/srv/x", "/mnt/my\\040nas"), "", False, id="started without systemd"),
        pytest.param("", NFS, False, id="mounted late"),
    ],
)
def test_only_the_fall_onto_the_disk_below_is_a_loss(before: str, now: str, is_lost: bool) -> None:
    folder = Path("/mnt/my nas/orders")
    mounts = [parse_mounts(DISK + text).find(folder) for text in (before, now)]
    assert has_lost_share(*mounts, own_disks=[ROOT]) == is_lost


class Share:
    """Simulates the mount at `nas` without root. `link` leads into it."""

    def __init__(self, root: Path) -> None:
        self.point = root / "nas"
        self.table = root / "mountinfo"
        self._server = root / "server"
        (self._server / "in").mkdir(parents=True)
        (root / "link").symlink_to("nas/in")
        self.mount()

    def mount(self) -> None:
        self._server.rename(self.point)  # fails if anything lies in the mount point
        self._show(f"2 1 0:50 / {self.point} rw - nfs4 nas:/ rw\n")

    def unmount(self) -> None:
        self._show("")
        self.point.rename(self._server)
        self.point.mkdir()

    def _show(self, line: str) -> None:
        self.table.with_suffix(".new").write_text(DISK + line)
        self.table.with_suffix(".new").rename(self.table)

    def content(self) -> list[str]:
        return sorted(line for path in self.point.rglob("[!.]*.txt") for line in path.read_text().split())


@pytest.fixture
def share(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Share:
    made = Share(tmp_path)
    monkeypatch.setattr(mount_table, "MOUNTINFO", made.table)
    monkeypatch.setattr(guard, "CHECK_INTERVAL_S", 0.02)
    return made


NAMED = 'name = "{source.name}"\n'
ON_SHARE = NAMED + 'file = "nas/out"'


def config(target: str = NAMED + 'file = "out"', source: str = 'file = "drop"') -> str:
    return f"""esb = 2
[defaults]
owner = "tests@example.org"
[retry.once]
transient = {{ attempts = 1, first = "5m" }}
[route.files]
from = {{ {source}, match = "*.txt", settled = "0s", every = "20ms" }}
to = ["out"]
[target.out]
retry = "once"
{target}
"""


def put(folder: Path, name: str) -> None:
    (folder / ".new").write_text(f"{name}\n")
    (folder / ".new").rename(folder / f"{name}.txt")


def reason(bus: Bus, component: str) -> str:
    health = bus.services.healths.get(component)
    return "" if health is None else health.reason


async def list_buttons(bus: Bus) -> set[str]:
    problems = list_problems(await read_status(create_control_bus(bus), {}), {})
    return {remedy["page"] for problem in problems for remedy in problem.remedies}


async def until_one_waits(bus: Bus) -> None:
    query = "SELECT 1 FROM delivery WHERE state = 'due' AND cause = 'unmounted' AND attempts = 0"

    async def waits() -> bool:
        return bool(await bus.store.read(lambda db: db.execute(query).fetchall()))

    await until(waits)
    await until(lambda: "accept it where it is now" in reason(bus, "target.out"))


@pytest.mark.slow
@pytest.mark.parametrize(
    "target",
    [
        ON_SHARE,
        NAMED + 'file = "nas"',
        NAMED + 'file = "link"',
        NAMED + "file = \"./{'nas'}/{today}\"",
        'file = "nas/out"\nname = "all.txt"\nappend = true',
    ],
)
async def test_deliveries_wait_for_their_share_over_a_restart(tmp_path: Path, share: Share, target: str) -> None:
    async with file_bus(tmp_path, config(target)) as bus:
        put(tmp_path / "drop", "a")
        await until(lambda: share.content() and not bus.store.backlog.has_waiting("out"))
        share.unmount()
        put(tmp_path / "drop", "b")
        await until_one_waits(bus)
    async with file_bus(tmp_path, config(target)) as bus:
        put(tmp_path / "drop", "c")
        await until_one_waits(bus)
        probed = await probe_target(create_control_bus(bus), {"target": "out"})
        assert probed["ok"] is False and "the share is not mounted" in probed["said"]
        share.mount()
        await until(lambda: share.content() == ["a", "b", "c"] and not reason(bus, "target.out"))


@pytest.mark.slow
async def test_a_deleted_folder_is_created_again_and_a_move_is_accepted_for_good(tmp_path: Path, share: Share) -> None:
    async with file_bus(tmp_path, config(ON_SHARE)) as bus:
        for name in "ab":
            put(tmp_path / "drop", name)
            await until(lambda: share.content() and not bus.store.backlog.has_waiting("out"))
            shutil.rmtree(share.point / "out")
        share.unmount()
        await until(lambda: reason(bus, "target.out"), "an idle target is down too")
        await bus.pauses.pause("target", "out", "maintenance")
        await bus.pauses.resume("target", "out")
        put(tmp_path / "drop", "c")
        await until_one_waits(bus)
        assert "/ui/problems/target-folder?name=out" in await list_buttons(bus)
        await bus.pauses.resume("target", "out")
        await until(lambda: share.content() == ["c"] and not reason(bus, "target.out"))
    async with file_bus(tmp_path, config(ON_SHARE)):
        put(tmp_path / "drop", "d")
        await until(lambda: share.content() == ["c", "d"])


@pytest.mark.slow
async def test_a_missing_share_is_not_a_missing_file(tmp_path: Path, share: Share) -> None:
    async with file_bus(tmp_path, config(ON_SHARE).replace('"out"', '"old"').replace("target.out", "target.old")):
        put(tmp_path / "drop", "a")
        await until(share.content)
    share.unmount()
    async with file_bus(tmp_path, config(NAMED + 'read_file = "nas"')) as bus:
        put(tmp_path / "drop", "a")
        await until_one_waits(bus)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("folder", "keys"),
    [("nas", ""), ("drop", ', done = "NAS/done"'), ("drop", ', bad = "NAS/{today}"'), ("drop", ", recursive = true")],
)
async def test_a_source_misses_its_share_after_a_restart(tmp_path: Path, share: Share, folder: str, keys: str) -> None:
    text = config(source=f'file = "{folder}"' + keys.replace("NAS", str(share.point)))
    (tmp_path / "drop").mkdir()
    (tmp_path / "drop/branch").symlink_to(share.point / "in")
    async with file_bus(tmp_path, text):
        put(tmp_path / folder, "a")
        await until((tmp_path / "out/a.txt").exists)
    share.unmount()
    async with file_bus(tmp_path, text) as bus:
        await until(lambda: "accept it where it is now" in reason(bus, "route.files"))
        assert not list(share.point.iterdir())
        assert await list_buttons(bus) == {"/ui/problems/route-folder?name=files"}
        await bus.pauses.resume("route", "files")
        put(tmp_path / folder, "b")
        await until(lambda: (tmp_path / "out/b.txt").exists() and not reason(bus, "route.files"))


@pytest.mark.slow
async def test_only_the_start_that_creates_a_store_says_so(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO", "esb.store")
    for _ in range(2):
        async with open_store(tmp_path, clock=SystemClock(), reserve=0):
            assert caplog.text.count(f"created a new store in {tmp_path}") == 1
    (tmp_path / "workers").mkdir()
    async with open_store(tmp_path / "workers/1", clock=SystemClock(), reserve=0):
        assert caplog.text.count("bring its data folder back") == 1


@pytest.mark.slow
async def test_a_group_turns_to_its_next_member(tmp_path: Path, share: Share) -> None:
    group = f'any_of = ["nas", "spare"]\n[target.nas]\n{ON_SHARE}\n[target.spare]\n{NAMED}file = "spare"'
    async with file_bus(tmp_path, config(group).replace('retry = "once"', "")) as bus:
        put(tmp_path / "drop", "a")
        await until(lambda: share.content() and not bus.store.backlog.has_waiting("out"))
        share.unmount()
        put(tmp_path / "drop", "b")
        await until((tmp_path / "spare/b.txt").exists)
