"""The memory of a source with `after = "leave"`, through crashes, missing files and large folders."""

import os
import sys
from collections.abc import AsyncIterator, Awaitable, Sequence
from contextlib import asynccontextmanager, suppress
from itertools import product
from pathlib import Path
from typing import Any

import pytest
from esb_plugins.adapters.file.source import SOURCE
from esb_plugins.adapters.remote_files import revisions, session, stored_files
from esb_plugins.adapters.remote_files.left_checkpoint import Appendix, decode_checkpoint, encode_checkpoint
from esb_plugins.adapters.remote_files.remote_file import KEY_BYTES, RemoteFile
from esb_plugins.adapters.remote_files.stored_files import StoredFiles
from esb_plugins.file_kit import large_listings
from support.plugin_context import FakeServices, make_context, options_of

from esb import Accepted, Incoming
from esb.clock import SystemClock

CURSOR = ("route.orders", "")
TIMES = {"A": 1_700_000_000, "B": 1_700_086_400, "N": 4_000_000_000}


class Crash(Exception):
    pass


class Folder:
    """A folder, and a store that knows each source ID again. With `crashes` no message with a checkpoint is stored."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.services = FakeServices()
        self.stored: dict[str | None, Incoming] = {}
        self.crashes = False
        self.put("stays", "A")

    def put(self, name: str, content: str) -> None:
        path = self.root / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(content)
        os.utime(path, (TIMES[content], TIMES[content]))

    def history(self, name: str) -> str:
        return "".join(item.body.decode() for item in self.stored.values() if item.about["name"] == name)

    async def many(self, messages: Sequence[Incoming]) -> list[Accepted]:
        for message in messages:
            if message.checkpoint is not None:
                if self.crashes:
                    raise Crash
                self.services.cursors[CURSOR] = message.checkpoint
            self.stored.setdefault(message.source_id, message)
        return [Accepted(id="id") for _ in messages]

    @asynccontextmanager
    async def opened(self) -> AsyncIterator[Any]:
        options = options_of(SOURCE, folder=str(self.root), after="leave", settled="0s", recursive=True)
        async with SOURCE.open(options, make_context(self.services)) as source:
            await source.load_checkpoint()
            yield source

    async def poll(self, source: Any) -> None:
        for _ in range(2):
            await source._poll_and_report(self)

    async def restart(self) -> None:
        async with self.opened() as source:
            await self.poll(source)


@pytest.fixture
def folder(tmp_path: Path) -> Folder:
    return Folder(tmp_path)


@pytest.fixture
def few_records(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (revisions, stored_files):
        monkeypatch.setattr(module, "MAX_RECENT_PATHS", 2)


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(
    ("states", "read"),
    [("A-A", "A"), ("AB-B", "AB"), ("AB-A", "ABA"), ("A-BA", "ABA"), ("ABA-A", "ABA"), ("ANAN-N", "ANAN")],
)
async def test_a_file_is_read_when_it_differs_from_the_last_one_that_was_read(
    folder: Folder, states: str, read: str, restarts: bool
) -> None:
    async with folder.opened() as source:
        for state in states:
            if state == "-":
                (folder.root / "sub/prices").unlink()
            else:
                folder.put("sub/prices", state)
            await (folder.restart() if restarts else folder.poll(source))
    assert folder.history("prices") == read


@pytest.mark.slow
@pytest.mark.parametrize("crashes", list(product((False, True), repeat=4)), ids=str)
@pytest.mark.soak(ci_step=5)
async def test_a_crash_before_the_checkpoint_repeats_nothing(folder: Folder, crashes: tuple[bool, ...]) -> None:
    for number, (state, crash) in enumerate(zip("ABAB", crashes, strict=True)):
        folder.put("prices", state)
        folder.put(f"z{number}", "A")
        folder.crashes = crash
        with suppress(Crash):
            await folder.restart()
        assert folder.history("prices") == "ABAB"[: number + 1]
        folder.crashes = False
        await folder.restart()
    assert folder.history("prices") == "ABAB"


@pytest.mark.usefixtures("few_records")
async def test_a_crash_repeats_no_file_whose_predecessor_had_no_record(folder: Folder) -> None:
    for name in ("prices", "x", "y"):
        folder.put(name, "B")
    async with folder.opened() as source:
        await folder.poll(source)
        folder.put("prices", "A")
        folder.put("z", "A")
        folder.crashes = True
        with pytest.raises(Crash):
            await folder.poll(source)
    folder.crashes = False
    await folder.restart()
    assert folder.history("prices") == "BA"


@pytest.mark.usefixtures("few_records")
async def test_a_replaced_file_keeps_its_record_among_many_new_files(folder: Folder) -> None:
    for number, state in enumerate("ABAB"):
        folder.put("prices", state)
        for name in "xyz":
            folder.put(f"{name}{number}", "A")
        await folder.restart()
    assert folder.history("prices") == "ABAB"


async def test_a_file_is_put_back_while_the_listing_has_a_problem(folder: Folder) -> None:
    (folder.root / "work").mkdir()
    (folder.root / "work" / f"{0:032}.left").touch()
    async with folder.opened() as source:
        for state in "ABAB":
            folder.put("prices", state)
            await folder.poll(source)
    assert "unfinished files" in str(folder.services.healths[-1])
    assert folder.history("prices") == "ABAB"


async def test_a_newer_file_has_the_source_id_that_a_new_store_would_give_it(folder: Folder) -> None:
    for state in "ABAN":
        folder.put("prices", state)
        await folder.restart()
    new = Folder(folder.root)
    await new.restart()
    assert new.stored.keys() <= folder.stored.keys()


async def test_an_unchanged_folder_writes_no_checkpoint(folder: Folder) -> None:
    await folder.restart()
    saved = folder.services.cursors[CURSOR]
    await folder.restart()
    assert folder.services.cursors[CURSOR] is saved


def test_the_checkpoint_grows_by_one_key_for_each_file() -> None:
    def measure(count: int) -> int:
        files = [RemoteFile("/in", str(number), 1, 1.0) for number in range(count)]
        stored = StoredFiles(SystemClock())
        stored.enter_folder("/in", "/in", first_spelling="/in")
        stored.note_listing(files, is_whole=True)
        for file in files:
            stored.add(file, "", is_saved=False)
        return len(stored.checkpoint())

    assert measure(800) - measure(600) == 200 * KEY_BYTES


def test_pieces_of_an_appendix_that_an_earlier_release_has_saved_again_are_only_keys() -> None:
    key = bytes(range(KEY_BYTES))
    checkpoint = encode_checkpoint([key], Appendix())
    assert decode_checkpoint(checkpoint)[0] == {key}
    assert key in decode_checkpoint(key + checkpoint[-KEY_BYTES:])[0]
    assert decode_checkpoint(b"") == (set(), Appendix())


@pytest.mark.slow
async def test_the_event_loop_does_not_go_through_the_files_of_a_large_folder(
    folder: Folder, monkeypatch: pytest.MonkeyPatch
) -> None:
    def count_call(*arguments: object) -> None:
        nonlocal calls
        calls += 1

    async def count_calls_on_loop(work: Awaitable[None]) -> int:
        before = calls
        profile = sys.getprofile()
        sys.setprofile(count_call)  # only for this thread
        try:
            await work
        finally:
            sys.setprofile(profile)
        return calls - before

    async def measure(count: int) -> list[int]:
        """Returns the calls for a start, a poll without a change, and a poll with a new file."""
        for number in range(count):
            folder.put(str(number), "A")
        folder.services.cursors[CURSOR] = b"".join(
            RemoteFile(str(folder.root), path.name, 1, TIMES["A"]).key for path in folder.root.iterdir()
        )
        found = [await count_calls_on_loop(folder.restart())]
        async with folder.opened() as source:
            await folder.poll(source)
            found.append(await count_calls_on_loop(folder.poll(source)))
            folder.put(f"new-{count}", "A")
            found.append(await count_calls_on_loop(folder.poll(source)))
        return found

    calls = 0
    monkeypatch.setattr(large_listings, "MAX_ENTRIES_AT_ONCE", 10)
    few = await measure(20)
    many = await measure(520)
    assert [item.about["name"] for item in folder.stored.values()] == ["new-20", "new-520"]
    assert max(more - fewer for fewer, more in zip(few, many, strict=True)) < 1000


def test_sorting_in_parts_gives_the_order_of_sorted() -> None:
    numbers = list(range(5000))
    assert large_listings.sort_in_parts(numbers, key=lambda n: n % 7) == sorted(numbers, key=lambda n: n % 7)


async def test_a_folder_beyond_the_limit_is_reported_and_read_again_when_files_are_moved_away(
    folder: Folder, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(session, "MAX_ENTRIES", 2)
    folder.put("old", "A")
    async with folder.opened() as source:
        await folder.poll(source)
        folder.put("new", "B")
        await folder.poll(source)
        assert folder.history("new") == ""
        assert "the folder has more than 2 entries" in str(folder.services.healths[-1])
        (folder.root / "old").unlink()
        await folder.poll(source)
    assert [item.about["name"] for item in folder.stored.values()] == ["old", "stays", "new"]
