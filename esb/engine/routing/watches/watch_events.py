"""Brings the messages that the pool plans to the `AbsenceWatch` of the bus, as events without their trees."""

from collections.abc import Sequence
from typing import NamedTuple

from esb.engine.routing.compiled_route import CompiledRoute
from esb.engine.routing.purpose import PURPOSE
from esb.engine.routing.watches.absence_watch import AbsenceWatch
from esb.engine.routing.watches.route_reads import PointKey
from esb.expressions.body_reads import Keys
from esb.message.bus_state import NeedsBus
from esb.message.message import Message
from esb.message.trees.expected_documents import ListPlace, find_list
from esb.message.trees.item_scope import BodyScope
from esb.message.trees.tree_rules import TREE_RULES

Names = tuple[str, ...]


class Reached(NamedTuple):
    """The event that a message has reached a point of its route at which expressions read the body. Points and their
    lists have the same numbers in each process.
    """

    point: int
    siblings: Sequence[Names | None]
    """For each list the names of the object that has it; None if there is no such object."""


class Listed(NamedTuple):
    """A report from a pool process to the bus that an `each` loop has found items in the list at `path`.

    `owners` has the field names of the objects on the way to them.
    """

    path: Keys
    owners: Sequence[Names]


Event = Reached | Listed


class RecordingWatch(AbsenceWatch):
    """Records in a pool process which fields and lists messages have or lack, for the `AbsenceWatch` of the bus.

    It only records events. It raises NeedsBus for a message that lacks its list.
    """

    def __init__(self, route: CompiledRoute) -> None:
        super().__init__(route)
        self.events: list[Event] = []
        self._numbers = {key: number for number, key in enumerate(self.watches)}

    def notes_at(self, key: PointKey, message: Message) -> Sequence[str]:
        if not PURPOSE.get().is_preview:
            tree = message.body if message.tree is None else message.tree
            owners = [listed.find_owner(tree, message.tree_rules) for listed in self.watches[key].lists]
            siblings = [None if owner is None else tuple(owner) for owner in owners]
            self.events.append(Reached(self._numbers[key], siblings))
        return ()

    def note_missing(self, scope: BodyScope, name: str) -> None:
        if self._lists_named(name):
            raise NeedsBus

    def note_list(self, scope: BodyScope, path: Keys, *, has_items: bool) -> None:
        place = find_list(scope.get("body"), path)
        if not has_items:
            if place.value is None or TREE_RULES[scope.format].xml:
                raise NeedsBus
        elif not PURPOSE.get().is_preview:
            self._add_once(Listed(path, [tuple(owner) for owner in place.owners]))

    def _add_once(self, event: Event) -> None:
        if event not in self.events:
            self.events.append(event)


class WatchTally:
    """Transfers a route's observations of present and absent fields from a pool process (`take`) to the `AbsenceWatch`
    of the bus (`add`). It is a `Tally`.
    """

    def __init__(self, watch: AbsenceWatch) -> None:
        self._watch = watch
        self._keys = list(watch.watches)
        self._points = list(watch.watches.values())

    def take(self) -> list[Event]:
        assert isinstance(self._watch, RecordingWatch)
        events = self._watch.events
        self._watch.events = []
        return events

    def can_add(self, events: list[Event]) -> bool:
        """Whether the events from a pool process are enough for the bus to learn the names of its messages.

        They are not if the bus must search the message itself.
        """
        visits: dict[int, int] = {}
        for event in events:
            if isinstance(event, Reached):
                visits[event.point] = visits.get(event.point, 0) + 1
                if self._points[event.point].searches(ahead=visits[event.point]):
                    return False
        return True

    def add(self, events: list[Event]) -> None:
        for event in events:
            if isinstance(event, Reached):
                self._add_reached(event)
            else:
                owners = [dict.fromkeys(names) for names in event.owners]
                self._watch.lists.partner(event.path).learn(ListPlace(event.path, owners, value=[]))

    def _add_reached(self, event: Reached) -> None:
        key = self._keys[event.point]
        point = self._watch.points.get(key)
        if point is None:
            return
        for listed, siblings in zip(point.lists, event.siblings, strict=True):
            if listed.is_learning:
                listed.learn(siblings)
        point.messages += 1
        if not point.is_awake:
            self._watch.points.pop(key, None)
