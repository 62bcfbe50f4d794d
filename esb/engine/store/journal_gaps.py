"""The gaps that retention leaves in the journal's chain. A gap keeps the hashes at both of its ends, and a record of
the chain has the digest of all gaps."""

import logging
import sqlite3
from collections.abc import Iterable, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import astuple, replace

from esb.engine.store import journal_chain as chain
from esb.engine.store.journal_chain import IS_CHAIN_ACTION, REDACT_ACTION, RETENTION_ACTION, Link, Record
from esb.engine.store.outbox.transaction import Transaction

log = logging.getLogger("esb.store")

MIN_AGE_S: Final = 730 * 86400.0
"""Retention removes no younger record."""


class JournalGap(Struct, frozen=True):
    """A range of records, `first` to `last`, that retention has removed from the journal's hash chain.

    `before` is the hash before the first. The other fields give the hash of the last one, and so prove its time.
    """

    first: int
    last: int
    before: bytes
    before_last: bytes
    at: float
    actor: str
    what: str
    digest: bytes

    @property
    def link(self) -> Link:
        return chain.next_link(Link(self.last - 1, self.before_last), self.at, self.actor, self.what, self.digest)


def read_gaps(db: sqlite3.Connection) -> list[JournalGap]:
    """Returns all ranges of records that retention has removed from the journal, in order."""
    columns = ", ".join(JournalGap.__struct_fields__)
    return [JournalGap(*row) for row in db.execute(f"SELECT {columns} FROM action_gap ORDER BY 1")]


def are_recorded(db: sqlite3.Connection, gaps: Sequence[JournalGap]) -> bool:
    """Whether these gaps in the journal of actions are those that the last run of retention has recorded there."""
    condition = f"{IS_CHAIN_ACTION} AND what = ?"
    last = next(chain.read_records(db, condition, RETENTION_ACTION, limit=1, newest_first=True), None)
    return not gaps if last is None else last.why == _digest(gaps)


def remove_records(transaction: Transaction, records: Iterable[Record]) -> list[Record]:
    """Deletes old records from the journal, notes the gaps in a new record, and returns those that it deleted.

    A record that fails the verification stays as evidence. A redaction stays for as long as the record that it has
    changed.
    """
    db = transaction.db
    gaps = read_gaps(db)
    removed = list[Record]()
    if not are_recorded(db, gaps):
        log.error("old records of the audit log are not removed, because it was changed. Run esb audit verify")
        return []
    ends = {gap.last: gap.link for gap in gaps}
    for record in records:
        before = ends.get(record.number - 1) or _link_before(db, record)
        if record.follows(before) and chain.has_right_details(db, record) and not _is_needed(record, gaps):
            removed.append(record)
            content = (record.at, record.actor, record.what, record.digest)
            gaps.append(JournalGap(record.number, record.number, before.hash, before.hash, *content))
    if removed:
        gaps = _merge(gaps)
        db.executemany("DELETE FROM action WHERE rowid = ?", [(record.row,) for record in removed])
        db.execute("DELETE FROM action_gap")
        db.executemany("INSERT INTO action_gap VALUES (?, ?, ?, ?, ?, ?, ?, ?)", map(astuple, gaps))
        object = f"{len(removed)} of the records {removed[0].number} to {removed[-1].number}"
        chain.append_record(transaction, transaction.now, "bus", RETENTION_ACTION, object, _digest(gaps))
    return removed


def _is_needed(record: Record, gaps: Sequence[JournalGap]) -> bool:
    """Whether this is the record of a redaction, and the redacted record is still in the journal."""
    if record.what != REDACT_ACTION:
        return False
    number = record.object.removeprefix("record ")
    return not (number.isdecimal() and any(gap.first <= int(number) <= gap.last for gap in gaps))


def _link_before(db: sqlite3.Connection, record: Record) -> Link:
    query = "SELECT number, hash FROM action WHERE rowid < ? ORDER BY rowid DESC LIMIT 1"
    return Link(*db.execute(query, (record.row,)).fetchone() or ())


def _merge(gaps: Iterable[JournalGap]) -> list[JournalGap]:
    """Joins adjacent ranges of removed journal records, unless the hash chain is broken between them."""
    merged: list[JournalGap] = []
    for gap in sorted(gaps, key=lambda gap: gap.first):
        if merged and merged[-1].link == Link(gap.first - 1, gap.before):
            merged[-1] = replace(gap, first=merged[-1].first, before=merged[-1].before)
        else:
            merged.append(gap)
    return merged


def _digest(gaps: Sequence[JournalGap]) -> str:
    return chain.hash_fields(*(f"{gap.first} {gap.before.hex()} {gap.link.hash.hex()}" for gap in gaps)).hex()
