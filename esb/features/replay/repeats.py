"""Filters the repeats of delivered messages by the marks of `later_messages.py`, and names what is left out."""

from __future__ import annotations

import sqlite3
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any

from esb.admin.held.failed_deliveries import DeliveryTrial
from esb.admin.held.outdated_items import MAX_NAMED, read_outdated
from esb.admin.repair.commands import command_of
from esb.admin.repair.difference import Difference
from esb.admin.repair.kinds import Cause
from esb.admin.repair.later_messages import LaterMessages, mark_outdated
from esb.admin.store.message_queries import find_delivery
from esb.admin.store.replay import Selected
from esb.config.model import Config
from esb.engine.store.outbox.newer_values import NewerValues
from esb.errors import counted


class RepeatFilter:
    """Serves one request in one store. Its methods return all trials, without the outputs that are left out."""

    def __init__(
        self, db: sqlite3.Connection, config: Config, request: Mapping[str, Any], items: Sequence[Selected] = ()
    ) -> None:
        overwrites = request.get("keep_newer") is False
        self._command = command_of(request)
        self._guard = None if overwrites else NewerValues(config)
        self._later = LaterMessages(config, overwrites)
        if request["kind"] == "delivered" and not request.get("changed"):
            self._later.add_repeated(db, [item.row for item in items])

    def check(self, db: sqlite3.Connection, trials: Sequence[DeliveryTrial]) -> list[DeliveryTrial]:
        return self.check_order(db, self.check_values(db, trials))

    def check_values(self, db: sqlite3.Connection, trials: Sequence[DeliveryTrial]) -> list[DeliveryTrial]:
        mark = partial(mark_outdated, db, self._guard, command=self._command)
        return [trial if self._is_newest_part(db, trial) else trial.marked(mark) for trial in trials]

    def _is_newest_part(self, db: sqlite3.Connection, trial: DeliveryTrial) -> bool:
        """Asks once for all rows of a part, because a question for each would block a commit for seconds."""
        if self._guard is None or len(trial.rows) < 2:
            return False
        item = Selected(find_delivery(db, trial.id) or 0)
        return not read_outdated(db, self._guard.records.config, [item], [trial], self._guard)

    def check_order(self, db: sqlite3.Connection, trials: Sequence[DeliveryTrial]) -> list[DeliveryTrial]:
        return [trial.marked(partial(self._later.mark, db)) for trial in trials]


def count_marks(trials: Iterable[DeliveryTrial]) -> Counter[str]:
    """`replaced` counts values, and the others count deliveries. The names are those of `ReplayRun`."""
    counts = Counter[str]()
    for trial in trials:
        causes = {row.cause for row in trial.rows if row.kind == "outdated"}
        counts["replaced"] += sum(row.replaced for row in trial.rows)
        counts["unsure"] += bool(causes - {Cause.OUTDATED, Cause.OVERTAKEN})
        counts["too_late"] += Cause.OVERTAKEN in causes
        counts["overtaken"] += any(row.is_overtaken for row in trial.rows)
    return counts


class Remarks:
    """Names the first deliveries for each remark, and counts the others."""

    def __init__(self, only_changed: bool = False) -> None:
        self._only_changed = only_changed
        self._named: dict[str, list[str]] = {}
        self._counts = Counter[str]()

    def add(self, trials: Iterable[DeliveryTrial]) -> None:
        for trial in trials:
            for remark in dict.fromkeys(self._list_remarks(trial)):
                self._counts[remark] += 1
                if self._counts[remark] <= MAX_NAMED:
                    self._named.setdefault(remark, []).append(trial.id)

    def _list_remarks(self, trial: DeliveryTrial) -> Iterator[str]:
        yield from (_describe_mark(row) for row in trial.rows if row.kind == "outdated" or row.is_overtaken)
        is_repair = self._only_changed or trial.failure
        if is_repair and trial.cause:
            yield f"is left out: {trial.cause.value}"
        if is_repair and trial.missing:
            yield f"has a message that is missing at {', '.join(trial.missing)}: --process-again sends it there"

    def list_warnings(self) -> list[str]:
        warnings = []
        for remark, names in self._named.items():
            warnings += [f"{name} {remark}" for name in names]
            more = self._counts[remark] - len(names)
            if more:
                warnings.append(f"the same applies to {counted(more, 'further delivery', 'further deliveries')}")
        return warnings


def _describe_mark(row: Difference) -> str:
    if row.is_overtaken:
        return f"arrives out of order: {row.note}"
    if row.cause is Cause.OVERTAKEN:
        return f"is left out, because {row.note}; --overwrite sends it"
    return "has an outdated value: left out" if row.replaced else "may overwrite a newer value: left out"
