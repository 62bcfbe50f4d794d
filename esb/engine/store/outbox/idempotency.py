"""Recognises repeated messages by their idempotency keys and source message ids. Begin with `register`.

The keys are in the table `ledger`. They are read and written in the transaction of the message that they protect, so
that a repeat is never accepted twice.

The ledger's key of a source message id is `SOURCE:ID`. Where the message's uid is made of the id, it is `SOURCE;ROW`,
and the index of uids leads to the row. Such keys count up, however random the sender's ids are.
"""

from __future__ import annotations

import json
import sqlite3
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from functools import partial
from itertools import chain, islice
from operator import attrgetter, itemgetter
from typing import Any, Final

from msgspec.structs import replace

from esb.engine.store.encryption import key_names
from esb.engine.store.encryption.key_names import stored_name, stored_names
from esb.engine.store.encryption.sealing import cipher_of, read_stored
from esb.engine.store.outbox.home_records import read_key_nodes
from esb.engine.store.outbox.rows import (
    DELIVERY_CELLS,
    HELD_STATES,
    MESSAGE_CELLS,
    Draft,
    HandoverKey,
    fingerprint,
    unpack_values,
)
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import HOP_ID_PREFIX, Acceptance, FirstElsewhere, MessageState, NewBody, Original, Stored
from esb.engine.store.sqlite import body_table, cursor_table, uid_index
from esb.engine.store.sqlite.bulk_insert import MAX_STATEMENT_ROWS, BulkInsert, padded_values, values_clause
from esb.engine.store.sqlite.selects import Columns, select_value
from esb.engine.store.sqlite.uid_index import ROW_OF_UID, row_of
from esb.engine.store.staged import inherited
from esb.errors import BodyDamaged, Busy, Conflict, OverLimit
from esb.message.causes import Cause
from esb.message.ids import derived_uid, uid_of_source_id
from esb.message.source_names import receiving_source, source_name
from esb.message.values.value_rules import SharedKey, with_keys

MAX_COMPARED_BYTES: Final = 1_000_000
"""Larger bodies count as different: they are compared within a transaction, for which all senders wait."""

DIGEST_BYTES: Final = 8
"""The part of the body's SHA-256 that is saved with a source message id."""

_STORED_BODY = f"""SELECT {body_table.content()}, b.size FROM message m JOIN body b ON b.id = m.body
WHERE m.id = {ROW_OF_UID}"""

SOURCE_ID_SCOPE = key_names.SOURCE_ID_SCOPE
_SENDER_SCOPE: Final = "sent:"
SOURCE_ID_LIFETIME_S = 90 * 86400.0
"""Seconds for which a source message id is kept, unless its source declares a lifetime (`delete_outlived`)."""
IS_KEY = f"scope <> '{SOURCE_ID_SCOPE}'"
"""The condition of the ledger's index by uid, word for word: SQLite uses the index only then. Source message ids are
found by `message_row`."""

DUPLICATE_STATES: Mapping[str, MessageState] = {"drop": "dropped", "park": "unmatched"}
"""The state of a duplicate that is kept."""

_ENTRY = Columns("""l.sha256, l.message, coalesce(m.state, l.state) AS state, l.answer_body, l.expires,
coalesce(m.id, 0) AS row""")
_FIND_ENTRY = f"""SELECT {_ENTRY} FROM ledger l LEFT JOIN message m ON m.id = {row_of("l.message")}
WHERE l.scope = ? AND l.key = ?"""
_EXPIRY = "SELECT expires FROM ledger WHERE scope = ? AND key = ? AND message = ?"
_SOURCE_FIELDS = f"SELECT {inherited.SOURCE} FROM message m WHERE m.id = {ROW_OF_UID}"
_ENTRIES_OF_MESSAGE = "SELECT key FROM ledger WHERE message_row = ? AND message = ?"
_GROUP_KEY = "SELECT node, sha256, expires FROM keyring WHERE scope = ? AND key = ?"
_KNOWN_KEYS = "SELECT l.scope, l.key FROM {} CROSS JOIN ledger l ON l.scope = column1 AND l.key = column2"
_SAVE_ENTRIES = BulkInsert(
    "ledger (scope, key, sha256, message, message_row, expires, state)",
    """ON CONFLICT (scope, key) DO UPDATE SET sha256 = excluded.sha256, message = excluded.message,
message_row = excluded.message_row, state = excluded.state, answer_body = NULL, expires = excluded.expires""",
)
_END_STATES = "UPDATE ledger SET state = m.state FROM message m WHERE m.id IN (SELECT value FROM json_each(?)) AND"
_END_OF_KEYS = f"{_END_STATES} ledger.message = m.uid AND {IS_KEY} AND ledger.state <> 'unsent'"
_END_OF_SOURCE_IDS = f"{_END_STATES} message_row = m.id AND ledger.state <> m.state"
_SAVE_REPLY = f"""UPDATE ledger SET answer_body = :value
WHERE (message = :key AND {IS_KEY}) OR message_row = {row_of(":key")}"""
_END = f"""SELECT m.state, m.reason, l.answer_body FROM message m LEFT JOIN ledger l ON l.message = m.uid AND {IS_KEY}
WHERE m.id = {ROW_OF_UID} AND m.state <> 'open'"""
_ID, _UID, _PARENT, _REASON, _BODY = MESSAGE_CELLS.positions("id", "uid", "parent", "reason", "body")
_OF_MESSAGE, _DELIVERY_BODY = DELIVERY_CELLS.positions("message", "body")
_acceptance_of = attrgetter("acceptance")

