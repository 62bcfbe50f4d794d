"""Erases the messages of a subject in one transaction. Their rows stay without content, so that the accounting balances
and each outcome can be looked up.

A shared message is erased when it has ended. Until then the erasure is remembered, like one that a hold delays.
"""

import sqlite3
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from esb.admin.store import message_queries
from esb.engine.store import retention
from esb.engine.store.journal_chain import OperatorAction, log_action
from esb.engine.store.outbox import ordering
from esb.engine.store.outbox.accounting import IS_PROBE, WAITING_STATES
from esb.engine.store.outbox.facts import IS_REQUEST, is_at_step
from esb.engine.store.outbox.rows import HELD_STATES, MAYBE_SENT_NOTE, pack, unpack_keys, unpack_values
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.outbox.value_indexing import erase_key_parts, erase_values
from esb.engine.store.parts.registry import row_or_part, rows_of
from esb.engine.store.sqlite.selects import select_value
from esb.engine.store.staged import inherited
from esb.errors import EsbError
from esb.features.erasure.store import batch_responses, holds, mentions, traces
from esb.features.erasure.store.family import Family, FamilySearch, RelatedMessage, Sources
from esb.features.erasure.store.subject import ERASED, Subject
from esb.message.topic_names import TOPIC_PREFIX, topic_matches

# Places in `about`, which is a `GroupHeader`: the row of the last member, its headers, source fields and caller.
_LAST = 1
_HEADERS = 2
_CALLER = 4

_REMOVE = "DELETE FROM item WHERE message IN (SELECT value FROM json_each(?)) RETURNING round, step, value IS NOT NULL"
_SHRINK = "UPDATE state SET about = ?1, held = max(held - ?2, 0), since = iif(held > ?2, since, NULL) WHERE rowid = ?3"
_NEWEST = f"""SELECT m.id, {inherited.HEADERS}, {inherited.SOURCE}, m.caller
FROM item i LEFT JOIN message m ON m.id = {row_or_part("i.message")}
WHERE i.round = ? AND i.step = ? ORDER BY i.message DESC LIMIT 1"""

_IN = "(SELECT value FROM json_each(:ids))"
_UNENDED: Final = (*WAITING_STATES, "dead")
_DELIVERIES = f"""SELECT d.id, d.target, d.state, d.size, d.line, d.order_key, m.accepted_at,
d.attempts > 0 OR d.maybe_sent FROM message m CROSS JOIN delivery d ON d.message = m.id WHERE m.id IN {_IN}"""
_ROWS_OF_DELIVERY = f"SELECT {rows_of('d.message')} FROM delivery d WHERE id = ?"
_DROP = f"""UPDATE delivery SET state = 'dropped', due = NULL, error = '{ERASED}', fingerprint = NULL, line = NULL,
cause = '', ended_at = ? WHERE id = ?"""
_BLANK_DELIVERIES = f"""UPDATE delivery SET params = NULL, order_key = NULL, fingerprint = NULL, batch = '',
error = iif(error = '', '', '{ERASED}'), cause = '', note = '' WHERE message IN {_IN}"""
_BLANK_MESSAGE = f"""UPDATE message SET state = ?, reason = ?, closed_at = coalesce(closed_at, ?), stage = '', open = 0,
fingerprint = NULL, headers = NULL, source = NULL, keys = NULL, trace = NULL, caller = iif({IS_PROBE}, caller, ''),
cause = 'erased', gathered_into = '' WHERE id = ?"""
_WAITS = """SELECT body IS NOT NULL, open > 0 OR EXISTS (SELECT 1 FROM message WHERE parent = m.id AND stage <> ''),
EXISTS (SELECT 1 FROM delivery WHERE message = m.id AND state IN ('dead', 'parked')) FROM message m WHERE id = ?"""
_BEHIND = """SELECT s.pattern FROM event e JOIN subscription s ON s.live = 1 AND s.position < e.seq
WHERE e.message = ?"""
_BATCH_MATES = f"""SELECT o.message, o.target, o.state,
o.state = 'forwarded' OR o.maybe_sent OR o.crashes OR (o.state = 'due' AND o.attempts = 0)
FROM delivery d JOIN delivery o ON o.batch = d.batch AND o.target = d.target WHERE d.message = ? AND d.batch <> ''
AND d.state IN {_UNENDED} AND o.batch <> '' AND o.state IN ('due', 'forwarded', 'parked', 'dead')"""
"""The members of the open batches of a message, each with whether the target may have it. A batch is saved when its
first attempt begins."""
_ASKING = f"""SELECT id FROM message m WHERE id IN {_IN} AND ({is_at_step("stage", "remote")}
OR EXISTS (SELECT 1 FROM delivery WHERE message = m.id AND {IS_REQUEST} AND state IN {_UNENDED}))"""


