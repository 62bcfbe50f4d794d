"""Messages as rows: everything that one acceptance will write, built before its transaction begins."""

from __future__ import annotations

import asyncio
import hashlib
import re
import threading
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import msgspec
from msgspec import Struct

from esb.plugin.remote_steps import Answer, requested_route
from esb.store.outbox.file_names import fold_text, received_name
from esb.store.records import (
    Acceptance,
    BusinessKeys,
    DuplicatePolicy,
    NewBody,
    NewDelivery,
    NewMessage,
    Stored,
    StoredDelivery,
    is_slip,
)

Row = tuple[Any, ...]

pack = msgspec.msgpack.Encoder(enc_hook=str).encode
_unpack = msgspec.msgpack.Decoder(dict[str, Any]).decode
_texts = msgspec.msgpack.Decoder(dict[str, str]).decode
_keys = msgspec.msgpack.Decoder(dict[str, str | list[str]]).decode

END_SEVERITY = {"superseded": 1, "dropped": 2, "delivered": 3, "expired": 4, "dead": 5}
"""How severe the end of a delivery is. The most severe of a message's deliveries decides the message's own end."""
STATE_BY_SEVERITY = ("done", "superseded", "dropped", "done", "expired", "dead")
"""The end state of a message, by the severity of its worst delivery."""

HELD_STATES = ("quarantined", "unmatched", "dead")
"""Messages that ended so need attention."""
RELEASED_NOTE = "released"
"""The note of a delivery that a person has released, until it is tried."""
MAYBE_SENT_NOTE = "may have been sent"
"""The note of a delivery that its target may have: the last attempt got no response, or its node was lost."""
HAS_RECIPIENTS = """(EXISTS (SELECT 1 FROM delivery d WHERE d.message = m.id AND d.nr < 1000)
OR EXISTS (SELECT 1 FROM message h WHERE h.parent = m.id AND h.made IN ('route', 'event')))"""
"""Somebody has the message or will get it: sending it anew would send it twice."""
ENDED_IN_PLANNING = "fingerprint IS NOT NULL"
"""True for a message that ended in planning, not because one of its deliveries is dead."""


class RowNumbers:
    """The last row numbers given out. Rows have their numbers before they are written, so that they can be inserted in
    bulk. Used by the event loop and by the store's thread."""

    __slots__ = ("_lock", "body", "delivery", "message")

    def __init__(self, body: int = 0, message: int = 0, delivery: int = 0) -> None:
        self.body = body
        self.message = message
        self.delivery = delivery
        self._lock = threading.Lock()

    def next_body(self) -> int:
        """The next number for a body; for one that becomes a file, before its row is written."""
        with self._lock:
            self.body += 1
            return self.body

    def next_message(self) -> int:
        """The next number for a message."""
        with self._lock:
            self.message += 1
            return self.message

    def next_delivery(self) -> int:
        """The next number for a delivery."""
        with self._lock:
            self.delivery += 1
            return self.delivery


class HandoverKey(NamedTuple):
    """The idempotency key of a message that is handed to another route, with its lifetime and its payload's SHA-256."""

    uid: str
    route: str
    caller: str
    key: str
    lifetime_s: float
    payload: bytes
    duplicate: DuplicatePolicy


ReplyNotice = tuple[int, Answer | None, str]
"""A message's answer to whoever waits for it, from this target ("": from a step); None: its planning is over."""


