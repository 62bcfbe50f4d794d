"""The state of stateful steps: aggregation groups and their items. The groups, the states of the messages and the
aggregated messages are written in one transaction."""

import sqlite3
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from typing import NamedTuple

from msgspec import Struct

from esb.engine.store.encryption.sealing import index_of
from esb.engine.store.outbox import ordering
from esb.engine.store.outbox.ages import inherit_newest_age
from esb.engine.store.outbox.facts import IS_NOT_IN_TURN, is_at_step
from esb.engine.store.outbox.idempotency import handovers
from esb.engine.store.outbox.rows import part_line
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import NewMessage, StoredDelivery
from esb.engine.store.sqlite.body_file import BodyFile
from esb.engine.store.sqlite.selects import select_value
from esb.engine.store.sqlite.uid_index import ROW_OF_UID
from esb.engine.store.staged.continuation import commit_progress, prepare_parts
from esb.engine.store.staged.open_messages import read_staged
from esb.engine.store.staged.stages import OpenMessage, StageProgress
from esb.message.causes import Cause
from esb.message.delivery_marks import RELEASED_KEY

MAX_LOST_PARTS = 1000
"""Parts that never reached their group and are reported one by one."""

_READ_GROUP = "SELECT route, step, key, version, round, value, due, held, since, table_hash, about FROM state"
_FIND = f"{_READ_GROUP} WHERE route = ? AND step = ? AND key = ? AND version = ? ORDER BY round DESC LIMIT 1"
_READ_DUE = f"{_READ_GROUP} WHERE due IS NOT NULL AND due <= ? ORDER BY due LIMIT ?"
_NEXT = "SELECT min(due) FROM state WHERE due IS NOT NULL"
_ITEMS = """SELECT round, step, place, message, value FROM item WHERE round = ? AND step = ?
AND place <= coalesce(?, place) ORDER BY place, message LIMIT ?"""
_VALUES = "SELECT place, message, value FROM item WHERE round = ? AND step = ? AND value IS NOT NULL"
_SAVE_GROUP = """INSERT OR REPLACE INTO state (route, step, key, version, round, value, due, held, since,
table_hash, about) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)"""
_READ_OPEN = """SELECT route, step, count(*), sum(held), min(since), min(due) FILTER (WHERE version > 0) FROM state
WHERE held > 0 GROUP BY route, step
ORDER BY route, step"""
_UNPLANNED_PART = "SELECT 1 FROM message m INDEXED BY message_staged WHERE m.stage <> '' AND m.parent = ? LIMIT 1"
_PASSED = "SELECT 1 FROM message WHERE parent = ? AND made = 'part' AND state IN ('open', 'done') LIMIT 1"
_LOST = """SELECT part, state, reason, cause, trace FROM message WHERE parent = ? AND made = 'part'
AND state IN ('quarantined', 'unmatched', 'dropped', 'dead', 'expired') ORDER BY part LIMIT ?"""


class GroupKey(NamedTuple):
    """Identifies an aggregation group: a step of a route (by its name in the store), the key, and the version of the
    state."""

    route: str
    step: str
    key: str
    version: int


class AggregationGroup(Struct, frozen=True, kw_only=True):
    """One aggregation group as it is stored.

    `number` is the row of the message that began it. `state` is the step's packed state. With None the row is deleted.
    `held` is the number of items that it holds, and `since` the time of the first. `about` has the values that the
    aggregated message inherits.
    """

    name: GroupKey
    number: int
    state: bytes | None = None
    due: float | None = None
    held: int = 0
    since: float | None = None
    config_hash: str = ""
    about: bytes = b""


class GroupItem(Struct, frozen=True, kw_only=True):
    """An item of a group: the `value` of a message that was absorbed, or a message that waits (None)."""

    number: int
    step: str
    place: int
    message: int
    value: bytes | None = None


