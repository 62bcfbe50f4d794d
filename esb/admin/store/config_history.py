"""Stores and reads the history of configuration changes: who made or approved each, when and why.

A change is recorded as a *plan*, which has the hashes of the configurations before and after it. The history is part of
the journal of actions.
"""

import os
import sqlite3
from collections.abc import Mapping, Sequence
from typing import NamedTuple

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from esb.config.contracts.contract import hash_files
from esb.config.file_paths import included_files, relative_name
from esb.config.model import Config
from esb.config.names.renames import find_renames
from esb.engine.store.config_changes import LOOKUP_CHANGE, MOVED_TARGETS, PlannedChange, RecordedChange, read_history
from esb.engine.store.journal_chain import OperatorAction, append_record, log_action
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.sqlite import cursor_table


def requested_plan(running: Config, wanted: Config, moved: Mapping[str, str] = {}) -> PlannedChange:
    """Describes a configuration change in the form that operators review and approve.

    `moved` maps removed targets to those that get their deliveries.
    """
    # Where changes need signatures, a canary sends nothing until its own content is signed.
    canary = "" if running.bus.approve else _hash_canary_files(wanted)
    return PlannedChange(running.hash, wanted.hash, dict(moved), canary=canary)


def _hash_canary_files(config: Config) -> str:
    """Returns the digest of the files that only the canary of a configuration has, or "" without such a file."""
    spec = config.bus.canary
    if spec is None or spec.is_config_hash or not (config.folder / spec.config).is_file():
        return ""
    main = config.folder / spec.config
    own = [path for path in (main, *included_files(main)) if relative_name(path, main.parent) not in config.file_texts]
    return hash_files([path for path in own if os.access(path, os.R_OK)])


def actual_plan(running: Config, wanted: Config, moved: Mapping[str, str] = {}) -> PlannedChange:
    """Describes a configuration change in the form that the bus applies and records.

    Unlike `requested_plan`, renamed targets have their names in the store. `moved` maps removed targets to those that
    get their deliveries, by the names in the configuration.
    """
    name = requested_plan(running, wanted, moved).hash
    return PlannedChange(running.hash, wanted.hash, stored_moves(running, wanted, moved), name)


def stored_moves(running: Config, wanted: Config, moved: Mapping[str, str]) -> dict[str, str]:
    """Translates the target names of `--move OLD=NEW` to the names under which the store keeps their deliveries.

    A renamed target keeps its deliveries, and needs no move.
    """
    stored = {running.names.stored("target", old): wanted.names.stored("target", new) for old, new in moved.items()}
    renames = find_renames("target", running, wanted)
    return {old: new for old, new in stored.items() if old != new or wanted.names.shown("target", new) not in renames}


_INTENT = ("table", "intent")
_SIGNED = """SELECT d.hash, a.actor, d.body FROM plan_action a JOIN definition d ON d.hash = a.plan
WHERE a.what = 'approve'"""
_SIGNATURES = """SELECT a.at, a.actor, a.what, a.object, a.why, a.plan, d.hash, d.kind, d.body, d.at
FROM plan_action a
JOIN definition d ON d.hash = a.plan WHERE a.what = 'approve'"""
_HAS_ACTION = "SELECT 1 FROM action WHERE (at, actor, what, object) = (?, ?, ?, ?)"
_SAVE_PLAN = "INSERT OR IGNORE INTO definition (hash, kind, body, at) VALUES (?, 'plan', ?, ?)"
_CHANGES_SINCE = """SELECT a.at, a.actor, a.what, a.object, a.why, a.plan FROM plan_action a
JOIN definition d ON d.hash = a.plan
WHERE a.what != 'approve' AND a.at > ? ORDER BY a.id"""
_LAST = "SELECT at, what, object FROM plan_action WHERE what != 'approve' ORDER BY id DESC LIMIT 1"
_DEFINED = "SELECT hash, kind, body, at FROM definition WHERE hash = ?"


def save_plan(transaction: Transaction, plan: PlannedChange, act: OperatorAction) -> None:
    """Stores the description of a configuration change, and writes to the audit journal who has applied or approved
    it.
    """
    transaction.db.execute(_SAVE_PLAN, (plan.hash, msgspec.msgpack.encode(plan), transaction.now))
    append_record(transaction, transaction.now, act.actor, act.what, f"plan {plan.hash}", act.why, plan.hash)


def save_change(transaction: Transaction, plan: PlannedChange, act: OperatorAction, moved: Mapping[str, str]) -> None:
    """Records in the history that the bus has switched to another configuration.

    `moved` maps removed targets to those that get their deliveries, for all changes so far.
    """
    save_plan(transaction, plan, act)
    cursor_table.save(transaction.db, *MOVED_TARGETS, msgspec.msgpack.encode(moved))
    cursor_table.delete(transaction.db, *_INTENT)


def save_intent(transaction: Transaction, plan: PlannedChange, act: OperatorAction) -> None:
    """Records a configuration change before its files are written, so that a start after a crash can complete it. That
    start moves no deliveries to other targets.
    """
    cursor_table.save(transaction.db, *_INTENT, msgspec.msgpack.encode((replace(plan, moved={}), act)))


