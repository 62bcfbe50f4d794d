"""The request of a delivery and the response of its target, redacted for display."""

from __future__ import annotations

from typing import NotRequired, TypedDict

from esb.admin.access.redactor import Redactor
from esb.admin.serializers import BodyJson, format_time, with_whole_size
from esb.admin.store_access import StoreAccess
from esb.engine.delivery.sent_record import MAX_ANSWER_BYTES
from esb.engine.store.journeys import DeliveryRow
from esb.engine.store.outbox.sent_records import StoredSent
from esb.engine.store.records import SentRecord
from esb.engine.store.sqlite import body_table


class SentJson(TypedDict):
    at: str
    address: str
    headers: dict[str, str]
    size: int | None
    body: BodyJson | None
    batch: str
    status: int | None
    answer: BodyJson | None


class SentFields(TypedDict):
    sent: SentJson | None
    note: NotRequired[str]


async def describe_sent(
    access: StoreAccess, row: DeliveryRow, sent: StoredSent | None, redactor: Redactor, cut: int | None
) -> SentFields:
    """The fields `sent` and `note` of a delivery. `redactor` knows the hidden values of the message as it came in.
    Body and answer are cut after `cut` characters."""
    if sent is None:
        return {"sent": None}
    record = sent.record
    place = None if record.size is None else await access.query(body_table.locate, sent.body_id)
    body = None if place is None else await access.read_shown(*place, cut)
    redactor = redactor.with_body(body).with_placeholders(record.values)
    view: SentJson = {
        "at": format_time(record.at),
        "address": redactor.redact_text(record.address),
        "headers": redactor.redact_fields(record.headers),
        "size": record.size,
        "body": with_whole_size(await redactor.redact_output(body, record.media, cut), record.size or 0),
        "batch": record.batch,
        "status": record.status,
        "answer": _redact_answer(record, redactor, cut),
    }
    return {"sent": view, "note": redactor.redact_note(row.note)} if row.state == "delivered" else {"sent": view}


def _redact_answer(record: SentRecord, redactor: Redactor, cut: int | None) -> BodyJson | None:
    if not record.answer:
        return None
    text = redactor.redact_note(record.answer.decode("utf-8", "backslashreplace"))
    is_cut = record.answer_size > MAX_ANSWER_BYTES or text[:cut] != text
    view: BodyJson = {"text": text[:cut], "size": record.answer_size}
    return {**view, "cut": True} if is_cut else view
