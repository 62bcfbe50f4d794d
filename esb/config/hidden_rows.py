"""Hides the cases of a routing table that compares a hidden field. Their names and conditions are values of that field,
which only the table's own page shows.
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from esb.config.model import Config
from esb.config.sections.tables.case_file import find_compared
from esb.config.specs.routes import RouteSpec
from esb.message.masking import Mask


def find_hidden_comparison(config: Config, route: str) -> str | None:
    """The first expression of the route's table that reads a hidden field."""
    cases = config.raw_section("route", route).get("cases")
    if not isinstance(cases, Mapping):
        return None
    mask = Mask(config.hidden_fields)
    return next((text for text in find_compared(cases).values() if mask.hidden_field_in(text) is not None), None)


def name_row(index: int) -> str:
    return f"row {index + 1}"


def hide_rows(config: Config, route: RouteSpec) -> RouteSpec:
    """Returns the route for display. If its table compares a hidden field, row numbers replace the names and keys of
    its cases.
    """
    if (on := find_hidden_comparison(config, route.name)) is None:
        return route
    cases = (
        case if case.when is None else replace(case, name=name_row(at), when=f'({on}) == "{name_row(at)}"', note="")
        for at, case in enumerate(route.cases)
    )
    return replace(route, cases=tuple(cases))