def read_intent(db: sqlite3.Connection, before: str, after: str) -> tuple[PlannedChange, OperatorAction] | None:
    """Returns the interrupted change between the configurations with these hashes, and the operator's action, as
    `save_intent` has recorded them. None if there is none.
    """
    found = cursor_table.read(db, *_INTENT)
    intent = None if found is None else msgspec.msgpack.decode(found, type=tuple[PlannedChange, OperatorAction])
    return intent if intent is not None and (intent[0].before, intent[0].after) == (before, after) else None


def log_unless_recorded(transaction: Transaction, act: OperatorAction, thing: str, running: str) -> None:
    """Writes an operator's change to the audit journal, unless the recent history of configurations already names this
    person and reason for it.

    It serves a change that a start or a file watcher has applied. `thing` is what was changed, and `running` the hash
    of the resulting configuration.
    """
    known = {(item.plan.after, item.actor, item.why) for item in read_history(transaction.db, 10)}
    if (running, act.actor, act.why) not in known:
        log_action(transaction, act, thing)


def read_signers(db: sqlite3.Connection, before: str, after: str) -> dict[str, set[str]]:
    """Returns who has approved the change between the configurations with these hashes, by the hash of each approved
    plan.
    """
    found: dict[str, set[str]] = {}
    for name, actor, body in db.execute(_SIGNED):
        plan = msgspec.msgpack.decode(body, type=PlannedChange)
        if (plan.before, plan.after) == (before, after):
            found.setdefault(name, set()).add(actor)
    return found


def find_config(changes: Sequence[RecordedChange], name: str) -> str | None:
    """Expands the abbreviated hash `name` to that of the newest matching configuration in this history, or returns
    None.
    """
    hashes = (found for item in changes for found in (item.plan.after, item.plan.before))
    return next((found for found in hashes if found and found.startswith(name)), None)


ChangeMark = tuple[float, str, str]
"""When a change was made, its kind, and its plan."""


class PlanAction(NamedTuple):
    """An entry of the audit journal about a configuration change, such as its approval or its application. `plan` is
    the hash of that change.
    """

    at: float
    actor: str
    what: str
    object: str
    why: str
    plan: str


class ChangeRecords(Struct, frozen=True):
    """A part of one store's configuration history, to be copied into another store.

    `actions` are the journal entries, the oldest first. `definitions` are the stored plans and configurations that they
    refer to.
    """

    actions: Sequence[PlanAction] = ()
    definitions: Sequence[tuple[str, str, bytes, float]] = ()

    @property
    def newest(self) -> float:
        """The time of the last change, or 0."""
        return self.actions[-1].at if self.actions else 0.0


def read_last_change(db: sqlite3.Connection) -> ChangeMark:
    """Returns the time, kind and plan of the last configuration change in this store, or 0 and empty texts if it has
    none.
    """
    return db.execute(_LAST).fetchone() or (0.0, "", "")


def read_changes_since(db: sqlite3.Connection, known: ChangeMark) -> ChangeRecords:
    """Returns the configuration changes that another store lacks: those after `known`, its last one.

    Each worker records a change at its own moment, so the same change is not a later one.
    """
    at, what, object = known
    actions = [PlanAction(*row) for row in db.execute(_CHANGES_SINCE, (at,))]
    while actions and (actions[0].what, actions[0].object) == (what, object):
        del actions[0]
    plans = [item.plan for item in read_history(db, len(actions))] if actions else []
    names = {name for plan in plans for name in (plan.hash, plan.before, plan.after)}
    rows = [db.execute(_DEFINED, (name,)).fetchone() for name in names]
    return ChangeRecords(actions, [row for row in rows if row is not None])


def read_signatures(db: sqlite3.Connection, before: str) -> ChangeRecords:
    """Returns the approvals of all changes that start from the configuration with the hash `before`, to be copied into
    another store.
    """
    actions = []
    definitions = []
    for *action, name, kind, body, at in db.execute(_SIGNATURES):
        if msgspec.msgpack.decode(body, type=PlannedChange).before == before:
            actions.append(PlanAction(*action))
            definitions.append((name, kind, body, at))
    return ChangeRecords(actions, definitions)


def import_changes(transaction: Transaction, found: ChangeRecords) -> None:
    """Copies another store's configuration changes or approvals into this store's history.

    Known entries are skipped.
    """
    transaction.db.executemany(
        "INSERT OR IGNORE INTO definition (hash, kind, body, at) VALUES (?, ?, ?, ?)", found.definitions
    )
    for action in found.actions:
        if (
            transaction.db.execute(_HAS_ACTION, (action.at, action.actor, action.what, action.object)).fetchone()
            is None
        ):
            append_record(transaction, *action)


def find_applied(db: sqlite3.Connection, plan: str) -> str | None:
    """Returns the hash of the configuration that resulted from an applied change, or None. `plan` is at least the first
    eight characters of that change's name.
    """
    changes = read_history(db, 10_000) if len(plan) >= 8 else ()
    return next((item.plan.after for item in changes if (item.plan.name or item.plan.hash).startswith(plan)), None)


def read_planned_by(db: sqlite3.Connection) -> str:
    """Returns who made the last configuration change, if it was applied from a plan, such as `esb plan` shows. Returns
    "" after a start or a reload, which show no plan.
    """
    last = next((item for item in read_history(db) if item.what != LOOKUP_CHANGE), None)
    if last is None or last.what not in ("apply", "promote", "break-glass"):
        return ""
    return last.actor or "admin key"
