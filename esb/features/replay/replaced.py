"""Leaves the delivered values out of a replay that a newer value has replaced."""

from __future__ import annotations

import sqlite3
from collections.abc import Mapping, Sequence
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from esb.admin.held.failed_deliveries import DeliveryTrial
from esb.admin.held.outdated_items import read_outdated
from esb.admin.held.replayed_rows import without_rows
from esb.admin.store.message_queries import find_delivery
from esb.admin.store.replay import Selected
from esb.config.model import Config
from esb.engine.store.outbox.newer_values import NewerValues, Outdated
from esb.message.joined_rows import DeliveryRows


class Remainder(Struct):
    """The trials that are still to be sent, and the ids of the others.

    `replaced` counts the values that are left out, by delivery; a part of many rows may keep some. An `unsure` delivery
    is left out too, though its target may need it. A `doubted` one is sent with a warning."""

    trials: list[DeliveryTrial] = []
    replaced: dict[str, int] = {}
    unsure: list[str] = []
    doubted: list[Outdated] = []


class ReplacedValues:
    """The rule of one request in one store. It applies with `changed`, and to a route that is `strict`."""

    def __init__(self, config: Config, request: Mapping[str, Any]) -> None:
        self._config = config
        self._guard = NewerValues(config)
        is_delivered = request["kind"] == "delivered"
        self._only_changed = is_delivered and bool(request.get("changed"))
        self._keeps_newer = is_delivered and request.get("keep_newer") is not False

    def covers(self, trial: DeliveryTrial) -> bool:
        """Whether the rule applies. Every replay keeps a later list, so a target with lists needs none."""
        if not self._keeps_newer or self._guard.takes_lists(trial.target):
            return False
        return self._only_changed or self._config.is_strict(trial.route)

    def leave_out(self, db: sqlite3.Connection, trials: Sequence[DeliveryTrial]) -> Remainder:
        rows = {trial.id: find_delivery(db, trial.id) or 0 for trial in trials if self.covers(trial)}
        items = [Selected(row) for row in rows.values()]
        found = read_outdated(db, self._config, items, trials, self._guard) if items else []
        outdated = {item.id: item for item in found}
        remainder = Remainder()
        for trial in trials:
            if trial.id not in outdated:
                remainder.trials.append(trial)
            elif outdated[trial.id].doubt and self._only_warns(trial):
                remainder.doubted.append(outdated[trial.id])
                remainder.trials.append(trial)
            elif outdated[trial.id].doubt:
                remainder.unsure.append(trial.id)
            else:
                self._divide(db, rows[trial.id], trial, remainder)
        return remainder

    def _only_warns(self, trial: DeliveryTrial) -> bool:
        """Whether a doubtful delivery is sent, because the later value may be for another record."""
        records = self._guard.records.targets[trial.target]
        return not (records.has_one_record_per_key or self._config.is_strict(trial.route))

    def _divide(self, db: sqlite3.Connection, row: int, trial: DeliveryTrial, remainder: Remainder) -> None:
        """Adds an outdated delivery to the remainder, with those of its rows that are still the newest."""
        output = trial.outputs[0]
        replaced = self._guard.list_replaced(db, row, output.body)
        rows = DeliveryRows.of(output.params.values)
        if None in replaced:
            remainder.unsure.append(trial.id)
        elif rows is not None and rows.layout is not None and len(replaced) == len(rows.index_steps):
            left_out = {position for position in rows.sent_positions() if replaced[position]}
            remainder.replaced[trial.id] = len(left_out)
            if len(left_out) < len(rows.sent_positions()):
                remainder.trials.append(_without(trial, left_out.union(rows.unchanged)))
        elif all(replaced):
            remainder.replaced[trial.id] = len(replaced) or 1
        else:
            remainder.unsure.append(trial.id)


def _without(trial: DeliveryTrial, positions: set[int]) -> DeliveryTrial:
    return replace(trial, outputs=without_rows(trial.outputs, tuple(sorted(positions)))) if positions else trial
