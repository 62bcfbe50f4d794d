"""Makes a message of a dead letter, in the transaction of its outcome. So no crash loses or repeats the copy."""

import sqlite3
from typing import Final

from msgspec.structs import replace

from esb.config.sections.part_keys import steps_before_split
from esb.config.specs.routes import RouteSpec
from esb.engine.running_config import RunningConfig
from esb.engine.store.outbox.facts import PLAN_AGAIN
from esb.engine.store.outbox.rows import unpack_texts, unpack_values
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import NewBody, NewMessage, Settlement, StoredDelivery
from esb.engine.store.sqlite import body_table
from esb.engine.store.sqlite.body_files import BodyFiles
from esb.engine.store.sqlite.selects import Columns
from esb.engine.store.staged import inherited
from esb.engine.store.staged.responses import add_successor
from esb.errors import StoreError, StoreFull
from esb.message.ids import new_uid
from esb.message.message import HOPS_HEADER, PROBE_HEADER, hops_of

_ORIGINAL: Final = Columns(f"m.body, b.media, m.trace, {inherited.HEADERS} AS headers, {inherited.SOURCE} AS source")
_READ_ORIGINAL: Final = f"SELECT {_ORIGINAL} FROM message m LEFT JOIN body b ON b.id = m.body WHERE m.id = ?"


def copy_dead_letter(running: RunningConfig, files: BodyFiles, transaction: Transaction, item: Settlement) -> None:
    """Stores a copy of a dead letter as a new message for the `dead_letters` of its target.

    The request of a step is not copied: its message is held, and asks again when it is released.
    """
    row = item.delivery
    target = running.config.targets.get(row.target)
    if target is None or target.dead_letters is None or row.is_request or PROBE_HEADER in row.headers:
        return
    new = NewMessage(
        uid=new_uid(transaction.now),
        made="route",
        route=target.dead_letters,
        accepted_at=transaction.now,
        body=NewBody(data=b""),
        headers={**row.headers, HOPS_HEADER: str(hops_of(row.headers) + 1)},
        source={"target": row.target, "delivery": row.id, "route": row.route, "reason": item.reason},
        stage=PLAN_AGAIN,
    )
    try:
        if target.copies_original:
            copy = _copy_original(new, files, transaction.db, row, running.config.routes.get(row.route))
        else:
            copy = _with_sent(new, files, transaction.db, row)
    except StoreFull:
        raise
    except StoreError as error:
        copy = new.ended("quarantined", f"the dead letter {row.id} cannot be copied: {error}")
    add_successor(transaction, row, copy)


def _with_sent(new: NewMessage, files: BodyFiles, db: sqlite3.Connection, delivery: StoredDelivery) -> NewMessage:
    """Gives the copy of a dead letter the body that the target has refused."""
    data, file = (delivery.content, None) if delivery.content is not None else _locate(db, delivery.body_id)
    return replace(new, body=_copy_body(files, data, file, delivery.media))


def _copy_original(
    new: NewMessage, files: BodyFiles, db: sqlite3.Connection, delivery: StoredDelivery, route: RouteSpec | None
) -> NewMessage:
    """The copy with the body, the headers and the file name that the message had before its steps."""
    original = _ORIGINAL.read(db.execute(_READ_ORIGINAL, (delivery.message,)).fetchone())
    name = unpack_values(original.source).get("name")
    new = replace(
        new,
        headers={**unpack_texts(original.headers), HOPS_HEADER: new.headers[HOPS_HEADER]},
        source=new.source if name is None else {**new.source, "name": name},
    )
    is_json_part = delivery.made == "part" and _is_stored_as_json(original.trace, route)
    media = "application/json" if is_json_part else original.media
    data, file = _locate(db, original.body)
    return replace(new, body=_copy_body(files, data, file, media))


def _is_stored_as_json(trace: bytes | None, route: RouteSpec | None) -> bool:
    """Whether the stored body of a part is JSON, whatever its media type says.

    A part of a tree or of a workbook has no bytes of its own, but it keeps the media type of its whole.
    """
    steps = [] if route is None else steps_before_split(route)
    return bool(unpack_values(trace).get("raw_json")) or any("packed" in step.codec_traits for step in steps)


def _locate(db: sqlite3.Connection, body: int) -> tuple[bytes | None, str | None]:
    found = body_table.locate(db, body)
    if found is None:
        raise StoreError("its body is deleted")
    return found


def _copy_body(files: BodyFiles, data: bytes | None, file: str | None, media: str) -> NewBody:
    """Duplicates a body for the copy of a dead letter, because the dead letter may be deleted first."""
    body = NewBody(data=data, size=len(data)) if data is not None else files.copy(str(file))
    return replace(body, media=media)
