"""Reads a part of many rows, and computes the rows of the tables for some of its rows. Writes nothing."""

import re
import sqlite3
from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from esb.engine.store.outbox.rows import (
    DeliveryParams,
    Row,
    RowNumbers,
    pack,
    read_params,
    unpack_keys,
    unpack_values,
)
from esb.engine.store.records import BusinessKeys, SentRecord
from esb.engine.store.sqlite import body_table
from esb.errors import BodyDamaged
from esb.message.csv.joined_rows import (
    DeliveryRows,
    Layout,
    PartRows,
    divide_carries,
    join_bodies,
    join_carries,
    read_part_rows,
    to_steps,
)
from esb.message.delivery_marks import ROWS_KEY
from esb.message.ids import NumberedUids

Cells = dict[str, Any]
"""A row of a table, by the names of its columns."""

_BODY: Final = f"SELECT b.media, {body_table.content()} FROM body b WHERE id = ?"
_KEYS_OF_PART: Final = "SELECT m.trace, m.keys FROM joined j JOIN message m ON m.id = j.message WHERE j.message = ?"
_decode_sent = msgspec.msgpack.Decoder(SentRecord).decode


def read_cells(db: sqlite3.Connection, table: str, column: str, value: int) -> list[Cells]:
    """Returns the rows of a table that have this value in a column, with all their cells."""
    cursor = db.execute(f"SELECT * FROM {table} WHERE {column} = ?", (value,))
    names = [name for name, *_ in cursor.description]
    return [dict(zip(names, row, strict=True)) for row in cursor.fetchall()]


class JoinedBody(Struct, frozen=True):
    """A body of a part. `rows` is None when it is pruned."""

    id: int | None
    layout: Layout
    media: str = ""
    file: str | None = None
    rows: Sequence[bytes] | None = None

    @classmethod
    def read(cls, db: sqlite3.Connection, number: int | None, layout: Layout) -> JoinedBody:
        """Reads a body and divides it into its rows. Raises BodyDamaged and OSError."""
        media, data, file = db.execute(_BODY, (number,)).fetchone() or ("", None, None)
        if file is not None:
            data = body_table.file_of(db, file).read()
        return cls(number, layout, media, file, None if data is None else layout.divide(data))


class PartDelivery(Struct, frozen=True):
    """A delivery of a part. `positions` are the rows that it sends."""

    cells: Cells
    params: DeliveryParams
    rows: DeliveryRows
    positions: frozenset[int]
    body: JoinedBody
    sent: Sequence[Cells]


class Piece(Struct, frozen=True):
    """The rows of the tables for one row of a part, or for a smaller part. Each delivery comes with the row of the
    delivery that it is made of.
    """

    message: Cells
    keys: BusinessKeys
    deliveries: Sequence[tuple[int, Cells]]
    sent: Sequence[Cells]
    bodies: Sequence[Row]
    count: int
    span: int


class StoredPart:
    """A part of many rows as it is in the store. Its constructor raises BodyDamaged and OSError."""

    def __init__(self, db: sqlite3.Connection, message: int) -> None:
        [self.cells] = read_cells(db, "message", "id", message)
        rows = read_part_rows(self.cells["trace"])
        if rows is None:
            raise BodyDamaged(f"the list of the rows in message {self.cells['uid']} is damaged")
        self._rows = rows
        self._decisions = unpack_values(self.cells["trace"])
        del self._decisions["rows"]
        self._carries = divide_carries(self._decisions.pop("carries", ()))
        _, count, _, _ = self._decisions["part"]
        self._places = rows.places(count, bool(self.cells["last"]))
        self.indexes = [index for index, _, _, _ in self._places]
        self.keys = unpack_keys(self.cells["keys"])
        self.body = JoinedBody.read(db, self.cells["body"], rows.layout)
        self.deliveries = [_read_delivery(db, cells) for cells in read_cells(db, "delivery", "message", message)]

    def cut(self, run: range, numbers: RowNumbers) -> Piece:
        """Returns the piece with the rows at these positions. `numbers` gives out the numbers of its bodies."""
        offset = self.indexes[run[0]] - self.indexes[0]
        uid = NumberedUids.after(self.cells["uid"], offset)
        bodies = _NewBodies(run, numbers)
        body, layout = bodies.add(self.body)
        keys = keys_of_rows(self.keys, self._rows, run)
        _, _, is_last, _ = self._places[run[-1]]
        message = {
            **self.cells,
            "id": self.cells["id"] + offset,
            "uid": uid,
            "part": self.indexes[run[0]],
            "last": int(is_last),
            "body": body,
            "keys": pack(keys) if keys else None,
            "trace": self._cut_trace(run, layout),
        }
        own = [item for item in self.deliveries if run[0] in item.positions]
        deliveries = [self._cut_delivery(item, run, bodies) for item in own]
        sent = [
            _cut_sent(record, cells, uid) for item, cells in zip(own, deliveries, strict=True) for record in item.sent
        ]
        return Piece(
            message=message,
            keys=keys,
            deliveries=[(item.cells["id"], cells) for item, cells in zip(own, deliveries, strict=True)],
            sent=sent,
            bodies=bodies.rows,
            count=len(run),
            span=self.indexes[run[-1]] - self.indexes[run[0]],
        )

    def _cut_trace(self, run: range, layout: Layout) -> bytes:
        decisions = {**self._decisions, "part": self._places[run[0]]}
        if self._carries:
            decisions["carry"] = self._carries[run[0]]
            if carries := join_carries(self._carries[run.start : run.stop]):
                decisions["carries"] = carries
        if len(run) > 1:
            lines = to_steps([line or 0 for _, _, _, line in self._places[run.start : run.stop]])
            decisions["rows"] = PartRows(to_steps(self.indexes[run.start : run.stop]), lines, layout, self._rows.keys)
        return pack(decisions)

    def _cut_delivery(self, item: PartDelivery, run: range, bodies: _NewBodies) -> Cells:
        """Returns the delivery of these rows. Like each part it has the position of its last row in a line."""
        cells = item.cells
        offset = self.indexes[run[0]] - self.indexes[0]
        body, layout = bodies.add(item.body)
        keys = item.rows.order_keys[run.start : run.stop]
        notes = item.rows.notes[run.start : run.stop]
        values: Mapping[str, str] = {name: text for name, text in item.params.values.items() if name != ROWS_KEY}
        if len(run) > 1:
            steps = to_steps(self.indexes[run.start : run.stop])
            values = replace(item.rows, index_steps=steps, layout=layout, order_keys=keys, notes=notes).added_to(values)
        params = replace(item.params, values=values)
        rows_behind = self.indexes[-1] - self.indexes[run[-1]]
        is_single = len(run) == 1
        return {
            **cells,
            "id": cells["id"] + offset * item.rows.stride,
            "message": self.cells["id"] + offset,
            "due": cells["due"] if cells["line"] is None else None,
            "order_key": keys[0] if keys and is_single and cells["order_key"] else cells["order_key"],
            "seq": cells["seq"] and cells["seq"] - rows_behind,
            "body": body,
            "edited": None,
            "size": layout.row_bytes,
            "params": None if params == DeliveryParams() else pack(params),
            "note": notes[0] if notes and is_single else cells["note"],
        }