ScopedKey = tuple[str, str]
"""The name of an entry in the ledger: its scope and its key."""
KeyRow = tuple[str, str, bytes | None, str, int | None, float, str]
"""The cells of an entry, in the order of `_SAVE_ENTRIES`."""


def stored_body(db: sqlite3.Connection, uid: str) -> NewBody | None:
    """Returns the body with which a message was accepted; None when it is no longer stored."""
    rows = db.execute(_STORED_BODY, (uid,)).fetchall()
    return next((NewBody(data=data, file=file, size=size) for data, file, size in rows), None)


def is_same_json(db: sqlite3.Connection, first: NewBody | None, second: NewBody, *, by_value: bool = False) -> bool:
    """Whether both bodies are JSON that differs only in the order of keys, in blanks and in escapes.

    `by_value` allows any spelling of each value. Many senders serialise a map anew for each attempt.
    """
    if first is None or max(first.size, second.size) > MAX_COMPARED_BYTES:
        return False
    try:
        read = _json_by_value if by_value else _json_as_written
        return bool(read(_read_body(db, first)) == read(_read_body(db, second)))
    except (ValueError, ArithmeticError, RecursionError, OSError):
        return False


def _read_body(db: sqlite3.Connection, body: NewBody) -> bytes:
    if body.file is None:
        return body.data or b""
    return body_table.file_of(db, body.file).read()


def _json_by_value(body: bytes) -> Any:
    """Parses JSON into a tree in which all spellings of a value are equal."""
    return with_keys(json.loads(body, parse_float=Decimal))


def _json_as_written(body: bytes) -> Any:
    """Parses JSON into a tree in which the order of keys does not count.

    Numbers keep their digits, as bytes, so that none is rounded or equals a text or a boolean.
    """
    return json.loads(
        body,
        parse_int=str.encode,
        parse_float=str.encode,
        object_pairs_hook=lambda pairs: tuple(sorted(pairs, key=itemgetter(0))),
    )


def key_scope(route: str, caller: str) -> str:
    """Returns the scope of idempotency keys: route and caller, so that no caller reads another's reply."""
    return f"once:{route}:{caller}"


def sender_key_scope(route: str, caller: str) -> str:
    """Returns the scope of the sender's own keys, where the route has an idempotency key beside them."""
    return f"{_SENDER_SCOPE}{route}:{caller}"


def keys_of(acceptance: Acceptance) -> list[ScopedKey]:
    """Returns the keys by which an acceptance is recognised.

    Their order is fixed: the source message id, the sender's own key, the idempotency key. Each may be absent.
    """
    keys: list[ScopedKey] = []
    if acceptance.source_id is not None and _needs_id_row(acceptance):
        keys.append((SOURCE_ID_SCOPE, f"{acceptance.source or acceptance.message.route}:{acceptance.source_id}"))
    if acceptance.sender_key is not None:
        keys.append((sender_key_scope(acceptance.message.route, acceptance.message.caller), acceptance.sender_key))
    if acceptance.key is not None:
        keys.append((key_scope(acceptance.message.route, acceptance.message.caller), acceptance.key))
    return keys


def _needs_id_row(acceptance: Acceptance) -> bool:
    """Whether the source message id is saved.

    With a position it is only needed where duplicates of a key are kept: it tells them from a message that is read
    again.
    """
    return acceptance.position is None or (acceptance.key is not None and acceptance.duplicate != "answer")


def behind_refused() -> Busy:
    """Returns the refusal of a message that must not overtake an earlier one."""
    return Busy("an earlier message of its batch is not stored", retry_after=1.0)


def register(transaction: Transaction, drafts: Sequence[Draft]) -> list[Draft]:
    """Writes the keys of the drafts that must be inserted, and returns these drafts.

    Each other draft gets its outcome: the message that it repeats, or an error.
    """
    _use_stored_spellings(transaction, drafts)
    _adopt_group_keys(transaction, map(_acceptance_of, drafts))
    drafts = _refuse_unless_repeated(transaction, drafts)
    all_keys = [[] if draft.acceptance is None else keys_of(draft.acceptance) for draft in drafts]
    names: Sequence[ScopedKey] = list(chain.from_iterable(all_keys))
    if names and cipher_of(transaction.db).is_on:
        names = stored_names(transaction.db, names)
        stored = iter(names)
        all_keys = [list(islice(stored, len(keys))) for keys in all_keys]
    row_keys = _find_row_keys(transaction, map(_acceptance_of, drafts), all_keys)
    known = _known_keys(transaction, names) | row_keys.keys()
    has_others = any(draft.acceptance and (draft.acceptance.twins or draft.acceptance.elsewhere) for draft in drafts)
    if known or has_others or len(set(names)) < len(names):
        return _register_each(transaction, drafts, all_keys=all_keys, known=known, row_keys=row_keys)
    now = transaction.now
    rows = [_entry(draft, name, now) for draft, keys in zip(drafts, all_keys, strict=True) for name in keys]
    _SAVE_ENTRIES.insert(transaction.db, rows)
    return list(drafts)