class AggregationCommit(Struct, frozen=True, kw_only=True):
    """The changes that aggregating steps write in one transaction, to messages, groups and items.

    `progress` has the progress of each message, in order. `made` are the messages made of groups, each with the row of
    the last message that it was made of. `groups` are saved, `emptied` ones lose all items, `items` are added and
    `removed_items` deleted.
    """

    chunk: StageProgress | None = None
    """The chunk of a split that has made the messages. It is written first."""
    progress: Sequence[StageProgress] = ()
    made: Sequence[tuple[int, NewMessage]] = ()
    groups: Sequence[AggregationGroup] = ()
    emptied: Sequence[AggregationGroup] = ()
    items: Sequence[GroupItem] = ()
    removed_items: Sequence[GroupItem] = ()
    with_corrected: Mapping[str, Sequence[int]] = {}
    """The rows of the members of each made message whose last member is a corrected row, by its uid."""


class OpenGroups(Struct, frozen=True, kw_only=True):
    """The totals of one step's open aggregation groups, for the admin API.

    `rounds` is the number of groups that hold something, `held` the number of their items, and `since` the time of the
    oldest. `due` is when the next group ends by itself, or None if only a message can end one.
    """

    route: str
    step: str
    rounds: int
    held: int
    since: float
    due: float | None


class LostPart(Struct, frozen=True):
    """A part that never reached its group: its number, its line in the whole input, how it ended and why."""

    part: int
    line: int | None
    state: str
    reason: str
    cause: Cause


def commit(transaction: Transaction, change: AggregationCommit) -> list[StoredDelivery]:
    """Writes the changes of an aggregation batch in the transaction, and returns the deliveries that are due."""
    due = commit_progress(transaction, [change.chunk]) if change.chunk else []
    due += commit_progress(transaction, change.progress) if change.progress else []
    for uid, members in change.with_corrected.items():
        inherit_newest_age(transaction, uid, members)
    for parent, new in change.made:
        due += _add_message(transaction, parent, new)
    for group in change.emptied:
        transaction.db.execute("DELETE FROM item WHERE round = ? AND step = ?", (group.number, group.name.step))
    transaction.db.executemany(
        "DELETE FROM item WHERE round = ? AND step = ? AND place = ? AND message = ?",
        [(item.number, item.step, item.place, item.message) for item in change.removed_items],
    )
    transaction.db.executemany(
        "INSERT INTO item (round, step, place, message, value) VALUES (?, ?, ?, ?, ?)",
        [(item.number, item.step, item.place, item.message, item.value) for item in change.items],
    )
    for group in change.groups:
        _save_group(transaction.db, group)
    return due


def _add_message(transaction: Transaction, parent: int, new: NewMessage) -> list[StoredDelivery]:
    """Inserts a message made of others, with its deliveries and the messages it hands on."""
    found = select_value(transaction.db, "SELECT root FROM message WHERE id = ?", (parent,))
    chunk = prepare_parts([new], parent, found, transaction.numbers, transaction.now)
    handovers.register_handovers(transaction, [chunk])
    ordering.assign_positions(transaction.db, [chunk])
    transaction.insert([chunk])
    if RELEASED_KEY in new.source:
        transaction.add_repaired(chunk)
    return chunk.rows


def _save_group(db: sqlite3.Connection, group: AggregationGroup) -> None:
    name = group.name
    if group.state is None:
        given = (name.route, name.step, index_of(db, name.key), group.number)
        db.execute("DELETE FROM state WHERE route = ? AND step = ? AND key = ? AND round = ?", given)
        return
    row = (*name, group.number, group.state, group.due, group.held, group.since, group.config_hash, group.about)
    db.execute(_SAVE_GROUP, row)


def _as_stored(db: sqlite3.Connection, name: GroupKey) -> tuple[str, str, str, int]:
    return name.route, name.step, index_of(db, name.key), name.version


def read_groups(db: sqlite3.Connection, names: Sequence[GroupKey]) -> dict[GroupKey, AggregationGroup]:
    """The groups of these keys, where there are any."""
    found = (db.execute(_FIND, _as_stored(db, name)).fetchone() for name in names)
    return {group.name: group for group in (_group(row) for row in found if row is not None)}