class Draft:
    """All rows of one acceptance (or of one chunk of parts), and the outcome that its sender gets when they are on
    disk."""

    __slots__ = (
        "acceptance",
        "bodies",
        "body_files",
        "business_keys",
        "deliveries",
        "file_names",
        "future",
        "handover_keys",
        "is_ordered",
        "messages",
        "outcome",
        "reply_notices",
        "rows",
    )  # fmt: skip

    def __init__(self, acceptance: Acceptance | None, future: asyncio.Future[Stored] | None) -> None:
        self.acceptance = acceptance
        self.future = future
        self.outcome: Stored | Exception | None = None
        self.bodies: list[Row] = []
        self.messages: list[Row] = []
        self.deliveries: list[Row] = []
        self.rows: list[StoredDelivery] = []
        self.business_keys: list[tuple[str, str, int]] | None = None
        self.file_names: tuple[tuple[int, str], ...] = ()
        self.body_files: list[str] | None = None
        self.handover_keys: list[HandoverKey] | None = None
        self.reply_notices: list[ReplyNotice] | None = None
        self.is_ordered = False


def draft_acceptance(acceptance: Acceptance, numbers: RowNumbers, now: float, future: asyncio.Future[Stored]) -> Draft:
    """The rows of an acceptance."""
    rows = Draft(acceptance, future)
    message = acceptance.message
    row, state = add_message(rows, message, numbers, now, sha256=acceptance.payload)
    rows.outcome = Stored(uid=message.uid, state=state, message=row, deliveries=rows.rows)
    return rows


def add_message(
    draft: Draft,
    new: NewMessage,
    numbers: RowNumbers,
    now: float,
    *,
    sha256: bytes = b"",
    parent: int | None = None,
    root: int | None = None,
) -> tuple[int, str]:
    """Adds the rows of one message and of those it hands to other routes; returns its row and state."""
    row = numbers.next_message()
    body = add_body(draft, new.body, numbers, sha256)
    left, worst = 1 if new.stage else 0, 0
    if new.deliveries:
        waiting, worst = add_deliveries(draft, new, new.deliveries, row, body, new.body, numbers, now)
        left += waiting
    state: str = new.state
    if state == "open" and not left:
        state = STATE_BY_SEVERITY[worst]
    closed = None if state == "open" else now
    draft.messages.append(
        (
            row, new.uid, new.made, parent, new.part, 1 if new.last else 0, root, new.caller, new.route,
            new.table_hash, new.accepted_at, new.stage, state, new.reason, left, worst, body,
            pack(new.headers) if new.headers else None, pack(new.source) if new.source else None,
            pack(new.keys) if new.keys else None, new.trace or None, new.expires,
            fingerprint(new.reason) if new.state in HELD_STATES else None, closed,
        )
    )  # fmt: skip
    if new.keys:
        draft.business_keys = [*(draft.business_keys or ()), *keyed_rows(new.keys, row)]
    if "name" in new.source and new.made == "source" and (name := received_name(new.source)):
        draft.file_names += ((row, fold_text(name)),)
    if new.answer is not None or new.made in ("call", "gathered", "route"):
        draft.reply_notices = [*(draft.reply_notices or ()), (row, new.answer, "")]
    for made in new.made_messages:
        if made.once is not None:
            payload = made.body.sha256 or hashlib.sha256(made.body.data or b"").digest()
            once = HandoverKey(made.uid, made.route, made.caller, made.once, made.once_for, payload, made.duplicate)
            draft.handover_keys = [*(draft.handover_keys or ()), once]
        add_message(draft, made, numbers, now, parent=row, root=root or row)
    return row, state


def add_body(draft: Draft, body: NewBody, numbers: RowNumbers, sha256: bytes = b"") -> int:
    """Adds the row of a body and returns its number. A file's row has the number that names the file."""
    if body.file is not None:
        number = int(body.file)
        draft.body_files = [*(draft.body_files or ()), body.file]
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
    ahead = max(message.accepted_at - now, 0.0)  # it was accepted before the clock was set back
    for new in deliveries:
        number = numbers.next_delivery()
        own = shared if new.body is None else new.body
        place = body if new.body is None else known.get(id(own), 0)
        if not place:
            place = known[id(own)] = add_body(draft, own, numbers)
        due: float | None = None
        if new.state in END_SEVERITY:
            worst = max(worst, END_SEVERITY[new.state])
        else:
            waiting += 1
            due = new.due - ahead if new.state == "due" and requested_route(new.target) is None else None
        if new.order_key is not None:
            draft.is_ordered = True
        draft.deliveries.append(
            (
                number, row, new.target, new.nr, new.state, due, new.order_key, None, None, place, own.size,
                _pack_params(new, own.media), new.expires, new.reason,
                None if new.state != "parked" else fingerprint(new.reason),
                None if new.state not in END_SEVERITY else now,
                new.due - ahead if new.due - ahead > now else None,
            )
        )  # fmt: skip
        if due is not None and due <= now:
            draft.rows.append(_due_delivery(number, row, message, new, own, place, alone))
    return waiting, worst