def read_members(db: sqlite3.Connection) -> set[int]:
    """The rows of all messages that are in an open group."""
    return {row for (row,) in db.execute("SELECT message FROM item")}


def erase_from_groups(db: sqlite3.Connection, erased: Collection[int], is_own_key: Callable[[str], bool]) -> int:
    """Removes erased messages from their open aggregation groups.

    Returns the number of groups that have changed. An empty group is deleted when its key is the subject's, or when it
    would make a message of nothing. The others keep their state: a stream must not forget its next number.
    """
    removed = db.execute(_REMOVE, (msgspec.json.encode(list(erased)).decode(),)).fetchall()
    counts = Counter((number, step) for number, step, _ in removed)
    gathering = {(number, step) for number, step, has_value in removed if has_value}
    changed = 0
    for row, number, step, key, about in db.execute("SELECT rowid, round, step, key, about FROM state").fetchall():
        header = msgspec.msgpack.decode(about) if about else None
        is_last = header is not None and header[_LAST] in erased
        if not (is_last or counts[number, step]):
            continue
        changed += 1
        newest = db.execute(_NEWEST, (number, step)).fetchone()
        if newest is None and ((number, step) in gathering or is_own_key(key)):
            db.execute("DELETE FROM state WHERE rowid = ?", (row,))
            continue
        if header is not None and is_last:
            last, headers, source, caller = newest or (None, None, None, None)
            inherited = [unpack_values(headers), unpack_values(source), caller or ""]
            header[_LAST], header[_HEADERS : _CALLER + 1] = last or header[_LAST], inherited
            about = pack(header)
        db.execute(_SHRINK, (about, counts[number, step], row))
    return changed


def is_purge_due(db: sqlite3.Connection) -> bool:
    """Whether the bytes of an erasure may still be in the files."""
    return db.execute("SELECT 1 FROM erasure WHERE NOT is_purged").fetchone() is not None


def mark_purged(transaction: Transaction) -> None:
    """Records that the database's files are purged, and forgets the erasures that wait for no message."""
    transaction.db.execute("DELETE FROM erasure WHERE waits = 0")
    transaction.db.execute("UPDATE erasure SET is_purged = 1")


class OnHold(EsbError):
    """A legal hold stops the erasure."""

    code = "C810"
    admin_status = 409


class Copies(Struct, frozen=True):
    """The places where other people's messages contain data of the person to erase.

    `responses` are responses to batches, by delivery and message. `mentions` are messages that have the data in their
    fields.
    """

    responses: frozenset[tuple[int, int]] = frozenset()
    mentions: frozenset[int] = frozenset()

    @property
    def messages(self) -> set[int]:
        return {*self.mentions, *(message for _, message in self.responses)}


class ErasureScope(Struct, frozen=True):
    """The messages that an erasure concerns: those that can be erased now, and the reason of each that stays.
    `copies` can be erased now, `waiting_copies` later."""

    family: Family
    erased: dict[int, RelatedMessage]
    waiting: dict[int, tuple[RelatedMessage, str]]
    copies: Copies = Copies()
    waiting_copies: Copies = Copies()

    @property
    def waits(self) -> int:
        """The number of messages that keep data of the subject for now."""
        return len(self.waiting.keys() | self.waiting_copies.messages)


class Effects(Struct, kw_only=True):
    """Counts of an erasure. `dropped` are the deliveries that it ends, `received` those that a target has or may have,
    `queued` those that the broker has, each by target. `due` are the rows that a lane may have in memory,
    `asking` the messages whose requests have not ended."""

    sent_records: int = 0
    held: int = 0
    groups: int = 0
    journal: int = 0
    dropped: Counter[str] = msgspec.field(default_factory=Counter)
    received: Counter[str] = msgspec.field(default_factory=Counter)
    queued: Counter[str] = msgspec.field(default_factory=Counter)
    due: set[int] = set()
    asking: list[RelatedMessage] = []


class Unfinished(Struct, frozen=True):
    """An erasure that waits for messages. Without any it has no subject, and only the files are still to be purged."""

    id: str
    subject: Subject | None = None
    own: Sequence[int] = ()
    shared: Sequence[int] = ()
    wholes: Sequence[int] = ()
    copies: Copies = Copies()


_decode = msgspec.msgpack.Decoder(Unfinished).decode


def read_unfinished(db: sqlite3.Connection) -> list[Unfinished]:
    return [_decode(about) for (about,) in db.execute("SELECT about FROM erasure ORDER BY id")]


