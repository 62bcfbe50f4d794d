"""`order` holds across subfolders, at every source that reads files."""

import os
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from esb_plugins.adapters.remote_files.components import SECRET
from esb_plugins.adapters.remote_files.ftp import FtpSession
from esb_plugins.file_kit.end_wait import EndWait
from support.file_sources import FILE_SOURCES, UPLOAD_SOURCES, source_folder
from support.plugin_context import FakeAccept, FakeServices, make_context, options_of, running
from support.remote_folders import COMPONENTS
from support.waiting import pace, until, until_called

from esb.clock import SystemClock
from esb.plugin.sources import SourceProblems

BY_AGE = ["south/d", "north/b", "south/a", "north/c"]
ORDERS = {"mtime": "dbac", "filename": "abcd", "path": "bcad"}


class SteppedClock(SystemClock):
    seconds = 1_800_000_000.0

    def now(self) -> float:
        return self.seconds

    async def sleep(self, seconds: float) -> None:
        await pace(min(seconds, 0.02))


@asynccontextmanager
async def folder_of(kind: str, root: Path) -> AsyncIterator[tuple[dict[str, Any], Callable[..., None]]]:
    """The options that lead to a folder, and a function that puts a file of BY_AGE there."""

    def put(name: str, end: bytes = b"") -> None:
        time = 1_700_000_000 + 86400 * BY_AGE.index(name.removesuffix(".ok"))
        folder.put(name, name.partition("/")[2].encode() + end, time)

    async with source_folder(kind, root) as folder:
        yield folder.options, put


@asynccontextmanager
async def reading(
    kind: str, clock: Any = None, context: Mapping[str, Any] = {}, **given: Any
) -> AsyncIterator[tuple[FakeAccept, FakeServices]]:
    component, accept = COMPONENTS["source", kind], FakeAccept()
    services = FakeServices(secrets={"login": SECRET})
    options = options_of(component, recursive=True, **{"settled": "0s"} | given)
    async with (
        component.open(options, make_context(services, every=0.02, clock=clock, **context)) as source,
        running(source, accept),
    ):
        yield accept, services


async def arrived(accept: FakeAccept) -> str:
    await until(lambda: len(accept.taken) == len(BY_AGE))
    return b"".join(item.body for item in accept.taken).decode()


@pytest.mark.soak(ci_step=4)
@pytest.mark.slow
@pytest.mark.parametrize("kind", FILE_SOURCES)
@pytest.mark.parametrize("order", ORDERS)
async def test_the_order_holds_across_subfolders(tmp_path: Path, kind: str, order: str) -> None:
    async with folder_of(kind, tmp_path) as (place, put):
        for name in BY_AGE:
            put(name)
        async with reading(kind, order=order, **place) as (accept, _):
            assert await arrived(accept) == ORDERS[order]


@pytest.mark.slow
@pytest.mark.parametrize("kind", FILE_SOURCES)
async def test_a_newer_file_waits_until_an_older_one_has_settled(tmp_path: Path, kind: str) -> None:
    async def pass_time(seconds: int) -> None:
        for step in (0, seconds):
            clock.seconds += step
            polls = len(services.healths) + 2
            await until(lambda: len(services.healths) >= polls)  # noqa: B023

    clock = SteppedClock()
    async with folder_of(kind, tmp_path) as (place, put):
        for name in BY_AGE[1:]:
            put(name, b"\n")
        async with reading(kind, clock, order="mtime", settled="10s", **place) as (accept, services):
            await pass_time(6)
            put(BY_AGE[0], b"\n")
            await pass_time(6)
            await pass_time(6)
            assert (await arrived(accept)).replace("\n", "") == ORDERS["mtime"]


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["file", "sftp"])
async def test_an_older_file_that_holds_up_others_is_named(tmp_path: Path, kind: str) -> None:
    clock, growing = SteppedClock(), tmp_path / "server/in" / BY_AGE[0]
    async with folder_of(kind, tmp_path) as (place, put):
        for name in BY_AGE:
            put(name)
        async with reading(kind, clock, order="mtime", settled="100s", **place) as (accept, services):
            for size in range(2, 50):  # longer than a file may wait for its end
                (part := tmp_path / "part").write_bytes(b"d" * size)
                os.utime(part, (1_700_000_000, 1_700_000_000))
                part.replace(growing)
                for step in (0, 70):
                    clock.seconds += step
                    polls = len(services.healths) + 2
                    await until(lambda: len(services.healths) >= polls)  # noqa: B023
            assert not accept.taken and "south/d is not read: it has not settled" in str(services.healths[-1])


