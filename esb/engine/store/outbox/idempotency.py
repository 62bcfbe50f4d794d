"""Idempotency keys and source message ids: read and written in the transaction of the message that they protect, so
that a repeat is never accepted twice.

The ledger's key of a source message id is `SOURCE:ID`. Where the message's uid is made of the id, it is `SOURCE;ROW`,
and the index of uids leads to the row. Such keys count up, however random the sender's ids are."""

from __future__ import annotations

import json
import sqlite3
from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from functools import partial
from itertools import chain, islice
from operator import itemgetter
from typing import Any, Final

from msgspec.structs import replace

from esb.engine.store.encryption import key_names
from esb.engine.store.encryption.key_names import stored_name, stored_names
from esb.engine.store.encryption.sealing import cipher_of, read_stored
from esb.engine.store.outbox.home_records import read_key_nodes
from esb.engine.store.outbox.rows import DELIVERY_CELLS, HELD_STATES, MESSAGE_CELLS, Draft, fingerprint
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import HOP_ID_PREFIX, Acceptance, MessageState, NewBody, Original, Stored
from esb.engine.store.sqlite import body_table, cursor_table, uid_index
from esb.engine.store.sqlite.bulk_insert import MAX_STATEMENT_ROWS, BulkInsert, padded_values, values_clause
from esb.engine.store.sqlite.selects import Columns, select_value
from esb.engine.store.sqlite.uid_index import ROW_OF_UID, row_of
from esb.errors import BodyDamaged, Busy, Conflict, OverLimit
from esb.message.causes import Cause
from esb.message.ids import derived_uid, uid_of_source_id
from esb.message.value_rules import SharedKey, with_keys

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
_FIND = f"""SELECT {_ENTRY} FROM ledger l LEFT JOIN message m ON m.id = {row_of("l.message")}
WHERE l.scope = ? AND l.key = ?"""
_EXPIRY = "SELECT expires FROM ledger WHERE scope = ? AND key = ? AND message = ?"
_GROUP_KEY = "SELECT node, sha256, expires FROM keyring WHERE scope = ? AND key = ?"
_KNOWN = "SELECT l.scope, l.key FROM {} CROSS JOIN ledger l ON l.scope = column1 AND l.key = column2"
_WRITE = BulkInsert(
    "ledger (scope, key, sha256, message, message_row, expires, state)",
    """ON CONFLICT (scope, key) DO UPDATE SET sha256 = excluded.sha256, message = excluded.message,
message_row = excluded.message_row, state = excluded.state, answer_body = NULL, expires = excluded.expires""",
)
_END_STATES = "UPDATE ledger SET state = m.state FROM message m WHERE m.id IN (SELECT value FROM json_each(?)) AND"
_END_OF_KEYS = f"{_END_STATES} ledger.message = m.uid AND {IS_KEY} AND ledger.state <> 'unsent'"
_END_OF_SOURCE_IDS = f"{_END_STATES} message_row = m.id AND ledger.state <> m.state"
_REPLY = f"""UPDATE ledger SET answer_body = :value
WHERE (message = :key AND {IS_KEY}) OR message_row = {row_of(":key")}"""
_END = f"""SELECT m.state, m.reason, l.answer_body FROM message m LEFT JOIN ledger l ON l.message = m.uid AND {IS_KEY}
WHERE m.id = {ROW_OF_UID} AND m.state <> 'open'"""
_ID, _UID, _PARENT, _REASON, _BODY = MESSAGE_CELLS.places("id", "uid", "parent", "reason", "body")
_OF_MESSAGE, _DELIVERY_BODY = DELIVERY_CELLS.places("message", "body")

ScopedKey = tuple[str, str]
KeyRow = tuple[str, str, bytes | None, str, int | None, float, str]


def stored_body(db: sqlite3.Connection, uid: str) -> NewBody | None:
    """The body with which a message was accepted; None when it is no longer stored."""
    found = db.execute(_STORED_BODY, (uid,)).fetchall()
    return next((NewBody(data=data, file=file, size=size) for data, file, size in found), None)


