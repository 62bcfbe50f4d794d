"""Gives a released delivery the response for which it was parked, so that its target judges that before it sends.

The response travels in the delivery's values, because another node may deliver it. It is added when the row is
read, so the store keeps it only in `sent`.
"""

import sqlite3
from collections.abc import Mapping
from typing import Final

import msgspec

from esb.engine.store.outbox.rows import marking_damage
from esb.engine.store.records import MAX_ANSWER_BYTES, MAX_UNEXPECTED_BYTES, SentRecord
from esb.message.delivery_marks import PARKED_RESPONSE_KEY, SENT_DIGEST_KEY

UNEXPECTED_RESPONSE: Final = "D543"
_RECORD: Final = """SELECT record FROM sent WHERE delivery = :row
AND :code = (SELECT code FROM attempt WHERE delivery = :row ORDER BY n DESC LIMIT 1)"""


def with_parked_response(db: sqlite3.Connection, row: int, values: Mapping[str, str]) -> Mapping[str, str]:
    """Returns the values of a released delivery, with its last response if that was an unexpected document.

    The response says nothing about content that was changed since.
    """
    record = None if SENT_DIGEST_KEY in values else _read_record(db, row)
    if record is None or not record.answer or _is_cut(record):
        return values
    return {**values, PARKED_RESPONSE_KEY: f"{record.status} {record.answer.decode('latin-1')}"}


def read_parked_response(values: Mapping[str, str]) -> tuple[int, bytes]:
    """Returns the status and the body that `with_parked_response` has added."""
    status, _, body = values[PARKED_RESPONSE_KEY].partition(" ")
    return int(status), body.encode("latin-1")


def _read_record(db: sqlite3.Connection, row: int) -> SentRecord | None:
    """Reads the record of a delivery's last attempt, if that got an unexpected document and the record is intact."""
    found = marking_damage(db.execute(_RECORD, {"row": row, "code": UNEXPECTED_RESPONSE}), instead=b"").fetchone()
    if found is None:
        return None
    (packed,) = found
    return decode_record(packed)


def _is_cut(record: SentRecord) -> bool:
    """Whether the record lacks the end of its response. A shorter one may only have lost its secrets."""
    return record.answer_size > len(record.answer) and len(record.answer) in (MAX_ANSWER_BYTES, MAX_UNEXPECTED_BYTES)


def decode_record(packed: bytes) -> SentRecord | None:
    """Decodes the record of an attempt. Returns None if it is damaged."""
    try:
        return msgspec.msgpack.decode(packed, type=SentRecord)
    except msgspec.DecodeError:
        return None