def read_due_groups(db: sqlite3.Connection, now: float, limit: int, size: int) -> list[AggregationGroup]:
    """Returns the groups whose time has come, the earliest first. Together they have at most `size` bytes of items,
    unless the first alone is larger.
    """
    found: list[AggregationGroup] = []
    for group in map(_group, db.execute(_READ_DUE, (now, limit)).fetchall()):
        size -= read_size(db, group)
        if found and size < 0:
            break
        found.append(group)
    return found


def next_due_time(db: sqlite3.Connection) -> float | None:
    """The next due time of a group."""
    found: float | None = db.execute(_NEXT).fetchone()[0]
    return found


def _group(row: tuple[object, ...]) -> AggregationGroup:
    route, step, key, version, number, state, due, held, since, config_hash, about = row
    return AggregationGroup(
        name=GroupKey(route, step, key, version),  # type: ignore[arg-type]
        number=number,  # type: ignore[arg-type]
        state=state,  # type: ignore[arg-type]
        due=due,  # type: ignore[arg-type]
        held=held,  # type: ignore[arg-type]
        since=since,  # type: ignore[arg-type]
        config_hash=config_hash,  # type: ignore[arg-type]
        about=about or b"",  # type: ignore[arg-type]
    )


def read_items(
    db: sqlite3.Connection, group: AggregationGroup, until: int | None = None, limit: int = -1
) -> list[GroupItem]:
    """The items of a group, in order; up to a place where one is given."""
    rows = db.execute(_ITEMS, (group.number, group.name.step, until, limit))
    return [
        GroupItem(number=number, step=step, place=place, message=message, value=value)
        for number, step, place, message, value in rows
    ]


def read_waiting_messages(db: sqlite3.Connection, group: AggregationGroup) -> list[int]:
    """The rows of the messages that wait in a group without being absorbed, in order."""
    query = "SELECT message FROM item WHERE round = ? AND step = ? AND value IS NULL ORDER BY place, message"
    return [message for (message,) in db.execute(query, (group.number, group.name.step))]


def read_last_item(db: sqlite3.Connection, group: AggregationGroup) -> list[GroupItem]:
    """The last item of a group, if it has any."""
    rows = db.execute(f"{_VALUES} ORDER BY place DESC, message DESC LIMIT 1", (group.number, group.name.step))
    return [
        GroupItem(number=group.number, step=group.name.step, place=place, message=message, value=value)
        for place, message, value in rows
    ]


def read_values(
    db: sqlite3.Connection, group: AggregationGroup, after: tuple[int, int], size: int
) -> list[tuple[int, int, bytes]]:
    """Reads the next page of a group's items behind `after`, each as its place, message and value. The page ends with
    the item that reaches `size` bytes.
    """
    query = f"{_VALUES} AND (place, message) > (?, ?) ORDER BY place, message"
    found = []
    with closing(db.execute(query, (group.number, group.name.step, *after))) as rows:
        while size > 0:
            row = rows.fetchone()
            if row is None:
                break
            found.append(row)
            _, _, value = row
            size -= len(value)
    return found


def read_size(db: sqlite3.Connection, group: AggregationGroup) -> int:
    """The bytes of a group's items."""
    query = "SELECT total(length(value)) FROM item WHERE round = ? AND step = ?"
    return int(db.execute(query, (group.number, group.name.step)).fetchone()[0])


def read_stateful_steps(db: sqlite3.Connection) -> list[tuple[str, str, int]]:
    """Route, step and version of all groups."""
    return db.execute("SELECT DISTINCT route, step, version FROM state WHERE version > 0").fetchall()


def read_group_keys(db: sqlite3.Connection) -> list[GroupKey]:
    """The keys of all groups."""
    found = db.execute("SELECT DISTINCT route, step, key, version FROM state WHERE version > 0")
    return [GroupKey(*row) for row in found]


