"""Gives each message its place in the order of arrival (its age), which decides which of two values for a record is
newer.
"""

import json
import sqlite3
import sys
from collections.abc import Callable, Sequence
from functools import cache
from typing import Final, NamedTuple

from esb.engine.store.outbox.rows import unpack_values
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.parts.registry import row_or_part
from esb.engine.store.sqlite.selects import select_value
from esb.engine.store.sqlite.uid_index import row_of
from esb.message.csv.joined_rows import ORIGINALS_KEY

_ANCESTOR: Final = """SELECT m.parent, iif(m.made = 'call', NULL, m.part), a.age FROM message m
LEFT JOIN inherited_age a ON a.uid = m.uid WHERE m.id = ?"""
"""A called message has the number of its request in `part`, but is no newer than its caller."""
_HAS_INHERITED: Final = "SELECT 1 FROM message JOIN inherited_age USING (uid) WHERE id = ?"
_STORED_MEMBERS: Final = f"SELECT DISTINCT {row_or_part('member.value')} FROM json_each(?) member"
_RENEW_EXPIRED: Final = """UPDATE inherited_age SET expires = ?
WHERE uid IN (SELECT uid FROM inherited_age WHERE expires < ? LIMIT ?) RETURNING uid"""
_DELETE_UNUSED: Final = f"DELETE FROM inherited_age AS a WHERE uid = ? AND {row_of('a.uid')} IS NULL"
_LIFETIME_S: Final = 86400.0
"""An age gets this time again as long as its message is stored."""

Age = tuple[int, ...]
"""The order in which values came in: a greater age is a newer value.

It is the row of the message that came in, then the numbers of the parts. The row of a delivery or of a part would not
do: a release makes new rows for old values. A row of a returned file comes right after the bad row that it corrects."""

_LATE_MARK: Final = (sys.maxsize,) * 3
"""Follows the first row in the age of a message that was read late: it comes after all that is made of that row."""


class LateArrival(NamedTuple):
    """Describes a message that its source has read late: the time at which it should have come in, and the row that it
    got.
    """

    as_of_us: int
    row: int

    @classmethod
    def of(cls, age: Age) -> LateArrival | None:
        """Decodes when a message should have come in from its `age`, its place in the order of arrival, if it or its
        ancestor was read late.

        Returns None for any other age.
        """
        return cls(*age[4:6]) if age[1:4] == _LATE_MARK and len(age) >= 6 else None

    @property
    def as_of(self) -> float:
        return self.as_of_us / 1e6

    def age_after(self, row: int) -> Age:
        """Returns the place in the order of arrival (the age) that sorts this late message right after the message in
        `row`.

        Late messages at one place are ordered by time.
        """
        return row, *_LATE_MARK, *self


def read_originals(db: sqlite3.Connection, row: int) -> list[int]:
    """Returns the rows of the bad parts that this message corrects, if it is a file of rejected rows that their sender
    has sent back. Any other message has none.
    """
    trace = select_value(db, "SELECT trace FROM message WHERE id = ?", (row,))
    return list(unpack_values(trace).get(ORIGINALS_KEY, ()))


def original_of(originals: Sequence[int], part: int) -> int | None:
    """Returns the row of the rejected part that is corrected by this part of a file which its sender has sent back.
    Extra parts get the last one.
    """
    return originals[min(part, len(originals)) - 1] if originals else None


def inherit_age(transaction: Transaction, uid: str, row: int) -> None:
    """Gives a new message the age of the one in this row: of the failed part that it corrects, or of its event. The age
    is a message's place in the order of arrival.
    """
    age_of = age_reader(transaction.db)
    save_age(transaction, uid, age_of(row))


def inherit_newest_age(transaction: Transaction, uid: str, members: Sequence[int]) -> None:
    """Gives an aggregated message the place of its newest member in the order of arrival (its age).

    A group of only corrected rows counts as the end of their file, because the rows of its earlier groups have no ages
    of their own.
    """
    members = [row for (row,) in transaction.db.execute(_STORED_MEMBERS, (json.dumps(members),))]
    age = max(map(age_reader(transaction.db), members))
    are_corrected = all(select_value(transaction.db, _HAS_INHERITED, (row,)) for row in members)
    save_age(transaction, uid, (age[0], sys.maxsize) if are_corrected else age)


def save_age(transaction: Transaction, uid: str, age: Age) -> None:
    """Stores a message's place in the order of arrival (its age), which then replaces its row number in deciding which
    of two values is newer.
    """
    cells = (uid, json.dumps(age), transaction.now + _LIFETIME_S)
    transaction.db.execute("INSERT OR REPLACE INTO inherited_age VALUES (?, ?, ?)", cells)


def delete_expired(transaction: Transaction, limit: int) -> int:
    """Prunes the saved places of messages in the order of arrival (their ages), up to `limit` expired records.

    It deletes those whose messages are gone, and renews the others. Returns how many it has handled.
    """
    uids = transaction.db.execute(_RENEW_EXPIRED, (transaction.now + _LIFETIME_S, transaction.now, limit)).fetchall()
    transaction.db.executemany(_DELETE_UNUSED, uids)
    return len(uids)


def age_reader(db: sqlite3.Connection) -> Callable[[int], Age]:
    """Returns a function that gives the age of a message by its row: its place in the order of arrival, which decides
    which of two values is newer.
    """

    @cache
    def read_whole(row: int) -> tuple[Age, Sequence[int]]:
        return age_of(row), read_originals(db, row)

    def age_of(row: int) -> Age:
        parent, part, inherited = db.execute(_ANCESTOR, (row,)).fetchone() or (None, None, None)
        if inherited:
            return tuple(json.loads(inherited))
        if parent is None:
            return (row,)
        if part is None:
            return age_of(parent)
        age, originals = read_whole(parent)
        original = original_of(originals, part)
        if original is None:
            return *age, part
        return *age_of(original), sys.maxsize, *age, part

    return age_of
