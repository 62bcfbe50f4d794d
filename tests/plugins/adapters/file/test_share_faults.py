"""A share that goes away, lies, or holds very large files: "folder missing" and never "folder empty", and nothing twice."""

import errno
import fcntl
import os
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from esb_plugins.adapters.file import claimed_files, durable_files
from support.faulty_bus import resident, small_disk
from support.file_bus import file_bus
from support.waiting import until

from esb.engine.bus import Bus
from esb.engine.store.outbox.accounting import check_accounting_now

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.out]
file = "out"
name = "{message.id}"
[route.files]
from = { file = "drop", match = "*.xml", settled = "50ms", every = "20ms", done = "drop/done", bad = "drop/bad" }
to = ["out"]
"""


def delivered(folder: Path) -> list[bytes]:
    return sorted(path.read_bytes() for path in (folder / "out").glob("[!.]*"))


def state(bus: Bus) -> str:
    health = bus.services.healths.get("route.files")
    return "" if health is None else health.state


@pytest.mark.slow
@pytest.mark.parametrize("fault", [errno.ESTALE, errno.EIO, errno.EACCES, errno.ETIMEDOUT])
async def test_a_share_that_cannot_be_read_is_away_and_not_empty(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fault: int
) -> None:
    real, away = claimed_files.scan_folder, True

    def faulty_scan(folder: Path, match: str, *more: Any) -> list[durable_files.FileState]:
        if away:
            raise OSError(fault, os.strerror(fault))
        return real(folder, match, *more)

    monkeypatch.setattr(claimed_files, "scan_folder", faulty_scan)
    async with file_bus(tmp_path, CONFIG) as bus:
        (tmp_path / "drop" / "a.xml").write_text("a")
        await until(lambda: state(bus) == "down")
        assert "folder missing" in bus.services.healths["route.files"].reason
        away = False
        await until((tmp_path / "drop" / "done" / "a.xml").exists)
        await until(lambda: state(bus) == "up" and delivered(tmp_path))
    assert delivered(tmp_path) == [b"a"]


@pytest.mark.slow
async def test_a_share_that_is_no_longer_mounted_is_away_though_its_folder_is_there(tmp_path: Path) -> None:
    """The empty folder that the mount lay over is of the bus's own disk: what somebody puts there is not of the share."""
    drop = tmp_path / "drop"
    async with file_bus(tmp_path, CONFIG) as bus:
        await until(lambda: state(bus) == "up", "a bus may start before its share is mounted")
        with small_disk(drop, "1m"):
            (drop / "a.xml").write_text("a")
            await until((drop / "done" / "a.xml").exists)
            await until(lambda: not list((drop / "work").iterdir()))
        (drop / "local.xml").write_text("local")
        await until(lambda: state(bus) == "down")
        assert "folder missing" in bus.services.healths["route.files"].reason
        assert "not mounted" in bus.services.healths["route.files"].reason
        assert (drop / "local.xml").exists()
        with small_disk(drop, "1m"):
            (drop / "b.xml").write_text("b")
            await until((tmp_path / "drop" / "done" / "b.xml").exists)
            await until(lambda: state(bus) == "up")
            await until(lambda: delivered(tmp_path) == [b"a", b"b"])


@pytest.mark.slow
@pytest.mark.parametrize("call", ["rename", "unlink"])
@pytest.mark.parametrize("fault", [errno.ENOENT, errno.EIO])
async def test_a_change_that_succeeded_but_reported_failure_is_checked_before_it_is_repeated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, call: str, fault: int
) -> None:
    """A server that answers too late: the client asks again, and hears that the file is not there."""
    lied = 0
    real: Callable[..., Any] = getattr(Path, call)

    def lying(path: Path, *given: Any, **named: Any) -> Any:
        nonlocal lied
        result = real(path, *given, **named)
        if path.name.endswith("a.xml") and lied < 2:
            lied += 1
            raise OSError(fault, os.strerror(fault))
        return result

    async with file_bus(tmp_path, CONFIG) as bus:
        monkeypatch.setattr(Path, call, lying)
        (tmp_path / "drop" / "a.xml").write_text("a")
        await until((tmp_path / "drop" / "done" / "a.xml").exists)
        await until(lambda: delivered(tmp_path) == [b"a"] and not list((tmp_path / "drop" / "work").iterdir()))
        await until(lambda: state(bus) == "up")
        account = await bus.store.query(check_accounting_now)
        assert account.balanced
        assert sum(item.entries.get("accepted", 0) for item in account.sums if item.book == "messages") == 1
    assert lied
    assert [path.name for path in (tmp_path / "drop" / "done").iterdir()] == ["a.xml"]