def has_awaited(db: sqlite3.Connection) -> bool:
    """Whether messages that other nodes have forwarded here still wait to enter their aggregation groups."""
    query = f"SELECT 1 FROM message WHERE stage <> '' AND {is_at_step('stage', 'fold-here')} LIMIT 1"
    return db.execute(query).fetchone() is not None


def has_arrivals(db: sqlite3.Connection, route: str, parent: int | None) -> bool:
    """Whether stored messages of this route wait to enter their aggregation groups. With `parent` only its parts
    count.
    """
    query = f"""SELECT 1 FROM message INDEXED BY message_active
    WHERE stage <> '' AND {IS_NOT_IN_TURN} AND {is_at_step("stage", "fold", "fold-here")} AND route = ?1
    AND (?2 IS NULL OR parent = ?2) LIMIT 1"""
    return db.execute(query, (route, parent)).fetchone() is not None


def end_groups(transaction: Transaction, keys: Sequence[GroupKey]) -> None:
    """Makes these groups due now, whatever they wait for."""
    query = """UPDATE state SET due = ? WHERE route = ? AND step = ? AND key = ? AND version = ?
    AND (due IS NULL OR due > ?)"""
    transaction.db.executemany(
        query, [(transaction.now, *_as_stored(transaction.db, name), transaction.now) for name in keys]
    )


def end_step_groups(transaction: Transaction, route: str, step: str, version: int, limit: int) -> int:
    """Makes the groups of a step due now, whatever they wait for; returns how many."""
    query = """UPDATE state SET due = ? WHERE (route, step, key, round) IN (SELECT route, step, key, round FROM state
    WHERE route = ? AND step = ? AND version = ? AND (due IS NULL OR due > ?) LIMIT ?)"""
    return transaction.db.execute(query, (transaction.now, route, step, version, transaction.now, limit)).rowcount


def read_split_messages(
    db: sqlite3.Connection, limit: int, after: int, file: Callable[[str], BodyFile]
) -> tuple[int | None, list[OpenMessage]]:
    """Reads one page of the split messages that wait for the aggregation of their parts, and keeps those with no part
    left to plan.

    Returns the row after which to go on reading, or None after the last page, and these messages.
    """
    found = read_staged(db, "parts", limit, after, file)
    ready = [row for row in found if db.execute(_UNPLANNED_PART, (row.row,)).fetchone() is None]
    return (found[-1].row if len(found) == limit else None), ready


def find_planned(db: sqlite3.Connection, uids: Sequence[str]) -> set[str]:
    """The uids of the given messages that are fully planned or pruned."""
    query = f"SELECT 1 FROM message WHERE id = {ROW_OF_UID} AND stage <> ''"
    return {uid for uid in uids if db.execute(query, (uid,)).fetchone() is None}


def has_passed_parts(db: sqlite3.Connection, whole: int) -> bool:
    """Whether a part of this split message has bypassed the aggregating step, instead of joining its group."""
    return db.execute(_PASSED, (whole,)).fetchone() is not None


def read_lost_parts(db: sqlite3.Connection, whole: int) -> tuple[str, Cause, list[LostPart]]:
    """Returns the reason and the cause with which a split message ended early, or "" for both, and its parts that ended
    before they reached their group.
    """
    error_cause: Cause
    error, error_cause = db.execute("SELECT reason, cause FROM message WHERE id = ?", (whole,)).fetchone() or ("", "")
    found = [
        LostPart(part, part_line(trace), state, why, cause)
        for part, state, why, cause, trace in db.execute(_LOST, (whole, MAX_LOST_PARTS))
    ]
    return error, error_cause, found


def read_open_groups(db: sqlite3.Connection) -> list[OpenGroups]:
    """Open groups by route and step, for the admin API; empty in a store last written by an older esb."""
    if db.execute("SELECT 1 FROM pragma_table_info('state') WHERE name = 'held'").fetchone() is None:
        return []
    return [
        OpenGroups(route=route, step=step, rounds=rounds, held=held, since=since, due=due)
        for route, step, rounds, held, since, due in db.execute(_READ_OPEN)
    ]
