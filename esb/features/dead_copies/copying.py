"""Makes a message of a dead letter, in the transaction of its outcome. So no crash loses or repeats the copy."""

from __future__ import annotations

from msgspec.structs import replace

from esb.engine.running_config import RunningConfig
from esb.engine.store.outbox.facts import PLAN_AGAIN
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import NewBody, NewMessage, Settlement, StoredDelivery
from esb.engine.store.sqlite import body_table
from esb.engine.store.sqlite.body_files import BodyFiles
from esb.engine.store.staged.responses import add_successor
from esb.errors import StoreError, StoreFull
from esb.message.ids import new_uid
from esb.message.message import HOPS_HEADER, PROBE_HEADER, hops_of


def copy_dead_letter(running: RunningConfig, files: BodyFiles, transaction: Transaction, item: Settlement) -> None:
    """The request of a step is not copied: its message is held, and asks again when it is released."""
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
        new = replace(new, body=replace(_copy_body(files, transaction, row), media=row.media))
    except StoreFull:
        raise
    except StoreError as error:
        new = new.ended("quarantined", f"the dead letter {row.id} cannot be copied: {error}")
    add_successor(transaction, row, new)


def _copy_body(files: BodyFiles, transaction: Transaction, row: StoredDelivery) -> NewBody:
    """The copy has a body of its own, because the dead letter may be deleted first."""
    found = (row.content, None) if row.content is not None else body_table.locate(transaction.db, row.body_id)
    if found is None:
        raise StoreError("its body is deleted")
    data, file = found
    return NewBody(data=data, size=len(data)) if data is not None else files.copy(str(file))