def is_same_json(db: sqlite3.Connection, first: NewBody | None, second: NewBody, *, by_value: bool = False) -> bool:
    """Whether both bodies are JSON that differs only in the order of keys, in blanks and in escapes. `by_value`
    allows any spelling of each value. Many senders serialise a map anew for each attempt."""
    if first is None or max(first.size, second.size) > MAX_COMPARED_BYTES:
        return False
    try:
        read = _json_by_value if by_value else _json_as_written
        return bool(read(_read_body(db, first)) == read(_read_body(db, second)))
    except (ValueError, ArithmeticError, RecursionError, OSError):
        return False


def _read_body(db: sqlite3.Connection, body: NewBody) -> bytes:
    return body.data or b"" if body.file is None else body_table.file_of(db, body.file).read()


def _json_by_value(body: bytes) -> Any:
    return with_keys(json.loads(body, parse_float=Decimal))


def _json_as_written(body: bytes) -> Any:
    """Numbers keep their digits, as bytes, so that none is rounded or equals a text or a boolean."""
    return json.loads(
        body,
        parse_int=str.encode,
        parse_float=str.encode,
        object_pairs_hook=lambda pairs: tuple(sorted(pairs, key=itemgetter(0))),
    )


def key_scope(route: str, caller: str) -> str:
    """The scope of idempotency keys: route and caller, so that no caller reads another's reply."""
    return f"once:{route}:{caller}"


def sender_key_scope(route: str, caller: str) -> str:
    """The scope of the sender's own keys, where the route has an idempotency key beside them."""
    return f"{_SENDER_SCOPE}{route}:{caller}"


def keys_of(acceptance: Acceptance) -> list[ScopedKey]:
    """The keys by which an acceptance is recognised: its source message id, the sender's own key, its idempotency
    key."""
    found: list[ScopedKey] = []
    if acceptance.source_id is not None and _needs_id_row(acceptance):
        found.append((SOURCE_ID_SCOPE, f"{acceptance.source or acceptance.message.route}:{acceptance.source_id}"))
    if acceptance.sender_key is not None:
        found.append((sender_key_scope(acceptance.message.route, acceptance.message.caller), acceptance.sender_key))
    if acceptance.key is not None:
        found.append((key_scope(acceptance.message.route, acceptance.message.caller), acceptance.key))
    return found


def _needs_id_row(acceptance: Acceptance) -> bool:
    """Whether the source message id is saved. With a position it is only needed where duplicates of a key are kept: it
    tells them from a message that is read again."""
    return acceptance.position is None or (acceptance.key is not None and acceptance.duplicate != "answer")


def behind_refused() -> Busy:
    """The refusal of a message that must not overtake an earlier one."""
    return Busy("an earlier message of its batch is not stored", retry_after=1.0)


def register(transaction: Transaction, drafts: Sequence[Draft]) -> list[Draft]:
    """Returns the drafts that are new, with their keys written. The others have their outcome: Stored or an error."""
    _use_stored_spellings(transaction, drafts)
    _adopt_group_keys(transaction, drafts)
    drafts = [item for item in drafts if not _is_refused_as_new(transaction, item)]
    all_keys = [[] if item.acceptance is None else keys_of(item.acceptance) for item in drafts]
    names: Sequence[ScopedKey] = list(chain.from_iterable(all_keys))
    if names and cipher_of(transaction.db).is_on:
        stored = iter(names := stored_names(transaction.db, names))
        all_keys = [list(islice(stored, len(keys))) for keys in all_keys]
    by_row = _find_row_keys(transaction, drafts, all_keys)
    known = _known_keys(transaction, names) | by_row.keys()
    if not known and len(set(names)) == len(names):
        now = transaction.now
        _WRITE.insert(
            transaction.db,
            [_entry(item, name, now) for item, keys in zip(drafts, all_keys, strict=True) for name in keys],
        )
        return list(drafts)
    return _register_each(transaction, drafts, all_keys, known, by_row)


