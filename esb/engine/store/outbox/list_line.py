"""Keeps the order between the lists of rows and the single records of one target.

All lists have the order key ANY_KEY, because a list may contain any record. So their line crosses all other lines of
the target: a list waits for each earlier record, and a record for each earlier list. `seq` says which is earlier.
"""

import sqlite3
from typing import Final

from esb.engine.store.encryption.sealing import index_of
from esb.engine.store.outbox.facts import IS_NO_SLIP
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.sqlite.selects import select_value
from esb.message.csv.joined_rows import ANY_KEY

OVERWRITE_PREFIX: Final = "="
"""The beginning of each order key that esb gives a delivery because its target overwrites."""
_IN_LINES: Final = "FROM delivery INDEXED BY delivery_line WHERE target = {target} AND line IS NOT NULL"
_LISTS: Final = f"{_IN_LINES} AND order_key = :any"
# Two ranges of the index, because `<>` would also read the line of lists, which is long while a file is split.
_LOWER_RECORDS: Final = f"{_IN_LINES} AND order_key < :any AND {IS_NO_SLIP}"
_HIGHER_RECORDS: Final = f"{_IN_LINES} AND order_key > :any AND {IS_NO_SLIP}"

IS_BEHIND_OTHERS: Final = f"""iif(head.order_key = :any,
EXISTS (SELECT 1 {_LOWER_RECORDS} AND seq < head.seq) OR EXISTS (SELECT 1 {_HIGHER_RECORDS} AND seq < head.seq),
EXISTS (SELECT 1 {_LISTS} AND seq < head.seq))""".format(target="head.target")
"""Whether the delivery `head` waits for a crossing line. The parameter `any` is the result of `list_key`."""

WITH_LISTS: Final = f"""(SELECT json_group_array(one.value) FROM json_each(:targets) one
WHERE EXISTS (SELECT 1 {_LISTS}))""".format(target="one.value")
"""Those of the `targets` that have a list in their line, as JSON."""

_IS_BEHIND: Final = f"SELECT {IS_BEHIND_OTHERS} FROM delivery head WHERE head.id = :row"
_LAST_LIST: Final = f"SELECT coalesce(max(seq), 0) {_LISTS}".format(target=":target")
_LAST_RECORD: Final = f"""SELECT max((SELECT coalesce(max(seq), 0) {_LOWER_RECORDS}),
(SELECT coalesce(max(seq), 0) {_HIGHER_RECORDS}))""".format(target=":target")
_FIRST: Final = f"SELECT id {_IN_LINES} AND {IS_NO_SLIP} ORDER BY seq LIMIT 1".format(target=":target")
_WAKE: Final = "UPDATE delivery AS head SET due = :now WHERE +state = 'due' AND due IS NULL"
_WAKE_LIST: Final = f"""{_WAKE} AND id = (SELECT id {_LISTS} ORDER BY seq LIMIT 1)
AND NOT {IS_BEHIND_OTHERS}""".format(target=":target")
_UP_TO_NEXT_LIST: Final = f"seq <= coalesce((SELECT min(seq) {_LISTS}), 1e19)"
_WAKE_RECORDS: Final = f"""{_WAKE} AND id IN (SELECT id FROM (
SELECT id, min(seq) {_LOWER_RECORDS} AND {_UP_TO_NEXT_LIST} GROUP BY order_key UNION ALL
SELECT id, min(seq) {_HIGHER_RECORDS} AND {_UP_TO_NEXT_LIST} GROUP BY order_key))""".format(target=":target")
_IS_MOVING: Final = "seq < head.seq AND attempts = 0 AND (state = 'forwarded' OR due IS NOT NULL)"
_STALLED_PART: Final = f"""SELECT head.message FROM delivery head CROSS JOIN joined ON joined.message = head.message
WHERE head.id = (SELECT id {_LISTS} ORDER BY seq LIMIT 1) AND +head.state = 'due' AND head.due IS NULL
AND NOT EXISTS (SELECT 1 {_LOWER_RECORDS} AND {_IS_MOVING})
AND NOT EXISTS (SELECT 1 {_HIGHER_RECORDS} AND {_IS_MOVING})""".format(target=":target")


def list_key(db: sqlite3.Connection) -> str:
    """Returns the order key of all lists, as this store has it."""
    return index_of(db, ANY_KEY)


def last_crossing(db: sqlite3.Connection, target: str, *, of_list: bool) -> int:
    """Returns the last position in the lines that cross that of a list or of a record; 0 if they are empty."""
    query = _LAST_RECORD if of_list else _LAST_LIST
    return int(select_value(db, query, {"target": target, "any": list_key(db)}))


def is_behind_others(db: sqlite3.Connection, row: int) -> bool:
    """Whether a delivery that is in its line waits for an earlier one of a crossing line."""
    return bool(select_value(db, _IS_BEHIND, {"row": row, "any": list_key(db)}))


def first_of_target(db: sqlite3.Connection, target: str) -> int:
    """Returns the row of the earliest delivery in the lines of a target, which has such a delivery."""
    return int(select_value(db, _FIRST, {"target": target}))


def find_stalled_part(db: sqlite3.Connection, target: str) -> int | None:
    """Returns the message of the first list, if it is a part of many rows that waits only for records that have failed.

    Its rows with other keys need not wait for those.
    """
    message: int | None = select_value(db, _STALLED_PART, {"target": target, "any": list_key(db)})
    return message


def wake_crossing(transaction: Transaction, target: str, *, has_list_left: bool) -> None:
    """Makes the deliveries due that have only waited for a list, or for a record, which has left its line.

    They can be the target's whole backlog, so its lane reads them from the store.
    """
    db = transaction.db
    transaction.crossed_targets.add(target)
    values = {"target": target, "any": list_key(db), "now": transaction.now}
    if db.execute(_WAKE_RECORDS if has_list_left else _WAKE_LIST, values).rowcount:
        transaction.has_followers = True
        transaction.delayed_targets.add(target)


class CrossingEnds:
    """The last positions of the lists and of the records of each target, while a batch adds its deliveries."""

    def __init__(self, db: sqlite3.Connection) -> None:
        self._db = db
        self._stored: dict[tuple[str, bool], int] = {}
        self._added: dict[tuple[str, bool], int] = {}

    def last_before(self, target: str, key: str) -> int:
        """Returns the last position that a new delivery with this key must wait for in other lines; 0 for none."""
        of_list = key == ANY_KEY
        if (target, of_list) not in self._stored:
            self._stored[target, of_list] = last_crossing(self._db, target, of_list=of_list)
        return max(self._stored[target, of_list], self._added.get((target, not of_list), 0))

    def add(self, target: str, key: str, seq: int) -> None:
        """Records the position of a new delivery."""
        kind = (target, key == ANY_KEY)
        self._added[kind] = max(self._added.get(kind, 0), seq)