def find_holds(db: sqlite3.Connection, subject: Subject) -> list[str]:
    """The names of the holds on this subject."""
    held = [(hold.name, hold.subject) for hold in holds.read_holds(db) if hold.subject is not None]
    return [name for name, other in held if _is_same(subject, other)]


def _is_same(subject: Subject, other: Subject | None) -> bool:
    return other is not None and other.name == subject.name and other.value in subject.spellings


def plan_erasure(db: sqlite3.Connection, sources: Sources, subject: Subject, links: Collection[str]) -> ErasureScope:
    """Finds the messages of a subject, and decides which can be erased now. It includes those that earlier erasures
    wait for.
    """
    search = FamilySearch(db, sources, subject)
    search.add_keyed()
    for link in links:
        search.follow(link)
    earlier = [item for item in read_unfinished(db) if _is_same(subject, item.subject)]
    for item in earlier:
        search.add_known(item.own, item.shared, item.wholes)
    return _decide(db, sources, subject, search.finish(), [item.copies for item in earlier])


def plan_rest(db: sqlite3.Connection, sources: Sources, item: Unfinished) -> ErasureScope:
    """Plans the rest of an unfinished erasure: the messages that it waits for, with all that is made of them. Later
    messages of the subject stay.
    """
    if item.subject is None:
        return ErasureScope(Family(), {}, {})
    search = FamilySearch(db, sources, item.subject)
    search.add_known(item.own, item.shared, item.wholes)
    return _decide(db, sources, item.subject, search.finish(), [item.copies])


def _decide(
    db: sqlite3.Connection,
    sources: Sources,
    subject: Subject,
    family: Family,
    known: Sequence[Copies],
) -> ErasureScope:
    """Decides for each message of a subject whether it is erased now or must stay, and why."""
    members = [item for item in (*family.own.values(), *family.shared.values()) if not item.is_erased]
    plan = ErasureScope(family, {}, {})
    coverage = holds.read_coverage(db, sources)
    in_groups = read_members(db)
    for item in members:
        if hold := coverage.find_hold(item.row, item.route):
            why = f"legal hold {hold}"
        elif item.row in family.own:
            why = _find_batch(db, sources, item, family)
        else:
            why = _find_wait(db, sources, item, in_groups)
        if why:
            plan.waiting[item.row] = (item, why)
        else:
            plan.erased[item.row] = item
    return _add_copies(db, subject, plan, coverage, known)


def _add_copies(
    db: sqlite3.Connection, subject: Subject, plan: ErasureScope, coverage: holds.Coverage, known: Sequence[Copies]
) -> ErasureScope:
    """Adds to a plan the copies of the subject's data in other people's messages.

    `known` are the copies that earlier erasures wait for: the messages that led to them are erased.
    """
    responses = batch_responses.find_responses(db, subject, plan.erased).union(*(item.responses for item in known))
    is_held = {
        (row, message): bool(coverage.find_hold(message, route))
        for row, message in responses
        if (route := batch_responses.find_route(db, row)) is not None
    }
    ancestors = {*plan.family.shared, *(message for _, message in responses)}
    others = mentions.find_successors(db, ancestors).union(*(item.mentions for item in known))
    others -= {*plan.erased, *plan.waiting}
    must_stay = dict(mentions.find_mentions(db, subject, others, coverage.find_hold))
    now, later = (
        Copies(
            frozenset(item for item, waits in is_held.items() if waits == is_later),
            frozenset(row for row, waits in must_stay.items() if waits == is_later),
        )
        for is_later in (False, True)
    )
    return replace(plan, copies=now, waiting_copies=later)


def _find_batch(db: sqlite3.Connection, sources: Sources, member: RelatedMessage, family: Family) -> str:
    """Returns the reason why a message must stay for a batch that it shares with other people, or "". A target
    recognises the repeat of a batch only when it is unchanged, and may give the results of the first attempt by their
    places. The store does not show whether a later attempt is under way.
    """
    mates = db.execute(_BATCH_MATES, (member.row,)).fetchall()
    by_place = sources.answering_by_place
    is_fixed = any(may_have or (state == "due" and target in by_place) for _, target, state, may_have in mates)
    if is_fixed and any(row not in family.own for row, *_ in mates):
        return "a target may have it in a batch with messages of other people"
    return ""


