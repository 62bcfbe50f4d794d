"""The two names of a renamed route or target.

The stored name is its first name: the engine, the store and the broker use it. The written name is the one in the
configuration: people, steps and expressions use it.
"""

import re
from collections.abc import Iterable, Mapping
from functools import cached_property
from typing import Any, Final, Literal

from msgspec import Struct

from esb.message.source_names import SOURCE_KEY

PartKind = Literal["route", "target"]

FIELDS_WITH_NAMES: Final[Mapping[str, PartKind]] = {
    "message.route": "route",
    "source.route": "route",
    "source.target": "target",
}
"""The fields in which expressions see a written name."""
_ROUTES_AS_TARGETS: Final = ("route", "keys")
"""`route:NAME` and `keys:NAME` stand for a route in the place of a target."""
_NAMES_IN_SOURCE: Final[tuple[tuple[PartKind, str], ...]] = (
    ("target", "delivery"),
    ("route", "delivery"),
    ("route", "published"),
)
"""The fields with a name in a response, a dead letter and an event, each with a field that marks such a message."""
_NAME_IN_TEXT: Final = re.compile(
    r'(?:(?<![\w-])|(?<=--))([Rr]oute|[Tt]arget|sources reset)( "|[ .:])(?!route:\w)([\w-]+)'
)


class Names(Struct, frozen=True, dict=True):
    """Translates between the two names of a renamed route or target: its first (stored) and its configured (written)
    name.

    It has the written name for each stored name that differs from it. Any other name passes unchanged.
    """

    routes: Mapping[str, str] = {}
    targets: Mapping[str, str] = {}

    def __bool__(self) -> bool:
        return bool(self.routes or self.targets)

    def __hash__(self) -> int:
        return hash((frozenset(self.routes.items()), frozenset(self.targets.items())))

    @cached_property
    def inverse(self) -> Names:
        """The same translation in the other direction, from written to stored names."""
        routes = {written: stored for stored, written in self.routes.items()}
        targets = {written: stored for stored, written in self.targets.items()}
        return Names(routes, targets)

    def shown(self, kind: PartKind, stored: str) -> str:
        """Returns the written name for the stored name of a route or target. A target may be `route:NAME` or
        `keys:NAME`.
        """
        if kind == "route":
            return self.routes.get(stored, stored)
        prefix, _, route = stored.partition(":")
        if route in self.routes and prefix in _ROUTES_AS_TARGETS:
            return f"{prefix}:{self.routes[route]}"
        return self.targets.get(stored, stored)

    def stored(self, kind: PartKind, written: str) -> str:
        """Returns the original name under which a renamed route or target is stored, given its name in the
        configuration.
        """
        return self.inverse.shown(kind, written)

    def join_routes(self, stored: Iterable[str]) -> str:
        """The written names of routes, for a sentence."""
        return ", ".join(self.shown("route", name) for name in stored)

    def shown_part(self, part: str) -> str:
        """Replaces the stored name by the configured one in `route.orders`, `route.orders.1` or `target.erp.do`."""
        return ".".join(map(str, self.shown_place(tuple(part.split(".")))))

    def stored_part(self, part: str) -> str:
        """Returns a name such as `route.orders` or `target.erp.do` with the stored name in place of the written one."""
        return self.inverse.shown_part(part)

    def shown_place(self, place: tuple[str | int, ...]) -> tuple[str | int, ...]:
        """Replaces the stored name by the configured one in a place such as `("route", "orders", "do", 0)`."""
        match place:
            case ("route", str(name), *rest):
                return ("route", self.shown("route", name), *rest)
            case ("target", str(name), *rest):
                return ("target", self.shown("target", name), *rest)
        return place

    def stored_place(self, place: tuple[str | int, ...]) -> tuple[str | int, ...]:
        """Returns a place such as `("route", "orders", "do", 0)` with the stored name in place of the written one."""
        return self.inverse.shown_place(place)

    def in_source(self, source: Mapping[str, Any]) -> Mapping[str, Any]:
        """Returns a message's metadata (`source`) with the present names of renamed routes and targets, in the fields
        that the bus has set.
        """
        if not self:
            return source
        shown = dict(source)
        for kind, beside in _NAMES_IN_SOURCE:
            if beside in source and isinstance(source.get(kind), str):
                shown[kind] = self.shown(kind, source[kind])
        if isinstance(source.get(SOURCE_KEY), str):
            shown[SOURCE_KEY] = self.shown_part(source[SOURCE_KEY])
        return shown

    def in_text(self, text: str) -> str:
        """Replaces the stored names of renamed routes and targets in a text by their configured names.

        It finds `route X`, `route "X"`, `route.X`, `route:X` and `--route X`, and the same forms for a target. `sources
        reset X` names a route too.
        """
        return _NAME_IN_TEXT.sub(self._show_found, text) if self else text

    def _show_found(self, found: re.Match[str]) -> str:
        word, separator, name = found.groups()
        kind: PartKind = "target" if word.lower() == "target" else "route"
        return f"{word}{separator}{self.shown(kind, name)}"


NO_NAMES: Final = Names()
"""Nothing is renamed."""
