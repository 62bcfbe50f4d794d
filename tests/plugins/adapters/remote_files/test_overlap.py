"""Several files at a time give the results of one at a time, also on servers that allow only one."""

import asyncio
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import asyncssh
import pytest
from esb_plugins.adapters.remote_files import batch, components, options
from esb_plugins.adapters.remote_files.ftp import FtpSession
from esb_plugins.adapters.remote_files.sftp import SftpSession
from support.file_sources import source_folder
from support.plugin_context import FakeServices, make_context, options_of
from support.remote_folders import COMPONENTS, delivery_of, tree
from support.scripted_file_servers import Polled, opened_at, sftp_server

from esb import DeliveryError, Invalid, Unauthorized, Unavailable
from esb.clock import SystemClock

pytestmark = pytest.mark.slow

FILES = {f"f{number:02}": b"%d\n" % number for number in range(20)}
DONE = {f"done/{name}": content for name, content in FILES.items()}


class Clock(SystemClock):
    seconds = 1_800_000_000.0

    def now(self) -> float:
        return self.seconds


def put(folder: Path, files: dict[str, bytes]) -> None:
    """Writes files whose times follow their order."""
    for number, (name, content) in enumerate(files.items()):
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(content)
        os.utime(folder / name, (1e9 + number, 1e9 + number))


def name_of(path: bytes) -> str:
    """The name that the sender gave a file."""
    return Path(os.fsdecode(path)).name.partition(".esb-")[0]


def counting() -> Any:
    """A server that counts its logins, and the most files that one of them has had open."""

    class Counting(asyncssh.SFTPServer):
        logins = 0
        most_open = 0
        open_files = 0

        def __init__(self, *given: Any, **named: Any) -> None:
            super().__init__(*given, **named)
            Counting.logins += 1

        def open(self, *given: Any) -> Any:
            file = super().open(*given)
            self.open_files += 1
            Counting.most_open = max(Counting.most_open, self.open_files)
            return file

        def close(self, file: Any) -> None:
            self.open_files -= 1
            super().close(file)

    return Counting


async def upload(target: Any, files: dict[str, bytes]) -> list[Any]:
    deliveries = [delivery_of(name, content, name) for name, content in files.items()]
    results = await asyncio.gather(*map(target.deliver, deliveries), return_exceptions=True)
    return [delivery for delivery, result in zip(deliveries, results, strict=True) if isinstance(result, Exception)]


async def test_a_source_fetches_sixteen_files_at_a_time_with_one_login(tmp_path: Path) -> None:
    kind = counting()
    put(tmp_path, FILES)
    async with sftp_server(tmp_path, kind) as server, Polled().reading(server) as got:
        assert await got.poll() == "up"
    assert (got.bodies, tree(tmp_path)) == (list(FILES.values()), DONE)
    assert (kind.logins, kind.most_open) == (1, 16)


@pytest.mark.parametrize(("given", "logins"), [({}, 2), ({"connections": 1}, 1)])
async def test_uploads_share_the_logins_of_their_target_and_each_marker_follows_its_file(
    tmp_path: Path, given: dict[str, Any], logins: int
) -> None:
    class Watching(counting()):
        def open(self, path: bytes, *rest: Any) -> Any:
            if path.endswith(b".ok") and not (tmp_path / name_of(path).removesuffix(".ok")).exists():
                raise asyncssh.SFTPNoSuchFile("the marker is too early")
            return super().open(path, *rest)

    async with (
        sftp_server(tmp_path, Watching) as server,
        opened_at("target", server, trigger="NAME.ok", **given) as target,
    ):
        assert await upload(target, FILES) == []
    assert tree(tmp_path) == FILES | {f"{name}.ok": b"" for name in FILES}
    assert Watching.logins <= logins
    assert Watching.most_open > 4


async def test_large_files_do_not_share_a_session(tmp_path: Path) -> None:
    kind = counting()
    files = dict.fromkeys("abc", b"\n" * 600_000)
    async with sftp_server(tmp_path, kind) as server:
        async with opened_at("target", server, connections=1) as target:
            assert await upload(target, files) == []
        async with Polled().reading(server) as got:
            assert await got.poll() == "up"
    assert (got.bodies, kind.most_open) == (list(files.values()), 1)