def _find_wait(db: sqlite3.Connection, sources: Sources, member: RelatedMessage, in_groups: Collection[int]) -> str:
    """The reason why other people still need a shared message; "" when they do not."""
    has_body, is_open, has_held = db.execute(_WAITS, (member.row,)).fetchone()
    if has_held or member.state in HELD_STATES:
        return "it is held: release or discard it"
    if member.row in in_groups:
        return "it is in an open group"
    topic = member.route.removeprefix(TOPIC_PREFIX)
    if any(topic_matches(pattern, topic) for (pattern,) in db.execute(_BEHIND, (member.row,))):
        return "a subscriber does not have it yet"
    if is_open:
        return "it is not delivered yet"
    return "a reference may fetch it until `retain.body` ends" if has_body and member.route in sources.referring else ""


def count_effects(db: sqlite3.Connection, plan: ErasureScope) -> Effects:
    """Counts the held items, deliveries and records that an erasure will affect.

    Its effects on groups and journal are left out.
    """
    given = _ids(plan.erased)
    effects = Effects(
        held=db.execute(f"SELECT count(*) FROM held WHERE target = '' AND id IN {_IN}", given).fetchone()[0]
    )
    query = f"SELECT count(*) FROM sent WHERE delivery IN (SELECT id FROM delivery WHERE message IN {_IN})"
    effects.sent_records = db.execute(query, given).fetchone()[0]
    query = f"SELECT count(*) FROM (SELECT DISTINCT round, step FROM item WHERE message IN {_IN})"
    effects.groups = db.execute(query, given).fetchone()[0]
    effects.asking = [plan.erased[row] for (row,) in db.execute(_ASKING, given)]
    for row, target, state, *_, was_tried in db.execute(_DELIVERIES, given):
        effects.held += state in ("dead", "parked")
        for counts, applies in (
            (effects.dropped, state in _UNENDED),
            (effects.received, was_tried),
            (effects.queued, state == "forwarded"),
        ):
            counts.update([target] * bool(applies))
        if state in WAITING_STATES:
            effects.due.add(row)
    return effects


def erase_subject(
    transaction: Transaction,
    sources: Sources,
    subject: Subject,
    links: Collection[str],
    receipt: str,
    act: OperatorAction,
) -> tuple[ErasureScope, Effects]:
    """Erases what the store has of a subject. Raises OnHold."""
    db = transaction.db
    if names := find_holds(db, subject):
        raise OnHold(f"nothing is erased: the subject is under the legal hold {', '.join(names)}")
    plan = plan_erasure(db, sources, subject, links)
    for item in read_unfinished(db):
        if _is_same(subject, item.subject):
            db.execute("DELETE FROM erasure WHERE id = ?", (item.id,))
    traces.erase_copied_keys(db, links)
    journal = traces.erase_from_journal(transaction, subject, {item.uid for item in plan.erased.values()}, act.actor)
    effects = _apply(transaction, subject, plan, receipt, act)
    effects.journal = journal
    return plan, effects


def erase_rest(transaction: Transaction, sources: Sources, receipt: str) -> tuple[ErasureScope, Effects]:
    """Continues an erasure that has waited for messages."""
    waiting = [item for item in read_unfinished(transaction.db) if item.id == receipt]
    if not waiting or waiting[0].subject is None:
        return ErasureScope(Family(), {}, {}), Effects()
    plan = plan_rest(transaction.db, sources, waiting[0])
    act = OperatorAction(what="erase", actor="bus")
    return plan, _apply(transaction, waiting[0].subject, plan, receipt, act)


def _apply(
    transaction: Transaction, subject: Subject, plan: ErasureScope, receipt: str, act: OperatorAction
) -> Effects:
    """Carries out the plan of an erasure, saves what must wait, and records it in the audit log."""
    db = transaction.db
    rows = list(plan.erased)
    own = plan.family.own
    effects = count_effects(db, plan)
    own_keys = _read_keys(db, [row for row in rows if row in own])
    effects.groups = erase_from_groups(db, plan.erased, partial(_is_own_key, db, subject, own_keys, own))
    for delivery, _ in plan.copies.responses:
        batch_responses.erase_response(db, subject, delivery)
    for row in plan.copies.mentions:
        mentions.erase_mention(db, subject, row)
    traces.erase_reports(transaction, {item.uid for item in plan.erased.values()})
    _end_deliveries(transaction, rows)
    retention.delete_bodies(transaction, rows)
    retention.delete_names(db, rows)
    erase_values(transaction, rows, own, subject.value)
    if subject.is_distinct:
        erase_key_parts(transaction, subject.spellings)
    db.execute(f"DELETE FROM turn WHERE message IN {_IN}", _ids(rows))
    transaction.may_end_any_turn = True
    for member in plan.erased.values():
        traces.erase_keys(db, member, is_own=member.row in own)
        _end_message(transaction, member)
    transaction.erased_deliveries = effects.due
    _save_rest(db, subject, plan, receipt)
    counts = f"{len(rows)} erased, {plan.waits} kept, {effects.dropped.total()} deliveries dropped"
    log_action(transaction, act, f"subject by {subject.name}, receipt {receipt}: {counts}")
    return effects


