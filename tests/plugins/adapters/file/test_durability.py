"""A delivery returns only when a power cut would leave its file: the content, the name, and each folder above it."""

import errno
import os
from itertools import count
from pathlib import Path

import pytest
from esb_plugins.adapters.file.durable_files import make_folder, move_file
from msgspec.structs import replace
from support.durable_targets import (
    is_delivered,
    target_with_peer,
    ways_of,
)

WRITES = {
    "new": {},
    "large": {},
    "without hard links": {},
    "replace": {"name": "a", "exists": "replace"},
    "number": {"name": "a", "exists": "number"},
    "subfolder": {"file": "out/{message.id}/day"},
    "compressed": {"compression": "gzip"},
    "trigger": {"trigger": "NAME.ok"},
    "append": {"name": "a", "append": True},
    "roll": {"name": "a", "append": True, "roll": {"rows": 1}},
}


class Disk:
    """Keeps the state of each file and folder at its last fsync. The fsync with the number `failing` fails."""

    def __init__(self, root):
        self.root = root
        self.failing = 0
        self.syncs = 0
        self.contents = {}
        self.entries = {}

    def fsync(self, descriptor):
        self.syncs += 1
        if self.syncs == self.failing:
            raise OSError(errno.EIO, "the disk fails")
        path = Path(f"/proc/self/fd/{descriptor}")
        if path.is_dir():
            self.entries[path.stat().st_ino] = {item.name: item.stat().st_ino for item in path.iterdir()}
        else:
            self.contents[path.stat().st_ino] = path.read_bytes()

    def has(self, path):
        inode = path.stat().st_ino
        has_name = self.entries.get(path.parent.stat().st_ino, {}).get(path.name) == inode
        return has_name and (path.is_dir() or path.read_bytes() in (b"", self.contents.get(inode)))

    def assert_has_output(self):
        written = [self.root / "out", *self.root.glob("out/**/[!.]*")]
        assert any(path.is_file() for path in written)
        assert [path for path in written if not self.has(path)] == []


def refuse_link(*paths, **options):
    raise OSError(errno.EPERM, "no hard links")


def open_target(disk, write, monkeypatch):
    monkeypatch.setattr(os, "fsync", disk.fsync)
    if write == "without hard links":
        monkeypatch.setattr(os, "link", refuse_link)
    return target_with_peer("file", disk.root, **{"file": "out/orders", **WRITES[write]})


def new_delivery(session, write):
    delivery = session.new_delivery()
    return replace(delivery, content=b"x" * 1_000_001, size=1_000_001) if write == "large" else delivery


@pytest.mark.parametrize("write", WRITES)
async def test_the_target_file_syncs_the_file_and_its_folders(tmp_path, monkeypatch, write):
    disk = Disk(tmp_path)
    async with open_target(disk, write, monkeypatch) as session:
        for way in ways_of(session.target) * 2:
            assert await is_delivered(session.target, way, new_delivery(session, write))
            disk.assert_has_output()


@pytest.mark.slow
@pytest.mark.parametrize("write", WRITES)
@pytest.mark.soak(ci_step=3)
async def test_the_target_file_syncs_what_an_interrupted_attempt_has_left(tmp_path, monkeypatch, write):
    """The first attempt ends at each fsync in turn, and the target is opened again as after a crash."""
    for failing in count(1):
        disk = Disk(tmp_path / str(failing))
        folder = disk.root / "out" / "orders"
        monkeypatch.setattr(os, "fsync", disk.fsync)
        make_folder(folder)
        disk.failing = disk.syncs + failing
        async with open_target(disk, write, monkeypatch) as session:
            delivery = new_delivery(session, write)
            if await is_delivered(session.target, "deliver", delivery):
                assert failing > 1
                assert disk.syncs < disk.failing
                return
        async with open_target(disk, write, monkeypatch) as session:
            await session.target.deliver(replace(delivery, attempt=2, maybe_sent=True))
            disk.assert_has_output()


async def test_the_target_file_syncs_the_journal_of_appended_lines(tmp_path, monkeypatch):
    disk = Disk(tmp_path)
    async with open_target(disk, "append", monkeypatch) as session:
        delivery = session.new_delivery()
        await session.target.deliver(delivery)
    (journal,) = tmp_path.rglob("*.journal")
    assert delivery.id.encode() in disk.contents[journal.stat().st_ino]


def test_a_file_that_is_moved_to_a_new_folder_is_on_disk(tmp_path, monkeypatch):
    disk = Disk(tmp_path)
    monkeypatch.setattr(os, "fsync", disk.fsync)
    (tmp_path / "a").touch()
    move_file(tmp_path / "a", tmp_path / "out" / "bad", "a")
    disk.assert_has_output()