@pytest.mark.parametrize(
    "given", [{"order": "mtime"}, {}, {"after": "delete"}, {"after": "leave"}, {"trigger": "NAME.ok"}], ids=str
)
async def test_several_files_at_a_time_give_the_result_of_one_at_a_time(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, given: dict[str, Any]
) -> None:
    class Unreadable(asyncssh.SFTPServer):
        def open(self, path: bytes, *rest: Any) -> Any:
            if name_of(path) in ("c", "e"):
                raise asyncssh.SFTPPermissionDenied("denied")
            return super().open(path, *rest)

    async def run(folder: Path) -> list[Any]:
        files = {name: f"{name}\n".encode() for name in "abcdefgh"} | {"f": b"1,2", "done/a": b"older"}
        put(folder, files | {f"{name}.ok": b"" for name in "abcdefg" if "trigger" in given})
        clock = Clock()
        seen = []
        got = Polled([None, Invalid("no order")] if given.get("after") != "leave" else [])
        async with sftp_server(folder, Unreadable) as server, got.reading(server, clock, settled="10s", **given):
            for seconds in (11, 11, 400, 400, 0):
                health = (await got.poll()).partition(".esb-")
                left = sorted((name.partition(".esb-")[:2], content) for name, content in tree(folder).items())
                seen.append((health[0], health[2][16:], got.bodies, left))
                clock.seconds += seconds
        return seen

    monkeypatch.setattr(batch, "MAX_BATCH_FILES", 4)  # with a strict order, the first batch has no overlap
    together = await run(tmp_path / "together")
    for module in ("source", "fetcher", "handover", "disposal"):
        monkeypatch.setattr(f"esb_plugins.adapters.remote_files.{module}.count_files_at_once", lambda _: 1)
    assert together == await run(tmp_path / "singly")
    assert (b"g\n" in together[1][2]) == ("order" not in given), "an unfinished file holds up newer ones only by order"
    assert {b"1,2", b"g\n"} <= set(together[-1][2])


async def test_files_that_may_get_one_name_in_done_do_not_replace_each_other(tmp_path: Path) -> None:
    class Replacing(asyncssh.SFTPServer):
        def rename(self, old: bytes, new: bytes) -> None:
            self.posix_rename(old, new)

    files = {name: name.encode() for name in ("done/a.csv", "a.csv", "a-2.csv", "a-3.csv", "a-2-2.csv")}
    put(tmp_path, files)
    async with sftp_server(tmp_path, Replacing) as server, Polled().reading(server) as got:
        assert await got.poll() == "up"
    assert sorted(tree(tmp_path / "done").values()) == sorted(files.values())


@contextmanager
def breaking_once(kind: Any, name: str, after: str) -> Iterator[None]:
    """Lets the first download of a file break off, when that of a later file has ended."""
    download = kind.download
    has_passed = asyncio.Event()
    breaks = [ConnectionResetError("cut")]

    async def break_or_download(session: Any, path: str, sink: Any) -> None:
        if name_of(os.fsencode(path)) == name and breaks:
            await has_passed.wait()
            raise breaks.pop()
        await download(session, path, sink)
        if name_of(os.fsencode(path)) == after:
            has_passed.set()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(kind, "download", break_or_download)
        yield


@pytest.mark.soak(ci_step=1)
@pytest.mark.parametrize("is_read_once", [True, False])
async def test_a_broken_download_loses_no_later_file_and_is_overtaken_only_by_one_that_is_gone(
    tmp_path: Path, is_read_once: bool
) -> None:
    class Mailbox(asyncssh.SFTPServer):
        def close(self, file: Any) -> None:
            super().close(file)
            if is_read_once:
                Path(os.fsdecode(file.name)).unlink()

    put(tmp_path, FILES)
    async with sftp_server(tmp_path, Mailbox) as server, Polled().reading(server, after="leave") as got:
        with breaking_once(SftpSession, "f02", after="f19"):
            assert "the download of /f02 failed" in await got.poll()
            assert len(got.bodies) == (19 if is_read_once else 2)
            assert await got.poll() == "up"
    bodies = list(FILES.values())
    assert got.bodies == ([*bodies[:2], *bodies[3:], bodies[2]] if is_read_once else bodies)


@pytest.mark.parametrize("order", ["mtime", "filename"])
@pytest.mark.parametrize("is_read_once", [True, False])
async def test_with_a_strict_order_no_file_overtakes_a_download_that_an_outage_has_broken(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, order: str, is_read_once: bool
) -> None:
    class Mailbox(counting()):
        def close(self, file: Any) -> None:
            super().close(file)
            if is_read_once:
                Path(os.fsdecode(file.name)).unlink()

    download = SftpSession.download
    is_down = False

    async def download_until_outage(session: SftpSession, path: str, sink: Any) -> None:
        nonlocal is_down
        if is_down:
            raise ConnectionResetError("down")
        if name_of(os.fsencode(path)) != "f05":
            await download(session, path, sink)
            return
        for _ in range(10):  # round trips, in which the downloads beside this one end
            await session.size(path)
        is_down = True
        raise ConnectionResetError("cut")

    monkeypatch.setattr(batch, "MAX_BATCH_FILES", 4)
    put(tmp_path, FILES)
    async with sftp_server(tmp_path, Mailbox) as server, Polled().reading(server, after="leave", order=order) as got:
        with monkeypatch.context() as outage:
            outage.setattr(SftpSession, "download", download_until_outage)
            assert "the download of /f05 failed" in await got.poll()
        assert (Mailbox.most_open == 1) is is_read_once
        assert await got.poll() == "up"
    assert got.bodies == list(FILES.values())


