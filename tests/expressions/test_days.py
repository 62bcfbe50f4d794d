"""A day is a value, and the parts of a time are those of the bus's zone."""

from datetime import date
from decimal import Decimal
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from support.days import environment_in, findings, result, scope_of

from esb.engine.routing.stored_variables import decode_variables, encode_variables
from esb.errors import ExpressionError
from esb.message.values.scalar_format import spell_moment

DAY = 'date(body, "%d.%m.%Y")'
SPELLINGS = ["2026-01-31", " 2026-01-31\n", "2026-01-31+01:00", "2026-01-31T00:00:00", "2026-01-30T23:00:00Z",
             "2026-01-31 12:00:00.5", "20260131", 20260131, Decimal("20260131.0"), date(2026, 1, 31),
             {"@format": "102", "#text": "20260131"}]  # fmt: skip
OF_A_DAY = {
    "plainDate(body, 'Europe/Berlin')": "2026-01-31",
    "addDays(body, 1)": "2026-02-01",
    "body.addMonths(1)": "2026-02-28",
    "addMonths(body, -23)": "2024-02-29",
    "addWorkdays(body, 1)": "2026-02-02",
    "addWorkdays(body, -6)": "2026-01-23",
    "addWorkdays(body, 0)": "2026-01-31",
    "startOfMonth(body)": "2026-01-01",
    "endOfMonth(addDays(body, 1))": "2026-02-28",
    "daysBetween(body, '2026-04-01')": "60",
    "daysBetween('2026-04-01', body)": "-60",
    "formatDate(body, '%d.%m.%Y')": "31.01.2026",
    "body.getDate()": "31",
    "body.getDayOfWeek()": "6",
    "plainDate(fromMillis(toMillis(body)))": "2026-01-31",
}


@pytest.mark.parametrize("text", OF_A_DAY)
def test_a_function_of_days_takes_each_spelling_of_a_day(text: str) -> None:
    program = environment_in().compile(f"string({text})")
    assert {program.evaluate(scope_of(spelling)) for spelling in SPELLINGS} == {OF_A_DAY[text]}


def test_every_function_that_takes_a_day_is_tried_with_its_spellings() -> None:
    names = {
        name for name, found in environment_in().functions.items() if "".join(found.argument_types).startswith("day")
    }
    assert {name for name in names if not any(f"{name}(" in text for text in OF_A_DAY)} == set()


@pytest.mark.parametrize("count", [14, "14", " 14 ", "14.0", 14.0, Decimal("14.00"), "1.4e1"])
def test_a_count_of_days_has_any_spelling(count: Any) -> None:
    assert result("addDays('2026-10-20', body)", count) == date(2026, 11, 3)


@pytest.mark.parametrize(
    ("text", "written"),
    [
        (DAY, "2026-10-20"),
        ("today", "2026-10-21"),
        (f'{DAY} + duration("336h")', "2026-11-03"),
        (f'{DAY} + duration("P2W")', "2026-11-03"),
        (f'{DAY} + duration("PT1,5H")', "2026-10-20T01:30:00+02:00"),
        ('date("20.10.2026", "%d.%m.%Y") + duration("2h")', "2026-10-20T02:00:00+02:00"),
        (f'(date("03.11.2026", "%d.%m.%Y") - {DAY}).getHours()', "336"),
        (f"now - {DAY}", "88200s"),
        (f"timestamp({DAY})", "2026-10-20T00:00:00+02:00"),
        (f'timestamp({DAY}, "UTC")', "2026-10-20T02:00:00+02:00"),
        (f"int({DAY}) == int(timestamp({DAY}))", "true"),
        (f'{DAY}.getDate("America/Chicago")', "20"),
        ("[now.getDate(), now.getDate('UTC')].join(' ')", "21 20"),
        ("message.accepted", "2026-10-21T00:30:00+02:00"),
        ('now + duration("336h")', "2026-11-03T23:30:00+01:00"),
        ('now + duration("P14DT1H")', "2026-11-04T01:30:00+01:00"),
        ('now - -duration("P7D") + (duration("P6D") + duration("P1D"))', "2026-11-04T00:30:00+01:00"),
        ("addMonths(now, 1)", "2026-11-21T00:30:00+01:00"),
        ("addDays(timestamp('2026-03-28T02:30:00'), 1)", "2026-03-29T03:30:00+02:00"),
        ('plainDate("2026-02-28T23:00:00Z")', "2026-03-01"),
        ('plainDate("2026-02-28T23:00:00Z", "UTC")', "2026-02-28"),
        ('plainDate("9999-12-31T23:59:59Z")', "9999-12-31"),
        ("timestamp(20260301)", "2026-03-01T00:00:00+01:00"),
        ('timestamp("1772323200")', "2026-03-01T01:00:00+01:00"),
        ('fromMillis("1772323200500")', "2026-03-01T01:00:00.5+01:00"),
        ('dyn(["2026-10-20T10:00:00+09:00", body])[0] + duration("2h")', "2026-10-20T05:00:00+02:00"),
        ('"2026-10-20" + duration("P1D")', "2026-10-21"),
        ("{today: 1}.keys()[0]", "2026-10-21"),
        ('timestamp("0001-01-01T00:00:00Z")', "0001-01-01T00:00:00Z"),
        ('formatDate("0001-01-01T00:00:00", "%F")', "0001-01-01"),
        ('date("1.1.55", "%d.%m.%y")', "1955-01-01"),
    ],
)
def test_an_expression_calculates_with_the_calendar_of_the_bus(text: str, written: str) -> None:
    assert result(f"string({text})", "20.10.2026") == written