async def test_a_file_that_another_program_locks_holds_nobody_up(tmp_path: Path) -> None:
    """Locks of this system bind only who asks for them: a file is whole when it no longer changes, or has its marker."""
    async with file_bus(tmp_path, CONFIG):
        with (tmp_path / "drop" / "a.xml").open("w") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            file.write("a")
            file.flush()
            (tmp_path / "drop" / "b.xml").write_text("b")
            await until((tmp_path / "drop" / "done" / "b.xml").exists)
            await until((tmp_path / "drop" / "done" / "a.xml").exists)
            await until(lambda: len(delivered(tmp_path)) == 2)
    assert delivered(tmp_path) == [b"a", b"b"]


@pytest.mark.parametrize("size", [100_000_000, pytest.param(4_300_000_000, marks=pytest.mark.soak)])
@pytest.mark.slow
async def test_a_very_large_file_goes_through_in_constant_memory(tmp_path: Path, size: int) -> None:
    with (tmp_path / "large").open("wb") as file:
        file.truncate(size)
    over, highest = threading.Event(), [resident(os.getpid())]
    before = highest[0]

    def watch() -> None:
        while not over.wait(0.01):
            highest[0] = max(highest[0], resident(os.getpid()))

    watcher = threading.Thread(target=watch)
    watcher.start()
    config = CONFIG.replace("[target.out]", '[target.out]\ntimeout = "10m"')  # a slow disk needs more than the default
    try:
        async with file_bus(tmp_path, config):
            (tmp_path / "large").rename(tmp_path / "drop" / "a.xml")
            await until(lambda: any((tmp_path / "out").glob("[!.]*")), seconds=90 + size / 20_000_000)
            (made,) = (tmp_path / "out").glob("[!.]*")
            assert made.stat().st_size == size
            await until((tmp_path / "drop" / "done" / "a.xml").exists)
    finally:
        over.set()
        watcher.join()
    assert highest[0] - before < 60_000_000


def reason(bus: Bus) -> str:
    return bus.services.healths["route.files"].reason if state(bus) == "degraded" else ""


async def test_an_entry_that_would_be_read_if_it_were_a_file_or_a_folder_is_named(tmp_path: Path) -> None:
    drop = tmp_path / "drop"
    (tmp_path / "elsewhere" / "deep").mkdir(parents=True)
    drop.mkdir()
    (drop / "other.txt").symlink_to("nowhere")
    entries: dict[str, Callable[[Path], None]] = {
        "a.xml is not read: it is a link, and links are not followed": lambda path: path.symlink_to("nowhere"),
        "a.xml is not read: it is neither a file nor a folder": os.mkfifo,
        "a.xml/deep is not read: it is a subfolder behind a link": lambda path: path.symlink_to("../elsewhere"),
    }
    async with file_bus(tmp_path, CONFIG.replace("match =", "recursive = true, match =")) as bus:
        for expected, create in entries.items():
            await until(lambda: state(bus) == "up")
            create(drop / "a.xml")
            await until(lambda: reason(bus) == expected)  # noqa: B023
            (drop / "a.xml").unlink()


async def test_a_file_of_which_a_share_returns_only_the_beginning_waits(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with file_bus(tmp_path, CONFIG) as bus:
        with monkeypatch.context() as patch:
            patch.setattr(durable_files, "read_file", lambda path, limit: ("0" * 64, b"wh"))
            (tmp_path / "drop" / "a.xml").write_text("whole")
            await until(lambda: reason(bus) == "a.xml waits in work: only 2 of its 5 bytes can be read")
        await until(lambda: delivered(tmp_path) == [b"whole"])
