"""Names the cause of a group of held items without its payload, for alerts and digests."""

import sqlite3
from typing import Final, TypedDict

from esb.admin.store.message_queries import find_delivery
from esb.config.contracts.waivers import broken_rules
from esb.engine.store.journeys import read_attempts
from esb.engine.store.outbox.file_names import received_name
from esb.engine.store.outbox.rows import marking_damage, unpack_values
from esb.engine.store.sqlite import body_table
from esb.engine.store.sqlite.selects import Columns
from esb.engine.store.sqlite.uid_index import ROW_OF_UID
from esb.engine.store.staged import inherited
from esb.engine.store.staged.replies import UID_LENGTH
from esb.message.masking import Mask
from esb.redaction import one_line

MAX_CAUSES: Final = 50
"""Causes that one notification or digest names."""
MAX_NAME_CHARS: Final = 200

_MESSAGE: Final = Columns(f"m.trace, m.cause, {inherited.SOURCE} AS packed_source, {body_table.content()}")
_WITH_ROOT: Final = f"""SELECT {_MESSAGE} FROM message own CROSS JOIN message m ON m.id IN (own.id, own.root)
LEFT JOIN body b ON b.id = m.body WHERE own.id = {ROW_OF_UID}
ORDER BY m.id = own.id DESC"""


class CauseNames(TypedDict):
    """The file, field, error code and rule that name the cause of a held item. Each is "" where the item has none.
    `rule` is the name under which the error is waived.
    """

    file: str
    field: str
    code: str
    rule: str


def name_cause(db: sqlite3.Connection, item: str, mask: Mask) -> CauseNames:
    """Returns the masked file, field, code and rule for the held message or delivery with this ID."""
    messages = [*map(_MESSAGE.read, marking_damage(db.execute(_WITH_ROOT, (item[:UID_LENGTH],))).fetchall())]
    if not messages:
        return {"file": "", "field": "", "code": "", "rule": ""}
    log = unpack_values(messages[0].trace)
    errors = [(error["code"], error.get("place", "")) for error in log.get("errors", ())]
    if (delivery := find_delivery(db, item)) is not None:
        errors = [(attempt.code, attempt.place) for attempt in reversed(read_attempts(db, delivery))]
    code, field = errors[0] if errors else (messages[0].cause, "")
    file = next(filter(None, (received_name(unpack_values(one.packed_source)) for one in messages)), "")
    # A file may be named after a hidden value of its content, and a large body is not searched for those.
    file = "" if mask.has_fields and messages[0].data is None else file
    mask = mask.with_values_of(*(one.data for one in messages))
    names = (file, field, next(iter(broken_rules(log)), ""))
    file, field, rule = (one_line(mask.values(name), MAX_NAME_CHARS) for name in names)
    return {"file": file, "field": field, "code": code, "rule": rule}
