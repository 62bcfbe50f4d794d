"""Windows: days and times in a zone, over midnight, changes of the clocks and holidays."""

from datetime import date, datetime
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from esb.config.policies.opening_hours import WEEKDAYS, parse_hours

BERLIN = ZoneInfo("Europe/Berlin")


def at(text: str) -> float:
    return datetime.fromisoformat(text).replace(tzinfo=BERLIN).timestamp()


@pytest.mark.parametrize(
    ("text", "moment", "is_open"),
    [
        ("Mon-Fri 06:00-22:00", "2026-12-17 05:59", False),
        ("Mon-Fri 06:00-22:00", "2026-12-17 06:00", True),
        ("Mon-Fri 06:00-22:00", "2026-12-17 22:00", False),
        ("Mon-Fri 06:00-22:00", "2026-12-19 12:00", False),
        ("Mon-Fri 06:00-22:00, Sat 08:00-12:00", "2026-12-19 11:59", True),
        ("22:00-06:00", "2026-12-17 03:00", True),
        ("22:00-06:00", "2026-12-17 12:00", False),
        ("Sun 22:00-02:00", "2026-12-21 01:30", True),
        ("Fri-Mon", "2026-12-20 23:59", True),
        ("Fri-Mon", "2026-12-22 00:00", False),
    ],
)
def test_a_window_is_open_on_its_days_and_times(text: str, moment: str, is_open: bool) -> None:
    assert parse_hours(text).is_open(at(moment), BERLIN) is is_open


@pytest.mark.parametrize(
    ("text", "output"),
    [
        ("Mo-Fr 6-22", 'write "Mon-Fri 06:00-22:00"'),
        ("Mon-Fry 06:00-22:00", "days are Mon Tue"),
        ("06:00-25:00", "is not a time of day"),
        ("06:00-06:00", "begins and ends at the same time"),
        ("", "not a time window"),
    ],
)
def test_an_invalid_window_is_refused_with_the_right_form(text: str, output: str) -> None:
    with pytest.raises(ValueError, match=output):
        parse_hours(text)


def test_a_holiday_is_closed_from_midnight_to_midnight() -> None:
    hours = replace(parse_hours("Mon-Fri 06:00-22:00"), out=frozenset({date(2026, 12, 25)}))
    assert hours.next_change(at("2026-12-24 22:00"), BERLIN) == at("2026-12-28 06:00")
    assert parse_hours("Mon-Sun").next_change(at("2026-12-24 22:00"), BERLIN) is None


TIMES = st.integers(0, 23).map(lambda hour: f"{hour:02}:30") | st.integers(0, 23).map(lambda hour: f"{hour:02}:00")
SPANS = st.tuples(st.sampled_from(WEEKDAYS), st.sampled_from(WEEKDAYS), TIMES, TIMES).filter(
    lambda span: span[2] != span[3]
)


@pytest.mark.slow
@settings(max_examples=60)
@given(st.lists(SPANS, min_size=1, max_size=3), st.sampled_from(["2026-03-28 12:07", "2026-10-24 12:07"]))
def test_the_next_change_is_exact_to_the_minute_also_when_the_clocks_change(
    spans: list[tuple[str, ...]], begin: str
) -> None:
    """Every half hour of three days around it is looked at."""
    hours = parse_hours(", ".join(f"{first}-{last} {start}-{end}" for first, last, start, end in spans))
    now = at(begin)
    moments = [at(begin) - 7 * 60 + half * 1800 for half in range(1, 145)]
    wanted = next((moment for moment in moments if hours.is_open(moment, BERLIN) != hours.is_open(now, BERLIN)), None)
    found = hours.next_change(now, BERLIN)
    assert found == wanted or (wanted is None and (found is None or found > moments[-1]))
