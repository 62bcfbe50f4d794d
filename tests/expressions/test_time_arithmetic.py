"""`+` and `-` of days."""

from datetime import date, timedelta
from typing import Any

import pytest

from esb.errors import ExpressionError
from esb.expressions import Environment

SCOPE = {"local": {"day": date(2026, 10, 20), "last": date.max, "week": timedelta(days=7)}, "body": "2026-10-01"}


@pytest.mark.parametrize(
    ("text", "result"),
    [
        ('local.day + duration("336h")', date(2026, 11, 3)),
        ("local.week + local.day", date(2026, 10, 27)),
        ("local.day - local.week", date(2026, 10, 13)),
        ("body + local.week", date(2026, 10, 8)),
        ("local.day - body", timedelta(days=19)),
        ("string(local.day)", "2026-10-20"),
        ('"%s".format([local.day])', "2026-10-20"),
    ],
)
def test_a_day_has_the_arithmetic_of_the_calendar(text: str, result: Any) -> None:
    assert Environment().compile(text).evaluate(SCOPE) == result


def test_a_template_writes_a_day() -> None:
    assert Environment().compile_template("due {local.day}").fill(SCOPE) == "due 2026-10-20"


def test_there_is_no_day_after_the_year_9999() -> None:
    with pytest.raises(ExpressionError, match="out of range"):
        Environment().compile("local.last + local.week").evaluate(SCOPE)
