"""Hides the cases of a routing table that compares a hidden or protected field. Their names and conditions are values
of that field, which only the table's own page shows.
"""

from collections.abc import Mapping

from msgspec import Struct
from msgspec.structs import replace

from esb.config.model import Config
from esb.config.sections.tables.case_file import find_compared
from esb.config.specs.routes import RouteSpec
from esb.message.masking import Mask


class RoutingTable(Struct, frozen=True, kw_only=True):
    """The file of a route's cases, and the expressions that are compared with its rows. Both are empty if the cases are
    written in the route."""

    route: str
    file: str = ""
    compared: tuple[str, ...] = ()

    @classmethod
    def of(cls, config: Config, route: str) -> RoutingTable:
        cases = config.raw_section("route", route).get("cases")
        if not isinstance(cases, Mapping):
            return cls(route=route)
        return cls(route=route, file=cases["table"], compared=tuple(find_compared(cases).values()))

    def find_hidden(self, mask: Mask) -> str | None:
        """The first compared expression that reads a field which this mask hides."""
        return next((text for text in self.compared if mask.hidden_field_in(text, self.route) is not None), None)


def field_mask(config: Config) -> Mask:
    """Returns a mask that tells which fields the configuration hides or protects. It makes no pseudonyms."""
    return Mask(config.hidden_fields, protected=config.protected_paths)


def name_row(index: int) -> str:
    return f"row {index + 1}"


def hide_rows(config: Config, route: RouteSpec) -> RouteSpec:
    """Returns the route for display. If its table compares a hidden field, row numbers replace the names and keys of
    its cases.
    """
    if (on := RoutingTable.of(config, route.name).find_hidden(field_mask(config))) is None:
        return route
    cases = (
        case if case.when is None else replace(case, name=name_row(at), when=f'({on}) == "{name_row(at)}"', note="")
        for at, case in enumerate(route.cases)
    )
    return replace(route, cases=tuple(cases))
