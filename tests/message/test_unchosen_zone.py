"""A time zone that nobody has chosen never changes a day, in any function or format."""

import json
import pickle
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from esb_plugins.adapters.sql.moments import day, instant
from esb_plugins.adapters.sql.options import SqlTarget
from esb_plugins.adapters.sql.zones import zones_for_writing
from support.days import BERLIN, result
from support.plugin_context import FakeServices, make_context

from esb.engine.routing.stored_variables import decode_variables, encode_variables
from esb.expressions.environment import time_functions
from esb.expressions.library.calendar_functions import no_holidays
from esb.message.doubt_names import name_doubt
from esb.message.guesses import Guess, noting_guesses
from esb.message.values.unchosen_zone import unchosen_zone
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_harness

MIDNIGHT = "2027-01-06T00:00:00+01:00"
EVENING = "2027-01-05T20:00:00-05:00"
NOON = "2027-01-06T12:00:00+01:00"
IN_UTC = "2027-01-05T23:00:00Z"
FORM = '"%Y-%m-%dT%H:%M:%S%z"'

MAKING_DAYS = {
    "date": f'formatDate(date(body, {FORM}), "%d.%m.%Y")',
    "plainDate": "plainDate(X)",
    "formatDate": 'formatDate(X, "%d.%m.%Y %H:%M")',
    "timestamp": 'plainDate(timestamp(X) + duration("P1D") - duration("24h"))',
    "addDays": "plainDate(addDays(X, 1))",
    "addMonths": "addMonths(X, 1)",
    "addWorkdays": "addWorkdays(X, 1)",
    "daysBetween": 'daysBetween("2027-01-01", X)',
    "startOfMonth": "startOfMonth(X)",
    "endOfMonth": "endOfMonth(X)",
    "getFullYear": "X.getFullYear()",
    "getMonth": "X.getMonth()",
    "getDate": "X.getDate()",
    "getDayOfMonth": "X.getDayOfMonth()",
    "getDayOfWeek": "X.getDayOfWeek()",
    "getDayOfYear": "X.getDayOfYear()",
}
MAKING_NO_DAY = {
    "getHours": "X.getHours()",
    "getMinutes": "X.getMinutes()",
    "getSeconds": "X.getSeconds()",
    "getMilliseconds": "X.getMilliseconds()",
    "toMillis": "toMillis(X)",
    "fromMillis": "fromMillis(toMillis(X))",
}
OTHER_DAYS = [
    f"plainDate(body, {FORM})",
    'plainDate(X + duration("1s"))',
    'X >= "2027-01-06"',
    'X < plainDate("2027-01-06")',
    'X == plainDate("2027-01-06")',
]
OTHER_MOMENTS = [
    "string(timestamp(X))",
    "timestamp(X) < now",
    'X > "2026-01-01"',
    "addDays(timestamp(X), 1)",
    'X + duration("P1D")',
    'formatDate(X, "%H:%M")',
    'formatDate(X, "%FT%T%z")',
    'formatDate(X, "%FT%TZ")',
    'formatDate(X, "%d.%m.%Y", "UTC")',
    'plainDate(X, "Europe/Berlin")',
    'X.getDate("UTC")',
    'formatDate(now, "%d.%m.%Y") + string(today)',
]


def doubts_of(call: Callable[..., Any], *arguments: Any) -> set[str]:
    guesses: list[Guess] = []
    with noting_guesses(guesses.append):
        call(*arguments)
    return {name_doubt(guess.meaning) for guess in guesses if guess.is_notice}


def spellings(text: str) -> set[str]:
    """The expression for a string of the message, and for a timestamp that is made of it."""
    return {text.replace("X", "body"), text.replace("X", "timestamp(body)")}


def test_each_function_for_times_says_whether_it_makes_a_day() -> None:
    assert {*MAKING_DAYS, *MAKING_NO_DAY} == set(time_functions(BERLIN, no_holidays))


@pytest.mark.parametrize("text", [*MAKING_DAYS.values(), *OTHER_DAYS])
def test_a_function_holds_a_changed_day_only_in_an_unchosen_zone(text: str) -> None:
    for spelt in spellings(text):
        for time in (MIDNIGHT, EVENING):
            assert doubts_of(result, spelt, time, unchosen_zone()) == {"time-zone"}, spelt
            assert not doubts_of(result, spelt, time, ZoneInfo("UTC"))
            assert not doubts_of(result, spelt, time, BERLIN)
        for time in (NOON, IN_UTC):
            assert not doubts_of(result, spelt, time, unchosen_zone())


@pytest.mark.parametrize("text", [*MAKING_NO_DAY.values(), *OTHER_MOMENTS])
def test_a_moment_and_a_day_in_a_named_zone_need_no_zone_of_the_bus(text: str) -> None:
    for spelt in spellings(text):
        assert not doubts_of(result, spelt, MIDNIGHT, unchosen_zone()), spelt
        assert result(spelt, MIDNIGHT, unchosen_zone()) == result(spelt, MIDNIGHT, ZoneInfo("UTC"))