def _register_each(
    transaction: Transaction,
    drafts: Sequence[Draft],
    all_keys: Sequence[Sequence[ScopedKey]],
    known: set[ScopedKey],
    by_row: Mapping[ScopedKey, ScopedKey],
) -> list[Draft]:
    """`register` for a batch that has repeats."""
    fresh: list[Draft] = []
    inside: dict[ScopedKey, Draft] = {}
    rows: list[KeyRow] = []
    refused: set[object] = set()
    for item, keys in zip(drafts, all_keys, strict=True):
        acceptance = item.acceptance
        if item.after is not None and item.after in refused:
            item.outcome = behind_refused()
            refused.add(item.future)
            continue
        if acceptance is None or (acceptance.key is None and acceptance.source_id is None):
            fresh.append(item)
            continue
        asked = [by_row.get(name, name) for name in keys]
        first = None if known.isdisjoint(keys) else _find_first(transaction, acceptance, asked, inside)
        item.outcome = item.outcome if first is None else first
        if isinstance(first, Conflict):
            refused.add(item.future)
            continue
        if first is not None and _is_redelivered(transaction, asked, inside):
            continue
        if first is not None and acceptance.duplicate != "answer":
            first = item.outcome = _keep_duplicate(transaction, item, first, acceptance)
            fresh.append(item)
        if first is None:
            fresh.append(item)
            inside.update(dict.fromkeys(keys, item))
            known.update(keys)
        # Of a duplicate only its source message id is saved, so that it is recognised when it is read again.
        saved = [name for name in keys if first is None or (len(keys) > 1 and name[0] == SOURCE_ID_SCOPE)]
        rows += [_entry(item, name, transaction.now) for name in saved]
    _WRITE.insert(transaction.db, rows)
    return fresh


def _is_refused_as_new(transaction: Transaction, item: Draft) -> bool:
    """Refuses a draft that may only be a repeat, and has no key that is on disk."""
    if item.acceptance is None or not item.acceptance.only_repeat:
        return False
    keys = [stored_name(transaction.db, name) for name in keys_of(item.acceptance)]
    by_row = _find_row_keys(transaction, [item], [keys])
    keys = [by_row.get(name, name) for name in keys]
    if item.acceptance.duplicate == "answer" and _find_first(transaction, item.acceptance, keys, {}) is not None:
        return False
    item.outcome = OverLimit("only a repeat is answered now", retry_after=1.0, code="A631")
    return True


def _adopt_group_keys(transaction: Transaction, drafts: Sequence[Draft]) -> None:
    keyed = [(it.message, it.key) for draft in drafts if (it := draft.acceptance) and it.key is not None]
    nodes = find_key_nodes(transaction.db) if keyed else ()
    for message, key in keyed if nodes else ():
        adopt_key(transaction, (key_scope(message.route, message.caller), key), message.uid, nodes)


def find_key_nodes(db: sqlite3.Connection) -> Sequence[str]:
    """The nodes for `adopt_key`; none once the keys of the group have expired."""
    return read_key_nodes(db) if select_value(db, "SELECT 1 FROM keyring LIMIT 1") else ()


def adopt_key(transaction: Transaction, name: ScopedKey, uid: str, nodes: Sequence[str]) -> None:
    """Copies a key that one of these nodes has accepted before the group had homes, so that the home knows it too."""
    db = transaction.db
    for node, payload, expires in db.execute(_GROUP_KEY, stored_name(db, name, "keyring")).fetchall():
        if node in nodes and find_entry(transaction, name) is None:
            _WRITE.insert(db, [(*stored_name(db, name), payload, uid, None, expires, "done")])


def _use_stored_spellings(transaction: Transaction, drafts: Sequence[Draft]) -> None:
    for item in drafts:
        if item.acceptance is not None and item.acceptance.other_key is not None:
            item.acceptance = with_stored_spelling(transaction, item.acceptance)


def with_stored_spelling(transaction: Transaction, acceptance: Acceptance) -> Acceptance:
    """Gives a message the key under which the other format of the configuration has stored it. Format 1 tells `1.1`
    from `1.10`, so there only the same bytes are the same message."""
    if (other := acceptance.other_key) is None:
        return acceptance
    payload = stored_payload(transaction, (key_scope(acceptance.message.route, acceptance.message.caller), other))
    is_own = acceptance.is_by_value and type(other) is not SharedKey
    is_stored = payload is not None and (is_own or payload == acceptance.payload)
    return replace(acceptance, key=str(other)) if is_stored else acceptance