@pytest.mark.parametrize("order", ORDERS)
def test_workers_do_not_divide_files_that_are_sorted_across_folders(order: str) -> None:
    component = COMPONENTS["source", "file"]
    assert component.shares(options_of(component, folder="in", order=order)) == (order == "path")


@pytest.mark.slow
@pytest.mark.parametrize("kind", FILE_SOURCES)
async def test_the_order_holds_for_files_with_markers(tmp_path: Path, kind: str) -> None:
    async with folder_of(kind, tmp_path) as (place, put):
        for name in BY_AGE:
            put(name)
            put(f"{name}.ok")
        place |= {"after": "leave"} if kind == "s3" else {}
        async with reading(kind, order="mtime", trigger="NAME.ok", **place) as (accept, _):
            assert await arrived(accept) == ORDERS["mtime"]


async def test_the_order_holds_for_files_that_were_claimed_before_a_crash(tmp_path: Path) -> None:
    async with folder_of("file", tmp_path) as (place, put):
        for number, name in enumerate(BY_AGE):
            put(name)
            path = tmp_path / "server/in" / name
            (path.parent / "work").mkdir(exist_ok=True)
            path.rename(path.parent / "work" / f"{number:032}.{path.name}")
        async with reading("file", order="mtime", **place) as (accept, _):
            assert await arrived(accept) == ORDERS["mtime"]


class ShownProblems(SourceProblems):
    text = ""

    async def report(self, key: str, state: str, title: str, reason: str) -> None:
        self.text = f"{state}: {reason}"

    async def end(self, key: str) -> None:
        self.text = ""


@pytest.mark.slow
@pytest.mark.parametrize("kind", UPLOAD_SOURCES)
async def test_a_file_that_ends_within_a_line_settles_longer_and_keeps_its_turn(tmp_path: Path, kind: str) -> None:
    async def settle() -> None:
        await until_called(EndWait, "report", 2)
        clock.seconds += 21
        await until_called(EndWait, "report", 3)

    clock = SteppedClock()
    shown = ShownProblems()
    context = {"problems": shown}
    async with folder_of(kind, tmp_path) as (place, put):
        for name, end in zip(BY_AGE, (b"\n", b",12", b"\n", b",7"), strict=True):
            put(name, end)
        async with reading(kind, clock, context, settled="20s", order="mtime", **place) as (accept, _):
            await settle()
            assert shown.text.startswith("up") and "north/b" in shown.text
            assert [item.body for item in accept.taken] == [b"d\n"]
            put("north/b", b",1250\n")
            await settle()
            assert "north/c ends within a line" in shown.text
            clock.seconds += 600
            assert await arrived(accept) == "d\nb,1250\na\nc,7"
            await until(lambda: not shown.text)


@pytest.mark.slow
@pytest.mark.parametrize("is_read_once", [False, True])
async def test_ftp_loses_no_upload_for_the_look_at_its_end(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_read_once: bool
) -> None:
    """A rename to the sender's name would replace an upload that has just begun."""
    real_rename = FtpSession.rename
    real_download = FtpSession.download
    new_paths = []

    async def rename(session: FtpSession, path: str, new_path: str) -> None:
        new_paths.append(new_path)
        await real_rename(session, path, new_path)

    async def download(session: FtpSession, path: str, write: Any) -> None:
        await real_download(session, path, write)
        if is_read_once:
            await session.remove(path)

    monkeypatch.setattr(FtpSession, "rename", rename)
    monkeypatch.setattr(FtpSession, "download", download)
    clock = SteppedClock()
    async with folder_of("ftp", tmp_path) as (place, put):
        for name, end in zip(BY_AGE, (b"\n", b",12", b"\n", b"\n"), strict=True):
            put(name, end)
        async with reading("ftp", clock, {}, settled="20s", order="mtime", **place) as (accept, _):
            for seconds in (21, 600):
                await until_called(EndWait, "report", 2)
                clock.seconds += seconds
            assert await arrived(accept) == "d\nb,12a\nc\n"
    assert "/in/north/b" not in new_paths