def _register_each(
    transaction: Transaction,
    drafts: Sequence[Draft],
    all_keys: Sequence[Sequence[ScopedKey]],
    known: set[ScopedKey],
    row_keys: Mapping[ScopedKey, ScopedKey],
) -> list[Draft]:
    """Registers the drafts of a batch one by one, because it may have repeats.

    `all_keys` has the keys of each draft, `known` those that are on disk, and `row_keys` is from `_find_row_keys`.
    """
    fresh: list[Draft] = []
    in_batch: dict[ScopedKey, Draft] = {}
    rows: list[KeyRow] = []
    refused: set[object] = set()
    for draft, keys in zip(drafts, all_keys, strict=True):
        acceptance = draft.acceptance
        if draft.after is not None and draft.after in refused:
            draft.outcome = behind_refused()
            refused.add(draft.future)
            continue
        if acceptance is None or (acceptance.key is None and acceptance.source_id is None):
            fresh.append(draft)
            continue
        names = [row_keys.get(name, name) for name in keys]
        in_ledger = None if known.isdisjoint(keys) else _find_first(transaction, acceptance, names, in_batch)
        first = in_ledger or _outcome_elsewhere(acceptance)
        if first is None:
            at_twin = _find_at_twins(transaction, acceptance, in_batch)
            if at_twin is None:
                fresh.append(draft)
            else:
                draft.outcome = at_twin
            in_batch.update(dict.fromkeys(keys, draft))
            known.update(keys)
            rows += [_entry(draft, name, transaction.now) for name in keys]
            continue
        draft.outcome = first
        if not isinstance(first, Stored):
            refused.add(draft.future)
            continue
        if _is_redelivered(transaction, first, names, in_batch):
            continue
        if acceptance.duplicate != "answer":
            draft.outcome = _keep_duplicate(transaction, draft, first, acceptance)
            fresh.append(draft)
        if len(keys) > 1:
            # Of a duplicate only its source message id is saved, so that it is recognised when it is read again.
            source_ids = [(scope, key) for scope, key in keys if scope == SOURCE_ID_SCOPE]
            rows += [_entry(draft, name, transaction.now) for name in source_ids]
    _SAVE_ENTRIES.insert(transaction.db, rows)
    return fresh


def _outcome_elsewhere(acceptance: Acceptance) -> Stored | Conflict | Busy | None:
    """Returns the outcome of a message according to the other stores. Their message has no row here."""
    first = acceptance.elsewhere
    if not isinstance(first, FirstElsewhere):
        return first
    if first.match == "conflict":
        return _key_conflict(first.key)
    return Stored(uid=first.uid, duplicate=True, state=first.state, answer=first.answer, elsewhere=first)


def find_for_other_store(transaction: Transaction, acceptance: Acceptance, worker: int) -> FirstElsewhere | None:
    """Returns the message of this store, which is that of `worker`, with the keys of one that another store gets."""
    acceptance = with_stored_spelling(transaction, acceptance)
    _adopt_group_keys(transaction, [acceptance])
    names = _names_on_disk(transaction, acceptance)
    first = _find_first(transaction, acceptance, names, {}) or _find_at_twins(transaction, acceptance, {})
    if first is None:
        return None
    if isinstance(first, Conflict):
        return FirstElsewhere(worker, "conflict", key=acceptance.key)
    found = FirstElsewhere(worker, "duplicate", first.uid, first.state, answer=first.answer, key=acceptance.key)
    if reuses_source_id(transaction.db, acceptance, first):
        quarantined = find_for_other_store(transaction, _with_digest_in_id(acceptance), worker)
        return quarantined or replace(found, match="reused id")
    is_read_again = acceptance.key is None or _is_redelivered(transaction, first, names, {})
    return replace(found, match="read again") if is_read_again else found


def _names_on_disk(transaction: Transaction, acceptance: Acceptance) -> list[ScopedKey]:
    """Returns the names under which the ledger would have the keys of one acceptance."""
    keys = stored_names(transaction.db, keys_of(acceptance))
    row_keys = _find_row_keys(transaction, [acceptance], [keys])
    return [row_keys.get(name, name) for name in keys]


def _find_at_twins(transaction: Transaction, acceptance: Acceptance, in_batch: dict[ScopedKey, Draft]) -> Stored | None:
    """Returns the message that a twin of the source has brought with the same source message id and body.

    Where a message has an idempotency key, that key decides alone.
    """
    if not acceptance.twins or acceptance.key is not None:
        return None
    db = transaction.db
    entries = uid_index.find_entries(db, transaction.uid_filter.maybe_known([acceptance.source_uid]))
    rows = [row for _, row in entries]
    for twin in acceptance.twins:
        by_id = stored_name(db, (SOURCE_ID_SCOPE, f"{twin}:{acceptance.source_id}"))
        name = _find_row_key(transaction, twin, acceptance.source_uid, rows) or by_id
        first = _find_first(transaction, acceptance, [name], in_batch)
        if isinstance(first, Stored) and not has_other_body(db, acceptance.message.body, acceptance.payload, first):
            return first
    return None


