"""Gives the lines of the `[[waive]]` that accepts the doubt of a held item. Pure functions."""

from collections.abc import Iterator
from typing import Final

from esb.admin.store.dead_letter_queries import DeadLetterRecord
from esb.config.model import Config
from esb.config.sections.waivers import GUESS_WARNING, find_suggested_place, format_waiver
from esb.config.specs.components import Place
from esb.config.specs.routes import RouteSpec
from esb.engine.routing.plan_context import decisions_to_show
from esb.message.doubt_names import ABSENT_NAME, INCOMPLETE_GROUP, USED_NUMBER, name_doubt

_INCOMPLETE_CODE: Final = "M346"


def list_waivers(record: DeadLetterRecord, config: Config) -> list[str]:
    """Returns a `[[waive]]` for each doubt that holds an item."""
    doubts = [(name_doubt(text), place) for text, place in _list_guesses(record) if place]
    route = config.routes.get(record.letter.route)
    if route is not None and record.letter.kind == "message":
        for doubt, place in _list_route_doubts(record, route):
            doubts.append((doubt, ".".join(map(str, config.names.shown_place(place)))))
    return [format_waiver(doubt, place) for doubt, place in dict.fromkeys(doubts)]


def _list_guesses(record: DeadLetterRecord) -> list[tuple[str, str]]:
    """The text and the place of each guess that holds an item."""
    if record.letter.kind == "delivery":
        reason = record.letter.reason  # a parked delivery stores nothing else of its doubt
        return [(reason, find_suggested_place(reason))] if record.letter.cause == "doubted" else []
    return [(it["message"], it.get("place", "")) for it in record.errors if it["code"] == GUESS_WARNING]


def _list_route_doubts(record: DeadLetterRecord, route: RouteSpec) -> Iterator[tuple[str, Place]]:
    """Yields the name and the place of a doubt at the route's cases, or at a step that keeps a state."""
    decisions = decisions_to_show(record.journey.trace)
    is_undecided = record.step == "cases" and not (record.letter.cause or decisions.cases or decisions.errors)
    if is_undecided and decisions.missing and route.allows_empty:
        yield ABSENT_NAME, (*route.place, "cases")
    if record.code == _INCOMPLETE_CODE:
        yield INCOMPLETE_GROUP, _find_step(route, decisions.after)
    if name_doubt(record.letter.reason) == USED_NUMBER:
        yield USED_NUMBER, _find_step(route, decisions.known_to[-1] if decisions.known_to else "")


def _find_step(route: RouteSpec, stored_name: str) -> Place:
    """The place of the step with a stored name such as "gather 2". That of the route if it has no such step."""
    name, _, number = stored_name.partition(" ")
    places = [step.place for step in route.do if step.component.name == name]
    index = int(number or 1) - 1
    return places[index] if index < len(places) else route.place
