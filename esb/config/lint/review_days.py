"""Warns of routes whose `review_by` has passed."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import date, datetime

from esb.config.model import Config, RouteSpec
from esb.errors import Problem


def _review_day(route: RouteSpec) -> date | None:
    try:
        return datetime.fromisoformat(route.review_by.strip()).date()
    except ValueError:
        return None


def is_review_overdue(route: RouteSpec, today: date) -> bool:
    """Whether `review_by` is a day before today."""
    return bool(route.review_by) and (_review_day(route) or today) < today


def check_review_days(config: Config, today: date) -> Iterator[Problem]:
    """A warning for each day that has passed, and for each text that is no date."""
    for name, route in config.routes.items():
        if is_review_overdue(route, today):
            message, hint = (
                f'the review of route "{name}" was due on {route.review_by}',
                "review it, then set a new date",
            )
        elif route.review_by and _review_day(route) is None:
            message, hint = f'"{route.review_by}" is not a date, so that it is never due', "write it as YYYY-MM-DD"
        else:
            continue
        yield config.locate((*route.place, "review_by"), Problem("W331", message, hint, severity="warning"))