def _refuse_unless_repeated(transaction: Transaction, drafts: Sequence[Draft]) -> list[Draft]:
    """Refuses each draft that may only be a repeat, and has no key that is on disk. Returns the other drafts.

    A known key is refused too where the route would store its duplicate.
    """
    admitted = []
    for draft in drafts:
        acceptance = draft.acceptance
        if acceptance is not None and acceptance.only_repeat:
            in_ledger = _find_first(transaction, acceptance, _names_on_disk(transaction, acceptance), in_batch={})
            if acceptance.duplicate != "answer" or not (in_ledger or acceptance.elsewhere):
                draft.outcome = OverLimit("only a repeat is answered now", retry_after=1.0, code="A631")
                continue
        admitted.append(draft)
    return admitted


def _adopt_group_keys(transaction: Transaction, acceptances: Iterable[Acceptance | None]) -> None:
    """Copies the idempotency keys of messages into the ledger, where another node has them: see `adopt_key`."""
    keyed = [(item.message, item.key) for item in acceptances if item is not None and item.key is not None]
    nodes = find_key_nodes(transaction.db) if keyed else ()
    if not nodes:
        return
    for message, key in keyed:
        scope = key_scope(message.route, message.caller)
        adopt_key(transaction, (scope, key), message.uid, nodes)


def find_key_nodes(db: sqlite3.Connection) -> Sequence[str]:
    """Returns the nodes for `adopt_key`; none once the keys of the group have expired."""
    return read_key_nodes(db) if select_value(db, "SELECT 1 FROM keyring LIMIT 1") else ()


def adopt_key(transaction: Transaction, name: ScopedKey, uid: str, nodes: Sequence[str]) -> None:
    """Copies a key that one of these nodes has accepted before the group had homes, so that the home knows it too."""
    db = transaction.db
    for node, payload, expires in db.execute(_GROUP_KEY, stored_name(db, name, "keyring")).fetchall():
        if node in nodes and find_entry(transaction, name) is None:
            _SAVE_ENTRIES.insert(db, [(*stored_name(db, name), payload, uid, None, expires, "done")])


def _use_stored_spellings(transaction: Transaction, drafts: Sequence[Draft]) -> None:
    """Applies `with_stored_spelling` to each draft whose key has two spellings."""
    for draft in drafts:
        if draft.acceptance is not None and draft.acceptance.other_key is not None:
            draft.acceptance = with_stored_spelling(transaction, draft.acceptance)


def with_stored_spelling(transaction: Transaction, acceptance: Acceptance) -> Acceptance:
    """Gives a message the key under which the other format of the configuration has stored it.

    Format 1 tells `1.1` from `1.10`, so there only the same bytes are the same message.
    """
    other_key = acceptance.other_key
    if other_key is None:
        return acceptance
    scope = key_scope(acceptance.message.route, acceptance.message.caller)
    payload = stored_payload(transaction, (scope, other_key))
    is_own = acceptance.is_by_value and type(other_key) is not SharedKey
    is_stored = payload is not None and (is_own or payload == acceptance.payload)
    return replace(acceptance, key=str(other_key)) if is_stored else acceptance


def find_entry(transaction: Transaction, name: ScopedKey) -> Any:
    """Returns the ledger's entry of a key, with the state and the row of its message.

    None for a new or expired one.
    """
    entry = _ENTRY.read(transaction.db.execute(_FIND_ENTRY, stored_name(transaction.db, name)).fetchone())
    return None if entry is None or transaction.is_expired(entry.expires) else entry


def stored_payload(transaction: Transaction, name: ScopedKey) -> bytes | None:
    """Returns the SHA-256 with which this store, or another node of its group, has a key.

    None for a new or expired one.
    """
    for table in ("ledger", "keyring"):
        query = f"SELECT sha256, expires FROM {table} WHERE scope = ? AND key = ?"
        for payload, expires in transaction.db.execute(query, stored_name(transaction.db, name, table)).fetchall():
            if not transaction.is_expired(expires):
                return bytes(payload or b"")
    return None


def _known_keys(transaction: Transaction, keys: Sequence[ScopedKey]) -> set[ScopedKey]:
    """Returns the given keys that are on disk, expired ones included.

    Most are new, and need no query of their own.
    """
    known: set[ScopedKey] = set()
    for start in range(0, len(keys), MAX_STATEMENT_ROWS):
        chunk = keys[start : start + MAX_STATEMENT_ROWS]
        columns = list(zip(*chunk, strict=True))
        size, values = padded_values(columns)
        query = _KNOWN_KEYS.format(values_clause(2, size))
        known.update(read_stored(transaction.db, query, values))
    return known


def _row_key(source: str, row: int) -> str:
    return f"{source};{row:012d}"