def test_a_timestamp_keeps_its_offset_in_a_stored_variable_and_in_another_process() -> None:
    timestamp = result("timestamp(body)", MIDNIGHT, unchosen_zone())
    for copy in (decode_variables(encode_variables({"at": timestamp}))["at"], pickle.loads(pickle.dumps(timestamp))):
        assert doubts_of(result, "plainDate(body)", copy, unchosen_zone()) == {"time-zone"}


CONFIG = """esb = 2
defaults.owner = "tests@example.org"
target.out.memory = "out"
{zone}
[route.notes]
from = {{ memory = "in" }}
do = [{{ read = "json" }}, {steps}]
to = ["out"]
[map.edi]
type = '"ORDERS"'
interchange = '{{"sender": "A", "recipient": "B", "reference": 1, "date": timestamp(body.at)}}'
segments = '[["BGM", "220"]]'
"""
FILES = {
    "day.avsc": """{"type": "record", "name": "r",
        "fields": [{"name": "at", "type": {"type": "int", "logicalType": "date"}}]}"""
}


def set_at(expression: str, write: str = '"json"') -> str:
    return f"""{{ set = {{ "body.at" = '{expression}' }} }}, {{ write = {write} }}"""


FORMATS_MAKING_DAYS = {
    "csv": set_at("timestamp(body.at)", '"csv", dates = "%d.%m.%Y"'),
    "avro": set_at("timestamp(body.at)", '"avro", schema = "day.avsc"'),
    "xlsx": set_at("timestamp(body.at)", '"xlsx"'),
    "edifact": """{ map = "edi" }, { set = { "body.version" = '"D"', "body.release" = '"96A"' } }, """
    '{ write = "edifact" }',
    "x12": """{ map = "edi" }, { set = { "body.type" = '"850"', "body.group" = '{"version": "004010"}' } }, """
    '{ write = "x12" }',
    "hl7": set_at('formatHl7Time(timestamp(body.at), "day")'),
}
FORMATS_WITH_OFFSETS = ("fixed", "form", "json", "json_schema", "jsonl", "msgpack", "protobuf", "text", "xml", "yaml")
FORMATS_WITHOUT_TIMES = ("astm", "copybook", "zip")


def test_each_format_says_whether_it_makes_a_day() -> None:
    assert {*FORMATS_MAKING_DAYS, *FORMATS_WITH_OFFSETS, *FORMATS_WITHOUT_TIMES} == set(load_plugins().names("codec"))


async def count_delivered(folder: Path, steps: str, zone: str, *times: str) -> list[int]:
    """Sends each time, and returns the number of deliveries after it."""
    counts = []
    async with open_harness(CONFIG.format(zone=zone, steps=steps), folder=folder, files=FILES) as bus:
        for time in times:
            await bus.send("notes", json.dumps({"at": time}))
            await bus.settled()
            counts.append(len(bus.targets["out"].bodies))
    return counts


@pytest.mark.slow
@pytest.mark.soak(ci_step=1)
@pytest.mark.parametrize("name", FORMATS_MAKING_DAYS)
async def test_a_format_holds_only_the_message_whose_day_would_change(tmp_path: Path, name: str) -> None:
    assert await count_delivered(tmp_path, FORMATS_MAKING_DAYS[name], "", NOON, MIDNIGHT, IN_UTC) == [1, 1, 2]


@pytest.mark.slow
@pytest.mark.parametrize("zone", ["UTC", "Europe/Berlin"])
async def test_a_bus_with_a_chosen_zone_holds_nothing(tmp_path: Path, zone: str) -> None:
    assert await count_delivered(tmp_path, FORMATS_MAKING_DAYS["csv"], f'bus.time_zone = "{zone}"', MIDNIGHT) == [1]


@pytest.mark.parametrize(
    ("url", "database_zone", "is_chosen", "doubts"),
    [
        ("postgresql://db/shop", None, False, {"time-zone"}),
        ("mariadb://db/shop", None, False, {"time-zone"}),
        ("postgresql://db/shop", None, True, set()),
        ("mariadb://db/shop", "UTC", False, set()),
        ("sqlite:shop.db", None, False, set()),
    ],
)
def test_a_column_without_an_offset_gets_no_other_day_while_no_zone_is_named(
    url: str, database_zone: str | None, is_chosen: bool, doubts: set[str]
) -> None:
    options = SqlTarget(sql=url, table="t", time_zone=database_zone)
    zones = zones_for_writing(options, make_context(FakeServices(), is_zone_chosen=is_chosen))
    assert doubts_of(partial(instant, is_local=True), MIDNIGHT, None, None, zones) == doubts
    assert not doubts_of(instant, MIDNIGHT, None, None, zones)
    assert day(MIDNIGHT).isoformat() == "2027-01-06"
