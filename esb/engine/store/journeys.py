"""Reads a stored message with its deliveries and their attempts. Never writes."""

import json
import sqlite3
from collections.abc import Mapping, Sequence
from typing import Any

from msgspec import Struct

from esb.engine.store.outbox.handed_over import is_queue_name
from esb.engine.store.outbox.rows import Row, marking_damage, unpack_keys, unpack_texts, unpack_values
from esb.engine.store.parts.registry import count_rows_of, require_alone, require_deliveries_alone, require_uids_alone
from esb.engine.store.sqlite import body_table
from esb.engine.store.sqlite.selects import Columns
from esb.engine.store.sqlite.uid_index import ROW_OF_UID
from esb.engine.store.staged import inherited
from esb.message.causes import Cause
from esb.message.csv.joined_rows import name_part


class MessageRow(Struct, frozen=True, kw_only=True):
    """The summary of one stored message, as lists and journeys show it."""

    row: int
    uid: str
    made: str
    route: str
    state: str
    reason: str
    accepted_at: float
    closed_at: float | None
    size: int
    keys: Mapping[str, str]
    part: int | None
    stage: str
    open: int
    cause: Cause = ""
    place: str = ""
    """Of a part: `line 5`, or `50 rows from line 2`."""
    trace: bytes = b""
    """The decision log of a message that has a reason."""


class AttemptRow(Struct, frozen=True, kw_only=True):
    """A failed attempt. `params` has the target's response: `text`, `evidence`."""

    n: int
    at: float
    node: str
    kind: str
    code: str
    place: str
    params: Mapping[str, Any]
    ms: float


class DeliveryRow(Struct, frozen=True, kw_only=True):
    """The summary of one stored delivery, as lists and journeys show it. `node` is the node that delivered it, where
    that is another.
    """

    row: int
    id: str
    uid: str
    route: str
    target: str
    state: str
    reason: str
    note: str
    attempts: int
    crashes: int
    due: float | None
    order_key: str | None
    accepted_at: float
    ended_at: float | None
    size: int
    edited: bool
    fingerprint: str
    cause: Cause = ""
    nr: int = 1
    node: str = ""
    code: str = ""
    """The error code of its last failed attempt."""
    attempt_rows: tuple[AttemptRow, ...] = ()


class Journey(Struct, frozen=True, kw_only=True):
    """The history of one stored message: its content, its parts, its deliveries and the messages made of it. `body` has
    the original bytes, and is None if they are pruned or in `body_file`.
    """

    message: MessageRow
    headers: Mapping[str, str]
    source: Mapping[str, Any]
    caller: str
    config_hash: str
    trace: bytes
    body_id: int | None
    body: bytes | None
    body_file: str | None
    media: str
    parent: str | None
    root: str | None
    parts: Mapping[str, int]
    handed: tuple[MessageRow, ...]
    deliveries: tuple[DeliveryRow, ...]
    edited: int | None


MESSAGE_CAUSE = "(SELECT f.cause FROM message_facts f WHERE f.id = m.id)"
DELIVERY_CAUSE = "(SELECT f.cause FROM delivery_facts f WHERE f.id = d.id)"
"""For the queries of commands: a store that is not migrated yet has no column `cause`, but has these views."""
LAST_CODE = "coalesce((SELECT a.code FROM attempt a WHERE a.delivery = d.id ORDER BY a.n DESC LIMIT 1), '')"
_OF_MESSAGE = Columns(f"""m.id, m.uid, m.made, m.route, m.state, m.reason, m.accepted_at, m.closed_at,
coalesce(b.size, 0) AS size, m.keys, m.part, m.stage, m.open, {MESSAGE_CAUSE} AS cause, m.trace""")
MESSAGE = f"""SELECT {_OF_MESSAGE} FROM message m LEFT JOIN body b ON b.id = m.body"""
"""The columns that `message_row` reads."""
_OF_JOURNEY = Columns(f"""{inherited.HEADERS} AS headers, {inherited.SOURCE} AS source, m.caller,
{inherited.CONFIG_HASH} AS config_hash, m.trace, m.body,
{body_table.content()}, b.media, p.uid AS parent_uid, r.uid AS root_uid, m.edited""")
_MORE = f"""SELECT {_OF_JOURNEY}
FROM message m LEFT JOIN body b ON b.id = m.body LEFT JOIN message p ON p.id = m.parent
LEFT JOIN message r ON r.id = m.root WHERE m.id = ?"""
_OF_DELIVERY = Columns(f"""d.id, m.uid, d.target, d.nr, d.round, m.route, d.state, d.error, d.note, d.attempts,
d.crashes, d.due, d.order_key, m.accepted_at, d.ended_at, d.size, d.edited, d.fingerprint, d.holder,
{DELIVERY_CAUSE} AS cause, {LAST_CODE} AS code""")
_DELIVERY = f"""SELECT {_OF_DELIVERY} FROM delivery d
JOIN message m ON m.id = d.message"""
_ATTEMPTS = "SELECT n, at, node, class, code, place, params, ms FROM attempt WHERE delivery = ? ORDER BY n"


def list_routes(routes: Sequence[str] | None) -> str | None:
    """Encodes route names as the JSON parameter of the SQL condition `IN_ROUTES`. None stands for all routes."""
    return None if routes is None else json.dumps(routes)


def join_keys(packed: bytes | None) -> dict[str, str]:
    """Decodes the business keys of a message, with the values of a list in one text."""
    return {name: value if isinstance(value, str) else ", ".join(value) for name, value in unpack_keys(packed).items()}


