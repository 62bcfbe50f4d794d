"""The account of a split message: how many of its rows were read, and where each of them is now. Never writes."""

import sqlite3
from collections.abc import Iterable, Iterator, Mapping, Sequence
from enum import IntEnum
from itertools import accumulate, chain
from typing import Final, NotRequired, TypedDict

from esb.engine.store.outbox.facts import IS_TO_RECIPIENT, Stage
from esb.engine.store.outbox.rows import read_params, unpack_values
from esb.engine.store.sqlite.selects import Columns
from esb.engine.store.sqlite.uid_index import ROW_OF_UID
from esb.message.csv.joined_rows import UNSTORED_KEY, DeliveryRows, read_part_rows
from esb.message.delivery_marks import DELETED_KEY, LISTED_KEY


class RowAccount(TypedDict):
    """The rows of a split message, counted by outcome. The outcomes add up to `read`.

    The store no longer knows the outcome of a `pruned` row. Without `read_to_end` the message may have more rows.
    `deleted` is apart from them: the rows that a whole list has deleted in tables.
    """

    read: int
    delivered: int
    waiting: int
    held: int
    dropped: int
    pruned: int
    read_to_end: bool
    deleted: NotRequired[int]


class _RowOutcome(IntEnum):
    """The outcome of one row of a split. The highest value among its messages and deliveries counts.

    `ENDED` and `SKIPPED` give way to a delivery, because a message that was passed on or replaced leaves the result to
    another one.
    """

    UNKNOWN = 0
    ENDED = 1
    SKIPPED = 2
    DELIVERED = 3
    GIVEN_UP = 4
    WAITING = 5
    HELD = 6


_OF_MESSAGE: Final[Mapping[str, _RowOutcome]] = {
    **dict.fromkeys(("done", "split", "gathered"), _RowOutcome.ENDED),
    **dict.fromkeys(("dropped", "expired", "superseded"), _RowOutcome.SKIPPED),
    **dict.fromkeys(("quarantined", "unmatched", "dead"), _RowOutcome.HELD),
    "open": _RowOutcome.WAITING,
}
_OF_DELIVERY: Final[Mapping[str, _RowOutcome]] = {
    **dict.fromkeys(("dropped", "expired"), _RowOutcome.GIVEN_UP),
    **dict.fromkeys(("due", "forwarded"), _RowOutcome.WAITING),
    **dict.fromkeys(("dead", "parked"), _RowOutcome.HELD),
    "delivered": _RowOutcome.DELIVERED,
    "superseded": _RowOutcome.SKIPPED,
}
_WHOLE: Final = Columns("id, state, stage, reason, parts, trace")
_MEMBER: Final = Columns("""family.part, m.state, d.state AS delivery_state, d.round, d.params,
iif(m.state = 'gathered' AND m.parent = ?1, m.trace, NULL) AS trace,
iif(m.state = 'gathered', (SELECT gathered_into FROM message_facts f WHERE f.id = m.id), '') AS gathered_into""")
_FAMILY: Final = f"""WITH RECURSIVE family (id, part) AS (SELECT id, part FROM message WHERE %s UNION ALL
SELECT c.id, family.part FROM family JOIN message c ON c.parent = family.id AND c.made IN ('part', 'route', 'replay'))
SELECT {_MEMBER} FROM family CROSS JOIN message m ON m.id = family.id
LEFT JOIN delivery d ON d.message = m.id AND (d.{IS_TO_RECIPIENT} OR d.state = 'parked')"""
_OF_PARTS: Final = _FAMILY % "parent = ?1 AND made = 'part'"
_OF_LISTS: Final = f"SELECT state, params FROM delivery WHERE message = ? AND round = 0 AND {IS_TO_RECIPIENT}"
_OF_GROUP: Final = _FAMILY % f"id = {ROW_OF_UID}"