def _find_row_keys(
    transaction: Transaction, acceptances: Iterable[Acceptance | None], all_keys: Sequence[Sequence[ScopedKey]]
) -> dict[ScopedKey, ScopedKey]:
    """Finds the source message ids that are saved as `SOURCE;ROW`, and returns these keys by their `SOURCE:ID`.

    Notes the uids that were not found in the transaction, so that the insert does not look them up again.
    """
    with_source_id = []
    for acceptance, keys in zip(acceptances, all_keys, strict=True):
        if keys and acceptance is not None:
            scope, _ = keys[0]
            if scope == SOURCE_ID_SCOPE:
                with_source_id.append((acceptance, keys[0]))
    uids = [acceptance.source_uid for acceptance, _ in with_source_id if acceptance.source_uid]
    rows: defaultdict[str, list[int]] = defaultdict(list)
    for uid, row in uid_index.find_entries(transaction.db, transaction.uid_filter.maybe_known(uids)):
        rows[uid].append(row)
    transaction.absent_uids = set(uids).difference(rows)
    if not rows:
        return {}
    row_keys: dict[ScopedKey, ScopedKey] = {}
    for acceptance, name in with_source_id:
        key = _find_row_key(transaction, acceptance.source, acceptance.source_uid, rows.get(acceptance.source_uid, ()))
        if key is not None:
            row_keys[name] = key
    return row_keys


def _find_row_key(transaction: Transaction, source: str, uid: str, rows: Sequence[int]) -> ScopedKey | None:
    """Returns the key `SOURCE;ROW` that a source has for a uid. `rows` are from the index of uids."""
    for row in reversed(rows):
        key = (SOURCE_ID_SCOPE, _row_key(source, row))
        expires = select_value(transaction.db, _EXPIRY, (*key, uid))
        if expires is not None and not transaction.is_expired(expires):
            return key
    return None


def find_uids_of_later_sources(db: sqlite3.Connection, route: str, uids: Sequence[str]) -> set[str]:
    """Returns the uids of messages that another source than the route's first has brought, also of pruned ones."""
    first = source_name(route, 0)
    found = set()
    for uid, row in uid_index.find_entries(db, uids):
        source = receiving_source(unpack_values(select_value(db, _SOURCE_FIELDS, (uid,))), route)
        keys = [key for (key,) in db.execute(_ENTRIES_OF_MESSAGE, (row, uid))]
        if source != first or (keys and _row_key(first, row) not in keys):
            found.add(uid)
    return found


def delete_source_ids(transaction: Transaction, route: str, source: str, source_ids: Sequence[str]) -> None:
    """Deletes source message ids that cannot come again."""
    db = transaction.db
    names = stored_names(db, [(SOURCE_ID_SCOPE, f"{source}:{source_id}") for source_id in source_ids])
    db.executemany("DELETE FROM ledger WHERE scope = ? AND key = ?", names)
    entries = uid_index.find_entries(db, [uid_of_source_id(route, source_id) for source_id in source_ids])
    keys = [(SOURCE_ID_SCOPE, _row_key(source, row), uid) for uid, row in entries]
    db.executemany("DELETE FROM ledger WHERE scope = ? AND key = ? AND message = ?", keys)


def save_checkpoints(transaction: Transaction, drafts: Sequence[Draft]) -> None:
    """Saves the checkpoints of the sources, also for a message that was a duplicate."""
    for draft in drafts:
        acceptance = draft.acceptance
        if acceptance is not None and acceptance.checkpoint is not None and isinstance(draft.outcome, Stored):
            source, checkpoint = acceptance.checkpoint
            cursor_table.save(transaction.db, source, "", checkpoint)


def _binds_body(acceptance: Acceptance, scope: str) -> bool:
    """Whether another body under a key of this scope is a conflict. It is none under the id of an event."""
    is_senders = acceptance.sender_key is None or scope.startswith(_SENDER_SCOPE)
    is_event = acceptance.may_differ and (acceptance.source_id or HOP_ID_PREFIX).startswith(HOP_ID_PREFIX)
    return scope != SOURCE_ID_SCOPE and not (is_event and is_senders)


def _find_first(
    transaction: Transaction, acceptance: Acceptance, keys: Sequence[ScopedKey], in_batch: dict[ScopedKey, Draft]
) -> Stored | Conflict | None:
    """Returns the first message with one of these keys, in this batch or on disk, or None if the keys are new.

    Returns a Conflict if the key was used with another body.
    """
    body = acceptance.message.body
    by_value = acceptance.ignores_spelling
    is_same = partial(is_same_json, transaction.db, second=body, by_value=by_value)
    for name in keys:
        scope, _ = name
        first = in_batch.get(name)
        if first is not None and isinstance(first.outcome, Stored) and first.acceptance is not None:
            outcome = first.outcome
            has_other_bytes = _binds_body(acceptance, scope) and first.acceptance.payload != acceptance.payload
            if has_other_bytes and not is_same(first.acceptance.message.body):
                return _conflict(transaction, name, outcome.message)
            digest = first.acceptance.payload if scope == SOURCE_ID_SCOPE else acceptance.payload
            return Stored(uid=outcome.uid, duplicate=True, state=outcome.state, message=outcome.message, digest=digest)
        entry = _ENTRY.read(transaction.db.execute(_FIND_ENTRY, name).fetchone())
        if entry is None or transaction.is_expired(entry.expires):
            continue
        has_other_bytes = _binds_body(acceptance, scope) and entry.sha256 != acceptance.payload
        if has_other_bytes and not is_same(stored_body(transaction.db, entry.message)):
            return _conflict(transaction, name, entry.row)
        digest = entry.sha256 if scope == SOURCE_ID_SCOPE else acceptance.payload
        return Stored(
            uid=entry.message,
            duplicate=True,
            state=entry.state,
            answer=entry.answer_body,
            message=entry.row,
            digest=digest or b"",
        )
    return None


