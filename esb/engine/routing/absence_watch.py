"""Reports the lists and the misspelt names that a running route reads, and that no message has had."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from esb.config.contracts.contract import field_path
from esb.engine.routing.compiled_route import CompiledRoute
from esb.engine.routing.purpose import PURPOSE
from esb.engine.routing.route_reads import Point, PointKey, RouteReads
from esb.expressions.absent_fields import Absence, absent_types, is_present
from esb.message.message import Message
from esb.plugin.miss_log import MissLog

FIRST_MESSAGES: Final = 100
"""So many messages are searched at each point. Of the later ones only each hundredth is, for misspelt names."""


class PointWatch:
    """The reads of one point that have not found their field yet."""

    def __init__(self, point: Point) -> None:
        self.reads = [read for read in point.reads if read.use != "value"]
        self.typed, point.body.typed = point.body.typed, {}
        self.messages = 0
        self._point = point
        self._misses = MissLog(point.name)
        self._missed_types = MissLog("types")

    def search(self, message: Message) -> Sequence[str]:
        """Logs the absent names of a message. Returns a note for each that another field is probably meant by."""
        tree = message.body if message.tree is None else message.tree
        self.reads = [read for read in self.reads if not is_present(read, tree)]
        found = self._point.body.absences(self.reads, tree, message.tree_rules)
        is_early = self.messages <= FIRST_MESSAGES
        missed = {field_path(item.path): item for item in found if item.meant or (is_early and not item.is_expected)}
        hints = {text: suggestion(item) for text, item in missed.items()}
        self._misses.count_unseen(message, hints)
        self.typed = {text: read for text, read in self.typed.items() if not is_present(read, tree)}
        types = absent_types(self.typed, tree, message.tree_rules).items()
        self._missed_types.count_unseen(message, {at: suggestion(one) for at, one in types if one.meant or is_early})
        return [f"{self._point.name}: {text} reached nothing{hint}" for text, hint in hints.items() if hint]


class AbsenceWatch:
    """The watch of one route. A point leaves `points` when each of its names has occurred, and then costs nothing."""

    def __init__(self, route: CompiledRoute) -> None:
        watches = {key: PointWatch(point) for key, point in RouteReads(route).points.items()}
        self.points = {key: watch for key, watch in watches.items() if watch.reads or watch.typed}

    def notes_at(self, key: PointKey, message: Message) -> Sequence[str]:
        """Counts a message that has reached a point, and returns its notes."""
        watch = self.points.get(key)
        if watch is None or PURPOSE.get().is_preview:
            return ()
        watch.messages += 1
        if watch.messages > FIRST_MESSAGES and watch.messages % FIRST_MESSAGES:
            return ()
        notes = watch.search(message)
        if not (watch.reads or watch.typed):
            self.points.pop(key, None)
        return notes


def suggestion(absence: Absence) -> str:
    """The end of a sentence about an absent name."""
    return f'; did you mean "{absence.meant:.80}"?' if absence.meant.isprintable() and absence.meant else ""
