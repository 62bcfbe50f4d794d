"""Messages as rows: everything that one acceptance will write, built before its transaction begins."""

from __future__ import annotations

import asyncio
import hashlib
import re
import sqlite3
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from itertools import count
from typing import Any, NamedTuple, TypeVar

import msgspec
from msgspec import Struct

from esb.engine.store.kept_work import Kept
from esb.engine.store.outbox.facts import IS_TO_RECIPIENT, is_slip
from esb.engine.store.outbox.file_names import fold_text, received_name
from esb.engine.store.records import (
    Acceptance,
    BusinessKeys,
    DuplicatePolicy,
    NewBody,
    NewDelivery,
    NewMessage,
    Original,
    Stored,
    StoredDelivery,
    Turn,
)
from esb.engine.store.sqlite.selects import Columns
from esb.errors import StoreCorrupt
from esb.message.delivery_marks import UNREADABLE_KEY
from esb.message.header_texts import header_text, header_texts
from esb.message.refusal_words import cause_mark, without_words
from esb.plugin.remote_steps import ROUTE_PREFIX, Answer
from esb.plugin.targets import Reply

Row = tuple[Any, ...]
T = TypeVar("T")
Response = TypeVar("Response", bound=Answer | Reply)

DECODE_ERRORS = (msgspec.DecodeError, TypeError, ValueError)

pack = msgspec.msgpack.Encoder(enc_hook=str).encode
_unpack = msgspec.msgpack.Decoder(dict[str, Any]).decode
_texts = msgspec.msgpack.Decoder(dict[str, str]).decode
_keys = msgspec.msgpack.Decoder(dict[str, str | list[str]]).decode

MESSAGE_CELLS = Columns("""id, uid, made, parent, part, last, root, caller, route, table_hash, accepted_at, stage,
state, reason, open, worst, body, headers, source, keys, trace, expires, fingerprint, closed_at, cause""")
DELIVERY_CELLS = Columns("""id, message, target, nr, state, due, order_key, seq, line, body, size, params, expires,
error, fingerprint, ended_at, since, maybe_sent""")
"""The rows of a draft, as `add_messages` and `add_deliveries` build them."""
_ID, _UID, _STATE = MESSAGE_CELLS.places("id", "uid", "state")

END_SEVERITY = {"superseded": 1, "dropped": 2, "delivered": 3, "expired": 4, "dead": 5}
"""How severe the end of a delivery is. The most severe of a message's deliveries decides the message's own end."""
STATE_BY_SEVERITY = ("done", "superseded", "dropped", "done", "expired", "dead")
"""The end state of a message, by the severity of its worst delivery."""

_REPLYING_ORIGINS = frozenset(("call", "gathered", "route"))

HELD_STATES = ("quarantined", "unmatched", "dead")
"""Messages that ended so need attention."""
IS_HELD = f"m.state NOT IN ('open', 'done') AND m.state IN {HELD_STATES}"
"""The condition of the indexes on these messages, word for word: SQLite uses an index only then."""
NO_REPLY = "it ended without a reply"
RELEASED_NOTE = "released"
"""The note of a delivery that a person has released, until it is tried."""
MAYBE_SENT_NOTE = "may have been sent"
"""The note of a delivery that its target may have: the last attempt got no response, or its node was lost."""
HAS_RECIPIENTS = f"""(EXISTS (SELECT 1 FROM delivery d WHERE d.message = m.id AND d.{IS_TO_RECIPIENT})
OR EXISTS (SELECT 1 FROM message h WHERE h.parent = m.id AND h.made IN ('route', 'event')))"""
"""At least one recipient has the message or will get it: sending it anew would send it twice."""
AWAITS_PARTS = """(m.state = 'gathered' AND EXISTS (SELECT 1 FROM item WHERE round = m.id)
AND EXISTS (SELECT 1 FROM message w WHERE w.id = m.parent AND w.state = 'split')
AND EXISTS (SELECT 1 FROM state s WHERE s.route = m.route AND s.round = m.id AND s.version = 0))"""
"""The part `m` has begun a group that is still open after the end of its split."""
ENDED_IN_PLANNING = "fingerprint IS NOT NULL"
"""True for a message that ended in planning, not because one of its deliveries is dead."""


class RowNumbers:
    """Gives out row numbers. Rows have their numbers before they are written, so that they can be inserted in bulk.
    The event loop and the store's thread share it: a `count` needs no lock."""

    __slots__ = ("next_body", "next_delivery", "next_message")

    def __init__(self, body: int = 0, message: int = 0, delivery: int = 0) -> None:
        """The arguments are the last numbers in use."""
        self.next_body = count(body + 1).__next__
        self.next_message = count(message + 1).__next__
        self.next_delivery = count(delivery + 1).__next__