class _NewBodies:
    """Makes the bodies of one piece. Equal bodies are stored once."""

    def __init__(self, run: range, numbers: RowNumbers) -> None:
        self._run = slice(run.start, run.stop)
        self._numbers = numbers
        self._ids: dict[tuple[int | None, bytes], int] = {}
        self.rows: list[Row] = []

    def add(self, body: JoinedBody) -> tuple[int | None, Layout]:
        """Returns the number and the layout of the piece's share of a body. A pruned body keeps its number."""
        if body.rows is None:
            return body.id, replace(body.layout, sizes=body.layout.sizes[self._run])
        own = body.rows[self._run]
        data, layout = join_bodies(own) if len(own) > 1 else (own[0], Layout(False, 0, [len(own[0])], 0))
        if (body.id, data) not in self._ids:
            self._ids[body.id, data] = self._numbers.next_body()
            self.rows.append((self._ids[body.id, data], None, len(data), body.media, data, None))
        return self._ids[body.id, data], layout


def keys_of_rows(keys: BusinessKeys, rows: PartRows, run: range) -> BusinessKeys:
    """Returns the business keys of the rows at these positions of a part. It has equally many values for each row."""
    own: dict[str, str | list[str]] = {}
    for name in filter(keys.__contains__, rows.keys):
        width = len(keys[name]) // len(rows.index_steps)
        values = keys[name][run.start * width : run.stop * width]
        own[name] = values[0] if len(values) == 1 else values
    return own


def find_last_with_key(db: sqlite3.Connection, message: int, name: str, value: str) -> int | None:
    """Returns the index of the last row of a part that has this business key. None for any other message."""
    for trace, keys in db.execute(_KEYS_OF_PART, (message,)).fetchall():
        rows = read_part_rows(trace)
        values = unpack_keys(keys).get(name, ())
        if rows is not None and name in rows.keys and value in values:
            width = len(values) // len(rows.index_steps)
            position = max(at for at, own in enumerate(values) if own == value) // width
            return sum(rows.index_steps[: position + 1])
    return None


def _read_delivery(db: sqlite3.Connection, cells: Cells) -> PartDelivery:
    params = read_params(cells["params"])
    rows = DeliveryRows.of(params.values)
    if rows is None or rows.layout is None:
        raise BodyDamaged(f"the list of the rows in delivery {cells['id']} is damaged")
    return PartDelivery(
        cells=cells,
        params=params,
        rows=rows,
        positions=frozenset(rows.sent_positions()),
        body=JoinedBody.read(db, cells["edited"] or cells["body"], rows.layout),
        sent=read_cells(db, "sent", "delivery", cells["id"]),
    )


def _cut_sent(sent: Cells, delivery: Cells, uid: str) -> Cells:
    record = record_of_row(sent["record"], uid, delivery["size"])
    return {**sent, "delivery": delivery["id"], "body": delivery["body"], "record": record}


def record_of_row(packed: bytes, uid: str, size: int) -> bytes:
    """Converts the `SentRecord` of one row of a part into that of the row with this uid and size.

    The rows differ only in the headers that have their IDs.
    """
    record = _decode_sent(packed)
    of_any_row = re.compile(uid[:24] + "[0-9a-f]{12}")
    headers = {name: of_any_row.sub(uid, text) for name, text in record.headers.items()}
    return pack(replace(record, headers=headers, size=None if record.size is None else size))