def _due_delivery(
    number: int, row: int, message: Any, new: NewDelivery, body: NewBody, body_id: int, alone: bool
) -> StoredDelivery:
    """A new delivery as its lane uses it, bytes included."""
    return StoredDelivery(
        row=number,
        message=row,
        uid=message.uid,
        route=message.route,
        target=new.target,
        nr=new.nr,
        round=0,
        made=message.made,
        accepted_at=message.accepted_at,
        due=new.due,
        order_key=None if is_slip(new.order_key) else new.order_key,
        is_slip_stop=is_slip(new.order_key),
        attempts=0,
        crashes=0,
        maybe_sent=False,
        expires=new.expires,
        headers=message.headers if new.headers is None else new.headers,
        values=new.values,
        media=new.media or body.media,
        size=body.size,
        head=new.head,
        content=body.data,
        body_id=body_id,
        body_file=body.file,
        is_only=alone,
    )


def _pack_params(new: NewDelivery, media: str) -> bytes | None:
    """The values of the target's `{CEL}` parts and the head; headers and media type where they differ from the
    message's."""
    other = new.media if new.media and new.media != media else None
    if not new.values and new.headers is None and other is None and not new.head:
        return None
    return pack(DeliveryParams(new.values, new.headers, other, new.head))


class DeliveryParams(Struct, frozen=True, array_like=True):
    """What a delivery has of its own: the values of the target's `{CEL}` parts, headers, media type, head."""

    values: Mapping[str, str] = {}
    headers: Mapping[str, str] | None = None
    media: str | None = None
    head: int = 0


_params = msgspec.msgpack.Decoder(DeliveryParams).decode


def read_params(params: bytes | None) -> DeliveryParams:
    """Decodes what `_pack_params` wrote, also in an older esb."""
    return DeliveryParams() if params is None else _params(params)


def unpack_texts(packed: bytes | None) -> dict[str, str]:
    """Decodes the headers of a message."""
    return {} if packed is None else _texts(packed)


def unpack_keys(packed: bytes | None) -> BusinessKeys:
    """Decodes the business keys of a message."""
    return {} if packed is None else _keys(packed)


def keyed_rows(keys: BusinessKeys, message: int) -> list[tuple[str, str, int]]:
    """The rows of the table `keyed`: one for each value, and for each item of a list."""
    return [
        (item, name, message) for name, value in keys.items() for item in ([value] if isinstance(value, str) else value)
    ]


def unpack_values(packed: bytes | None) -> dict[str, Any]:
    """Decodes the source fields of a message, or the parameters of an attempt."""
    return {} if packed is None else _unpack(packed)


_RULE = re.compile(r"(?:; it is .*)?(?: \(and \d+ more\))?$", re.DOTALL)
_VARIES = re.compile(r"\"[^\"]*\"|'[^']*'|[0-9a-f]{8}-[0-9a-f-]{27}|(?<!status )(?<!\d)\d+")


def fingerprint(reason: str, cause: str = "") -> str:
    """The part of a reason that similar errors share: numbers (except a status), ids and quoted texts are left out, and
    so are the value that broke a rule and the number of other broken rules."""
    alike = _VARIES.sub("#", _RULE.sub("", reason[:300]))[:100].strip()
    return f"{cause} {alike}".strip() if cause else alike