class HandoverKey(NamedTuple):
    """The idempotency key of a message that is handed to another route, with its lifetime and its payload's SHA-256."""

    uid: str
    route: str
    caller: str
    key: str
    lifetime_s: float
    payload: bytes
    duplicate: DuplicatePolicy
    former_key: str | None = None


ReplyNotice = tuple[int, Answer | None, str]
"""A message's answer to its waiting caller, from this target ("": from a step); None: its planning is over."""


class Draft(Struct, eq=False):
    """All rows of one acceptance (or of one chunk of parts), and the outcome that its sender gets when they are on
    disk."""

    acceptance: Acceptance | None
    future: asyncio.Future[Stored] | None
    outcome: Stored | Exception | None = None
    bodies: list[Row] = []
    messages: list[Row] = []
    deliveries: list[Row] = []
    rows: list[StoredDelivery] = []
    business_keys: list[tuple[str, str, int]] | None = None
    file_names: tuple[tuple[int, str], ...] = ()
    body_files: list[str] | None = None
    handover_keys: list[HandoverKey] | None = None
    reply_notices: list[ReplyNotice] | None = None
    turns: list[tuple[int, Turn]] | None = None  # with the numbers of their messages
    originals: tuple[tuple[int, Original], ...] = ()  # with the numbers of their corrections
    kept: list[tuple[int, Kept]] | None = None  # with the numbers of their messages
    is_ordered: bool = False
    former_order_keys: list[tuple[int, str]] | None = None  # with the numbers of their deliveries
    after: asyncio.Future[Stored] | None = None  # of an earlier draft: when that is not stored, this one is refused


def draft_acceptance(acceptance: Acceptance, numbers: RowNumbers, now: float, future: asyncio.Future[Stored]) -> Draft:
    """The rows of an acceptance."""
    draft = Draft(acceptance, future)
    add_messages(draft, (acceptance.message,), numbers, now, acceptance.payload)
    own = draft.messages[0]
    draft.outcome = Stored(uid=own[_UID], state=own[_STATE], message=own[_ID], deliveries=draft.rows)
    return draft


def add_messages(
    draft: Draft,
    messages: Sequence[NewMessage],
    numbers: RowNumbers,
    now: float,
    sha256: bytes = b"",
    *,
    parent: int | None = None,
    root: int | None = None,
) -> None:
    """Adds the rows of messages, each followed by the messages that it hands to other routes."""
    headers = source = packed_headers = packed_source = None
    for new in messages:
        row = numbers.next_message()
        if new.turn is not None:
            draft.turns = _extended(draft.turns, [(row, new.turn)])
            new = new.before_turn()
        if new.kept is not None and new.stage:
            draft.kept = _extended(draft.kept, [(row, new.kept)])
        body = add_body(draft, new.body, numbers, sha256)
        left, worst = add_deliveries(draft, new, new.deliveries, row, body, new.body, numbers, now)
        if new.stage:
            left += 1
        state = STATE_BY_SEVERITY[worst] if new.state == "open" and not left else new.state
        if new.headers is not headers:  # the parts of a message share these
            headers, packed_headers = new.headers, pack(new.headers) if new.headers else None
        if new.source is not source:
            source, packed_source = new.source, pack(new.source) if new.source else None
        draft.messages.append(
            (
                row,
                new.uid,
                new.made,
                parent,
                new.part,
                1 if new.last else 0,
                root,
                new.caller,
                new.route,
                new.config_hash,
                new.accepted_at,
                new.stage,
                state,
                new.reason,
                left,
                worst,
                body,
                packed_headers,
                packed_source,
                pack(new.keys) if new.keys else None,
                new.trace or None,
                new.expires,
                fingerprint(new.reason) if new.state in HELD_STATES else None,
                None if state == "open" else now,
                new.cause,
            )
        )
        if new.original is not None:
            draft.originals += ((row, new.original),)
        if new.keys:
            draft.business_keys = _extended(draft.business_keys, keyed_rows(new.keys, row))
        if new.made == "source" and "name" in new.source and (name := received_name(new.source)):
            draft.file_names += ((row, fold_text(name)),)
        if new.answer is not None or new.made in _REPLYING_ORIGINS:
            draft.reply_notices = _extended(draft.reply_notices, [(row, new.answer, "")])
        if new.once is not None:
            draft.handover_keys = _extended(draft.handover_keys, [_handover_key(new, new.once)])
        if new.made_messages:
            add_messages(draft, new.made_messages, numbers, now, parent=row, root=root or row)


