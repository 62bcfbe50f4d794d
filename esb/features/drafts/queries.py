"""The SQL for drafts, which are changes that are not applied yet. Each write names the revision it expects."""

import sqlite3
from typing import Literal

from msgspec import Struct

from esb.engine.store.outbox.transaction import Transaction

DraftKind = Literal["table", "config", "applied", "edits"]
"""The kind "applied" is what remains of the applied drafts of a file. "edits" is the copy of a table's open edits."""


class DraftRow(Struct, frozen=True):
    """A row of the store's table `draft` without its content, which may be large.

    `about` is the draft's metadata, encoded by the module that owns the `kind`.
    """

    id: str
    kind: DraftKind
    revision: int
    about: bytes


def read_drafts(db: sqlite3.Connection, kind: DraftKind) -> list[DraftRow]:
    """The drafts of one kind, the oldest first."""
    rows = db.execute("SELECT id, kind, revision, about FROM draft WHERE kind = ? ORDER BY rowid", (kind,))
    return [DraftRow(*row) for row in rows]


def read_draft(db: sqlite3.Connection, kind: DraftKind, id: str) -> tuple[DraftRow, bytes] | None:
    """Returns the row and the content of a draft, or None if there is no such draft."""
    row = db.execute("SELECT revision, about, content FROM draft WHERE kind = ? AND id = ?", (kind, id)).fetchone()
    if row is None:
        return None
    revision, about, content = row
    return DraftRow(id, kind, revision, about), content


def save_draft(transaction: Transaction, draft: DraftRow, content: bytes | None = None) -> bool:
    """Saves a draft if its revision is 1 or follows the stored one, and returns whether it did. Without `content` the
    stored one stays."""
    values = draft.id, draft.kind, draft.revision, draft.about, content
    if draft.revision == 1:
        statement = "INSERT OR IGNORE INTO draft VALUES (?1, ?2, ?3, ?4, coalesce(?5, x''))"
    else:
        statement = """UPDATE draft SET revision = ?3, about = ?4, content = coalesce(?5, content)
            WHERE id = ?1 AND kind = ?2 AND revision = ?3 - 1"""
    return transaction.db.execute(statement, values).rowcount == 1


def delete_draft(transaction: Transaction, id: str, revision: int) -> bool:
    """Deletes a draft if it has this revision, and returns whether it did."""
    return transaction.db.execute("DELETE FROM draft WHERE id = ? AND revision = ?", (id, revision)).rowcount == 1


def put_record(transaction: Transaction, row: DraftRow, content: bytes | None = None) -> None:
    """Saves or replaces a row of the table `draft` that is not versioned: its revision is always 1."""
    delete_draft(transaction, row.id, row.revision)
    save_draft(transaction, row, content)
