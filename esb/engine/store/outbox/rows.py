"""Builds the rows of new messages before their transaction begins, and decodes the packed cells of stored rows."""

import asyncio
import hashlib
import re
import sqlite3
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from itertools import count, islice
from typing import Any, NamedTuple

import msgspec
from msgspec import Struct

from esb.engine.store.kept_work import Kept
from esb.engine.store.outbox.facts import IS_TO_RECIPIENT, is_slip
from esb.engine.store.outbox.file_names import fold_text, received_name
from esb.engine.store.records import (
    Acceptance,
    BusinessKeys,
    DuplicatePolicy,
    JoinedRows,
    MessageState,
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
from esb.message.values.filled_key import FilledKey
from esb.plugin.remote_steps import ROUTE_PREFIX, Answer
from esb.plugin.targets import Reply

Row = tuple[Any, ...]

DECODE_ERRORS = (msgspec.DecodeError, TypeError, ValueError)

pack = msgspec.msgpack.Encoder(enc_hook=str).encode
_unpack = msgspec.msgpack.Decoder(dict[str, Any]).decode
_decode_texts = msgspec.msgpack.Decoder(dict[str, str]).decode
_decode_keys = msgspec.msgpack.Decoder(dict[str, str | list[str]]).decode

MESSAGE_CELLS = Columns("""id, uid, made, parent, part, last, root, caller, route, table_hash, accepted_at, stage,
state, reason, open, worst, body, headers, source, keys, trace, expires, fingerprint, closed_at, cause,
gathered_into""")
DELIVERY_CELLS = Columns("""id, message, target, nr, state, due, order_key, seq, line, body, size, params, expires,
error, fingerprint, ended_at, since, maybe_sent, attempts, note, cause""")
"""The rows of a pending write, as `add_messages` and `add_deliveries` build them."""
_ID, _UID, _STATE = MESSAGE_CELLS.positions("id", "uid", "state")

END_SEVERITY = frozendict({"superseded": 1, "dropped": 2, "delivered": 3, "expired": 4, "dead": 5})
"""How severe the end of a delivery is. The most severe of a message's deliveries decides the message's own end."""
STATE_BY_SEVERITY: tuple[MessageState, ...] = ("done", "superseded", "dropped", "done", "expired", "dead")
"""The end state of a message, by the severity of its worst delivery."""

_REPLYING_KINDS = frozenset(("call", "gathered", "route"))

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
WAS_REPLACED = "cause IN ('overwritten', 'repeated')"
"""A later message has ended the hold of this message or delivery. Its sender may still return or correct the row."""
AWAITS_PARTS = """(m.state = 'gathered' AND EXISTS (SELECT 1 FROM item WHERE round = m.id)
AND EXISTS (SELECT 1 FROM message w WHERE w.id = m.parent AND w.state = 'split')
AND EXISTS (SELECT 1 FROM state s WHERE s.route = m.route AND s.round = m.id AND s.version = 0))"""
"""The part `m` has begun a group that is still open after the end of its split."""
ENDED_IN_PLANNING = "fingerprint IS NOT NULL"
"""True for a message that ended in planning, not because one of its deliveries is dead."""


class RowNumbers:
    """Gives out row numbers.

    Rows have their numbers before they are written, so that they can be inserted in bulk. The event loop and the
    store's thread share it: a `count` needs no lock.
    """

    __slots__ = ("_deliveries", "_messages", "next_body", "next_delivery", "next_message")

    def __init__(self, body: int = 0, message: int = 0, delivery: int = 0) -> None:
        """Continues after the given numbers, which are the last ones in use."""
        self.next_body = count(body + 1).__next__
        self._messages = count(message + 1)
        self._deliveries = count(delivery + 1)
        self.next_message = self._messages.__next__
        self.next_delivery = self._deliveries.__next__

    def reserve(self, messages: int, deliveries: int) -> tuple[int, int]:
        """Reserves so many consecutive row numbers for messages and for deliveries, and returns the first of each kind.

        No other thread runs within `min`.
        """
        return min(islice(self._messages, messages)), min(islice(self._deliveries, deliveries))


class HandoverKey(NamedTuple):
    """The idempotency key of a message that is handed to another route, with its lifetime and its payload's SHA-256."""

    uid: str
    route: str
    caller: str
    key: FilledKey
    lifetime_s: float
    payload: bytes
    duplicate: DuplicatePolicy


ReplyNotice = tuple[int, Answer | None, str]
"""The row of a message, its answer for a waiting caller, and the target that has given it ("" for a step).

Without an answer the notice says that the planning of the message is over."""


class PendingWrite(Struct, eq=False):
    """The database rows of one incoming message, or of one chunk of a split's parts, before they are inserted.

    The lists that most messages do not need are None until they have an entry.
    """

    acceptance: Acceptance | None
    """None for rows that do not come from a source."""
    future: asyncio.Future[Stored] | None
    """Gets the outcome after the commit."""
    outcome: Stored | Exception | None = None
    """The result for the sender. The transaction replaces it if it finds a repeat or a conflict."""
    bodies: list[Row] = []
    messages: list[Row] = []
    """The accepted message first, then those that were made of it."""
    deliveries: list[Row] = []
    rows: list[StoredDelivery] = []
    """The deliveries that are due at once, as their lanes get them."""
    business_keys: list[tuple[str, str, int]] | None = None
    """The rows of the table `keyed`: value, name and message."""
    file_names: tuple[tuple[int, str], ...] = ()
    """The names of received files, each with the row of its message."""
    body_files: list[str] | None = None
    handover_keys: list[HandoverKey] | None = None
    reply_notices: list[ReplyNotice] | None = None
    turns: list[tuple[int, Turn]] | None = None
    """The messages that join a line of their route, each by its row."""
    originals: tuple[tuple[int, Original], ...] = ()
    """The rows of corrected messages, each with the original that it replaces."""
    kept: list[tuple[int, Kept]] | None = None
    """The planning work that a message needs again at its stage, with the row of the message."""
    is_ordered: bool = False
    """A delivery has an order key."""
    former_order_keys: list[tuple[int, str]] | None = None
    """The former spellings of order keys, each with the row of its delivery."""
    parts: dict[int, JoinedRows] | None = None
    """The parts of many rows, by the rows of their messages."""
    after: asyncio.Future[Stored] | None = None
    """The future of an earlier pending write. When that is not stored, this one is refused."""


def prepare_acceptance(
    acceptance: Acceptance, numbers: RowNumbers, now: float, future: asyncio.Future[Stored]
) -> PendingWrite:
    """Builds the database rows of an incoming message, with the result that its sender gets unless it is a
    duplicate.
    """
    pending_write = PendingWrite(acceptance, future)
    add_messages(pending_write, (acceptance.message,), numbers, now=now, sha256=acceptance.payload)
    if acceptance.history is not None:
        pending_write.reply_notices = None  # its replies were passed on in memory
    accepted = pending_write.messages[0]
    pending_write.outcome = Stored(
        uid=accepted[_UID], state=accepted[_STATE], message=accepted[_ID], deliveries=pending_write.rows
    )
    return pending_write


def replace_rows(pending_write: PendingWrite, message: NewMessage, numbers: RowNumbers, now: float) -> None:
    """Builds the rows of an incoming message again from another plan. The message keeps its row number."""
    assert pending_write.acceptance is not None and pending_write.future is not None
    numbered = msgspec.structs.replace(message, row=pending_write.messages[0][_ID])
    acceptance = msgspec.structs.replace(pending_write.acceptance, message=numbered)
    rebuilt = prepare_acceptance(acceptance, numbers, now, pending_write.future)
    rebuilt.after = pending_write.after
    for name in PendingWrite.__struct_fields__:
        setattr(pending_write, name, getattr(rebuilt, name))


def add_messages(
    pending_write: PendingWrite,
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
    for message in messages:
        row = message.row or numbers.next_message()
        if message.turn is not None:
            pending_write.turns = _extended(pending_write.turns, [(row, message.turn)])
            message = message.before_turn()
        elif message.free_turn is not None and (message.stage or message.state in HELD_STATES):
            pending_write.turns = _extended(pending_write.turns, [(row, message.free_turn)])
        if message.kept is not None and message.stage:
            pending_write.kept = _extended(pending_write.kept, [(row, message.kept)])
        body_id = add_body(pending_write, message.body, numbers, sha256)
        unfinished, worst = add_deliveries(
            pending_write,
            message,
            message.deliveries,
            row=row,
            body=body_id,
            shared=message.body,
            numbers=numbers,
            now=now,
        )
        if message.stage:
            unfinished += 1
        state = STATE_BY_SEVERITY[worst] if message.state == "open" and not unfinished else message.state
        if message.headers is not headers:  # the parts of a message share these
            headers = message.headers
            packed_headers = pack(message.headers) if message.headers else None
        if message.source is not source:
            source = message.source
            packed_source = pack(message.source) if message.source else None
        pending_write.messages.append(
            (  # in the order of MESSAGE_CELLS
                row,
                message.uid,
                message.made,
                parent,
                message.part,
                1 if message.last else 0,
                root,
                message.caller,
                message.route,
                message.config_hash,
                message.accepted_at,
                message.stage,
                state,
                message.reason,
                unfinished,
                worst,
                body_id,
                packed_headers,
                packed_source,
                pack(message.keys) if message.keys else None,
                message.trace or None,
                message.expires,
                fingerprint(message.reason) if message.state in HELD_STATES else None,
                None if state == "open" else now,
                message.cause,
                message.gathered_into,
            )
        )
        if message.original is not None:
            pending_write.originals += ((row, message.original),)
        if message.keys:
            pending_write.business_keys = _extended(pending_write.business_keys, keyed_rows(message.keys, row))
        if message.made == "source" and "name" in message.source:
            name = received_name(message.source)
            if name:
                pending_write.file_names += ((row, fold_text(name)),)
        if message.answer is not None or message.made in _REPLYING_KINDS:
            pending_write.reply_notices = _extended(pending_write.reply_notices, [(row, message.answer, "")])
        if message.once is not None:
            pending_write.handover_keys = _extended(pending_write.handover_keys, [_handover_key(message, message.once)])
        if message.made_messages:
            add_messages(pending_write, message.made_messages, numbers, now, parent=row, root=root or row)


def _handover_key(message: NewMessage, key: FilledKey) -> HandoverKey:
    payload = message.body.sha256 or hashlib.sha256(message.body.data or b"").digest()
    return HandoverKey(
        uid=message.uid,
        route=message.route,
        caller=message.caller,
        key=key,
        lifetime_s=message.once_for,
        payload=payload,
        duplicate=message.duplicate,
    )


def _extended[T](items: list[T] | None, more: list[T]) -> list[T]:
    """Extends a list of a pending write that may still be None, and returns it."""
    if items is None:
        return more
    items += more
    return items


def add_body(pending_write: PendingWrite, body: NewBody, numbers: RowNumbers, sha256: bytes = b"") -> int:
    """Adds the row of a body and returns its number. A file's row has the number that names the file."""
    if body.file is not None:
        number = int(body.file)
        pending_write.body_files = _extended(pending_write.body_files, [body.file])
    else:
        number = numbers.next_body()
    pending_write.bodies.append((number, body.sha256 or sha256 or None, body.size, body.media, body.data, body.file))
    return number


def add_deliveries(
    pending_write: PendingWrite,
    message: Any,
    deliveries: Sequence[NewDelivery],
    row: int,
    body: int,
    shared: NewBody,
    numbers: RowNumbers,
    now: float,
) -> tuple[int, int]:
    """Adds the rows of a message's deliveries. Returns how many wait, and the most severe end of the others.

    `row` is the row of the message. A delivery without a body of its own sends `shared`, whose row is `body`.
    """
    waiting = 0
    worst = 0
    body_ids: dict[int, int] = {}  # by the identity of a body, which several deliveries may share
    is_only = len(deliveries) == 1 and not message.stage
    accepted_at = message.accepted_at
    ahead_s = accepted_at - now if accepted_at > now else 0.0  # it was accepted before the clock was set back
    for delivery in deliveries:
        number = delivery.row or numbers.next_delivery()
        content = delivery.body
        state = delivery.state
        key = delivery.order_key or delivery.file_line
        if content is None:
            content = shared
            body_id = body
        elif is_only:
            body_id = add_body(pending_write, content, numbers)
        elif id(content) in body_ids:
            body_id = body_ids[id(content)]
        else:
            body_id = add_body(pending_write, content, numbers)
            body_ids[id(content)] = body_id
        planned_at = delivery.due - ahead_s
        due = planned_at if state == "due" and not delivery.target.startswith(ROUTE_PREFIX) else None
        has_ended = state in END_SEVERITY
        if has_ended:
            worst = max(worst, END_SEVERITY[state])
        else:
            waiting += 1
        if key is not None:
            pending_write.is_ordered = True
            if delivery.former_order_key is not None:
                pending_write.former_order_keys = _extended(
                    pending_write.former_order_keys, [(number, delivery.former_order_key)]
                )
        media = delivery.media if delivery.media and delivery.media != content.media else None
        has_params = delivery.values or delivery.headers is not None or media or delivery.head
        params = pack(DeliveryParams(delivery.values, delivery.headers, media, delivery.head)) if has_params else None
        pending_write.deliveries.append(
            (  # in the order of DELIVERY_CELLS
                number,
                row,
                delivery.target,
                delivery.nr,
                state,
                due,
                key,
                None,  # seq, which `ordering.assign_positions` sets
                None,  # line, likewise
                body_id,
                content.size,
                params,
                delivery.expires,
                delivery.reason,
                fingerprint(delivery.reason) if state == "parked" else None,
                (delivery.ended_at or now) if has_ended else None,
                planned_at if planned_at > now else None,  # since
                1 if delivery.maybe_sent else 0,
                delivery.attempts,
                delivery.note,
                delivery.cause,
            )
        )
        if due is not None and due <= now:
            for_lane = due_delivery(number, row, message, new=delivery, body=content, body_id=body_id, is_only=is_only)
            pending_write.rows.append(for_lane)
    return waiting, worst


def due_delivery(
    number: int, row: int, message: Any, new: NewDelivery, body: NewBody, body_id: int, is_only: bool
) -> StoredDelivery:
    """Builds the in-memory form of a new delivery, with its body, so that it can be sent without reading the store.

    The fields are given by position: so many keywords would take as long as all other work for a row.
    """
    is_stop = new.order_key is not None and is_slip(new.order_key)
    return StoredDelivery(
        number,  # row
        row,  # message
        message.uid,
        message.route,
        new.target,
        new.nr,
        0,  # round
        message.made,
        message.accepted_at,
        new.due,
        None if is_stop else new.order_key or new.file_line,
        0,  # attempts
        0,  # crashes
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
        is_only,
        is_stop,
    )


class DeliveryParams(Struct, frozen=True, array_like=True):
    """The parameters of a delivery beside its body, as they are packed into its column `params`."""

    values: Mapping[str, str] = {}
    """The values of the target's `{CEL}` parts."""
    headers: Mapping[str, str] | None = None
    """Set where they differ from the headers of the message."""
    media: str | None = None
    """Set where it differs from the media type of the body."""
    head: int = 0


_decode_params = msgspec.msgpack.Decoder(DeliveryParams).decode


def read_params(params: bytes | None) -> DeliveryParams:
    """Decodes the `params` of a delivery, also those that an older esb has stored."""
    try:
        return DeliveryParams() if params is None else _decode(params, _decode_params, _converted_params)
    except DECODE_ERRORS as error:
        return DeliveryParams(unreadable("values", error))


def _converted_params(decoded: Any) -> DeliveryParams:
    values, headers, media, head = decoded
    texts = None if headers is None else header_texts(headers)
    return msgspec.convert((values, texts, header_text(media) or None, head), DeliveryParams)


def unpack_response[Response: Answer | Reply](packed: bytes, kind: type[Response]) -> Response:
    """Decodes the response of a target or a route. Raises one of DECODE_ERRORS."""
    try:
        return msgspec.msgpack.decode(packed, type=kind)
    except msgspec.ValidationError:
        decoded = _unpack(packed)
        texts = {"headers": header_texts(decoded.get("headers")), "media_type": header_text(decoded.get("media_type"))}
        return msgspec.msgpack.decode(pack(decoded | texts), type=kind)


def _decode[T](packed: bytes, decode: Callable[[bytes], T], convert: Callable[[Any], T]) -> T:
    """Decodes a cell, and converts it if it has other types than expected.

    Releases up to 0.6 stored the values of plugins as they came: `convert` makes texts of them.
    """
    try:
        return decode(packed)
    except msgspec.ValidationError:
        return convert(msgspec.msgpack.decode(packed))


def _unpack_map(
    packed: bytes, name: str, decode: Callable[[bytes], dict[str, Any]], convert: Callable[[Any], dict[str, Any]]
) -> dict[str, Any]:
    """Decodes a cell that holds a mapping. A damaged one gives the mark of `unreadable`."""
    try:
        return _decode(packed, decode, convert)
    except DECODE_ERRORS as error:
        return unreadable(name, error)


def _with_text_names(decoded: Any) -> dict[str, Any]:
    return {header_text(name): value for name, value in {**decoded}.items()}


def _with_texts(decoded: Any) -> dict[str, str]:
    return header_texts({**decoded})


def unreadable(name: str, error: Exception) -> dict[str, str]:
    """Returns the mapping that replaces a damaged cell, with the error under UNREADABLE_KEY.

    Raising that error would stop all rows that are read together with its row.
    """
    return {UNREADABLE_KEY: f"damaged row: its {name} cannot be read ({error}). Discard it, and send the message again"}


def marking_damage(
    cursor: sqlite3.Cursor, columns: Columns | None = None, instead: bytes | None = None
) -> sqlite3.Cursor:
    """Makes a cursor replace the cells that cannot be decrypted instead of raising, and returns it.

    The `headers` among its `columns` then report the damage. `instead` replaces damaged bytes.
    """
    if cursor.row_factory is not None:
        cursor.row_factory = partial(_open_or_mark, cursor.row_factory, columns, instead)
    return cursor


def _open_or_mark(
    open_row: Callable[..., Any], columns: Columns | None, instead: bytes | None, cursor: sqlite3.Cursor, cells: Any
) -> Any:
    """Decrypts a row. If that fails, decrypts it cell by cell, and replaces the damaged cells."""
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
    return {} if packed is None else _unpack_map(packed, "headers", _decode_texts, _with_texts)


def unpack_keys(packed: bytes | None) -> BusinessKeys:
    """Decodes the business keys of a message."""
    return {} if packed is None else _unpack_map(packed, "keys", _decode_keys, _with_texts)


def keyed_rows(keys: BusinessKeys, message: int) -> list[tuple[str, str, int]]:
    """Returns the rows of the table `keyed`: one for each value, and for each item of a list."""
    rows = []
    for name, value in keys.items():
        if isinstance(value, str):
            rows.append((value, name, message))
        else:
            rows += [(text, name, message) for text in value]
    return rows


def unpack_values(packed: bytes | None) -> dict[str, Any]:
    """Decodes the source fields of a message, or the parameters of an attempt."""
    return {} if packed is None else _unpack_map(packed, "fields", _unpack, _with_text_names)


def part_line(trace: bytes | None) -> int | None:
    """Returns the line of a part in the whole input, from its decision log."""
    part = unpack_values(trace).get("part")
    if not part:
        return None
    _, _, _, line = part
    return None if line is None else int(line)


_RULE = re.compile(r"(?:; it is .*)?(?: \(and \d+ more\))?$", re.DOTALL)
_VARIES = re.compile(
    r"(?P<name>\bconstraint [\w.]+)"
    r"|\"[^\"]*\"?|'[^']*'|[0-9a-f]{8}-[0-9a-f-]{27}|\b(?:pii|phi|pci|secret|hidden):[0-9a-f]{8}"
    r"|\b0x[0-9A-Fa-f]+|(?<!status )(?<!\d)\d+"
)


def fingerprint(reason: str, prefix: str = "") -> str:
    """Returns the part of a reason that similar errors share.

    Numbers (except in a status or the name of a constraint), ids, pseudonyms and quoted texts are left out, and so are
    the value that broke a rule and the number of other broken rules. The words of a target count as a hash.
    """
    short = without_words(reason).replace(f"{NO_REPLY}: quarantined: ", "")
    without_value = _RULE.sub("", short[:300])
    pattern = _VARIES.sub(lambda found: found["name"] or "#", without_value)
    common = pattern[:100].strip() + cause_mark(reason)
    return f"{prefix} {common}".strip() if prefix else common