@pytest.mark.parametrize("text", ["addDays(now, 14)", 'now + duration("P14D")'])
def test_days_of_the_calendar_keep_the_time_of_day(text: str) -> None:
    assert result(f"formatDate({text}, '%d.%m. %H:%M')") == "04.11. 00:30"


def test_days_take_durations() -> None:
    assert result('today + duration("P14D")') == date(2026, 11, 4)
    assert result('plainDate(body) - duration("P1D") < today', "2026-10-21") is True
    assert result("(today - plainDate(body)).getHours()", "2026-10-20") == 24


def test_a_number_is_not_added_to_a_day() -> None:
    assert [found.hint for found in findings("today - 14")] == ["write addDays(today, -14)"]


@pytest.mark.parametrize("zone", ["Europe/Berlin", "America/St_Johns", "UTC"])
@pytest.mark.parametrize("text", ["now", "timestamp('2026-06-10T12:00:00.50+09:00')", "fromMillis(1)", "today"])
def test_a_time_has_one_text_whichever_way_it_is_written(text: str, zone: str) -> None:
    where = ZoneInfo(zone)
    ways = [f"string({text})", f"'%s'.format([{text}])", f"[{text}].join('')"]
    filled = environment_in(where).compile_template(f"{{{text}}}.").fill(scope_of(None, where))
    texts = {filled[:-1], spell_moment(result(text, zone=where)), *(result(way, zone=where) for way in ways)}
    assert len(texts) == 1


def test_stored_variables_keep_days_and_the_zone_of_times() -> None:
    stored = decode_variables(encode_variables(result('{"day": today, "at": now, "span": duration("P14D")}')))
    assert stored["day"] == date(2026, 10, 21)
    assert result("string(body.at + body.span)", dict(stored)) == "2026-11-04T00:30:00+01:00"


@pytest.mark.parametrize(
    ("text", "body", "words"),
    [
        ("addDays(body, 1)", "20.10.2026", "Write date"),
        ("formatDate(body, '%F')", "20.10.2026", "Write date"),
        ("addDays(timestamp(body), 1)", "9999-12-31T23:59:59Z", "years are 1 to 9999"),
        ("addDays(today, body)", "1.5", "integer"),
        ("addDays(today, body)", 10**15, "out of range"),
        ("addMonths(today, body)", 10**6, "out of range"),
        ("addWorkdays(today, body)", 10**6, "steps"),
        ("duration(body)", "P1M", "addMonths"),
        ("duration(body)", "P1Y2D", "addMonths"),
        ("duration(body)", "14d", "addDays"),
        ("duration(body)", "PT", "not a duration"),
        ("timestamp(body)", 1772323200000, "fromMillis"),
        ("timestamp(body)", "2026-10-25T02:30:00", "occurs twice"),
    ],
)
def test_a_refusal_says_what_would_be_right(text: str, body: Any, words: str) -> None:
    with pytest.raises(ExpressionError, match=words):
        result(text, body)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (f"{DAY}.getFullYear()", 2027),
        ('"%s".format([now])', "2026-10-21T00:30:00+02:00"),
        (f'formatDate({DAY} - duration("2400h"), "%d.%m. %H")', "23.09. 00"),
        (f'({DAY} - date("01.10.2026", "%d.%m.%Y")).getHours()', 92 * 24),
    ],
)
def test_a_day_does_not_shift_with_utc_or_summer_time(text: str, expected: Any) -> None:
    assert (result(text, "01.01.2027"), findings(text)) == (expected, ())
