"""A date keeps its day and its moment from the file that has it to the file that gets it."""

from datetime import UTC, date, datetime, tzinfo
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from support.dry_runs import dry_bodies, dry_run

from esb.errors import ExpressionError
from esb.expressions import Environment

BERLIN = ZoneInfo("Europe/Berlin")


def evaluate(text: str, zone: tzinfo = BERLIN) -> Any:
    return Environment(zone=zone).compile(text).evaluate({"now": datetime(2026, 3, 1, tzinfo=UTC)})


def route(day: str, write: str) -> str:
    return f"""
[map.order]
day = '{day}'
[route.a]
from = {{ file = "in" }}
do = [{{ read = "csv" }}, {{ split = "rows" }}, {{ map = "order" }}, {{ {write} }}]
to = ["out"]
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("day", "written"),
    [
        ('date(body.day, "%d.%m.%Y")', "01.07.2027"),
        ('date(body.day, ["%d.%m.%Y", "%Y-%m-%d"])', "01.07.2027"),
        ('date(body.day, "%d.%m.%Y") + duration("4416h")', "01.01.2028"),  # 184 days, across the change of the clocks
        ('date(body.day, "%d.%m.%Y") - duration("24h")', "30.06.2027"),
        ('timestamp("2026-12-31T23:30:00Z")', "01.01.2027"),
    ],
)
def test_a_date_is_written_with_the_day_of_the_time_zone_of_the_bus(tmp_path: Path, day: str, written: str) -> None:
    write = 'write = "csv", header = false, columns = ["day"], dates = "%d.%m.%Y"'
    bodies = dry_bodies(tmp_path, route(day, write), b"day\n01.07.2027\n")
    assert [body.strip() for body in bodies] == [written]


def test_json_has_the_moment_with_the_offset_of_the_bus(tmp_path: Path) -> None:
    bodies = dry_bodies(
        tmp_path, route('timestamp(date(body.day, "%d.%m.%Y"))', 'write = "json"'), b"day\n01.01.2027\n"
    )
    assert bodies == ['{"day":"2027-01-01T00:00:00+01:00"}']


@pytest.mark.parametrize("zone", ["Europe/Paris", "America/New_York", "Asia/Kathmandu", "UTC", "Africa/Monrovia"])
@pytest.mark.parametrize("day", ["1753-01-01", "1900-01-01", "1970-01-01", "2027-07-01", "9999-12-31"])
def test_every_day_is_the_same_in_every_time_zone(zone: str, day: str) -> None:
    found = evaluate(f'date("{day}", "%Y-%m-%d")', ZoneInfo(zone))
    assert found == date.fromisoformat(day)
    assert evaluate(f'formatDate(date("{day}", "%Y-%m-%d"), "%Y-%m-%d")', ZoneInfo(zone)) == day


def test_two_times_of_one_zone_are_compared_by_their_moments() -> None:
    first, second = (f'date("25.10.2026 {clock}", "%d.%m.%Y %H:%M %z")' for clock in ("02:55 +0200", "02:05 +0100"))
    assert evaluate(f"{first} < {second}") is True
    assert evaluate(f'{second} - {first} == duration("10m")') is True


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ('date("25.10.2026 02:55", "%d.%m.%Y %H:%M")', "occurs twice in Europe/Berlin"),
        ('date("25.10.2026 02:55", ["%d.%m.%Y %H:%M", "%Y"])', "occurs twice in Europe/Berlin"),
        ('date("29.03.2026 02:30", "%d.%m.%Y %H:%M")', "does not exist in Europe/Berlin"),
        ('date("01.11.2026 01:30 AM", "%d.%m.%Y %I:%M %p", "America/New_York")', 'write "-04:00" or "-05:00"'),
    ],
)
def test_a_time_that_is_not_one_moment_is_an_error(text: str, reason: str) -> None:
    with pytest.raises(ExpressionError, match=reason) as caught:
        evaluate(text)
    assert caught.value.code == "M259"


def test_the_offset_chooses_one_of_two_hours() -> None:
    assert evaluate('date("25.10.2026 02:05", "%d.%m.%Y %H:%M", "+01:00")') == datetime(2026, 10, 25, 1, 5, tzinfo=UTC)


def test_a_day_begins_with_its_first_moment_where_midnight_is_skipped() -> None:
    day = evaluate('timestamp(date("04.11.2018", "%d.%m.%Y"))', ZoneInfo("America/Sao_Paulo"))
    assert (day.date().isoformat(), day.astimezone(UTC).hour) == ("2018-11-04", 3)


def test_a_split_row_with_a_time_that_occurs_twice_is_rejected(tmp_path: Path) -> None:
    day = 'date(body.at, "%d.%m.%Y %H:%M")'
    rows = b"at\n25.10.2026 01:55\n25.10.2026 02:05\n"
    assert len(dry_run(tmp_path, route(day, 'write = "json"'), rows)["deliveries"]) == 1
