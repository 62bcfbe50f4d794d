"""Prepares the cases of a routing table for display. Only the table's own page shows all rows of a long table.

If it compares a hidden or protected field, the names and conditions of its rows are values of that field, so row
numbers replace them.
"""

from collections.abc import Iterator, Mapping, Sequence
from itertools import accumulate
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from esb.config.model import Config
from esb.config.sections.tables.case_file import find_compared
from esb.config.specs.routes import CaseSpec, RouteSpec
from esb.config.tables.case_rows import MAX_LISTED_ROWS
from esb.message.masking import Mask

_MAX_LISTED_CHARACTERS: Final = 30_000
"""For all listed rows. Escaping can make them six times as long on a page."""
_CHARACTERS_PER_ITEM: Final = 80
"""Counted for the markup of each row, step and recipient."""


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


def name_rows(config: Config, route: RouteSpec) -> Sequence[str]:
    """Returns the names of all rows for display, by row index."""
    names = route.row_names
    if route.table is None or RoutingTable.of(config, route.name).find_hidden(field_mask(config)) is None:
        return names
    count = len(route.table.rows)
    return [*map(name_row, range(count)), *names[count:]]


def count_listed_rows(route: RouteSpec) -> int:
    """The number of the first rows of its table that a description of the route has room for."""
    cases = [case for case in route.cases[:MAX_LISTED_ROWS] if case.when is not None]
    return sum(total <= _MAX_LISTED_CHARACTERS for total in accumulate(map(_count_characters, cases)))


def count_unlisted_rows(route: RouteSpec) -> int:
    return 0 if route.table is None else len(route.table.rows) - count_listed_rows(route)


def _count_characters(case: CaseSpec) -> int:
    texts = [case.name, str(case.when), case.note, "" if case.outcome is None else str(case.outcome.reason)]
    return sum(map(len, texts)) + _CHARACTERS_PER_ITEM * (1 + len(case.do) + len(case.to))


def list_cases(config: Config, route: RouteSpec) -> Sequence[CaseSpec]:
    """Returns the cases for display: of a table, its first rows and `otherwise`. If it compares a hidden field, row
    numbers replace their names and keys.
    """
    if route.table is None:
        return route.cases
    cases = list(route.cases[: count_listed_rows(route)])
    if (on := RoutingTable.of(config, route.name).find_hidden(field_mask(config))) is not None:
        cases = [
            replace(case, name=name_row(at), when=f'({on}) == "{name_row(at)}"', note="")
            for at, case in enumerate(cases)
        ]
    return [*cases, route.cases[-1]] if route.has_otherwise else cases


def hide_rows(config: Config, route: RouteSpec) -> RouteSpec:
    """Returns the route for display, with `list_cases` and a summary of the other rows."""
    listed = list_cases(config, route)
    end = len(listed) - route.has_otherwise
    return replace(route, cases=(*listed[:end], *_summarize_unlisted(route), *listed[end:]), table=None)


def _summarize_unlisted(route: RouteSpec) -> Iterator[CaseSpec]:
    """Yields one case with all recipients of the unlisted rows, and one for those of them that drop."""
    if route.table is None:
        return
    indexes = dict.fromkeys(route.table.case_indexes[count_listed_rows(route) :])
    cases = [route.cases[index] for index in indexes]
    when = f"see the {count_unlisted_rows(route):,} other rows of {route.table.name}"
    if recipients := {to.name: to for case in cases for to in case.to}:
        yield CaseSpec(place=route.place, name="other rows", when=when, to=tuple(recipients.values()))
    if outcome := next((case.outcome for case in cases if case.outcome is not None), None):
        yield CaseSpec(place=route.place, name="other rows that drop", when=when, outcome=replace(outcome, reason=""))
