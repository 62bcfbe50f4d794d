"""Files in and out, in a whole bus on a real folder."""

import errno
import os
import sqlite3
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, closing
from pathlib import Path
from typing import Any
from unittest.mock import Mock
from zoneinfo import ZoneInfo

import pytest
from esb_plugins.adapters.file import claimed_files, durable_files
from esb_plugins.adapters.file.outcome_folders import OutcomeFolder
from esb_plugins.adapters.file.source import ActiveFiles, FileSource
from esb_plugins.adapters.file.source_options import FileOptions, check_options
from esb_plugins.file_kit import rejected_files
from support.file_bus import file_bus, ten_polls
from support.plugin_context import FakeServices, make_context
from support.waiting import until

from esb import Duration
from esb.admin.store import message_queries
from esb.admin.store.dead_letter_queries import read_dead_letters
from esb.clock import VirtualClock
from esb.engine.bus import Bus
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.errors import OptionError

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.out]
file = "out"
name = "{source.name}.out"
exists = "number"
[route.files]
from = { file = "drop", match = "*.csv", settled = "50ms", every = "20ms", done = "drop/done", bad = "drop/bad" }
do = [{ read = "csv" }, { split = "rows" }, { keep = 'body.n != "skip"', reason = "skipped" }, { write = "json" }]
to = ["out"]
"""
WHOLE = CONFIG.replace('{ split = "rows" }, { keep = \'body.n != "skip"\', reason = "skipped" }, ', "")


def running(folder: Path, text: str = CONFIG) -> AbstractAsyncContextManager[Bus]:
    return file_bus(folder, text)


async def all_done(bus: Bus) -> None:
    """A file is put away before its messages are delivered."""

    async def are_done() -> bool:
        return all(item.state != "open" for item in await bus.store.query(message_queries.messages, limit=100))

    await until(are_done)


@pytest.mark.slow
async def test_good_rows_go_out_bad_ones_come_back_with_line_and_reason_r5(tmp_path: Path) -> None:
    async with running(tmp_path) as bus:
        (tmp_path / "drop" / "a.csv").write_text("id,n\n1,x\n2\n3,skip\n4,y\n")
        await until((tmp_path / "drop" / "done" / "a.csv").exists)
        await until(lambda: len(list((tmp_path / "out").glob("[!.]*"))) == 2)
        bad = (tmp_path / "drop" / "bad" / "a.bad.csv").read_text().splitlines()
        assert bad[0] == "id,n,line,reason"
        assert bad[1].startswith("2,,3,")
        assert len(bad) == 2
        assert (await bus.store.query(check_accounting_now)).balanced


async def test_a_file_that_cannot_be_read_at_all_goes_to_bad_with_its_reason(tmp_path: Path) -> None:
    async with running(tmp_path, WHOLE):
        (tmp_path / "drop" / "a.csv").write_text('id,n\n1,"never closed\n')
        await until((tmp_path / "drop" / "bad" / "a.csv").exists)
        assert "esb held show" in (tmp_path / "drop" / "bad" / "a.csv.reason.txt").read_text()


SHARED = """
[route.papers]
from = { file = "drop", match = "MATCH", settled = "50ms", every = "20ms", done = "drop/done", bad = "drop/bad" }
to = ["out"]
"""


@pytest.mark.parametrize("match", ["*.xml", "*"])
@pytest.mark.slow
async def test_several_routes_share_a_folder_and_each_file_is_taken_by_one_of_them(tmp_path: Path, match: str) -> None:
    """A file that one route has claimed and not moved yet is no leftover for the others."""
    names = [f"{number}.csv" for number in range(5)]
    async with running(tmp_path, CONFIG + SHARED.replace("MATCH", match)) as bus:
        (tmp_path / "drop" / "a.xml").write_text("<a/>")
        for name in names:
            (tmp_path / "drop" / name).write_text("id,n\n" + "1,x\n" * 300)
        await until(lambda: len(list((tmp_path / "drop" / "done").glob("*"))) == 6)
        sent = [item for item in await bus.store.query(message_queries.messages, limit=5000) if item.made == "source"]
    assert len(sent) == 6
    assert match == "*" or [item.route for item in sent].count("papers") == 1


async def test_a_claimed_file_that_no_route_takes_any_more_is_reported(tmp_path: Path) -> None:
    """A crash left it, and the configuration came back with another `match`."""
    work = tmp_path / "drop" / "work"
    work.mkdir(parents=True)
    (work / f"{'a' * 32}.order.txt").write_text("x")
    async with running(tmp_path, CONFIG + SHARED.replace("MATCH", "*.xml")) as bus:
        await until(lambda: "order.txt waits in work: no route takes" in str(bus.services.healths))
        assert list(work.iterdir())


@pytest.mark.slow
async def test_bad_rows_of_a_file_whose_name_comes_again_are_put_beside_the_ones_before(tmp_path: Path) -> None:
    bad, done = tmp_path / "drop" / "bad", tmp_path / "drop" / "done"
    async with running(tmp_path):
        for number, name in enumerate(("a.csv", "a-2.csv", "a-3.csv"), 1):
            (tmp_path / "drop" / "a.csv").write_text(f"id,n\n{number}\n")
            await until((done / name).exists)
    rows = {path.name: path.read_text().splitlines()[1] for path in bad.iterdir()}
    assert rows.keys() == {"a.bad.csv", "a-2.bad.csv", "a-3.bad.csv"}
    assert [rows[name][0] for name in ("a.bad.csv", "a-2.bad.csv", "a-3.bad.csv")] == ["1", "2", "3"]


@pytest.mark.parametrize("is_changed", [False, True])
async def test_a_row_that_is_refused_after_a_restart_joins_the_bad_rows(tmp_path: Path, is_changed: bool) -> None:
    def to_table(more: str) -> str:
        head, _, rest = CONFIG.partition('file = "out"')
        return f'{head}sql = "sqlite:///shop.db"\ntable = "stock"\n{more}\n{rest[rest.index("[route") :]}'

    with closing(sqlite3.connect(tmp_path / "shop.db")) as db:
        db.execute("CREATE TABLE stock (id TEXT, n TEXT CHECK (n <> 'no'))")
    first = tmp_path / "drop" / "bad" / "a.bad.csv"
    async with running(tmp_path, to_table('off = "maintenance"')):
        (tmp_path / "drop" / "a.csv").write_text("id,n\n1,no\n2\n3,yes\n")
        await until((tmp_path / "drop" / "done" / "a.csv").exists)
    if is_changed:
        first.write_text("id,n,line,reason\n2,corrected,3,\n")
    last = first.with_name("a-2.bad.csv") if is_changed else first
    async with running(tmp_path, to_table("")):
        await until(lambda: last.exists() and "CHECK" in last.read_text())
    assert [line[0] for line in last.read_text().splitlines()[1:]] == ["1", "2"]
    assert set(first.parent.iterdir()) == {first, last}
    assert ("corrected" in first.read_text()) == is_changed


async def test_each_of_several_bad_files_of_one_name_has_its_own_reason(tmp_path: Path) -> None:
    bad = tmp_path / "drop" / "bad"
    async with running(tmp_path, WHOLE) as bus:
        for name in ("a.csv", "a-2.csv"):
            (tmp_path / "drop" / "a.csv").write_text('id,n\n1,"never closed\n')
            await until((bad / name).exists)
        held = [item.id for item in await bus.store.query(read_dead_letters, "quarantine")]
    output = [(bad / f"{name}.reason.txt").read_text() for name in ("a.csv", "a-2.csv")]
    assert len(held) == 2
    assert all(f"esb held show {message}" in text for message, text in zip(held, output, strict=True))


async def test_a_claim_that_a_crash_left_is_finished_at_the_next_start_r2(tmp_path: Path) -> None:
    (tmp_path / "drop" / "work").mkdir(parents=True)
    (tmp_path / "drop" / "work" / f"{'0' * 32}.b.csv").write_text("id,n\n1,x\n")
    async with running(tmp_path) as bus:
        await until((tmp_path / "drop" / "done" / "b.csv").exists)
        await all_done(bus)
    assert len(list((tmp_path / "out").iterdir())) == 1


@pytest.mark.slow
async def test_a_growing_file_is_waited_for_and_links_fifos_and_hidden_names_are_never_taken(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    slow, scan = tmp_path / "drop" / "slow.csv", claimed_files.scan_folder
    lines = ["id,n\n", *(f"{number},x\n" for number in range(9))]

    def grow_and_scan(*given: Any) -> list[durable_files.FileState]:
        if lines:
            with slow.open("a") as file:
                file.write(lines.pop(0))
        return scan(*given)

    monkeypatch.setattr(claimed_files, "scan_folder", grow_and_scan)
    (tmp_path / "drop").mkdir()
    (tmp_path / "outside.csv").write_text("id,n\n1,secret\n")
    (tmp_path / "drop" / "link.csv").symlink_to(tmp_path / "outside.csv")
    os.mkfifo(tmp_path / "drop" / "fifo.csv")
    (tmp_path / "drop" / ".hidden.csv").write_text("id,n\n1,x\n")
    (tmp_path / "drop" / "folder.csv").mkdir()
    async with running(tmp_path) as bus:
        await until((tmp_path / "drop" / "done" / "slow.csv").exists)
        await all_done(bus)
    assert (tmp_path / "drop" / "done" / "slow.csv").read_text().count("\n") == 10
    left = {path.name for path in (tmp_path / "drop").iterdir()}
    assert {"link.csv", "fifo.csv", ".hidden.csv", "folder.csv"} <= left
    assert len(list((tmp_path / "out").iterdir())) == 9


@pytest.mark.parametrize("listing_s", [0, 30])
def test_a_file_is_settled_when_it_was_seen_unchanged_for_that_long(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, listing_s: float
) -> None:
    """The file may have appeared at the very end of a slow listing."""
    clock, scan = VirtualClock(), claimed_files.scan_folder
    options = FileOptions(folder=".", settled=Duration(10))
    events = Mock(in_folder=lambda folder: {})
    source = FileSource(options, make_context(FakeServices(folder=tmp_path), clock=clock), ActiveFiles(), events)
    for text in ("1\n", "12\n"):
        (tmp_path / "a").write_text(text)
        with monkeypatch.context() as patch:
            patch.setattr(claimed_files, "scan_folder", lambda *given: clock.advance(listing_s) or scan(*given))
            assert source._scan([tmp_path])[1][tmp_path] == []
        clock.advance(9)
        assert source._scan([tmp_path])[1][tmp_path] == []
    clock.advance(1)
    assert [item.name for item in source._scan([tmp_path])[1][tmp_path]] == ["a"]


@pytest.mark.slow
async def test_a_file_that_still_grows_after_it_was_taken_goes_to_bad_with_its_message(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    bad, done, move = tmp_path / "drop" / "bad", tmp_path / "drop" / "done", claimed_files.move_files

    def move_and_write(moves: Any) -> Any:
        moved = move(moves)
        if done / "slow.csv" in moved:
            file.write("2,y\n")
            file.flush()
        return moved

    monkeypatch.setattr(claimed_files, "move_files", move_and_write)
    async with running(tmp_path) as bus:
        (tmp_path / "drop" / "whole.csv").write_text("id,n\n1,x\n")
        await until((done / "whole.csv").exists)
        with (tmp_path / "drop" / "slow.csv").open("w") as file:
            file.write("id,n\n1,x\n")
            file.flush()
            await until((bad / "slow.csv").exists)
        message = next(
            item.uid for item in await bus.store.query(message_queries.messages) if item.part is None
        )  # the newest file
    assert (bad / "slow.csv").read_text() == "id,n\n1,x\n2,y\n"
    reason = (bad / "slow.csv.reason.txt").read_text()
    assert f"message {message} has its first 9 bytes of 13" in reason
    assert {path.name for path in done.iterdir()} == {"whole.csv"}


async def test_a_folder_that_vanishes_is_down_and_goes_on_when_it_is_back(tmp_path: Path) -> None:
    async with running(tmp_path) as bus:
        healths = bus.services.healths
        await until(lambda: "route.files" in healths)
        (tmp_path / "drop").rmdir()
        await until(lambda: healths["route.files"].state == "down")
        assert "folder missing" in bus.services.healths["route.files"].reason
        (tmp_path / "drop").mkdir()
        (tmp_path / "drop" / "c.csv").write_text("id,n\n1,x\n")
        await until((tmp_path / "drop" / "done" / "c.csv").exists)
        await until(lambda: healths["route.files"].state == "up")


@pytest.mark.slow
async def test_strange_names_go_through_and_the_same_name_again_gets_a_number(tmp_path: Path) -> None:
    async with running(tmp_path):
        for name in ("-rf.csv", "new\nline.csv", "ü" * 100 + ".csv"):
            (tmp_path / "drop" / name).write_text("id,n\n")
            await until(lambda: not list((tmp_path / "drop").glob("*.csv")), name)
        await until(lambda: len(list((tmp_path / "drop" / "done").iterdir())) == 3)
        (tmp_path / "drop" / "-rf.csv").write_text("id,n\n")
        await until((tmp_path / "drop" / "done" / "-rf-2.csv").exists)


async def test_the_same_content_twice_changes_nothing_with_once_r3(tmp_path: Path) -> None:
    once = CONFIG.replace("do = [", 'once = "{source.sha256}"\ndo = [')
    async with running(tmp_path, once) as bus:
        for name in ("a.csv", "b.csv"):
            (tmp_path / "drop" / name).write_text("id,n\n1,x\n")
            await until((tmp_path / "drop" / "done" / name).exists)
        await all_done(bus)
        account = await bus.store.query(check_accounting_now)
        made = next(item for item in account.sums if item.book == "messages").entries
        assert len(list((tmp_path / "out").iterdir())) == 1, made


@pytest.mark.slow
async def test_one_file_that_cannot_be_read_stops_no_other_and_is_taken_when_it_can(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    read, refusing = durable_files.read_file, True

    def refused(path: Path, most: int) -> tuple[str, bytes | None]:
        if refusing and path.name.endswith("a.csv"):
            raise PermissionError(errno.EACCES, "Permission denied")
        return read(path, most)

    monkeypatch.setattr(durable_files, "read_file", refused)
    async with running(tmp_path) as bus:
        (tmp_path / "drop" / "a.csv").write_text("id,n\n1,x\n")
        healths = bus.services.healths
        await until(lambda: "route.files" in healths and healths["route.files"].state == "degraded")
        assert "a.csv waits in work: Permission denied" in healths["route.files"].reason
        (tmp_path / "drop" / "b.csv").write_text("id,n\n1,x\n")
        await until((tmp_path / "drop" / "done" / "b.csv").exists)
        refusing = False
        await until((tmp_path / "drop" / "done" / "a.csv").exists)
        await until(lambda: healths["route.files"].state == "up")


@pytest.mark.parametrize("done", ["drop/done", "done", "drop/{today}/done"])
@pytest.mark.slow
async def test_a_recursive_source_takes_what_lies_below_and_never_its_own_output(tmp_path: Path, done: str) -> None:
    text = CONFIG.replace('done = "drop/done", bad = "drop/bad"', f'recursive = true, done = "{done}", bad = "bad"')
    (tmp_path / "drop" / "branch").mkdir(parents=True)
    (tmp_path / "drop" / "branch" / "b.csv").write_text("id,n\n1,x\n")
    (tmp_path / "drop" / "a.csv").write_text("id,n\n1,x\nbad\n")
    async with running(tmp_path, text) as bus:
        await until(lambda: not [*(tmp_path / "drop").glob("*.csv"), *(tmp_path / "drop" / "branch").glob("*.csv")])
        await until(lambda: len(list((tmp_path / "out").glob("[!.]*"))) >= 2)
        await ten_polls()
        assert len(list((tmp_path / "out").glob("[!.]*"))) == 2
        assert (await bus.store.query(check_accounting_now)).balanced


def test_a_source_knows_its_own_folders_however_they_are_written(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    for named in (str(tmp_path / "drop" / "kept"), "drop/kept", f"{tmp_path}/drop/{{today}}"):
        shelf = OutcomeFolder(Path(), "drop", named, ZoneInfo("UTC"))
        folder = Path("drop", "2026-01-31" if "today" in named else "kept")
        assert shelf.matches(folder, Path("drop")), named
        assert not shelf.matches(Path("drop", "new"), Path("drop")), named


@pytest.mark.slow
async def test_files_are_accepted_in_the_order_of_their_names(tmp_path: Path) -> None:
    (tmp_path / "drop").mkdir()
    for number in range(40):
        data = "id,n\n" + "1,x\n" * (40_000 if number % 8 == 0 else 1)
        (tmp_path / "drop" / f"{number:03}.csv").write_text(data)
    text = CONFIG.replace('{ split = "rows" }, { keep = \'body.n != "skip"\', reason = "skipped" }, ', "")
    async with running(tmp_path, text.replace("do = [", 'keys = { file = "{source.name}" }\ndo = [')) as bus:
        await until(lambda: len(list((tmp_path / "drop" / "done").glob("*.csv"))) == 40)
        rows = await bus.store.query(message_queries.messages, limit=100)
        assert [row.keys["file"] for row in reversed(rows)] == [f"{number:03}.csv" for number in range(40)]


@pytest.mark.slow
async def test_a_busy_folder_is_looked_at_once_a_round(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    looks, look = 0, claimed_files.scan_folder

    def counted(folder: Path, match: str, *more: Callable[..., object]) -> list[durable_files.FileState]:
        nonlocal looks
        looks += 1
        return look(folder, match, *more)

    (tmp_path / "drop").mkdir()
    for number in range(640):
        (tmp_path / "drop" / f"{number:04}.csv").write_text("id,n\n")
    monkeypatch.setattr(claimed_files, "scan_folder", counted)
    text = CONFIG.replace('every = "20ms"', 'every = "500ms"').replace('"50ms"', '"0s"')
    async with running(tmp_path, text):
        await until(lambda: len(list((tmp_path / "drop" / "done").glob("*.csv"))) == 640)
    assert looks < 10


async def test_a_name_of_255_bytes_keeps_every_byte(tmp_path: Path) -> None:
    name = "x" * 251 + ".csv"
    (tmp_path / "drop").mkdir()
    (tmp_path / "drop" / name).write_text("id,n\n")
    async with running(tmp_path, CONFIG.replace("{source.name}.out", "{message.id}")):
        await until((tmp_path / "drop" / "done" / name).exists)
        await until(lambda: not list((tmp_path / "drop" / "work").iterdir()))


async def test_a_long_name_claimed_before_a_crash_is_finished_too_r2(tmp_path: Path) -> None:
    name = "y" * 251 + ".csv"
    work = tmp_path / "drop" / "work" / ("1" * 32)
    work.mkdir(parents=True)
    (work / name).write_text("id,n\n")
    (tmp_path / "drop" / "work" / ("2" * 32)).mkdir()
    async with running(tmp_path):
        await until((tmp_path / "drop" / "done" / name).exists)
        await until(lambda: not list((tmp_path / "drop" / "work").iterdir()))


def test_a_file_that_changed_since_it_was_looked_at_is_not_claimed(tmp_path: Path) -> None:
    (tmp_path / "a.csv").write_text("1")
    (seen,) = claimed_files.scan_folder(tmp_path, "*")
    (tmp_path / "a.csv").write_text("12")
    assert claimed_files.claim_files(tmp_path, tmp_path / "work", [seen], lambda: "1" * 32) == []
    assert (tmp_path / "a.csv").exists()


def test_rejected_rows_come_back_byte_for_byte_in_their_own_encoding() -> None:
    row = "id;name\n2;Müller\n".encode("cp1252")
    assert rejected_files.format_rejected(
        [(3, row, "why: ü")]
    ) == "id;name;line;reason\n2;Müller;3;why: \\xfc (line 3)\n".encode("cp1252")
    wide = "id;name\n2;Müller\n".encode("utf-16")
    assert (
        rejected_files.format_rejected([(3, wide, "why")]).decode("utf-16")
        == "id;name;line;reason\n2;Müller;3;why (line 3)\n"
    )


def test_a_rejected_row_is_not_parsed_again() -> None:
    huge = b"id,name\n2," + b"x" * 200_000 + b"\n"
    broken = b'id,name\n3,"line\nbreak" and, more\n'
    got = rejected_files.format_rejected([(3, huge, "why"), (4, broken, 'it said "no", twice')])
    assert got.startswith(b"id,name,line,reason\n2,xxx")
    assert got.endswith(b'3,"line\nbreak" and, more,4,"it said ""no"", twice (line 4)"\n')


@pytest.mark.parametrize("done", ["drop", ".", "../out", "{header.x}"])
def test_a_done_or_bad_folder_that_is_the_watched_folder_or_outside_is_refused(done: str) -> None:
    with pytest.raises(OptionError) as refused:
        check_options(FileOptions(folder="drop", done=done))
    assert refused.value.code == "E120" or refused.value.problems[0].code == "E240"


def test_a_pattern_given_as_the_folder_gets_a_hint_where_it_belongs() -> None:
    with pytest.raises(OptionError, match="is a pattern") as refused:
        check_options(FileOptions(folder="in/today/*.csv"))
    assert refused.value.problems[0].hint == 'write file = "in/today", match = "*.csv"'


def test_a_move_never_overwrites(tmp_path: Path) -> None:
    (tmp_path / "a").write_text("1")
    durable_files.move_file(tmp_path / "a", tmp_path / "done", "a.x")
    (tmp_path / "a").write_text("2")
    assert durable_files.move_file(tmp_path / "a", tmp_path / "done", "a.x").name == "a-2.x"


@pytest.mark.slow
async def test_a_file_system_without_hard_links_takes_and_puts_away_files_all_the_same(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def link(*given: object, **more: object) -> None:
        raise PermissionError(errno.EPERM, "Operation not permitted")

    monkeypatch.setattr(os, "link", link)
    async with running(tmp_path, WHOLE) as bus:
        for text in ("id,n\n1,x\n", "id,n\n2,y\n"):
            (tmp_path / "drop" / "a.csv").write_text(text)
            await until(lambda: not (tmp_path / "drop" / "a.csv").exists())
            await until(lambda: not list((tmp_path / "drop" / "work").iterdir()))
        await until(lambda: len(list((tmp_path / "out").glob("[!.]*"))) == 2)
        assert sorted(path.read_text() for path in (tmp_path / "drop" / "done").iterdir()) == [
            "id,n\n1,x\n",
            "id,n\n2,y\n",
        ]
        assert (await bus.store.query(check_accounting_now)).balanced
