"""Brings the messages that the pool plans to the `AbsenceWatch` of the bus, as events without their trees."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from esb.engine.routing.compiled_route import CompiledRoute
from esb.engine.routing.purpose import PURPOSE
from esb.engine.routing.watches.absence_watch import AbsenceWatch
from esb.engine.routing.watches.gone_names import NameRun
from esb.engine.routing.watches.route_reads import PointKey
from esb.expressions.body_reads import Keys
from esb.message.bus_state import NeedsBus
from esb.message.guesses import WORK
from esb.message.message import Message
from esb.message.trees.expected_documents import ListPlace, find_list
from esb.message.trees.item_scope import BodyScope
from esb.message.trees.tree_rules import TREE_RULES

Names = tuple[str, ...]


class Reached(NamedTuple):
    """The event that a message has reached a point of its route at which expressions read the body. Points and their
    `NameRun`s have the same numbers in each process.
    """

    point: int
    siblings: Sequence[Names | None]
    """For each run the names of the object that has its name; None if there is no such object."""


class Missed(NamedTuple):
    """An event from a pool process: a message lacked a field that a `NameRun` tracks, and the expression has gone on
    without it.
    """

    point: int
    run: int
    uid: str
    is_elsewhere: bool


class Listed(NamedTuple):
    """A report from a pool process to the bus that an `each` loop has found items in the list at `path`.

    `owners` has the field names of the objects on the way to them.
    """

    path: Keys
    owners: Sequence[Names]


Event = Reached | Missed | Listed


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
            owners = [run.find_owner(tree, message.tree_rules) for run in self.watches[key].runs]
            siblings = [None if owner is None else tuple(owner) for owner in owners]
            self.events.append(Reached(self._numbers[key], siblings))
        return ()

    def count_missing(self, key: PointKey, run: NameRun, scope: BodyScope) -> None:
        uid = WORK.get().uid
        if run.is_list or not uid or PURPOSE.get().is_preview:
            raise NeedsBus
        is_elsewhere = run.find_owner(scope.get("body"), TREE_RULES[scope.format]) is not None
        self._add_once(Missed(self._numbers[key], self.watches[key].runs.index(run), uid, is_elsewhere))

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
        """Whether the events from a pool process are enough for the bus to update its counts of missing fields.

        They are not if the bus must search the message itself, or may have to report it.
        """
        visits: dict[int, int] = {}
        for event in events:
            if isinstance(event, Reached):
                visits[event.point] = visits.get(event.point, 0) + 1
                if self._points[event.point].searches(ahead=visits[event.point]):
                    return False
            elif isinstance(event, Missed) and self._points[event.point].runs[event.run].may_be_gone:
                return False
        return True

    def add(self, events: list[Event]) -> None:
        for event in events:
            if isinstance(event, Reached):
                self._add_reached(event)
            elif isinstance(event, Missed):
                self._add_missed(event)
            else:
                owners = [dict.fromkeys(names) for names in event.owners]
                self._watch.lists.partner(event.path).learn(ListPlace(event.path, owners, value=[]))

    def _add_reached(self, event: Reached) -> None:
        key = self._keys[event.point]
        point = self._watch.points.get(key)
        if point is None:
            return
        for run, siblings in zip(point.runs, event.siblings, strict=True):
            if run.is_awake:
                run.count_present(siblings)
        point.messages += 1
        if not point.is_awake:
            self._watch.points.pop(key, None)

    def _add_missed(self, event: Missed) -> None:
        point = self._points[event.point]
        run = point.runs[event.run]
        run.count_harmless_miss(event.uid, is_elsewhere=event.is_elsewhere)
        if run.is_awake:
            self._watch.points[self._keys[event.point]] = point