async def test_files_that_were_read_are_stored_when_the_connection_ends_at_their_closing(tmp_path: Path) -> None:
    class Mailbox(asyncssh.SFTPServer):
        def close(self, file: Any) -> None:
            super().close(file)
            Path(os.fsdecode(file.name)).unlink()
            self.connection.abort()

    put(tmp_path, {"a": b"a\n"})
    async with sftp_server(tmp_path, Mailbox) as server, Polled().reading(server, after="leave") as got:
        await got.poll()
    assert got.bodies == [b"a\n"]


def limited(fault: str) -> Any:
    """A server that fails as users have reported, if a session has an open file and asks for more."""

    class Limited(counting()):
        def refuse(self, *faults: str) -> None:
            if self.open_files >= (3 if fault == "few handles" else 1) and fault in faults:
                if fault == "disconnects":
                    self.connection.abort()
                raise (asyncssh.SFTPPermissionDenied if fault == "one transfer" else asyncssh.SFTPFailure)(fault)

        def open(self, *given: Any) -> Any:
            self.refuse("one transfer", "few handles", "nothing beside a transfer", "disconnects")
            return super().open(*given)

        def lstat(self, path: bytes) -> Any:
            self.refuse("nothing beside a transfer")
            return super().lstat(path)

        def rename(self, old: bytes, new: bytes) -> None:
            self.refuse("nothing beside a transfer")
            super().rename(old, new)

        def close(self, file: Any) -> None:
            super().close(file)
            self.refuse("invalid handle")

    return Limited


FAULTS = {
    "one transfer": 1,  # rclone 9072, asyncssh 281
    "few handles": 1,  # wolfSSH 1135, sling-cli 654, ssh2 630
    "nothing beside a transfer": 1,  # ssh2 791, SSH.NET 640
    "invalid handle": 2,  # SSH.NET 1731
    "disconnects": 2,
}
"""The attempts that a file needs."""


@pytest.mark.soak(ci_step=1)
@pytest.mark.parametrize("fault", FAULTS)
async def test_a_server_that_limits_open_files_gives_and_gets_all_files(tmp_path: Path, fault: str) -> None:
    async with sftp_server(tmp_path, limited(fault)) as server:
        async with opened_at("target", server) as target:
            failed = await upload(target, FILES)
            assert bool(failed) == (FAULTS[fault] > 1)
            assert await upload(target, {item.id: item.content for item in failed}) == []
        assert tree(tmp_path) == FILES
        async with Polled().reading(server) as got:
            healths = [await got.poll() for _ in range(FAULTS[fault])]
    assert (healths[-1], tree(tmp_path)) == ("up", DONE)
    assert (sorted(got.bodies, key=int) if fault == "invalid handle" else got.bodies) == list(FILES.values())


async def test_a_cancelled_upload_does_not_end_the_others_on_its_session(tmp_path: Path) -> None:
    deliveries = [delivery_of(name, name.encode(), name) for name in "abc"]

    class Cancelling(asyncssh.SFTPServer):
        def write(self, file: Any, offset: int, content: bytes) -> Any:
            tasks[0].cancel()
            return super().write(file, offset, content)

    async with sftp_server(tmp_path, Cancelling) as server, opened_at("target", server, connections=1) as target:
        tasks = [asyncio.create_task(target.deliver(delivery)) for delivery in deliveries]
        await asyncio.wait(tasks)
    assert [task.result().note for task in tasks[1:]] == ["b", "c"]


@pytest.mark.parametrize("refusal", [Unauthorized("530 too many"), Unavailable("421 too many"), None])
async def test_an_ftp_source_tries_a_second_login_once_and_keeps_the_order_after_a_break(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, refusal: DeliveryError | None
) -> None:
    log_in = components.log_in
    logins = []

    async def log_in_once(given: options.ServerOptions, context: Any) -> Any:
        logins.append(given)
        if refusal is not None and len(logins) > 1:
            raise refusal
        return await log_in(given, context)

    monkeypatch.setattr(components, "log_in", log_in_once)
    component = COMPONENTS["source", "ftp"]
    clock = Clock()
    got = Polled()
    got.services = FakeServices(secrets={"login": components.SECRET})
    async with source_folder("ftp", tmp_path) as folder:
        for name in "abcd":
            folder.put(name, f"{name}\n".encode(), 1_700_000_000)
        given = options_of(component, settled="10s", **folder.options)
        async with component.open(given, make_context(got.services, every=0.02, clock=clock)) as got.source:
            await got.poll()
            clock.seconds += 11
            if refusal is None:
                with breaking_once(FtpSession, "b", after="c"):
                    assert "the download of /in/b failed" in await got.poll()
            assert await got.poll() == "up"
    assert got.bodies == [b"a\n", b"b\n", b"c\n", b"d\n"]
    assert refusal is None or len(logins) == 2
