"""Finds the held items that would overwrite a newer value at their target, before anything is sent."""

import sqlite3
from collections.abc import Sequence
from typing import Final

from esb.admin.control_bus import ControlBus
from esb.admin.held.failed_deliveries import DeliveryTrial, Planning, try_items
from esb.admin.store.dead_letter_queries import DeadLetter
from esb.admin.store.message_queries import find_delivery
from esb.admin.store.replay import Selected
from esb.config.model import Config
from esb.engine.store.outbox.newer_values import NewerValues, Outdated, Planned
from esb.engine.store.outbox.outdated_marks import has_mark
from esb.engine.store.sqlite.uid_index import find_row

MAX_NAMED: Final = 5
"""Items that get a warning of their own; the others are counted."""
MAX_TRIED_BYTES: Final = 1_000_000
"""A larger message is not planned for a list. Its deliveries are checked when they are made."""
LIST_DEPTH: Final = 100_000
"""Beside the index, a list reads only that many messages or rows, so that it stays quick."""


async def find_outdated(
    control: ControlBus, letters: Sequence[DeadLetter], guard: NewerValues | None = None
) -> dict[str, Outdated]:
    """Returns the held items that would overwrite a newer value, by their ids. The keys of a message are known only
    while the bus runs, and if the message passes its route now. A message that is not planned here is judged by its
    stored mark.
    """
    own = guard or NewerValues(control.config)
    trials = list[DeliveryTrial]()
    messages = [Selected(it.row, True) for it in letters if it.kind == "message" and it.size <= MAX_TRIED_BYTES]
    if messages and own.targets and control.bus is not None:
        trials = await try_items(control, Planning(control.config, control.bus.registry), messages)
    items = [Selected(item.row, is_message=item.kind == "message") for item in letters]
    tried = {trial.id for trial in trials}
    marked = [Outdated.of_mark(it.id) for it in letters if own.targets and it.is_outdated and it.id not in tried]
    found = await control.query(read_outdated, control.config, items, trials, guard)
    return {item.id: item for item in (*marked, *found)}


def read_outdated(
    db: sqlite3.Connection,
    config: Config,
    items: Sequence[Selected],
    trials: Sequence[DeliveryTrial] = (),
    guard: NewerValues | None = None,
) -> list[Outdated]:
    """Finds the `items` whose replay would overwrite a newer value at a target. The record keys of a message are known
    only from its replay preview in `trials`.
    """
    rows = [item.row for item in items if not item.is_message]
    of_messages = ((find_row(db, trial.id), trial) for trial in trials if not trial.target)
    plans = {row: (trial.id, _list_planned(trial)) for row, trial in of_messages if row}
    unfinished = {trial.id for trial in trials if trial.has_more}
    replanned = {
        row: _list_planned(trial)[0]
        for trial in trials
        if trial.target and trial.outputs and not trial.outputs[0].target
        if (row := find_delivery(db, trial.id))
    }
    guard = guard or NewerValues(config)
    found = guard.find(db, rows, replanned=replanned).values()
    marked = {
        row
        for row, (_, outputs) in plans.items()
        if any(output.target in guard.targets for output in outputs) and has_mark(db, row, is_message=True)
    }
    planned = {item.id: item for item in guard.find_planned(db, plans, marked=marked)}
    for name in unfinished.intersection(planned):
        if planned[name] != Outdated.of_mark(name):
            planned[name] = planned[name]._replace(is_needless=False)
    messages = [item.row for item in items if item.is_message]
    for doubted in (guard.find_unknown_order(db, messages) | guard.find_uncorrected(db, messages)).values():
        if doubted.id not in planned or not planned[doubted.id].is_needless:
            planned[doubted.id] = doubted
    return [*found, *planned.values()]


def _list_planned(trial: DeliveryTrial) -> list[Planned]:
    return [Planned(it.target, it.order_key, it.content, it.params.values) for it in trial.outputs]


def list_warnings(outdated: Sequence[Outdated]) -> list[str]:
    """Returns a warning for each of the first outdated items, and one line that counts the others."""
    warnings = [item.warning for item in outdated[:MAX_NAMED]]
    more = len(outdated) - MAX_NAMED
    verb = "may overwrite" if any(item.doubt for item in outdated[MAX_NAMED:]) else "overwrite"
    return warnings if more <= 0 else [*warnings, f"{more} more {verb} a newer value of their key"]


def read_warnings(
    db: sqlite3.Connection, config: Config, items: Sequence[Selected], trials: Sequence[DeliveryTrial] = ()
) -> list[str]:
    """Returns the warnings about newer values that a replay of these items would overwrite."""
    return list_warnings(read_outdated(db, config, items, trials))