def _read_keys(db: sqlite3.Connection, rows: Sequence[int]) -> set[tuple[str, str]]:
    """Name and value of all business keys of these messages."""
    found = db.execute(f"SELECT keys FROM message WHERE id IN {_IN}", _ids(rows))
    pairs = [pair for (keys,) in found for pair in unpack_keys(keys).items()]
    return {(name, item) for name, value in pairs for item in ([value] if isinstance(value, str) else value) if item}


def _is_own_key(
    db: sqlite3.Connection, subject: Subject, keys: Collection[tuple[str, str]], own: Collection[int], key: str
) -> bool:
    """Whether the key of an aggregation group identifies the person to erase: it is the sought value, or a business key
    that only that person's messages have.
    """
    if key in subject.spellings or (subject.is_distinct and subject.is_in(key)):
        return True
    named = [f"{name}={value}" for name, value in keys if value == key]
    found = (item for text in named for item in message_queries.messages(db, key=text, limit=len(own) + 1))
    return bool(named) and all(item.row in own for item in found)


def _end_deliveries(transaction: Transaction, messages: Sequence[int]) -> None:
    """Erases the content of all deliveries of these messages, and drops the deliveries that wait or are dead. The next
    deliveries of their order keys go on.
    """
    db = transaction.db
    given = _ids(messages)
    lines: dict[tuple[str, str], None] = {}
    forwarded: list[int] = []
    for row, target, state, size, line, key, accepted_at, _ in db.execute(_DELIVERIES, given).fetchall():
        if state in _UNENDED:
            db.execute(_DROP, (transaction.now, row))
            forwarded += [row] if state == "forwarded" else []
            rows = select_value(db, _ROWS_OF_DELIVERY, (row,))
            transaction.entries.change_state(target, accepted_at, size, state, "dropped", rows)
        if line is not None:
            lines[target, key] = None
    db.execute(f"UPDATE delivery SET line = NULL WHERE message IN {_IN} AND line IS NOT NULL", given)
    for target, key in lines:
        ordering.wake_head(transaction, target, key)
    db.execute(_BLANK_DELIVERIES, given)
    mark_maybe_sent(transaction, forwarded)
    deliveries = f"SELECT id FROM delivery WHERE message IN {_IN}"
    db.execute(f"UPDATE attempt SET params = NULL, batch = '' WHERE delivery IN ({deliveries})", given)


def _end_message(transaction: Transaction, member: RelatedMessage) -> None:
    """Removes the content from the row of an erased message. One that is open or held ends as dropped."""
    state = member.state
    if state == "open" or state in HELD_STATES:
        query = f"SELECT accepted_at, {rows_of('m.id')} FROM message m WHERE id = ?"
        accepted_at, rows = transaction.db.execute(query, (member.row,)).fetchone()
        if state != "open":
            transaction.entries.add_message(member.route, accepted_at, state, -rows)
        state = "dropped"
        transaction.entries.add_message(member.route, accepted_at, state, rows)
        if member.made != "source":
            transaction.reply_notices.append((member.row, None, ""))
    inherited.copy_to_parts(transaction.db, member.row, "headers", "source")
    transaction.db.execute(_BLANK_MESSAGE, (state, ERASED, transaction.now, member.row))


def _save_rest(db: sqlite3.Connection, subject: Subject, plan: ErasureScope, receipt: str) -> None:
    rest = Unfinished(receipt)
    family = plan.family
    if plan.waits:
        own, shared = ([row for row in plan.waiting if row in rows] for rows in (family.own, family.shared))
        rest = Unfinished(receipt, subject, own, shared, sorted(family.wholes), plan.waiting_copies)
    about = msgspec.msgpack.encode(rest)
    db.execute("REPLACE INTO erasure (id, about, is_purged, waits) VALUES (?, ?, 0, ?)", (receipt, about, plan.waits))


def mark_maybe_sent(transaction: Transaction, deliveries: Collection[int]) -> None:
    """Notes that dropped deliveries were under way, or with the broker."""
    query = f"UPDATE delivery SET maybe_sent = 1, note = '{MAYBE_SENT_NOTE}' WHERE id IN {_IN}"
    transaction.db.execute(query, _ids(deliveries))


def _ids(rows: Collection[int] | Mapping[int, object]) -> dict[str, str]:
    return {"ids": msgspec.json.encode(list(rows)).decode()}
