"""A right result leaves the status green, also where esb has guessed."""

import sqlite3
from contextlib import closing
from datetime import date
from pathlib import Path

import pytest
from support.waiting import until
from support.workbooks import workbook
from support.written_bodies import route_config

from esb.admin.control_bus import create_control_bus
from esb.admin.monitoring.status import read_status
from esb.cli.monitoring.status_problems import list_problems
from esb.testing.harness import Harness, open_harness

pytestmark = pytest.mark.slow

JSON, ROWS = '{ write = "json" }', '{ read = "csv" }, { split = "rows" }'
TOTALS = "sku,qty\nA1,2\nA2,3\nTotal,5\n"


def computing(expression: str) -> str:
    return f"""{{ read = "json" }}, {{ set = {{ body = '[{expression}]' }} }}, {JSON}"""


JOBS = {
    "optional list": ('{ read = "xml", arrays = ["O.L", "O.Note"] }, ' + JSON, "<O><L>a</L></O>", b'{"O":{"L":["a"]}}'),
    "decimal comma": (
        '{ read = "json" }, { write = "csv", delimiter = ";", decimal = "," }',
        '[{"p": "19.90"}]',
        b"p\r\n19,90\r\n",
    ),
    "int": (computing("int(body.total * 1)"), '{"total": 19.9}', b"[19]"),
    "dropped totals": (
        f"""{ROWS}, {{ keep = 'body.sku != "Total"', reason = "sum" }}, {JSON}""",
        TOTALS,
        b'{"sku":"A1","qty":"2"}{"sku":"A2","qty":"3"}',
    ),
    "date of a workbook": (
        '{ read = "xlsx" }, { write = "csv", dates = "%d.%m.%Y" }',
        workbook([["due"], [date(2026, 3, 1)]]),
        b"due\r\n01.03.2026\r\n",
    ),
    "empty group": (computing("size(body.groupBy(r, r.land))"), '[{"land": "DE"}, {"land": ""}]', b"[2]"),
    "equal prices": (computing("body.a == body.b"), '{"a": "19.9", "b": "19.90"}', b"[true]"),
}


async def outcome(bus: Harness) -> tuple[bytes, int, int]:
    """The delivered bytes, and the numbers of problems and of notes."""
    await bus.advance(1)
    status = await read_status(create_control_bus(bus.bus), {})
    return b"".join(bus.targets["out"].bodies), len(list_problems(status)), len(status["information"])


@pytest.mark.parametrize("job", JOBS)
async def test_a_right_result_is_sent_without_a_word(job: str) -> None:
    steps, body, sent = JOBS[job]
    async with open_harness(route_config(steps), sources=True) as bus:
        await bus.send("r", body)
        assert await outcome(bus) == (sent, 0, 0)


async def test_a_copied_time_of_a_database_is_sent_without_a_word(tmp_path: Path) -> None:
    with closing(sqlite3.connect(tmp_path / "a.db")) as db:
        db.executescript(
            "CREATE TABLE t (id INTEGER PRIMARY KEY, at TEXT); INSERT INTO t VALUES (1, '2026-07-03 00:30:00')"
        )
    source = f'sql = "sqlite:///{tmp_path}/a.db", table = "t", growing = "id"'
    config = route_config("", '[bus]\ntime_zone = "Europe/Berlin"').replace('memory = "r"', source)
    async with open_harness(config, sources=True) as bus:
        await until(lambda: bus.targets["out"].bodies)
        assert await outcome(bus) == (b'{"id":1,"at":"2026-07-03 00:30:00"}', 0, 0)
