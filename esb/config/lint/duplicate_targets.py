"""Reports recipients that get the same message twice: repeated in one list, or in `to` and in a case."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from esb.config.model import RecipientSpec, RouteSpec
from esb.config.toml.diagnostics import Diagnostics

_DUPLICATE_HINT = 'remove one; for two deliveries write one of them as { target = "NAME", do = [...] }'


def check_duplicate_targets(route: RouteSpec, diagnostics: Diagnostics) -> None:
    """Warns of each recipient that repeats another one with the same steps."""
    for to, first in _find_repeats(route.to, ()):
        _warn(route, to, f'"{to.name}" {first}', diagnostics)
    for case in route.cases:
        for to, first in _find_repeats(case.to, route.to):
            _warn(route, to, f'"{to.name}" {first}, and in case "{case.name}"', diagnostics)


def _find_repeats(
    items: Sequence[RecipientSpec], always: Sequence[RecipientSpec]
) -> Iterator[tuple[RecipientSpec, str]]:
    """Each item that repeats an earlier one or one of the whole route, and where the first one stands."""
    for index, to in enumerate(items):
        if any(_is_same(to, other) for other in items[:index]):
            yield to, "is here twice"
        elif any(_is_same(to, other) for other in always):
            yield to, "is in the route's to, which applies to every message"


def _is_same(one: RecipientSpec, other: RecipientSpec) -> bool:
    is_other_choice = one.choice is not None and other.choice is not None  # a message may select it in one only
    return one.name == other.name and _steps(one) == _steps(other) and not is_other_choice


def _steps(to: RecipientSpec) -> list[tuple[str, Any, str | None]]:
    return [(step.component.name, step.options, step.condition) for step in to.do]


def _warn(route: RouteSpec, to: RecipientSpec, message: str, diagnostics: Diagnostics) -> None:
    diagnostics.warn(
        to.place, "W308", f'route "{route.name}": {message}, so it would get the message twice', _DUPLICATE_HINT
    )