def quarantine_if_reused(transaction: Transaction, draft: Draft) -> bool:
    """Quarantines a duplicate whose source message id was known with another body. Returns whether it did.

    It may be a new message or a changed repeat, so it needs attention. It gets an id that has its digest, by which its
    own repeat is recognised, and must be registered again. It inherits no requests, because its release says that it is
    new.
    """
    acceptance = draft.acceptance
    first = draft.outcome
    if acceptance is None or not isinstance(first, Stored) or not first.duplicate or first.is_own_message:
        return False
    if not reuses_source_id(transaction.db, acceptance, first):
        return False
    draft.acceptance = _with_digest_in_id(acceptance)
    uid = draft.acceptance.message.uid
    _set_uid(draft, position=0, uid=uid)
    remedy = "release it if it is new; a plugin whose repeats differ must set may_differ"
    reason = f"conflict with another body: message {first.uid} had the same id at the source; {remedy}"
    _end_message(transaction, draft, position=0, state="quarantined", reason=reason, cause="conflict")
    draft.outcome = Stored(uid=uid, is_own_message=True, state="quarantined", message=draft.messages[0][_ID])
    return True


def reuses_source_id(db: sqlite3.Connection, acceptance: Acceptance, first: Stored) -> bool:
    """Whether a message has the source message id of `first`, but a body that may not differ and does."""
    if first.elsewhere is not None:
        return first.elsewhere.match == "reused id"
    if acceptance.source_id is None or acceptance.may_differ:
        return False
    return has_other_body(db, acceptance.message.body, acceptance.payload, first)


def _with_digest_in_id(acceptance: Acceptance) -> Acceptance:
    """Returns a message that has reused a source message id as it is quarantined."""
    source_id = f"{acceptance.source_id}/{acceptance.payload.hex()}"
    uid = uid_of_source_id(acceptance.message.route, source_id)
    return replace(
        acceptance,
        message=replace(acceptance.message, uid=uid),
        source_id=source_id,
        source_uid=uid,
        may_differ=True,
        key=None,
        other_key=None,
        sender_key=None,
        elsewhere=None,
    )


def has_other_body(db: sqlite3.Connection, new: NewBody, digest: bytes, first: Stored) -> bool:
    """Whether a new body, with this digest, differs from the body of the first message with its id.

    An id of an earlier version or with a position has no digest. Then only the stored body shows a difference.
    """
    if first.digest and digest.startswith(first.digest):
        return False
    old = stored_body(db, first.uid)
    if old is None or (old.data is None and old.file is None):
        return bool(first.digest)
    if not first.digest and old.size == new.size:
        with suppress(OSError, BodyDamaged):
            if old.size > MAX_COMPARED_BYTES or _read_body(db, old) == _read_body(db, new):
                return False
    return not is_same_json(db, old, new)


def _is_redelivered(
    transaction: Transaction, first: Stored, keys: Sequence[ScopedKey], in_batch: Mapping[ScopedKey, Draft]
) -> bool:
    """Whether a source repeats a message that it has not acknowledged yet.

    The repeat completes the first read and is no duplicate.
    """
    if first.elsewhere is not None:
        return first.elsewhere.match != "duplicate"
    name = keys[0]
    scope, _ = name
    if scope != SOURCE_ID_SCOPE:
        return False
    return name in in_batch or transaction.db.execute(_FIND_ENTRY, name).fetchone() is not None


def _keep_duplicate(transaction: Transaction, draft: Draft, first: Stored, acceptance: Acceptance) -> Stored:
    """Keeps a duplicate as a message of its own that ends here, without its deliveries."""
    message = MESSAGE_CELLS.read(draft.messages[0])
    _change_uid(draft, derived_uid(message.uid, "repeat", transaction.node, str(message.id)))
    reason = f"duplicate of message {first.uid}"
    state = DUPLICATE_STATES[acceptance.duplicate]
    _end_message(transaction, draft, position=0, state=state, reason=reason, cause="duplicate")
    message = MESSAGE_CELLS.read(draft.messages[0])
    return Stored(uid=message.uid, duplicate=True, is_own_message=True, state=message.state, message=message.id)


def _conflict(transaction: Transaction, name: ScopedKey, first: int) -> Conflict:
    """Returns the error for a key that the message in the row `first` has used with another body."""
    _, stored_key = name
    key = cipher_of(transaction.db).open_text(stored_key)
    error = _key_conflict(key)
    error.first_row = first
    return error


def _key_conflict(key: str | None) -> Conflict:
    return Conflict(f"the key {key!r:.80} was already used with another payload")