def find_entry(transaction: Transaction, name: ScopedKey) -> Any:
    """The ledger's entry of a key, with the state and the row of its message. None for a new or expired one."""
    found = _ENTRY.read(transaction.db.execute(_FIND, stored_name(transaction.db, name)).fetchone())
    return None if found is None or transaction.is_expired(found.expires) else found


def stored_payload(transaction: Transaction, name: ScopedKey) -> bytes | None:
    """The SHA-256 with which this store, or another node of its group, has a key. None for a new or expired one."""
    for holder in ("ledger", "keyring"):
        query = f"SELECT sha256, expires FROM {holder} WHERE scope = ? AND key = ?"
        for payload, expires in transaction.db.execute(query, stored_name(transaction.db, name, holder)).fetchall():
            if not transaction.is_expired(expires):
                return bytes(payload or b"")
    return None


def _known_keys(transaction: Transaction, keys: Sequence[ScopedKey]) -> set[ScopedKey]:
    """The given keys that are on disk, expired ones included. Most are new, and need no query of their own."""
    known: set[ScopedKey] = set()
    for at in range(0, len(keys), MAX_STATEMENT_ROWS):
        size, values = padded_values(list(zip(*keys[at : at + MAX_STATEMENT_ROWS], strict=True)))
        known.update(read_stored(transaction.db, _KNOWN.format(values_clause(2, size)), values))
    return known


def _row_key(source: str, row: int) -> str:
    return f"{source};{row:012d}"


def _find_row_keys(
    transaction: Transaction, drafts: Sequence[Draft], all_keys: Sequence[Sequence[ScopedKey]]
) -> dict[ScopedKey, ScopedKey]:
    """The keys of the source message ids that are saved by their rows, by the keys with the ids."""
    asked = [
        (item.acceptance, keys[0])
        for item, keys in zip(drafts, all_keys, strict=True)
        if keys and keys[0][0] == SOURCE_ID_SCOPE and item.acceptance is not None
    ]
    uids = [acceptance.source_uid for acceptance, _ in asked if acceptance.source_uid]
    rows: defaultdict[str, list[int]] = defaultdict(list)
    for uid, row in uid_index.find_entries(transaction.db, transaction.uid_filter.maybe_known(uids)):
        rows[uid].append(row)
    transaction.absent_uids = set(uids).difference(rows)
    found: dict[ScopedKey, ScopedKey] = {}
    for acceptance, name in asked if rows else ():
        for row in rows.get(acceptance.source_uid, ()):
            key = (SOURCE_ID_SCOPE, _row_key(acceptance.source, row))
            expires = select_value(transaction.db, _EXPIRY, (*key, acceptance.source_uid))
            if expires is not None and not transaction.is_expired(expires):
                found[name] = key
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
    """Saves the positions of the sources, also for a message that was a duplicate."""
    for item in drafts:
        acceptance = item.acceptance
        if acceptance is not None and acceptance.checkpoint is not None and isinstance(item.outcome, Stored):
            source, position = acceptance.checkpoint
            cursor_table.save(transaction.db, source, "", position)


def _binds_body(acceptance: Acceptance, scope: str) -> bool:
    """Whether another body under a key of this scope is a conflict. It is none under the id of an event."""
    is_senders = acceptance.sender_key is None or scope.startswith(_SENDER_SCOPE)
    is_event = acceptance.may_differ and (acceptance.source_id or HOP_ID_PREFIX).startswith(HOP_ID_PREFIX)
    return scope != SOURCE_ID_SCOPE and not (is_event and is_senders)