def message_row(cells: Row) -> MessageRow:
    """Builds a MessageRow from a row of the MESSAGE query."""
    row = _OF_MESSAGE.read(cells)
    return MessageRow(
        row=row.id,
        uid=row.uid,
        made=row.made,
        route=row.route,
        state=row.state,
        reason=row.reason,
        accepted_at=row.accepted_at,
        closed_at=row.closed_at,
        size=row.size,
        place=name_part(row.part, row.trace) if row.made == "part" else "",
        keys=join_keys(row.keys),
        part=row.part,
        stage=row.stage,
        open=row.open,
        trace=row.trace if row.reason and row.trace else b"",
        cause=row.cause,
    )


def read_journey(db: sqlite3.Connection, uid: str) -> Journey | None:
    """Returns the history of a message by its id or by the id of one of its deliveries, or None if it is not stored."""
    require_uids_alone(db, [uid[:36]])
    row = db.execute(f"{MESSAGE} WHERE m.id = {ROW_OF_UID}", (uid[:36],)).fetchone()
    if row is None:
        return None
    message = message_row(row)
    require_alone(db, [message.row])
    more = _OF_JOURNEY.read(marking_damage(db.execute(_MORE, (message.row,)), _OF_JOURNEY).fetchone())
    parts = db.execute(
        f"SELECT state, {count_rows_of('m.id')} FROM message m WHERE parent = ? AND made = 'part' GROUP BY 1",
        (message.row,),
    )
    handed = db.execute(f"{MESSAGE} WHERE m.parent = ? AND m.made <> 'part' ORDER BY m.id", (message.row,))
    return Journey(
        message=message,
        headers=unpack_texts(more.headers),
        source=unpack_values(more.source),
        caller=more.caller,
        config_hash=more.config_hash,
        trace=more.trace or b"",
        body_id=more.body,
        body=more.data,
        body_file=more.file,
        media=more.media or "",
        parent=more.parent_uid,
        root=more.root_uid,
        parts=dict(parts.fetchall()),
        handed=tuple(message_row(found) for found in handed.fetchall()),
        deliveries=tuple(list_deliveries(db, message=message.row, with_attempts=True)),
        edited=more.edited,
    )


def list_deliveries(
    db: sqlite3.Connection,
    *,
    message: int | None = None,
    state: str | None = None,
    target: str | None = None,
    route: str | None = None,
    routes: Sequence[str] | None = None,
    limit: int = 1000,
    after: int | None = None,
    with_attempts: bool = False,
) -> list[DeliveryRow]:
    """Returns the deliveries that match all given filters, the oldest first. `after` is the row of the last delivery of
    the page before.
    """
    terms = [
        (text, value)
        for text, value in (
            ("d.message = ?", message),
            ("d.state = ?", state),
            ("d.target = ?", target),
            ("m.route = ?", route),
            ("+m.route IN (SELECT value FROM json_each(?))", list_routes(routes)),
            ("d.id > ?", after),
        )
        if value is not None
    ]
    where = " AND ".join(text for text, _ in terms) or "1"
    if state in ("dead", "parked"):
        where += " AND d.state IN ('dead', 'parked')"
    given = [*(value for _, value in terms), limit]
    rows = db.execute(f"{_DELIVERY} WHERE {where} ORDER BY d.id LIMIT ?", given).fetchall()
    require_deliveries_alone(db, [_OF_DELIVERY.read(row).id for row in rows], limit)
    return [delivery_row(db, row, with_attempts=with_attempts) for row in rows]


def delivery_row(db: sqlite3.Connection, cells: Row, *, with_attempts: bool = False) -> DeliveryRow:
    """Builds a DeliveryRow from a row of the delivery query, with its failed attempts if they are asked for."""
    row = _OF_DELIVERY.read(cells)
    return DeliveryRow(
        row=row.id,
        id=delivery_id(row.uid, row.target, row.nr, row.round),
        nr=row.nr,
        uid=row.uid,
        route=row.route,
        target=row.target,
        state=row.state,
        reason=row.error,
        note=row.note,
        attempts=row.attempts,
        crashes=row.crashes,
        due=row.due,
        order_key=row.order_key,
        accepted_at=row.accepted_at,
        ended_at=row.ended_at,
        size=row.size,
        edited=row.edited is not None,
        fingerprint=row.fingerprint or "",
        cause=row.cause,
        code=row.code,
        node="" if is_queue_name(row.holder) else row.holder,
        attempt_rows=read_attempts(db, row.id) if with_attempts else (),
    )


def delivery_id(uid: str, target: str, nr: int, round_: int) -> str:
    """Builds the id of a delivery: `UID.TARGET`, with `.n` for a second delivery and `.rN` for a repeat of a delivered
    one.
    """
    name = f"{uid}.{target}" if nr == 1 else f"{uid}.{target}.{nr}"
    return f"{name}.r{round_}" if round_ else name


def read_attempts(db: sqlite3.Connection, delivery: int) -> tuple[AttemptRow, ...]:
    """The failed attempts of a delivery that are kept, in order."""
    return tuple(
        AttemptRow(n=n, at=at, node=node, kind=kind, code=code, place=place, params=unpack_values(params), ms=ms)
        for n, at, node, kind, code, place, params, ms in db.execute(_ATTEMPTS, (delivery,)).fetchall()
    )
