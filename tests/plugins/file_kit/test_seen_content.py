"""A file that waits for its end is not lost when it is overwritten, at any source that reads files."""

import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from esb_plugins.adapters.remote_files.components import SECRET
from esb_plugins.file_kit.seen_content import CHUNK_BYTES, find_change
from support.file_sources import UPLOAD_SOURCES, SourceFolder, source_folder
from support.plugin_context import FakeAccept, FakeServices, make_context, options_of, running
from support.remote_folders import COMPONENTS
from support.waiting import pace, until

from esb import Busy
from esb.clock import SystemClock

SETTLED_S = 20
WRITTEN = {"settled": f"{SETTLED_S}s"}
NAME = "weight.csv"
LONG = b"1,120\n" * CHUNK_BYTES
KEEPING_WAYS = pytest.mark.parametrize("after", ["move", "leave"])
"""With "leave" a local folder is read by the source for servers."""


class SteppedClock(SystemClock):
    seconds = 1_800_000_000.0

    def now(self) -> float:
        return self.seconds

    async def sleep(self, seconds: float) -> None:
        await pace(min(seconds, 0.005))


class Scale:
    """Writes one file again and again, and collects what a source reads of it."""

    def __init__(self, kind: str, after: str, folder: SourceFolder, given: dict[str, str]) -> None:
        self._component = COMPONENTS["source", kind]
        self._options = options_of(self._component, after=after, **given, **folder.options)
        self._services = FakeServices(secrets={"login": SECRET})
        self._clock = SteppedClock()
        self.folder = folder
        self.accept = FakeAccept()

    @property
    def bodies(self) -> list[bytes]:
        return [item.body for item in self.accept.taken]

    @asynccontextmanager
    async def reading(self, **fields: bool) -> AsyncIterator[None]:
        data_folder = self.folder.path.parents[1] / "data"
        context = make_context(self._services, every=0.02, clock=self._clock, data_folder=data_folder, **fields)
        async with self._component.open(self._options, context) as source, running(source, self.accept):
            yield

    def put(self, content: bytes, name: str = NAME, age_s: float = 0) -> None:
        self.folder.write_in_place(name, content, self._clock.seconds - age_s)

    async def write(self, *contents: bytes) -> None:
        for content in contents:
            self.put(content)
            await self.pass_time(SETTLED_S + 1)

    def use_real_date(self) -> None:
        self._clock.seconds = time.time()

    def skip_time(self, seconds: float) -> None:
        self._clock.seconds += seconds

    async def pass_time(self, seconds: float = 30 * SETTLED_S) -> None:
        await self._wait_for_a_whole_poll()
        self.skip_time(seconds)
        await self._wait_for_a_whole_poll()

    async def _wait_for_a_whole_poll(self) -> None:
        polls = len(self._services.healths) + 2
        await until(lambda: len(self._services.healths) >= polls)


@asynccontextmanager
async def scale_at(kind: str, after: str, root: Path, given: dict[str, str] = WRITTEN) -> AsyncIterator[Scale]:
    async with source_folder(kind, root) as folder:
        yield Scale(kind, after, folder, given)


@pytest.mark.parametrize(
    ("seen", "present", "change"),
    [
        (b"1,12", b"1,12", "equal"),
        (b"1,12", b"1,120\n", "continued"),
        (b"1,12\0\0\0\0", b"1,120\n2,", "continued"),
        (b"1,12", b"1,", "restarted"),
        (b"1,12\0\0", b"1,\0\0\0\0", "restarted"),
        (b"1,12", b"2,12", "replaced"),
        (LONG + b"2", LONG + b"2,7", "continued"),
        (LONG + b"2", LONG + b"3,7", "replaced"),
    ],
    ids=range(8),
)
def test_a_file_is_compared_with_its_copy(seen: bytes, present: bytes, change: str) -> None:
    assert find_change(seen, present) == change


@pytest.mark.slow
@KEEPING_WAYS
@pytest.mark.parametrize("kind", UPLOAD_SOURCES)
async def test_each_overwritten_file_arrives_once_and_no_continued_one(tmp_path: Path, kind: str, after: str) -> None:
    async with scale_at(kind, after, tmp_path) as scale:
        async with scale.reading():
            await scale.write(b"1,120", b"2,1", b"2,130")
        scale.put(b"3,140")
        async with scale.reading():
            await scale.pass_time(SETTLED_S + 1)
            assert scale.bodies == [b"1,120", b"2,130"]
            await scale.pass_time()
        async with scale.reading():
            await scale.write(b"4,150\n")
    assert scale.bodies == [b"1,120", b"2,130", b"3,140", b"4,150\n"]
    assert {item.incoming.about["name"] for item in scale.accept.taken} == {NAME}
    assert len({item.incoming.source_id for item in scale.accept.taken}) == 4


@KEEPING_WAYS
@pytest.mark.parametrize(
    ("written", "read"),
    [
        ([b"1,120\n2,1", b"1,12", b"1,120\n2,130\n"], [b"1,120\n2,130\n"]),
        ([b"120", b"12", b"7"], [b"120", b"12", b"7"]),
        ([b"120", b"12"], [b"120", b"12"]),
        ([b"120", b"7", b"120"], [b"120", b"7", b"120"]),
        ([b"120", b"120"], [b"120"]),
        ([LONG * 11 + b"2,1", LONG * 11 + b"2,130", b"3,140\n"], [LONG * 11 + b"2,130", b"3,140\n"]),
    ],
    ids=["second upload", "shorter", "shorter at last", "earlier content", "touched", "large"],
)
async def test_only_complete_contents_are_read(
    tmp_path: Path, after: str, written: list[bytes], read: list[bytes]
) -> None:
    async with scale_at("file", after, tmp_path) as scale, scale.reading():
        await scale.write(*written)
        await scale.pass_time()
    assert scale.bodies == read
    assert not [name for name in scale.folder.list_files() if name.startswith("work/")]


