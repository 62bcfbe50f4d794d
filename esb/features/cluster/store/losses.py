"""The losses of forgotten nodes, as JSON by the id of the node. They stay when the bus leaves its group."""

import sqlite3
from collections.abc import Mapping
from typing import Final

from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.sqlite import cursor_table

_OWNER: Final = "lost nodes"


def save_losses(transaction: Transaction, losses: Mapping[str, str | None]) -> None:
    """Saves, as JSON, what was lost with each removed node. None deletes the record: the node is back."""
    for node, loss in losses.items():
        if loss is None:
            cursor_table.delete(transaction.db, _OWNER, node)
        else:
            cursor_table.save(transaction.db, _OWNER, node, loss.encode())


def read_saved_losses(db: sqlite3.Connection) -> dict[str, bytes]:
    """Reads what was lost with the store of each removed node, as JSON by the node's id."""
    return cursor_table.read_all(db, _OWNER)