def _find_first(
    transaction: Transaction, acceptance: Acceptance, keys: Sequence[ScopedKey], inside: dict[ScopedKey, Draft]
) -> Stored | Conflict | None:
    """The first message with one of these keys, in this batch or on disk; None for a new one."""
    body, by_value = acceptance.message.body, acceptance.ignores_spelling
    is_same = partial(is_same_json, transaction.db, second=body, by_value=by_value)
    for name in keys:
        first = inside.get(name)
        if first is not None and isinstance(first.outcome, Stored) and first.acceptance is not None:
            is_other = _binds_body(acceptance, name[0]) and first.acceptance.payload != acceptance.payload
            if is_other and not is_same(first.acceptance.message.body):
                return _conflict(transaction, name, first.outcome.message)
            digest = first.acceptance.payload if name[0] == SOURCE_ID_SCOPE else acceptance.payload
            uid, state, row = first.outcome.uid, first.outcome.state, first.outcome.message
            return Stored(uid=uid, duplicate=True, state=state, message=row, digest=digest)
        found = _ENTRY.read(transaction.db.execute(_FIND, name).fetchone())
        if found is None or transaction.is_expired(found.expires):
            continue
        is_other = _binds_body(acceptance, name[0]) and found.sha256 != acceptance.payload
        if is_other and not is_same(stored_body(transaction.db, found.message)):
            return _conflict(transaction, name, found.row)
        digest = found.sha256 if name[0] == SOURCE_ID_SCOPE else acceptance.payload
        return Stored(
            uid=found.message,
            duplicate=True,
            state=found.state,
            answer=found.answer_body,
            message=found.row,
            digest=digest or b"",
        )
    return None


def quarantine_if_reused(transaction: Transaction, item: Draft) -> bool:
    """Takes back the outcome of a duplicate whose source message id was known with another body. It may be a new
    message or a changed repeat, so it needs attention. It gets an id that has its digest, by which its own repeat is
    recognised, and must be registered again. It inherits no requests, because its release says that it is new."""
    acceptance, first = item.acceptance, item.outcome
    if acceptance is None or acceptance.source_id is None or acceptance.may_differ:
        return False
    if not isinstance(first, Stored) or not first.duplicate or first.is_own_message:
        return False
    if not has_other_body(transaction.db, acceptance.message.body, acceptance.payload, first):
        return False
    source_id = f"{acceptance.source_id}/{acceptance.payload.hex()}"
    uid = uid_of_source_id(acceptance.message.route, source_id)
    item.acceptance = replace(
        acceptance,
        message=replace(acceptance.message, uid=uid),
        source_id=source_id,
        source_uid=uid,
        may_differ=True,
        key=None,
        other_key=None,
        sender_key=None,
    )
    _set_uid(item, 0, uid)
    remedy = "release it if it is new; a plugin whose repeats differ must set may_differ"
    reason = f"conflict with another body: message {first.uid} had the same id at the source; {remedy}"
    _end_message(transaction, item, 0, "quarantined", reason, "conflict")
    item.outcome = Stored(uid=uid, is_own_message=True, state="quarantined", message=item.messages[0][_ID])
    return True


def has_other_body(db: sqlite3.Connection, new: NewBody, digest: bytes, first: Stored) -> bool:
    """An id of an earlier version or with a position has no digest. Then only the stored body shows a difference."""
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


def _is_redelivered(transaction: Transaction, keys: Sequence[ScopedKey], inside: Mapping[ScopedKey, Draft]) -> bool:
    """Whether a source repeats a message that it has not acknowledged yet. The repeat completes the first read and is
    no duplicate."""
    name = keys[0]
    return name[0] == SOURCE_ID_SCOPE and (name in inside or transaction.db.execute(_FIND, name).fetchone() is not None)


def _keep_duplicate(transaction: Transaction, item: Draft, first: Stored, acceptance: Acceptance) -> Stored:
    """Keeps a duplicate as a message of its own that ends here, without its deliveries."""
    own = MESSAGE_CELLS.read(item.messages[0])
    _change_uid(item, derived_uid(own.uid, "repeat", transaction.node, str(own.id)))
    reason = f"duplicate of message {first.uid}"
    _end_message(transaction, item, 0, DUPLICATE_STATES[acceptance.duplicate], reason, "duplicate")
    own = MESSAGE_CELLS.read(item.messages[0])
    return Stored(uid=own.uid, duplicate=True, is_own_message=True, state=own.state, message=own.id)


def _conflict(transaction: Transaction, name: ScopedKey, first: int) -> Conflict:
    key = cipher_of(transaction.db).open_text(name[1])
    error = Conflict(f"the key {key!r:.80} was already used with another payload")
    error.first_row = first
    return error


