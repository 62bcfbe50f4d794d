"""The stored record of each trial, and of the messages in it that the running configuration would send differently.

An apply starts a trial again, often with another hash, so one canary may have several periods.
"""

import sqlite3
from collections.abc import Iterable, Mapping
from typing import Final, Literal

import msgspec
from msgspec import Struct

from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.sqlite import cursor_table

_PERIODS: Final = "canary periods"
_FINDINGS: Final = "canary findings"

FindingKind = Literal["missing", "different", "wrong", "left_out", "unfinished"]
"""`left_out` is a message that cannot be compared or repaired. An `unfinished` one can be compared later."""
Difference = tuple[FindingKind, str]
"""A kind of finding, with its target or ""."""


class TrialPeriod(Struct, frozen=True, kw_only=True):
    """The time in which the configuration with the hash `tried` was on trial. Its messages come after the `row`.

    It `is_owed` once it was undone, or no further trial has continued it.
    """

    tried: str
    row: int
    since: float
    until: float
    is_owed: bool

    @property
    def name(self) -> str:
        return f"{self.tried} {self.row}"


class Findings(Struct):
    """The rows of a period's messages that have each difference. Its messages are compared up to the row `after`."""

    after: int
    rows: dict[Difference, set[int]] = {}

    def list_rows(self) -> list[int]:
        return sorted({row for rows in self.rows.values() for row in rows})

    def of_message(self, row: int) -> set[Difference]:
        return {difference for difference, rows in self.rows.items() if row in rows}

    def replace(self, row: int, differences: Iterable[Difference]) -> None:
        """Notes the present differences of one message."""
        for rows in self.rows.values():
            rows.discard(row)
        for difference in differences:
            self.rows.setdefault(difference, set()).add(row)


def save_period(transaction: Transaction, period: TrialPeriod) -> None:
    cursor_table.save(transaction.db, _PERIODS, period.name, msgspec.msgpack.encode(period))


def read_periods(db: sqlite3.Connection) -> list[TrialPeriod]:
    """The periods that are not settled, the oldest first."""
    found = [msgspec.msgpack.decode(data, type=TrialPeriod) for data in cursor_table.read_all(db, _PERIODS).values()]
    return sorted(found, key=lambda period: (period.row, period.since))


def save_findings(transaction: Transaction, period: TrialPeriod, packed: bytes) -> None:
    cursor_table.save(transaction.db, _FINDINGS, period.name, packed)


def read_findings(db: sqlite3.Connection, period: TrialPeriod) -> Findings:
    """The saved findings of a period, which outlast the pruning of its messages."""
    data = cursor_table.read(db, _FINDINGS, period.name)
    return Findings(period.row) if data is None else msgspec.msgpack.decode(data, type=Findings)


def delete_period(transaction: Transaction, period: TrialPeriod) -> None:
    cursor_table.delete(transaction.db, _PERIODS, period.name)
    cursor_table.delete(transaction.db, _FINDINGS, period.name)


def count_messages(findings: Iterable[Findings]) -> Mapping[Difference, int]:
    """Adds up the messages with each difference. Unfinished messages have none yet."""
    counts: dict[Difference, int] = {}
    for one in findings:
        for difference, rows in one.rows.items():
            if rows and difference[0] != "unfinished":
                counts[difference] = counts.get(difference, 0) + len(rows)
    return counts
