"""Replays that run or have run: their records, and the transaction of one step.

A step and its count are one commit, and an item is sent only in the state in which it was selected. So neither a stop
of the bus nor a second replay of the same items sends one twice.
"""

import sqlite3
from collections.abc import Callable, Collection, Mapping
from typing import Any, Final, Literal

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from esb.admin.api.merge_rules import merge_values
from esb.admin.held.outcome_counts import OutcomeCounts, TargetCounts
from esb.admin.messages.message_words import name_content
from esb.admin.store.message_queries import find_delivery
from esb.admin.store.replay import IS_LAST_ROUND
from esb.engine.store.journal_chain import OperatorAction, log_action
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.sqlite import cursor_table
from esb.errors import counted

Phase = Literal["running", "failed", "slow", "halted", "interrupted", "stopped", "done"]
"""failed: an item failed again, whether or not that stopped the replay.
slow: outcomes did not come in time. halted: a target is paused, or the configuration has changed.
interrupted: the bus stopped. stopped: a person stopped it, or it failed in another store. Of several stores the first
one wins."""

MAX_RECORDS: Final = 100
"""Replays that a store remembers."""
MAX_SETBACKS: Final = 20
"""Failures that the record of a replay names."""
MAX_RECORDED_IDS: Final = 50
"""Ids of a selection that the record of a replay keeps: as many as can be ticked on a page."""

_OWNER = "replays"
_OWNER_OF_NEXT = "next items of replays"
_STATE = f"SELECT d.state, NOT {IS_LAST_ROUND} FROM delivery d WHERE d.id = ?"


class FailedReplayItem(Struct, frozen=True):
    """An item that failed again, with the reason, or that has no outcome yet."""

    id: str
    target: str
    reason: str = ""
    is_retried: bool = False
    """It waits for its next attempt, and is not held."""


class ReplayRun(Struct, frozen=True, kw_only=True):
    """The record of one replay in one store, with its selection and progress.

    Of the `selected` items, `replayed` were sent, and `succeeded` of these have arrived. The others were `waiting` or
    `held` again at the end of their step. `had` were changed by another action, and `skipped` would not have been sent.
    `bus_started` identifies the process that runs it.
    """

    name: str
    kind: str
    selection: Mapping[str, Any]
    through: str
    rate: str
    actor: str
    why: str
    started: float
    last: float
    bus_started: float
    selected: int
    phase: Phase = "running"
    note: str = ""
    replayed: int = 0
    succeeded: int = 0
    waiting: int = 0
    held: int = 0
    by_target: tuple[TargetCounts, ...] = ()
    reached: tuple[float, int, bool] | None = None
    """The position of the last held item that it has handled. The rest of the replay begins behind it."""
    resumed: tuple[str, ...] = ()
    """The targets that it has resumed, which esb had paused for rejections."""
    had: int = 0
    skipped: int = 0
    replaced: int = 0
    """Delivered values that were left out because of a newer one. Each row of a part counts."""
    overtaken: int = 0
    too_late: int = 0
    """Deliveries with a later message of their key: those that were sent, and those that were left out."""
    failed: tuple[FailedReplayItem, ...] = ()
    open: tuple[FailedReplayItem, ...] = ()
    period: Mapping[str, str] = {}
    """`since` and `until` of the selection as times in UTC, because `3d` means another time tomorrow."""
    is_owed: bool = False
    """No later replay has taken its items over. An earlier release has not noted that, so its replays owe nothing."""
    continues: bool = False
    """It has taken over the items of an interrupted replay."""

    @property
    def left(self) -> int:
        return self.selected - self.replayed - self.had - self.skipped

    @property
    def sends_only_changes(self) -> bool:
        return "changed" in self.selection or "process_again" in self.selection

    def is_interrupted(self, bus_started: float | None) -> bool:
        """Whether the replay has ended early with items left, and no later replay has taken them over."""
        if not self.is_owed or (self.selected and not self.left):
            return False
        if self.phase == "running":
            return self.bus_started != bus_started
        return self.phase in ("halted", "interrupted") or (self.continues and self.phase != "done")

    def covers(self, earlier: ReplayRun) -> bool:
        """Whether this replay's selection includes that of an earlier replay."""
        if self.kind != earlier.kind and (self.kind != "held" or earlier.kind == "delivered"):
            return False
        if "process_again" in earlier.selection and "process_again" not in self.selection:
            return False
        return all(self._covers_field(name, earlier) for name in self.selection)

    def _covers_field(self, name: str, earlier: ReplayRun) -> bool:
        own = self.selection[name]
        other = earlier.selection.get(name)
        if name in ("changed", "process_again"):
            return earlier.sends_only_changes
        follows_from = {"declined": "causes", "ids": "change"}
        if own == other or follows_from.get(name) in self.selection:
            return True
        if other is None:
            return False
        if name == "since":
            return self.period[name] <= earlier.period[name]
        if name == "until":
            return self.period[name] >= earlier.period[name]
        return isinstance(other, list) and set(own) >= set(other)

    @property
    def action(self) -> OperatorAction:
        """The audit log entry that is written for each replayed item."""
        return OperatorAction(what="replay", actor=self.actor, why=self.why or name_content(self.through))