def _entry(item: Draft, name: ScopedKey, now: float) -> KeyRow:
    """The row of one key of a message."""
    acceptance, (scope, key) = item.acceptance, name
    assert acceptance is not None
    assert isinstance(item.outcome, Stored)
    if scope != SOURCE_ID_SCOPE:
        payload = acceptance.payload if _binds_body(acceptance, scope) else b""  # the nodes of a group compare it
        return scope, key, payload, item.outcome.uid, None, now + acceptance.once_for, "open"
    lifetime_s = max(acceptance.once_for, SOURCE_ID_LIFETIME_S if acceptance.position is None else 0.0)
    uid, row, expires = item.outcome.uid, item.outcome.message, now + lifetime_s
    digest = acceptance.payload[:DIGEST_BYTES] or None
    if uid == acceptance.source_uid and not item.outcome.duplicate:
        # The state counts only once the message is pruned. With the usual end, pruning need not write the entry again.
        return SOURCE_ID_SCOPE, _row_key(acceptance.source, row), digest, uid, row, expires, "done"
    return scope, key, digest, uid, row or None, expires, "open"


def resolve_known_uid(transaction: Transaction, item: Draft) -> bool:
    """Handles a uid that is already on disk, after a batch failed because of it. True when the draft is a duplicate.

    A key that is used again after its lifetime gives the uid of its first message; while that one is still stored, the
    new one gets another uid. Any other uid names one message: the draft is its duplicate, unless it has another body.
    """
    acceptance = item.acceptance
    if acceptance is None:
        return False
    uid = acceptance.message.uid
    found = transaction.db.execute(f"SELECT id, state FROM message WHERE id = {ROW_OF_UID}", (uid,)).fetchone()
    if found is None:
        return False
    if acceptance.key is None:
        number, state = found
        item.outcome = Stored(uid=uid, duplicate=True, state=state, message=number)
        return not quarantine_if_reused(transaction, item) or resolve_known_uid(transaction, item)
    if find_entry(transaction, keys_of(acceptance)[-1]) is None:
        _change_uid(item, derived_uid(uid, "again", repr(acceptance.message.accepted_at)))
    return False


def register_handovers(transaction: Transaction, drafts: Sequence[Draft]) -> Mapping[int, str]:
    """Applies the idempotency keys of messages that drafts hand to other routes.

    A known one is not made again, or is kept as the route says; one with another body needs attention; new ones get
    their keys written. The reason is noted at the message that would have made it. Returns these reasons, by row, for
    messages that are in no draft.
    """
    notes: dict[int, str] = {}
    for item in drafts:
        for once in item.handover_keys or ():
            place = next((index for index, row in enumerate(item.messages) if row[_UID] == once.uid), None)
            if place is None:
                continue  # it was removed with the message that would have handed it on
            name = (key_scope(once.route, once.caller), once.key)
            stored = None if once.former_key is None else stored_payload(transaction, (name[0], once.former_key))
            if stored == once.payload or (stored is not None and type(once.former_key) is not SharedKey):
                name = (name[0], str(once.former_key))
            found = find_entry(transaction, name)
            known = found is not None
            uid = once.uid
            if known and found.sha256 == once.payload and once.duplicate == "answer":
                reason = f"duplicate: route {once.route} has the key {once.key!r:.80} already"
                _remove_message(transaction, item, place, reason, notes)
                continue
            if known or uid_index.find_row(transaction.db, uid) is not None:
                uid = derived_uid(uid, "again", transaction.node, str(item.messages[place][_ID]))
                _set_uid(item, place, uid)
            if known:
                same = found.sha256 == once.payload
                state = DUPLICATE_STATES[once.duplicate] if same else "quarantined"
                kind = "duplicate" if same else "conflict with another body"
                reason = f"{kind}: message {found.message} had the key {once.key!r:.80} first"
                _end_message(transaction, item, place, state, reason, "duplicate" if same else "conflict")
                item.originals += () if same else ((item.messages[place][_ID], Original(found.row, is_conflict=True)),)
                continue
            save_key(transaction, name, once.payload, uid, once.lifetime_s)
    return notes


