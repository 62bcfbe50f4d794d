"""Names the doubts that hold an item, and decides which waivers an operator can give it. Pure functions."""

from collections.abc import Iterator
from typing import Final

from msgspec import Struct

from esb.admin.store.dead_letter_queries import DeadLetter
from esb.config.contracts.waivers import doubt_rule, rule_name
from esb.config.model import Config
from esb.config.sections.waivers import GUESS_WARNING, find_suggested_place, format_waiver
from esb.config.specs.components import Place
from esb.config.specs.routes import RouteSpec
from esb.engine.routing.plan_context import DecisionLog, decisions_to_show
from esb.message.doubt_names import ABSENT_NAME, INCOMPLETE_GROUP, NEWER_VALUE, OTHER_DOUBT, USED_NUMBER, name_doubt
from esb.message.doubt_readings import READINGS, Reading, find_reading

_INCOMPLETE_CODE: Final = "M346"


class HeldDoubt(Struct, frozen=True):
    """A doubt that holds an item, with its place in the configuration."""

    name: str
    place: str
    reading: Reading | None
    is_asked_once: bool = False
    """Whether it is not found again when the message is planned again, so that every release accepts it."""

    @property
    def rule(self) -> str:
        """The name under which an operator waives it."""
        return doubt_rule(self.name, self.place)

    @property
    def can_be_waived(self) -> bool:
        """Whether a waiver that names it passes it. Without a reading, that holds only for the doubt of a plugin."""
        return self.reading is not None or self.name == OTHER_DOUBT or self.name not in READINGS


def list_doubts(letter: DeadLetter, trace: bytes, config: Config) -> list[HeldDoubt]:
    """Returns the doubts that hold an item, the first one first. `trace` has the decisions of its message."""
    if not letter.is_message:  # a parked delivery stores only the reason
        place = find_suggested_place(letter.reason) or f"target.{config.names.shown('target', letter.target)}"
        return [_from_text(letter.reason, place)] if letter.cause == "doubted" else []
    decisions = decisions_to_show(trace)
    route_place = f"route.{config.names.shown('route', letter.route)}"
    doubts = [
        _from_text(error.message, error.place or route_place, is_asked_once=not error.place)
        for error in decisions.errors
        if error.code == GUESS_WARNING
    ]
    route = config.routes.get(letter.route)
    if route is not None:
        for name, own_place in _list_route_doubts(letter, decisions, route):
            place = ".".join(map(str, config.names.shown_place(own_place)))
            doubts.append(HeldDoubt(name, place, READINGS[name], is_asked_once=name != ABSENT_NAME))
    return list(dict.fromkeys(doubts))


def choose_waivers(letter: DeadLetter, trace: bytes, config: Config, rule: str) -> list[str]:
    """Returns the waivers that an item gets when an operator sends it despite `rule`; none if that does not hold it.

    `rule` is a rule of a contract, a doubt at its place, or a place alone for the doubts that hold the item there.
    """
    doubts = [doubt for doubt in list_doubts(letter, trace, config) if rule in (doubt.rule, doubt.place)]
    errors = decisions_to_show(trace).errors if letter.state == "quarantined" else ()
    broken = [rule_name(error.message, error.place) for error in errors if error.code != GUESS_WARNING]
    return [rule] if rule in broken else [doubt.rule for doubt in doubts if doubt.can_be_waived]


def list_waivers(letter: DeadLetter, trace: bytes, config: Config) -> list[str]:
    """Returns the lines of a `[[waive]]` for each doubt that holds an item."""
    return list(dict.fromkeys(format_waiver(it.name, it.place) for it in list_doubts(letter, trace, config)))


def _from_text(text: str, place: str, *, is_asked_once: bool = False) -> HeldDoubt:
    return HeldDoubt(name_doubt(text), place, find_reading(text), is_asked_once)


def _list_route_doubts(letter: DeadLetter, decisions: DecisionLog, route: RouteSpec) -> Iterator[tuple[str, Place]]:
    """Yields the name and the place of a doubt at the route's cases or source, or at a step that keeps a state."""
    is_decided = letter.cause or decisions.cases or decisions.errors or decisions.own_reason
    if decisions.step == "cases" and not is_decided and decisions.missing and route.allows_empty:
        yield ABSENT_NAME, (*route.place, "cases")
    if any(error.code == _INCOMPLETE_CODE for error in decisions.errors):
        yield INCOMPLETE_GROUP, _find_step(route, decisions.after)
    parked_for = name_doubt(letter.reason) if letter.state == "unmatched" else ""
    if parked_for == NEWER_VALUE and decisions.may_be_right:
        yield NEWER_VALUE, (*route.place, "from")
    if parked_for == USED_NUMBER:
        yield USED_NUMBER, _find_step(route, decisions.known_to[-1] if decisions.known_to else "")


def _find_step(route: RouteSpec, stored_name: str) -> Place:
    """The place of the step with a stored name such as "gather 2". That of the route if it has no such step."""
    name, _, number = stored_name.partition(" ")
    places = [step.place for step in route.do if step.component.name == name]
    index = int(number or 1) - 1
    return places[index] if index < len(places) else route.place
