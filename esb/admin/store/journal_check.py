"""Verifies the journal's chain, in steps that each read one moment of the store. Never writes."""

import sqlite3
from collections.abc import Mapping, Sequence
from typing import Final, Literal

from msgspec import Struct

from esb.engine.store import journal_chain as chain
from esb.engine.store.journal_chain import Link, Record
from esb.engine.store.journal_gaps import MIN_AGE_S, JournalGap, are_recorded, read_gaps
from esb.engine.store.reader import as_of_one_moment
from esb.errors import StoreError

STEP_RECORDS: Final = 20_000
"""A reader that stays would keep the WAL from shrinking."""
_CLOCK_TOLERANCE_S: Final = 86400.0

FaultKind = Literal["changed", "removed", "inserted", "cut", "rewritten", "unproven"]


class ChainFault(Struct, frozen=True):
    """The first place where the chain is broken."""

    number: int
    kind: FaultKind
    text: str


class VerifiedChain(Struct):
    """The progress of verifying the audit log's hash chain: up to `link`, which is in `row`.

    `expired` counts the records that retention has removed. `passed_saved` says that a record had the hash that an
    earlier verification has saved.
    """

    link: Link = Link()
    row: int = -(1 << 63)
    records: int = 0
    expired: int = 0
    redacted: list[int] = []
    passed_saved: bool = False
    fault: ChainFault | None = None
    is_done: bool = False


class _Broken(Exception):
    """Ends a verification at the first fault in the hash chain of the audit log."""

    def __init__(self, number: int, kind: FaultKind, text: str) -> None:
        self.fault = ChainFault(number, kind, text)


def verify_step(db: sqlite3.Connection, progress: VerifiedChain, saved: Link | None, now: float) -> None:
    """Verifies the next records of the audit log's hash chain, and advances `progress`. `saved` is the last link of an
    earlier verification.
    """
    try:
        with as_of_one_moment(db):
            if not chain.is_chained(db):
                text = "the audit log has no chain: the store is of an earlier release. Start esb once"
                raise _Broken(0, "unproven", text)
            _Step(db, progress, saved, now).run()
    except _Broken as broken:
        progress.fault = broken.fault
        progress.is_done = True


class _Step:
    """Verifies the next records of the chain, and raises `_Broken` at the first fault."""

    def __init__(self, db: sqlite3.Connection, progress: VerifiedChain, saved: Link | None, now: float) -> None:
        self._db = db
        self._progress = progress
        self._saved = saved
        self._now = now
        self._gaps: Sequence[JournalGap] = read_gaps(db)
        self._gap_at: Mapping[int, JournalGap] = {gap.first: gap for gap in self._gaps}

    def run(self) -> None:
        progress = self._progress
        for gap in self._gaps:  # retention may have run since the last step
            if gap.first <= progress.link.number < gap.last:
                self._pass_gap(gap)
        limit = STEP_RECORDS
        records = self._read_after(progress.row, limit)
        while records is None and limit > 1:
            limit //= 2
            records = self._read_after(progress.row, limit)
        if records is None:
            self._pass_gaps()
            raise _Broken(progress.link.number + 1, "changed", f"record {progress.link.number + 1} was changed")
        for record in records:
            self._pass_gaps()
            self._pass_record(record)
        if len(records) < limit:
            self._check_end()
            progress.is_done = True

    def _read_after(self, row: int, limit: int) -> list[Record] | None:
        """Reads the next records. None when one of the records cannot be decrypted, or is no UTF-8."""
        try:
            return list(chain.read_records(self._db, "rowid > ?", row, limit=limit))
        except StoreError:
            return None
        except sqlite3.OperationalError as error:
            if hasattr(error, "sqlite_errorcode"):
                raise
            return None

    def _pass_gaps(self) -> None:
        while (gap := self._gap_at.get(self._progress.link.number + 1)) is not None:
            link = self._progress.link
            if gap.before != link.hash:
                raise _Broken(link.number, "changed", f"record {link.number} was changed")
            self._pass_gap(gap)

    def _pass_gap(self, gap: JournalGap) -> None:
        if gap.last < gap.first or gap.at > self._now - MIN_AGE_S + _CLOCK_TOLERANCE_S:
            raise _Broken(gap.first, "removed", f"{_were_removed(gap.first, gap.last)}: too early for retention")
        self._progress.expired += gap.last - self._progress.link.number
        self._advance(gap.link)

    def _pass_record(self, record: Record) -> None:
        progress = self._progress
        wanted = self._progress.link.number + 1
        if not record.follows(progress.link):
            raise self._explain(record, wanted)
        if record.present_digest != record.digest:
            if not chain.has_right_details(self._db, record):
                raise _Broken(wanted, "changed", f"record {wanted} was changed")
            progress.redacted.append(wanted)
        progress.row = record.row
        progress.records += 1
        self._advance(record.link)

    def _explain(self, record: Record, wanted: int) -> _Broken:
        """The fault of a record that does not follow the one before it."""
        own_hash = chain.next_link(self._progress.link, record.at, record.actor, record.what, record.digest).hash
        if record.number == wanted and wanted > 1 and own_hash != record.hash and self._is_followed(record):
            return _Broken(wanted, "changed", f"record {wanted} was changed, or record {wanted - 1} with its hash")
        if record.number == wanted or own_hash == record.hash:
            return _Broken(wanted, "changed", f"record {wanted} was changed")
        if record.number < wanted:
            return _Broken(wanted, "inserted", f"a record was inserted after record {wanted - 1}")
        return _Broken(wanted, "removed", _were_removed(wanted, record.number - 1))

    def _is_followed(self, record: Record) -> bool:
        """Whether the next record of the audit log, if there is one, continues the hash chain from this record."""
        return all(item.follows(record.link) for item in self._read_after(record.row, 1) or ())

    def _advance(self, link: Link) -> None:
        self._progress.link = link
        if self._saved is not None and self._saved.number == link.number:
            if self._saved != link:
                text = f"record {link.number} differs from the signed head: the chain was rewritten there or earlier"
                raise _Broken(link.number, "rewritten", text)
            self._progress.passed_saved = True

    def _check_end(self) -> None:
        link = self._progress.link
        head = chain.read_head(self._db)
        if (last := max(head.number, 0 if self._saved is None else self._saved.number)) > link.number:
            raise _Broken(link.number + 1, "cut", f"the end is cut off: {_were_removed(link.number + 1, last)}")
        if head.number < link.number:
            raise _Broken(head.number + 1, "inserted", f"a record was inserted after record {head.number}")
        if head != link:
            raise _Broken(link.number, "changed", f"record {link.number} was changed")
        if not are_recorded(self._db, self._gaps):
            first = self._gaps[0].first if self._gaps else 1
            raise _Broken(first, "removed", f"from record {first} on, the gaps are not those that retention has left")
        if self._saved is not None and self._saved.number and not self._progress.passed_saved:
            text = f"record {self._saved.number} of the signed head is gone. Use a head newer than the retention"
            raise _Broken(self._saved.number, "unproven", text)


def _were_removed(first: int, last: int) -> str:
    return f"record {first} was removed" if first == last else f"records {first} to {last} were removed"