def _handover_key(new: NewMessage, key: str) -> HandoverKey:
    payload = new.body.sha256 or hashlib.sha256(new.body.data or b"").digest()
    return HandoverKey(new.uid, new.route, new.caller, key, new.once_for, payload, new.duplicate, new.former_once)


def _extended(items: list[T] | None, more: list[T]) -> list[T]:
    if items is None:
        return more
    items += more
    return items


def add_body(draft: Draft, body: NewBody, numbers: RowNumbers, sha256: bytes = b"") -> int:
    """Adds the row of a body and returns its number. A file's row has the number that names the file."""
    if body.file is not None:
        number = int(body.file)
        draft.body_files = _extended(draft.body_files, [body.file])
    else:
        number = numbers.next_body()
    draft.bodies.append((number, body.sha256 or sha256 or None, body.size, body.media, body.data, body.file))
    return number


def add_deliveries(
    draft: Draft,
    message: Any,
    deliveries: Sequence[NewDelivery],
    row: int,
    body: int,
    shared: NewBody,
    numbers: RowNumbers,
    now: float,
) -> tuple[int, int]:
    """Adds the rows of a message's deliveries; returns how many wait, and the most severe end of the others."""
    waiting = worst = 0
    known: dict[int, int] = {}
    alone = len(deliveries) == 1 and not message.stage
    accepted_at = message.accepted_at
    ahead = accepted_at - now if accepted_at > now else 0.0  # it was accepted before the clock was set back
    for new in deliveries:
        number, own, state, key = new.row or numbers.next_delivery(), new.body, new.state, new.order_key
        if own is None:
            own, place = shared, body
        elif alone:
            place = add_body(draft, own, numbers)
        elif not (place := known.get(id(own), 0)):
            place = known[id(own)] = add_body(draft, own, numbers)
        planned = new.due - ahead
        due = planned if state == "due" and not new.target.startswith(ROUTE_PREFIX) else None
        has_ended = state in END_SEVERITY
        if has_ended:
            worst = max(worst, END_SEVERITY[state])
        else:
            waiting += 1
        if key is not None:
            draft.is_ordered = True
            if new.former_order_key is not None:
                draft.former_order_keys = _extended(draft.former_order_keys, [(number, new.former_order_key)])
        media = new.media if new.media and new.media != own.media else None
        has_params = new.values or new.headers is not None or media or new.head
        draft.deliveries.append(
            (
                number,
                row,
                new.target,
                new.nr,
                state,
                due,
                key,
                None,
                None,
                place,
                own.size,
                pack(DeliveryParams(new.values, new.headers, media, new.head)) if has_params else None,
                new.expires,
                new.reason,
                fingerprint(new.reason) if state == "parked" else None,
                now if has_ended else None,
                planned if planned > now else None,
                1 if new.maybe_sent else 0,
            )
        )
        if due is not None and due <= now:
            draft.rows.append(due_delivery(number, row, message, new, own, place, alone))
    return waiting, worst


def due_delivery(
    number: int, row: int, message: Any, new: NewDelivery, body: NewBody, body_id: int, alone: bool
) -> StoredDelivery:
    """A new delivery as its lane uses it, bytes included. Keywords would take as long as all other work for a row."""
    is_stop = new.order_key is not None and is_slip(new.order_key)
    return StoredDelivery(
        number,
        row,
        message.uid,
        message.route,
        new.target,
        new.nr,
        0,
        message.made,
        message.accepted_at,
        new.due,
        None if is_stop else new.order_key,
        0,
        0,
        new.maybe_sent,
        new.expires,
        message.headers if new.headers is None else new.headers,
        new.values,
        new.media or body.media,
        body.size,
        new.head,
        body.data,
        body_id,
        body.file,
        alone,
        is_stop,
    )


class DeliveryParams(Struct, frozen=True, array_like=True):
    """A delivery's own values: the values of the target's `{CEL}` parts and the head; headers and media type where they
    differ from the message's."""

    values: Mapping[str, str] = {}
    headers: Mapping[str, str] | None = None
    media: str | None = None
    head: int = 0


_params = msgspec.msgpack.Decoder(DeliveryParams).decode


def read_params(params: bytes | None) -> DeliveryParams:
    """Decodes the `params` of a delivery, also in an older esb."""
    try:
        return DeliveryParams() if params is None else _decode(params, _params, _converted_params)
    except DECODE_ERRORS as error:
        return DeliveryParams(unreadable("values", error))


def _converted_params(found: Any) -> DeliveryParams:
    values, headers, media, head = found
    texts = None if headers is None else header_texts(headers)
    return msgspec.convert((values, texts, header_text(media) or None, head), DeliveryParams)