def _end_message(transaction: Transaction, item: Draft, place: int, state: str, reason: str, cause: Cause) -> None:
    """Ends a message of the draft in this state, with its body and without its deliveries and hand-overs."""
    row = item.messages[place][_ID]
    while (child := next((at for at, made in enumerate(item.messages) if made[_PARENT] == row), None)) is not None:
        _remove_message(transaction, item, child, "", {})
    item.messages[place] = cells = MESSAGE_CELLS.replace(
        item.messages[place],
        stage="",
        state=state,
        reason=reason,
        open=0,
        worst=0,
        cause=cause,
        fingerprint=fingerprint(reason) if state in HELD_STATES else None,
        closed_at=transaction.now,
    )
    notices = [(at, None if at == row else answer, target) for at, answer, target in item.reply_notices or ()]
    item.reply_notices = notices or None
    bodies = {delivery[_DELIVERY_BODY] for delivery in item.deliveries if delivery[_OF_MESSAGE] == row}
    _remove_deliveries(transaction, item, row, bodies - {cells[_BODY]})


def _remove_deliveries(transaction: Transaction, item: Draft, message: int, bodies: set[int]) -> None:
    """Removes a message's deliveries, and these bodies, from the draft."""
    files = {row[body_table.FILE] for row in item.bodies if row[body_table.ID] in bodies} - {None}
    transaction.removed_files += files
    item.body_files = None if item.body_files is None else [name for name in item.body_files if name not in files]
    item.bodies = [row for row in item.bodies if row[body_table.ID] not in bodies]
    item.deliveries = [row for row in item.deliveries if row[_OF_MESSAGE] != message]
    item.rows[:] = [row for row in item.rows if row.message != message]


def _remove_message(transaction: Transaction, item: Draft, place: int, reason: str, notes: dict[int, str]) -> None:
    """Removes the rows of a message, and of the messages that it hands on, from the draft."""
    removed = MESSAGE_CELLS.read(item.messages.pop(place))
    bodies = {row[_DELIVERY_BODY] for row in item.deliveries if row[_OF_MESSAGE] == removed.id}
    _remove_deliveries(transaction, item, removed.id, {removed.body, *bodies})
    if item.business_keys is not None:
        item.business_keys = [(value, name, row) for value, name, row in item.business_keys if row != removed.id]
    maker = next((index for index, row in enumerate(item.messages) if row[_ID] == removed.parent), None)
    if maker is None:
        notes[removed.parent] = reason
    elif not item.messages[maker][_REASON]:
        item.messages[maker] = MESSAGE_CELLS.replace(item.messages[maker], reason=reason)
    while (child := next((at for at, row in enumerate(item.messages) if row[_PARENT] == removed.id), None)) is not None:
        _remove_message(transaction, item, child, reason, notes)


def _change_uid(item: Draft, uid: str) -> None:
    """Gives the draft's own message another uid."""
    _set_uid(item, 0, uid)
    if isinstance(item.outcome, Stored):
        before = item.outcome
        item.outcome = Stored(uid=uid, state=before.state, message=before.message, deliveries=before.deliveries)


def _set_uid(item: Draft, place: int, uid: str) -> None:
    item.messages[place] = row = MESSAGE_CELLS.replace(item.messages[place], uid=uid)
    for delivery in item.rows:
        if delivery.message == row[_ID]:
            delivery.uid = uid


def save_key(transaction: Transaction, name: ScopedKey, payload: bytes, uid: str, lifetime_s: float) -> None:
    """Gives a key to the message with this uid."""
    name = stored_name(transaction.db, name)
    _WRITE.insert(transaction.db, [(*name, payload, uid, None, transaction.now + lifetime_s, "open")])


def save_reply(transaction: Transaction, uid: str, data: bytes) -> None:
    """Saves the reply of a message for duplicates of its key."""
    transaction.db.execute(_REPLY, {"value": data, "key": uid})


def read_end(db: sqlite3.Connection, uid: str) -> Any:
    """The state, the reason and the saved reply of a message that has ended, else None."""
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
    gone = transaction.db.execute(
        "DELETE FROM ledger WHERE (scope, key) IN (SELECT scope, key FROM ledger WHERE expires <= ? LIMIT ?)",
        (transaction.now, limit),
    )
    return gone.rowcount
