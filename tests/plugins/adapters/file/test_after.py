"""The source `file` leaves or deletes the files that it has read."""

import os
from pathlib import Path
from unittest.mock import Mock

import pytest
from esb_plugins.adapters.file.left_files import ReadOnlyFolder
from esb_plugins.adapters.file.source import SOURCE
from esb_plugins.adapters.remote_files.session import InUse
from esb_plugins.adapters.remote_files.source import RemoteSource
from support.file_bus import file_bus
from support.plugin_context import FakeAccept, FakeServices, make_context, options_of
from support.remote_folders import tree
from support.small_configs import HEAD
from support.waiting import until, until_called

from esb import Unavailable
from esb.plugin.mounts import Mounts


def config_with(options: str) -> str:
    return f"""{HEAD}
[target.out]
file = "out"
[route.files]
from = {{ file = "drop", every = "20ms", {options} }}
do = [{{ read = "json" }}]
to = ["out"]
"""


def drop(root: Path, files: dict[str, bytes]) -> None:
    for name, content in files.items():
        (root / "drop" / name).parent.mkdir(parents=True, exist_ok=True)
        (root / "part").write_bytes(content)
        (root / "part").rename(root / "drop" / name)


def delivered(root: Path) -> list[bytes]:
    return sorted(path.read_bytes() for path in root.glob("out/[!.]*"))


async def test_a_left_file_is_read_once_for_each_version_and_its_folder_is_not_changed(tmp_path: Path) -> None:
    text = config_with('after = "leave", settled = "0s", recursive = true')
    root = tmp_path / "first"
    drop(root, {"a": b"[1]", "DE/b": b"[2]", "broken": b"{", "done/old": b"[0]"})
    before = {path: path.stat().st_ctime_ns for path in root.glob("drop/**/")}
    async with file_bus(root, text):
        await until(lambda: delivered(root) == [b"[1]", b"[2]"])
    assert {path: path.stat().st_ctime_ns for path in root.glob("drop/**/")} == before
    root = root.rename(tmp_path / "moved")
    async with file_bus(root, text) as bus:
        drop(root, {"a": b"[3, 4]"})
        await until(lambda: b"[3, 4]" in delivered(root))
        await until_called(RemoteSource, "_poll", 3)
        states = await bus.store.query(lambda db: [state for (state,) in db.execute("SELECT state FROM message")])
    assert len(states) == 4
    assert states.count("quarantined") == 1


async def test_a_left_file_that_changes_while_it_is_read_is_not_taken(tmp_path: Path) -> None:
    async def touch(chunk: bytes) -> None:
        os.utime(tmp_path / "a", (1, 1))

    (tmp_path / "a").write_bytes(b"1")
    folder = ReadOnlyFolder(str(tmp_path), lambda path: False, Mock(), make_context(FakeServices()))
    await folder.entries(folder.home, bool)
    with pytest.raises(InUse):
        await folder.download(str(tmp_path / "a"), touch)


async def test_a_stored_file_is_deleted_also_after_a_restart_unless_it_has_grown(tmp_path: Path) -> None:
    drop(
        tmp_path, {"a": b"[1]", "broken": b"{", f"work/{'0' * 32}-3.whole": b"[2]", f"work/{'1' * 32}-1.grown": b"[3]"}
    )
    async with file_bus(tmp_path, config_with('after = "delete", settled = "0s"')):
        await until(lambda: delivered(tmp_path) and not any(tmp_path.glob("drop/work/*")))
    assert delivered(tmp_path) == [b"[1]"]
    assert set(tree(tmp_path / "drop")) == {"bad/broken", "bad/broken.reason.txt", "bad/grown", "bad/grown.reason.txt"}


async def test_files_that_wait_to_be_deleted_are_finished_after_a_change_to_move(tmp_path: Path) -> None:
    drop(tmp_path, {"a": b"[1]", f"work/{'0' * 32}-3.whole": b"[2]", f"work/{'1' * 32}-1.grown": b"[3]"})
    async with file_bus(tmp_path, config_with('settled = "0s"')):
        await until(lambda: delivered(tmp_path) and not any(tmp_path.glob("drop/work/*")))
    assert set(tree(tmp_path / "drop")) == {"done/a", "bad/grown", "bad/grown.reason.txt"}


async def test_left_files_are_remembered_while_their_subfolder_has_gone_with_its_share(tmp_path: Path) -> None:
    share = tmp_path / "drop/DE"

    class OneShare(Mounts):
        def list_below(self, folder: Path) -> list[Path]:
            return [share] if folder in share.parents else []

        def require(self, folder: Path) -> None:
            if folder == share and not share.exists():
                raise Unavailable("the share is not mounted")

    drop(tmp_path, {"a": b"1\n", "DE/b": b"2\n"})
    options = options_of(SOURCE, folder=str(share.parent), after="leave", settled="0s", recursive=True)
    accept = FakeAccept()
    async with SOURCE.open(options, make_context(FakeServices(), mounts=OneShare())) as source:
        await source._poll_and_report(accept)
        for lost in (share.parent, share):
            away = lost.rename(tmp_path / "away")
            await source._poll_and_report(accept)
            away.rename(lost)
            await source._poll_and_report(accept)
    assert [item.body for item in accept.taken] == [b"1\n", b"2\n"]
