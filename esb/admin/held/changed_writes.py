"""Says how a write that has gone out differs from the request that a release would send in its place."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable
from typing import Final

from esb.engine.staged.repeated_requests import WriteChanged
from esb.engine.store.outbox.facts import IS_REQUEST
from esb.engine.store.outbox.transaction import read_deliveries
from esb.engine.store.records import StoredDelivery
from esb.message.bodies.diff import TreeReader, describe_changes
from esb.message.delivery_marks import planned_values
from esb.message.masking import Mask

_REQUESTS: Final = f"SELECT id FROM delivery WHERE message = ? AND {IS_REQUEST}"


def read_sent_requests(db: sqlite3.Connection, message: int) -> list[StoredDelivery]:
    """Reads the requests that the steps of a message have made in all its runs, with their bodies."""
    return read_deliveries(db, [row for (row,) in db.execute(_REQUESTS, (message,))])


def describe_difference(
    change: WriteChanged, sent: Iterable[StoredDelivery], received: bytes, read: TreeReader, mask: Mask
) -> list[str]:
    """Compares a write that has gone out with the request that would replace it, and returns one line for each
    difference. `received` is the body of the message, for a request that has no body of its own.
    """
    earlier = change.earlier
    new = change.delivery
    old = next((item for item in sent if (item.target, item.nr) == (earlier.target, earlier.nr)), None)
    lines = [] if earlier.about else ["its undo has failed"]
    if new.target != earlier.target:
        lines.append(f"it goes to {new.target} now")
    elif old is not None and planned_values(old.values) != planned_values(new.values):
        lines.append("another address, or other values of its placeholders")
    after = received if new.body is None else new.body.data
    if old is None or old.content is None or after is None:
        lines.append("the body is not compared: it is too large, or deleted")
    elif old.content != after:
        lines += describe_changes(old.content, after, (old.media, new.media), read, mask)
    return lines