def unpack_response(packed: bytes, kind: type[Response]) -> Response:
    """Decodes the response of a target or a route. Raises one of DECODE_ERRORS."""
    try:
        return msgspec.msgpack.decode(packed, type=kind)
    except msgspec.ValidationError:
        found = _unpack(packed)
        texts = {"headers": header_texts(found.get("headers")), "media_type": header_text(found.get("media_type"))}
        return msgspec.msgpack.decode(pack(found | texts), type=kind)


def _decode(packed: bytes, decode: Callable[[bytes], T], convert: Callable[[Any], T]) -> T:
    """Releases up to 0.6 stored the values of plugins as they came: `convert` makes texts of them."""
    try:
        return decode(packed)
    except msgspec.ValidationError:
        return convert(msgspec.msgpack.decode(packed))


def _unpack_map(
    packed: bytes, name: str, decode: Callable[[bytes], dict[str, Any]], convert: Callable[[Any], dict[str, Any]]
) -> dict[str, Any]:
    try:
        return _decode(packed, decode, convert)
    except DECODE_ERRORS as error:
        return unreadable(name, error)


def _with_text_names(found: Any) -> dict[str, Any]:
    return {header_text(name): value for name, value in {**found}.items()}


def _with_texts(found: Any) -> dict[str, str]:
    return header_texts({**found})


def unreadable(name: str, error: Exception) -> dict[str, str]:
    """Stands in for a damaged cell. An error would stop all rows that are read together with its row."""
    return {UNREADABLE_KEY: f"damaged row: its {name} cannot be read ({error}); discard it, and send the message again"}


def marking_damage(
    cursor: sqlite3.Cursor, columns: Columns | None = None, instead: bytes | None = None
) -> sqlite3.Cursor:
    """Lets the cursor of an encrypted store give a row without its damaged cells. The `headers` among its
    `columns` then say so. `instead` replaces damaged bytes."""
    if cursor.row_factory is not None:
        cursor.row_factory = partial(_open_or_mark, cursor.row_factory, columns, instead)
    return cursor


def _open_or_mark(
    open_row: Callable[..., Any], columns: Columns | None, instead: bytes | None, cursor: sqlite3.Cursor, cells: Any
) -> Any:
    try:
        return open_row(cursor, cells)
    except StoreCorrupt as error:
        mark = pack(unreadable("content", error))
    opened = []
    for cell in cells:
        try:
            opened += open_row(cursor, (cell,))
        except StoreCorrupt:
            opened.append("" if isinstance(cell, str) else instead)
    return opened if columns is None else columns.replace(opened, headers=mark)


def unpack_texts(packed: bytes | None) -> dict[str, str]:
    """Decodes the headers of a message."""
    return {} if packed is None else _unpack_map(packed, "headers", _texts, _with_texts)


def unpack_keys(packed: bytes | None) -> BusinessKeys:
    """Decodes the business keys of a message."""
    return {} if packed is None else _unpack_map(packed, "keys", _keys, _with_texts)


def keyed_rows(keys: BusinessKeys, message: int) -> list[tuple[str, str, int]]:
    """The rows of the table `keyed`: one for each value, and for each item of a list."""
    return [
        (item, name, message) for name, value in keys.items() for item in ([value] if isinstance(value, str) else value)
    ]


def unpack_values(packed: bytes | None) -> dict[str, Any]:
    """Decodes the source fields of a message, or the parameters of an attempt."""
    return {} if packed is None else _unpack_map(packed, "fields", _unpack, _with_text_names)


def part_line(trace: bytes | None) -> int | None:
    """The line of a part in the whole input, from its decision log."""
    _, _, _, line = unpack_values(trace).get("part") or (None,) * 4
    return None if line is None else int(line)


_RULE = re.compile(r"(?:; it is .*)?(?: \(and \d+ more\))?$", re.DOTALL)
_VARIES = re.compile(
    r"\"[^\"]*\"?|'[^']*'|[0-9a-f]{8}-[0-9a-f-]{27}|\b(?:pii|phi|pci|secret|hidden):[0-9a-f]{8}|(?<!status )(?<!\d)\d+"
)


def fingerprint(reason: str, prefix: str = "") -> str:
    """The part of a reason that similar errors share: numbers (except a status), ids, pseudonyms and quoted texts are
    left out, and so are the value that broke a rule and the number of other broken rules. Of the words of a target
    only a named cause counts."""
    short = without_words(reason).replace(f"{NO_REPLY}: quarantined: ", "")
    alike = _VARIES.sub("#", _RULE.sub("", short[:300]))[:100].strip() + cause_mark(reason)
    return f"{prefix} {alike}".strip() if prefix else alike