def count_rows(db: sqlite3.Connection, uid: str) -> RowAccount | None:
    """Counts the rows of a split message by outcome; None if it was not split. Reads each stored part once."""
    whole = _WHOLE.read(db.execute(f"SELECT {_WHOLE} FROM message WHERE id = {ROW_OF_UID}", (uid,)).fetchone())
    lists = [] if whole is None else db.execute(_OF_LISTS, (whole.id,)).fetchall()
    if whole is None or not (whole.parts or whole.state == "split" or any(_outcomes_in_lists(lists))):
        return None
    outcomes = bytearray(whole.parts)
    for numbers, outcome in chain(_list_outcomes(db, _OF_PARTS, whole.id, uid, {}), _outcomes_in_lists(lists)):
        for number in numbers:
            if number <= whole.parts:  # else the split has gone on since the first query
                outcomes[number - 1] = max(outcomes[number - 1], outcome)
    delivered, duplicates = unpack_values(whole.trace).get(UNSTORED_KEY, (0, 0))
    duplicates = min(
        duplicates, outcomes.count(_RowOutcome.UNKNOWN) - delivered
    )  # the rows of a whole list are not stored
    account: RowAccount = {
        "read": whole.parts,
        "delivered": outcomes.count(_RowOutcome.ENDED) + outcomes.count(_RowOutcome.DELIVERED) + delivered,
        "waiting": outcomes.count(_RowOutcome.WAITING),
        "held": outcomes.count(_RowOutcome.HELD),
        "dropped": outcomes.count(_RowOutcome.SKIPPED) + outcomes.count(_RowOutcome.GIVEN_UP) + duplicates,
        "pruned": outcomes.count(_RowOutcome.UNKNOWN) - delivered - duplicates,
        "read_to_end": whole.state == "split"
        or bool(lists)
        or (Stage.parse(whole.stage).kind == "parts" and not whole.reason),
    }
    if counts := [count for _, params in lists if (count := read_params(params).values.get(DELETED_KEY))]:
        account["deleted"] = sum(map(int, counts))
    return account


def _outcomes_in_lists(lists: Iterable[tuple[str, bytes | None]]) -> Iterator[tuple[Iterable[int], _RowOutcome]]:
    """Yields the row numbers and the outcome of each delivery that sends the rows of a split together as one list. Such
    deliveries belong to the split message itself, and not to its parts.
    """
    for state, params in lists:
        if (rows := DeliveryRows.of(read_params(params).values, LISTED_KEY)) is not None:
            yield accumulate(rows.index_steps), _OF_DELIVERY[state]


def _list_outcomes(
    db: sqlite3.Connection, query: str, start: int | str, whole: str, groups: dict[str, _RowOutcome]
) -> Iterator[tuple[Sequence[int], _RowOutcome]]:
    """Yields the row numbers and the outcome of each message and delivery that was made of a split's rows. `groups`
    caches the outcomes of gathered messages.
    """
    for member in map(_MEMBER.read, db.execute(query, (start,))):
        outcome = _OF_DELIVERY.get(member.delivery_state, _RowOutcome.UNKNOWN)
        if member.round and outcome is _RowOutcome.GIVEN_UP:  # an earlier round has delivered it
            outcome = _RowOutcome.SKIPPED
        group = member.gathered_into
        if group and group not in groups:
            groups[group] = max((it for _, it in _list_outcomes(db, _OF_GROUP, group, whole, groups)), default=outcome)
        rows = DeliveryRows.of(read_params(member.params).values)
        if rows is not None and rows.layout is not None and rows.whole == whole:
            numbers = list(accumulate(rows.index_steps))
            yield [numbers[at] for at in rows.sent_positions()], outcome
        else:
            joined = read_part_rows(member.trace)
            numbers = [member.part] if joined is None else list(accumulate(joined.index_steps))
            yield numbers, max(outcome, _OF_MESSAGE[member.state], groups.get(group, outcome))