class Turn(Struct, frozen=True, array_like=True):
    """The time and the key digests of an item to replay, by which the workers keep the items of one key in order.

    Empty `keys` mean that the item may have any key.
    """

    at: float
    keys: frozenset[int]

    def is_before(self, other: Turn) -> bool:
        return self.at < other.at and not (self.keys and other.keys and self.keys.isdisjoint(other.keys))


class NextItems(Struct, frozen=True):
    """The items that one worker has yet to replay, published so that other workers can keep the order of each key.

    The list is complete up to the time `until`.
    """

    saved_at: float
    turns: tuple[Turn, ...] = ()
    until: float = 0.0

    def is_before(self, other: Turn) -> bool:
        return self.until < other.at or any(turn.is_before(other) for turn in self.turns)


_decode = msgspec.msgpack.Decoder(ReplayRun).decode


def stops_others(phase: Phase, left: int) -> bool:
    """Whether a replay has ended early in one store for a reason that concerns the other stores too."""
    return phase == "slow" or (phase == "failed" and left > 0)


def read_run(db: sqlite3.Connection, name: str) -> ReplayRun | None:
    """One replay; None when this store has no part in it."""
    found = cursor_table.read(db, _OWNER, name)
    return None if found is None else _decode(found)


def read_running(db: sqlite3.Connection, name: str) -> ReplayRun | None:
    run = read_run(db, name)
    return run if run and run.phase == "running" else None


def read_runs(db: sqlite3.Connection) -> list[ReplayRun]:
    """All replays, the newest first."""
    runs = map(_decode, cursor_table.read_all(db, _OWNER).values())
    return sorted(runs, key=lambda run: -run.started)


def read_next(db: sqlite3.Connection, name: str) -> NextItems | None:
    found = cursor_table.read(db, _OWNER_OF_NEXT, name)
    return None if found is None else msgspec.msgpack.decode(found, type=NextItems)


def save_next(transaction: Transaction, name: str, listed: NextItems) -> None:
    cursor_table.save(transaction.db, _OWNER_OF_NEXT, name, msgspec.msgpack.encode(listed))


def begin_run(transaction: Transaction, run: ReplayRun) -> bool:
    """Records a new replay in place of the interrupted ones that it covers, and forgets the oldest that have ended.

    False if there is nothing to run: its name is known, or it has no items.
    """
    if read_run(transaction.db, run.name) is not None:
        return False
    covered = [old for old in read_runs(transaction.db) if old.is_interrupted(run.bus_started) and run.covers(old)]
    for old in covered:
        _save(transaction, replace(old, is_owed=False))
        cursor_table.delete(transaction.db, _OWNER_OF_NEXT, old.name)
    if not run.selected and "process_again" not in run.selection:  # that one counts its items later
        return False
    for old in read_runs(transaction.db)[MAX_RECORDS - 1 :]:
        is_running = old.phase == "running" and old.bus_started == run.bus_started
        if not is_running and not old.is_interrupted(run.bus_started):
            cursor_table.delete(transaction.db, _OWNER, old.name)
    _save(transaction, replace(run, is_owed=True, continues=bool(covered)))
    items = "process again" if "process_again" in run.selection else counted(run.selected, "item")
    why = f"{items} at {run.rate}: {run.action.why}"
    log_action(transaction, replace(run.action, what="start replay", why=why), f"replay {run.name}")
    return True