def _entry(draft: Draft, name: ScopedKey, now: float) -> KeyRow:
    """Builds the ledger's entry for one key of a message."""
    acceptance = draft.acceptance
    scope, key = name
    assert acceptance is not None
    assert isinstance(draft.outcome, Stored)
    if scope != SOURCE_ID_SCOPE:
        payload = acceptance.payload if _binds_body(acceptance, scope) else b""  # the nodes of a group compare it
        return scope, key, payload, draft.outcome.uid, None, now + acceptance.once_for, "open"
    lifetime_s = max(acceptance.once_for, SOURCE_ID_LIFETIME_S if acceptance.position is None else 0.0)
    uid = draft.outcome.uid
    row = draft.outcome.message
    expires = now + lifetime_s
    digest = acceptance.payload[:DIGEST_BYTES] or None
    if uid == acceptance.source_uid and not draft.outcome.duplicate:
        # The state counts only once the message is pruned. With the usual end, pruning need not write the entry again.
        return SOURCE_ID_SCOPE, _row_key(acceptance.source, row), digest, uid, row, expires, "done"
    return scope, key, digest, uid, row or None, expires, "open"


def resolve_known_uid(transaction: Transaction, draft: Draft) -> bool:
    """Handles a uid that is already on disk, after a batch failed because of it. True when the draft is a duplicate.

    A key that is used again after its lifetime gives the uid of its first message; while that one is still stored, the
    new one gets another uid. Any other uid names one message: the draft is its duplicate, unless it has another body.
    """
    acceptance = draft.acceptance
    if acceptance is None:
        return False
    uid = acceptance.message.uid
    cells = transaction.db.execute(f"SELECT id, state FROM message WHERE id = {ROW_OF_UID}", (uid,)).fetchone()
    if cells is None:
        return False
    if acceptance.key is None:
        number, state = cells
        draft.outcome = Stored(uid=uid, duplicate=True, state=state, message=number)
        is_quarantined = quarantine_if_reused(transaction, draft)
        if is_quarantined:
            return resolve_known_uid(transaction, draft)  # its new uid may be on disk too
        return True
    if find_entry(transaction, keys_of(acceptance)[-1]) is None:
        _change_uid(draft, derived_uid(uid, "again", repr(acceptance.message.accepted_at)))
    return False


def register_handovers(transaction: Transaction, drafts: Sequence[Draft]) -> Mapping[int, str]:
    """Applies the idempotency keys of messages that drafts hand to other routes.

    A known one is not made again, or is kept as the route says; one with another body needs attention; new ones get
    their keys written. The reason is noted at the message that would have made it. Returns these reasons, by row, for
    messages that are in no draft.
    """
    notes: dict[int, str] = {}
    for draft in drafts:
        for handover in draft.handover_keys or ():
            _register_handover(transaction, draft, handover, notes)
    return notes


def _register_handover(transaction: Transaction, draft: Draft, handover: HandoverKey, notes: dict[int, str]) -> None:
    """Saves the key of one handed message. If the key is known, removes or ends that message instead."""
    position = _find_message(draft, _UID, handover.uid)
    if position is None:
        return  # it was removed with the message that would have handed it on
    name = _handover_name(transaction, handover)
    entry = find_entry(transaction, name)
    is_duplicate = entry is not None and entry.sha256 == handover.payload
    if is_duplicate and handover.duplicate == "answer":
        reason = f"duplicate: route {handover.route} has the key {handover.key!r:.80} already"
        _remove_message(transaction, draft, position, reason=reason, notes=notes)
        return
    row = draft.messages[position][_ID]
    uid = handover.uid
    if entry is not None or uid_index.find_row(transaction.db, uid) is not None:
        uid = derived_uid(uid, "again", transaction.node, str(row))
        _set_uid(draft, position, uid)
    if entry is None:
        save_key(transaction, name, payload=handover.payload, uid=uid, lifetime_s=handover.lifetime_s)
        return
    first_use = f"message {entry.message} had the key {handover.key!r:.80} first"
    if is_duplicate:
        state = DUPLICATE_STATES[handover.duplicate]
        _end_message(transaction, draft, position, state=state, reason=f"duplicate: {first_use}", cause="duplicate")
    else:
        reason = f"conflict with another body: {first_use}"
        _end_message(transaction, draft, position, state="quarantined", reason=reason, cause="conflict")
        draft.originals += ((row, Original(entry.row, is_conflict=True)),)


def _handover_name(transaction: Transaction, handover: HandoverKey) -> ScopedKey:
    """Returns the key of a handed message, in its former spelling where the store has it so."""
    scope = key_scope(handover.route, handover.caller)
    if handover.former_key is not None:
        payload = stored_payload(transaction, (scope, handover.former_key))
        is_shared = type(handover.former_key) is SharedKey
        if payload == handover.payload or (payload is not None and not is_shared):
            return scope, str(handover.former_key)
    return scope, handover.key


def _find_message(draft: Draft, column: int, value: object) -> int | None:
    """Returns the position in the draft of the first message that has this value in a column."""
    for position, cells in enumerate(draft.messages):
        if cells[column] == value:
            return position
    return None


