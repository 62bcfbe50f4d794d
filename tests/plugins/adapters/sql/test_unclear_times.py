"""A time of a database is held only where esb converts it by a guess."""

import json
import sqlite3
from contextlib import closing

import pytest
from support import held_items
from support.waiting import until

from esb.testing.harness import open_harness

CONFIG = """esb = 2
defaults.owner = "a@example.org"
bus.time_zone = "BUS"
target.out = { memory = "out" }
[route.r]
do = [{ read = "json" }, { set = { "body.at" = 'VALUE' } }, { write = "json" }]
to = ["out"]
[route.r.from]
sql = "sqlite:///FILE"
table = "t"
growing = "id"
"""
BERLIN = "Europe/Berlin"
IN_BERLIN = f'time_zone = "{BERLIN}"\n'
WAIVER = '[[waive]]\ncode = "W481"\nat = "route.r"\ndoubt = "time-zone"\nreason = "it is right"\n'
SUMMER = "2026-07-03 00:30:00"
TWICE = "2026-10-25 02:30:00"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("bus_zone", "more", "value", "time", "is_held"),
    [
        (BERLIN, "", "timestamp(body.at)", SUMMER, True),
        (BERLIN, "", 'formatDate(body.at, "%H:%M", "UTC")', SUMMER, True),
        (BERLIN, "", "body.at", SUMMER, False),
        (BERLIN, "", 'timestamp(body.at, "UTC")', SUMMER, False),
        (BERLIN, IN_BERLIN, "timestamp(body.at)", SUMMER, False),
        ("UTC", "", "timestamp(body.at)", SUMMER, False),
        ("UTC", IN_BERLIN, "body.at", TWICE, True),
        ("UTC", IN_BERLIN + WAIVER, "body.at", TWICE, False),
        (BERLIN, IN_BERLIN, "body.at", TWICE, False),
    ],
)
@pytest.mark.soak(ci_step=4)
async def test_only_the_row_whose_time_is_guessed_is_held(tmp_path, bus_zone, more, value, time, is_held):
    with closing(sqlite3.connect(tmp_path / "shop.db")) as db:
        rows = f"(1, '{time}'), (2, '2026-07-03T00:30:00Z')"
        db.executescript(f"CREATE TABLE t (id INTEGER PRIMARY KEY, at TEXT); INSERT INTO t VALUES {rows}")
    text = CONFIG.replace("BUS", bus_zone).replace("VALUE", value).replace("FILE", str(tmp_path / "shop.db"))
    async with open_harness(text + more, sources=True) as bus:
        await until(lambda: len(bus.targets["out"].bodies) == 2 - is_held)
        await bus.settled()
        held = await held_items.found(bus.bus.store, "quarantine")
        assert ["a time of the " in item.reason for item in held] == [True] * is_held
        assert sorted(json.loads(body)["id"] for body in bus.targets["out"].bodies) == [1, 2][is_held:]


EXPORT = f"""esb = 2
defaults.owner = "a@example.org"
target.out = {{ memory = "out" }}
[route.r]
to = ["out"]
[route.r.from]
sql = "sqlite:///FILE"
query = "SELECT * FROM t ORDER BY id"
page = 1
export = {{}}
every = "1h"
{IN_BERLIN}"""


@pytest.mark.slow
@pytest.mark.parametrize(("time", "more", "is_held"), [(TWICE, "", True), (TWICE, WAIVER, False), (SUMMER, "", False)])
async def test_an_export_with_a_guessed_time_waits_for_its_waiver(tmp_path, time, more, is_held):
    with closing(sqlite3.connect(tmp_path / "shop.db")) as db:
        db.executescript(f"CREATE TABLE t (id, at); INSERT INTO t VALUES (1, '{SUMMER}'), (2, '{time}')")
    async with open_harness(EXPORT.replace("FILE", str(tmp_path / "shop.db")) + more, sources=True) as bus:
        await until(lambda: bus.bus.services.checkpoint("route.r", ""))
        await bus.settled()
        bus.clock.advance(3600)
        await until(lambda: bus.targets["out"].bodies or "W481" in str(bus.bus.services.healths))
        assert [body.count(b"+02:00") for body in bus.targets["out"].bodies] == [2] * (not is_held)
