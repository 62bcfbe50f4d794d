"""The names of a route's sources: `route.orders` for the first one, `route.orders.1` for the second one.

They count in the order in which the sources have joined the route (`esb.engine.register`).
"""

from collections.abc import Collection, Mapping
from typing import Any

SOURCE_KEY = "entrance"
"""The key in `message.source` with the name of the source. It is missing for the first source of a route."""


def source_name(route: str, number: int) -> str:
    """The name of a route's source. Numbers count from 0; the first source has none in its name."""
    return f"route.{route}" + (f".{number}" if number else "")


def source_number(name: str, route: str) -> int:
    """The number in the name of a source; 0 for the first source of the route and for any other name."""
    number = name.removeprefix(f"route.{route}.")
    return int(number) if number != name and number.isdigit() else 0


def route_of_source(name: str, routes: Collection[str]) -> str:
    """The route, among `routes`, that has the source of this name."""
    route = name.removeprefix("route.")
    return route if route in routes else route.rpartition(".")[0]


def seed_at_source(name: str, seed: str) -> str:
    """Returns the seed for a message's id, made unique to one source: another source of the route may have the same."""
    return f"{name} {seed}"


def receiving_source(about: Mapping[str, Any], route: str) -> str:
    """The name of the source that received a message, from the stored `message.source`. A message from another route
    counts as received by the first source."""
    return source_name(route, source_number(str(about.get(SOURCE_KEY, "")), route))