@KEEPING_WAYS
async def test_a_file_that_is_rewritten_with_the_same_content_does_not_wait_for_ever(
    tmp_path: Path, after: str
) -> None:
    async with scale_at("file", after, tmp_path) as scale, scale.reading():
        for _ in range(3):
            await scale.write(b"alive")
            await scale.pass_time(15 * SETTLED_S)
    assert scale.bodies == [b"alive"]


@KEEPING_WAYS
async def test_an_upload_that_its_sender_has_removed_is_never_read(tmp_path: Path, after: str) -> None:
    async with scale_at("file", after, tmp_path) as scale, scale.reading():
        await scale.write(b"1,1")
        (scale.folder.path / NAME).unlink()
        await scale.pass_time(SETTLED_S + 1)
        await scale.write(b"2,130\n")
    assert scale.bodies == [b"2,130\n"]


@KEEPING_WAYS
async def test_an_overwritten_file_is_offered_again_while_the_bus_is_busy(tmp_path: Path, after: str) -> None:
    async with scale_at("file", after, tmp_path) as scale, scale.reading():
        scale.accept.answers = [Busy("the backlog is full")]
        await scale.write(b"1,120", b"2,130\n")
    assert scale.bodies == [b"1,120", b"2,130\n"]


@pytest.mark.parametrize(
    ("is_group", "away_s", "code"), [(True, 3600, "M470"), (True, SETTLED_S, None), (False, 3600, None)]
)
async def test_a_copy_is_held_if_another_node_may_have_read_its_file(
    tmp_path: Path, is_group: bool, away_s: int, code: str | None
) -> None:
    async with scale_at("file", "leave", tmp_path) as scale:
        async with scale.reading(runs_on_other_nodes=is_group):
            await scale.write(b"1,120")
        scale.skip_time(away_s)
        async with scale.reading(runs_on_other_nodes=is_group):
            await scale.write(b"2,130\n")
    problems = [item.incoming.problem for item in scale.accept.taken]
    assert [problem and problem.code for problem in problems] == [code, None]


@KEEPING_WAYS
async def test_a_large_copy_outlasts_a_restart(tmp_path: Path, after: str) -> None:
    large = LONG * 11 + b"2,130"
    async with scale_at("file", after, tmp_path) as scale:
        async with scale.reading():
            await scale.write(large)
        async with scale.reading():
            await scale.write(b"3,140\n")
    assert scale.bodies == [large, b"3,140\n"]
    assert not list(tmp_path.glob("data/*/*/*"))


@KEEPING_WAYS
@pytest.mark.parametrize("kind", ["file", pytest.param("sftp", marks=pytest.mark.slow)])
@pytest.mark.parametrize("end", [b"", b"\n"])
async def test_a_file_behind_a_waiting_one_is_not_lost(tmp_path: Path, kind: str, after: str, end: bytes) -> None:
    async with scale_at(kind, after, tmp_path, WRITTEN | {"order": "mtime"}) as scale, scale.reading():
        scale.put(b"0,1", "older.csv", age_s=5)
        await scale.write(b"1,120" + end, b"2,130" + end)
        await scale.pass_time()
    assert scale.bodies == [b"1,120" + end, b"0,1", b"2,130" + end]


@KEEPING_WAYS
@pytest.mark.parametrize("is_open_at_start", [False, True])
async def test_a_file_waits_until_its_writer_has_closed_it(tmp_path: Path, after: str, is_open_at_start: bool) -> None:
    async with scale_at("file", after, tmp_path, {}) as scale:
        scale.use_real_date()
        (scale.folder.path / "early.csv").write_bytes(b"0,1\n")
        writer = (scale.folder.path / NAME).open("wb", buffering=0) if is_open_at_start else None
        async with scale.reading():
            await scale.pass_time(0)
            with writer or (scale.folder.path / NAME).open("wb", buffering=0) as export:
                export.write(b"1,120\n")
                await scale.pass_time(20)
                assert scale.bodies == [b"0,1\n"]
            await scale.pass_time(0)
    assert scale.bodies == [b"0,1\n", b"1,120\n"]


@KEEPING_WAYS
async def test_a_renamed_file_needs_no_line_end_until_it_is_written_again(tmp_path: Path, after: str) -> None:
    async with scale_at("file", after, tmp_path) as scale, scale.reading():
        await scale.pass_time(0)
        scale.folder.put("renamed.csv", b"0,1")
        scale.folder.put(NAME, b"1,")
        await scale.write(b"1,12")
    assert scale.bodies == [b"0,1"]


@pytest.mark.slow
@pytest.mark.parametrize("kind", [kind for kind in UPLOAD_SOURCES if kind != "file"])
async def test_on_a_server_only_a_young_file_without_an_end_mark_waits(tmp_path: Path, kind: str) -> None:
    async with scale_at(kind, "move", tmp_path, {}) as scale, scale.reading():
        scale.put(b"old\n", "a.csv", age_s=3600)
        scale.put(b"{}\n", "b.json")
        scale.put(b"[]\n", "c.jsonl")
        scale.put(b"young\n", "d.csv")
        await scale.pass_time(11)
        assert scale.bodies == [b"old\n", b"{}\n"]
        await scale.pass_time(300)
    assert scale.bodies[2:] == [b"[]\n", b"young\n"]


async def test_an_object_of_a_store_never_waits(tmp_path: Path) -> None:
    async with scale_at("s3", "move", tmp_path) as scale, scale.reading():
        scale.folder.put(NAME, b"1,120")
        await scale.pass_time(SETTLED_S + 1)
    assert scale.bodies == [b"1,120"]
