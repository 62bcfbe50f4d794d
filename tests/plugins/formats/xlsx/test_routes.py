"""Workbooks in routes: dates stay dates, and rejected rows come back as a workbook."""

import threading
from contextlib import AbstractContextManager, nullcontext
from datetime import date, datetime
from pathlib import Path
from typing import Any

import pytest
from esb_plugins.file_kit.rejected_files import rejected_files
from support.file_bus import file_bus
from support.small_configs import find_problems
from support.waiting import until
from support.workbooks import cells_of, loaded, read_rows, saved, workbook, xlsx_codec

from esb import BadPart
from esb.engine.routing import component_services
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_harness

HEAD = 'esb = 2\n[defaults]\nowner = "tests@example.org"\n'
DUE = date(2026, 3, 1)
FILES = f"""{HEAD}
[target.out]
file = "out"
name = "{{body.no}}.json"
[route.orders]
from = {{ file = "drop", settled = "50ms", every = "20ms" }}
do = [
  {{ read = "xlsx", sheet = "Orders", range = "B2", foot = 1, types = {{ qty = "int" }} }},
  {{ split = "rows" }},
  {{ write = "json" }},
]
to = ["out"]
"""


def route(steps: str, target: str = 'memory = "out"') -> str:
    return f'{HEAD}[target.out]\n{target}\n[route.r]\nfrom = {{ memory = "in" }}\ndo = [{steps}]\nto = ["out"]\n'


@pytest.mark.slow
@pytest.mark.parametrize("split", ["", '{ split = "rows" },'])
async def test_a_date_stays_a_date_through_a_map(split: str) -> None:
    row = "body" if split else "body.rows[0]"
    text = route(f'{{ read = "xlsx" }}, {split} {{ map = "m" }}, {{ write = "xlsx" }}')
    async with open_harness(f"{text}[map.m]\nday = '{row}.due'\nzip = '{row}.zip'\nnet = '{row}.qty * 2'") as bus:
        await bus.send("r", workbook([["due", "zip", "qty"], [DUE, "01067", 2]]))
        await bus.settled()
        (body,) = bus.targets["out"].bodies
    assert cells_of(body) == [["day", "zip", "net"], [datetime(2026, 3, 1), "01067", 4]]


async def test_a_workbook_is_read_and_written_in_a_thread_with_time_for_its_cells(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    calls = []

    def waiting(seconds: float) -> AbstractContextManager[None]:
        calls.append((seconds > 0, threading.current_thread() is threading.main_thread()))
        return nullcontext()

    monkeypatch.setattr(component_services, "allow_waiting", waiting)
    async with open_harness(route('{ read = "xlsx" }, { write = "xlsx", sheet = "Copy" }')) as bus:
        await bus.send("r", workbook([["no"], [1]]))
    assert calls == [(True, False)] * 2


async def test_an_unchanged_row_is_written_as_a_workbook() -> None:
    async with open_harness(route('{ read = "xlsx" }, { split = "rows" }, { write = "xlsx" }')) as bus:
        await bus.send("r", workbook([["no"], [1], [2]]))
        await bus.settled()
        assert sorted(read_rows(body)[0]["no"] for body in bus.targets["out"].bodies) == [1, 2]


@pytest.mark.slow
async def test_rejected_rows_come_back_as_a_workbook_and_replace_those_in_the_quarantine(tmp_path: Path) -> None:
    rows = [["no", "zip", "qty", "due"], [1, "01067", 1, DUE], [2, "=A1", "#N/A", DUE], [3, "01069", "many", DUE]]
    book = loaded(workbook({"Cover": [["x"]], "Orders": [["March"], *([None, *row] for row in [*rows, ["Total"]])]}))
    book["Orders"]["C4"].data_type = "s"
    drop, bad = tmp_path / "drop", tmp_path / "drop" / "bad" / "day.bad.xlsx"
    async with file_bus(tmp_path, FILES) as bus:

        async def reasons() -> list[str]:
            query = "SELECT reason FROM message WHERE state IN ('quarantined', 'unmatched')"
            return await bus.store.read(lambda db: [reason for (reason,) in db.execute(query)])

        (drop / "day.part").write_bytes(saved(book))
        (drop / "day.part").rename(drop / "day.xlsx")
        await until(bad.exists)
        header, second, third = cells_of(bad.read_bytes())
        assert header == ["no", "zip", "qty", "due", "line", "reason"]
        assert (second[:5], third[:3]) == ([2, "=A1", "=#N/A", datetime(2026, 3, 1), 4], [3, "01069", "many"])
        assert "line 4: qty has the error #N/A" in second[5]
        book = loaded(bad.read_bytes())
        book.active["C2"], book.active["C3"] = 2, 3
        (drop / "again.part").write_bytes(saved(book))
        (drop / "again.part").rename(drop / "again.xlsx")
        await until(lambda: len(list(tmp_path.glob("out/[0-9].json"))) == 3)
        await until((drop / "done" / "again.xlsx").exists)
        assert await reasons() == ["corrected by the file 'again.xlsx': discard it"] * 2
    assert (tmp_path / "out" / "2.json").read_text() == '{"no":2,"zip":"=A1","qty":2,"due":"2026-03-01"}'


@pytest.mark.slow
@pytest.mark.parametrize("cells", [["#REF!"], ["=1+1"], [1234567890123450000], [1, "note"], ["x"]], ids=str)
def test_a_row_that_comes_back_without_a_correction_is_rejected_again(cells: list[Any]) -> None:
    codec = xlsx_codec(types={"reason": "int"})
    body = workbook([["line", "reason"], ["a", 1], ["b", *cells]])
    for name in ("day.xlsx", "DAY.XLSX.pgp"):
        (bad,) = [part for part in codec.parts([body], "rows") if isinstance(part, BadPart)]
        ((name, body),) = rejected_files(name, [(bad.line, bad.raw, str(bad.error))]).items()
        assert (name.lower(), cells_of(body)[0][-2:]) == ("day.bad.xlsx", ["line_2", "reason_2"])


def test_rows_that_another_codec_has_made_of_a_workbook_come_back_as_csv() -> None:
    assert list(rejected_files("day.xlsx", [(2, b"no,qty\n1,x\n", "line 2")])) == ["day.xlsx.bad.csv"]


@pytest.mark.parametrize(
    ("steps", "options", "codes"),
    [
        ('{ read = "csv" }, { write = "xlsx" }', "append = true", ["E890"]),
        ('{ read = "csv" }, { write = "xlsx" }', 'batch = { as = "lines" }', ["E890"]),
        ('{ read = "xlsx" }, { split = "rows" }, { write = "json" }', "append = true", []),
        ('{ read = "xlsx" }, { split = "rows" }', "append = true", ["W301"]),
    ],
)
def test_workbooks_are_never_joined(steps: str, options: str, codes: list[str], tmp_path: Path) -> None:
    (tmp_path / "routes.toml").write_text(route(steps, f'file = "out"\nname = "all"\n{options}'))
    found = find_problems(tmp_path / "routes.toml", load_plugins())
    assert [item.code for item in found if item.code in ("E890", "W301")] == codes