def send_step(
    transaction: Transaction, name: str, repair: Callable[[Transaction, OperatorAction], list[str]]
) -> list[str] | None:
    """Runs one batch of a replay: calls `repair`, which queues the items for sending, and adds them to the replay's
    count.

    Returns the ids to wait for; None if the replay is over, and nothing is sent.
    """
    run = read_running(transaction.db, name)
    if run is None:
        return None
    sent = repair(transaction, run.action)
    add_counts(transaction, name, replayed=len(sent))
    return sent


def is_unchanged(db: sqlite3.Connection, name: str, kind: str) -> bool:
    """Whether a delivery is still in the selected state. A delivered one must not have been sent again since."""
    found = db.execute(_STATE, (find_delivery(db, name),)).fetchone()
    state, is_sent_again = found or (None, False)
    if kind == "held":
        return state in ("dead", "parked")
    return state == kind and not (kind == "delivered" and is_sent_again)


def add_counts(transaction: Transaction, name: str, **counts: int) -> None:
    """Increases counters in the stored `ReplayRun` with this name. Each keyword is the name of a field."""
    run = read_run(transaction.db, name)
    if any(counts.values()) and run is not None:
        _save(transaction, replace(run, **{field: getattr(run, field) + count for field, count in counts.items()}))


def add_outcomes(
    transaction: Transaction,
    name: str,
    counts: OutcomeCounts,
    failed: Collection[FailedReplayItem],
    late: Collection[FailedReplayItem],
) -> None:
    """Records which items of a replay's step have arrived, failed or have no outcome yet."""
    run = read_run(transaction.db, name)
    if run is not None:
        counted = replace(
            run,
            succeeded=run.succeeded + counts["arrived"],
            waiting=run.waiting + counts["waiting"],
            held=run.held + counts["held"],
            by_target=tuple(merge_values([list(run.by_target), counts["by_target"]], list[TargetCounts])),
            failed=(*run.failed, *failed)[-MAX_SETBACKS:],
            open=tuple(late)[:MAX_SETBACKS],
        )
        _save(transaction, counted)


def note_progress(
    transaction: Transaction, name: str, reached: tuple[float, int, bool] | None, resumed: Collection[str]
) -> None:
    """Records how far a replay has come, and which targets it has resumed."""
    run = read_run(transaction.db, name)
    if run is not None:
        _save(transaction, replace(run, reached=reached, resumed=tuple(resumed)))


def end_run(transaction: Transaction, name: str, phase: Phase, note: str = "") -> None:
    """Ends a replay, unless it has ended before."""
    cursor_table.delete(transaction.db, _OWNER_OF_NEXT, name)
    run = read_running(transaction.db, name)
    if run is not None:
        _save(transaction, replace(run, phase=phase, note=note))


def stop_run(transaction: Transaction, name: str, act: OperatorAction) -> bool:
    """Stops a running or interrupted replay at a person's request. Returns False if it had ended before."""
    run = read_run(transaction.db, name)
    if run is None or not (run.phase == "running" or run.is_interrupted(bus_started=None)):
        return False
    phase = run.phase if run.phase in ("failed", "slow") else "stopped"
    _save(transaction, replace(run, phase=phase, is_owed=False, note=f"stopped by {act.actor}" if act.actor else ""))
    cursor_table.delete(transaction.db, _OWNER_OF_NEXT, name)
    log_action(transaction, act, f"replay {name}")
    return True


def replace_reasons(transaction: Transaction, uids: Collection[str], reason: str) -> None:
    """Gives the failed items of these messages another reason, in all replays."""
    for run in read_runs(transaction.db):
        failed = tuple(replace(item, reason=reason) if item.id[:36] in uids else item for item in run.failed)
        if failed != run.failed:
            _save(transaction, replace(run, failed=failed))


def _save(transaction: Transaction, run: ReplayRun) -> None:
    cursor_table.save(transaction.db, _OWNER, run.name, msgspec.msgpack.encode(replace(run, last=transaction.now)))
