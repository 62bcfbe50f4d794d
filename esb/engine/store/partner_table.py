"""All SQL on the tables `partner` and `partner_name`: the evidence of the good documents of each partner."""

import sqlite3
from collections.abc import Mapping

from esb.engine.store.outbox.transaction import Transaction
from esb.groups import group_pairs
from esb.message.trees.expected_documents import Evidence


def read_evidence(db: sqlite3.Connection) -> dict[str, Evidence]:
    """Returns what the good documents of each partner have shown of their structure, by the partner's key, the oldest
    first.
    """
    names = group_pairs(db.execute("SELECT partner, digest FROM partner_name"))
    rows = db.execute("SELECT key, kind, has_list FROM partner ORDER BY id")
    return {key: Evidence(kind, frozenset(names.get(key, ())) if has_list else None) for key, kind, has_list in rows}


def save_evidence(changes: Mapping[str, Evidence | None], transaction: Transaction) -> None:
    """Replaces the record of what the good documents of these partners have looked like. None deletes it."""
    db = transaction.db
    for key, evidence in changes.items():
        db.execute("DELETE FROM partner WHERE key = ?", (key,))
        db.execute("DELETE FROM partner_name WHERE partner = ?", (key,))
        if evidence is not None:
            has_list = evidence.names is not None
            db.execute("INSERT INTO partner (key, kind, has_list) VALUES (?, ?, ?)", (key, evidence.kind, has_list))
            names = [(key, digest) for digest in evidence.names or ()]
            db.executemany("INSERT INTO partner_name (partner, digest) VALUES (?, ?)", names)