def _end_message(transaction: Transaction, draft: Draft, position: int, state: str, reason: str, cause: Cause) -> None:
    """Ends a message of the draft in this state, with its body and without its deliveries and hand-overs."""
    row = draft.messages[position][_ID]
    _remove_children(transaction, draft, row, reason="", notes={})
    cells = MESSAGE_CELLS.replace(
        draft.messages[position],
        stage="",
        state=state,
        reason=reason,
        open=0,
        worst=0,
        cause=cause,
        fingerprint=fingerprint(reason) if state in HELD_STATES else None,
        closed_at=transaction.now,
    )
    draft.messages[position] = cells
    notices = []
    for message, answer, target in draft.reply_notices or ():
        notices.append((message, None if message == row else answer, target))
    draft.reply_notices = notices or None
    bodies = {delivery[_DELIVERY_BODY] for delivery in draft.deliveries if delivery[_OF_MESSAGE] == row}
    _remove_deliveries(transaction, draft, row, bodies - {cells[_BODY]})


def _remove_deliveries(transaction: Transaction, draft: Draft, message: int, bodies: set[int]) -> None:
    """Removes a message's deliveries, and these bodies, from the draft."""
    files = {row[body_table.FILE] for row in draft.bodies if row[body_table.ID] in bodies} - {None}
    transaction.removed_files += files
    draft.body_files = None if draft.body_files is None else [name for name in draft.body_files if name not in files]
    draft.bodies = [row for row in draft.bodies if row[body_table.ID] not in bodies]
    draft.deliveries = [row for row in draft.deliveries if row[_OF_MESSAGE] != message]
    draft.rows[:] = [row for row in draft.rows if row.message != message]


def _remove_message(transaction: Transaction, draft: Draft, position: int, reason: str, notes: dict[int, str]) -> None:
    """Removes the rows of a message, and of the messages that it hands on, from the draft.

    Its parent gets the reason: in the draft, or else in `notes`.
    """
    cells = draft.messages.pop(position)
    removed = MESSAGE_CELLS.read(cells)
    bodies = {row[_DELIVERY_BODY] for row in draft.deliveries if row[_OF_MESSAGE] == removed.id}
    _remove_deliveries(transaction, draft, removed.id, {removed.body, *bodies})
    if draft.business_keys is not None:
        draft.business_keys = [(value, name, row) for value, name, row in draft.business_keys if row != removed.id]
    parent = _find_message(draft, _ID, removed.parent)
    if parent is None:
        notes[removed.parent] = reason
    elif not draft.messages[parent][_REASON]:
        draft.messages[parent] = MESSAGE_CELLS.replace(draft.messages[parent], reason=reason)
    _remove_children(transaction, draft, removed.id, reason=reason, notes=notes)


def _remove_children(transaction: Transaction, draft: Draft, parent: int, reason: str, notes: dict[int, str]) -> None:
    """Removes the messages that were made of the message in the row `parent` from the draft."""
    while True:
        position = _find_message(draft, _PARENT, parent)
        if position is None:
            return
        _remove_message(transaction, draft, position, reason=reason, notes=notes)


def _change_uid(draft: Draft, uid: str) -> None:
    """Gives the draft's own message another uid."""
    _set_uid(draft, position=0, uid=uid)
    if isinstance(draft.outcome, Stored):
        before = draft.outcome
        draft.outcome = Stored(uid=uid, state=before.state, message=before.message, deliveries=before.deliveries)


def _set_uid(draft: Draft, position: int, uid: str) -> None:
    """Sets the uid of the message at this position in the draft, also in its due deliveries."""
    row = MESSAGE_CELLS.replace(draft.messages[position], uid=uid)
    draft.messages[position] = row
    for delivery in draft.rows:
        if delivery.message == row[_ID]:
            delivery.uid = uid


def save_key(transaction: Transaction, name: ScopedKey, payload: bytes, uid: str, lifetime_s: float) -> None:
    """Gives a key to the message with this uid."""
    name = stored_name(transaction.db, name)
    _SAVE_ENTRIES.insert(transaction.db, [(*name, payload, uid, None, transaction.now + lifetime_s, "open")])


def save_reply(transaction: Transaction, uid: str, data: bytes) -> None:
    """Saves the reply of a message for duplicates of its key."""
    transaction.db.execute(_SAVE_REPLY, {"value": data, "key": uid})


def read_end(db: sqlite3.Connection, uid: str) -> Any:
    """Returns the state, the reason and the saved reply of a message that has ended, else None."""
    return db.execute(_END, (uid,)).fetchone()


def release_keys(transaction: Transaction, uid: str) -> None:
    """Forgets the idempotency keys of a request that had no effect, so that its repeat is a new message."""
    transaction.db.execute(f"DELETE FROM ledger WHERE message = ? AND {IS_KEY}", (uid,))


def save_end_states(transaction: Transaction, rows: bytes) -> None:
    """Saves the end of messages, before their rows (a JSON array) are pruned."""
    transaction.db.execute(_END_OF_KEYS, (rows,))
    transaction.db.execute(_END_OF_SOURCE_IDS, (rows,))


def delete_expired(transaction: Transaction, limit: int) -> int:
    """Deletes keys that have expired, `limit` at most."""
    deleted = transaction.db.execute(
        "DELETE FROM ledger WHERE (scope, key) IN (SELECT scope, key FROM ledger WHERE expires <= ? LIMIT ?)",
        (transaction.now, limit),
    )
    return deleted.rowcount
