"""Warns of routes whose `review_by` has passed, and of sources that end."""

from collections.abc import Iterator
from datetime import date, datetime

from esb.config.model import Config
from esb.config.specs.routes import RouteSpec
from esb.errors import Problem
from esb.plugin.sources import SUNSET_NOTICE


def review_day(route: RouteSpec) -> date | None:
    try:
        return datetime.fromisoformat(route.review_by.strip()).date()
    except ValueError:
        return None


def is_review_overdue(route: RouteSpec, today: date) -> bool:
    """Whether `review_by` is a day before today."""
    return bool(route.review_by) and (review_day(route) or today) < today


def check_review_days(config: Config, today: date) -> Iterator[Problem]:
    """Yields the warning W331 for each route whose `review_by` has passed, or is no date."""
    for name, route in config.routes.items():
        if is_review_overdue(route, today):
            message = f'the review of route "{name}" was due on {route.review_by}'
            hint = "review it, then set a new date"
        elif route.review_by and review_day(route) is None:
            message = f'"{route.review_by}" is not a date, so the review is never due'
            hint = "write it as YYYY-MM-DD"
        else:
            continue
        yield config.locate((*route.place, "review_by"), Problem("W331", message, hint, severity="warning"))


def check_source_sunsets(config: Config, today: date) -> Iterator[Problem]:
    """A warning for each source that ends soon or has ended."""
    for name, route in config.routes.items():
        for source in route.sources:
            if source.sunset is None or source.sunset > today + SUNSET_NOTICE:
                continue
            if source.sunset >= today:
                code = "W356"
                text = f"accepts messages until {source.sunset} only"
                hint = "notify its callers, which esb report lists"
            else:
                code = "W357"
                text = f"ended on {source.sunset}"
                hint = "remove it, or set a later date"
            problem = Problem(code, f'a source of route "{name}" {text}', hint, severity="warning")
            yield config.locate((*source.place, "sunset"), problem)
