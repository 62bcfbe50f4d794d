"""Narrows the comparison of a family to one stored delivery, for the commands that select deliveries."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from esb.admin.repair.comparison import Compared, Difference, Rules, compare
from esb.admin.repair.families import Family, Member, Sent, divide_head
from esb.admin.repair.kinds import Cause
from esb.admin.repair.pairing import Pairing, Wanted
from esb.config.model import Config
from esb.engine.store.records import StoredDelivery
from esb.message.joined_rows import DeliveryRows, name_part


def compare_delivery(family: Family, sent: StoredDelivery, rules: Rules) -> Compared:
    """The differences of the message or the rows of a delivery. Raises BodyDamaged and OSError.

    Where earlier steps cannot run again, only the later ones do, with the stored input.
    """
    found = _compare_rows(family, sent, rules)
    owner = find_owner(family, sent)
    is_derived = (family.origins or owner is not family.head) and owner.message.made != "tap"
    unplanned = {item.cause for item in found if item.sides and not _has_stored(item.sides, sent)}
    is_unmatched = (unplanned & {Cause.OTHER_ROWS, Cause.MOVED_ROWS}) - rules.command.ignores
    fails_itself = any(item.failure and item.member.message.row == owner.message.row for item in found)
    if not is_derived or not unplanned or is_unmatched or fails_itself:
        return Compared(family, found)
    return Compared(family, _compare_rows(replace(family, head=owner, origins=(), is_cut=True), sent, rules))


def _has_stored(sides: Pairing, sent: StoredDelivery) -> bool:
    return any(stored.last.is_round_of(sent) for stored in sides.stored)


def _compare_rows(family: Family, sent: StoredDelivery, rules: Rules) -> list[Difference]:
    heads = divide_head(family)
    rows = DeliveryRows.of(sent.values)
    if rows and len(heads) > 1:
        if rows.layout is None:
            heads = [head for head in heads if head.message.part == rows.index_steps[0]]
        else:
            heads = [head for at, head in enumerate(heads) if at not in rows.left]
    return compare(family, rules, heads)


def find_owner(family: Family, sent: StoredDelivery) -> Member:
    """The message of a delivery; for a row that has left its part, that part."""
    return next((one for one in family.head.with_children() if one.message.row == sent.message), family.head)


def list_own(found: Sequence[Difference], sent: StoredDelivery) -> list[Difference]:
    """The finding of a delivery, or one for each of its rows. A round that has not arrived has only its own rows."""
    rounds = [(item, item.sent) for item in found if item.sent and item.sent.is_round_of(sent)]
    rounds = [(item, last) for item, last in rounds if item.cause is not Cause.WRONG_ADDRESS]
    unsent = [item for item, last in rounds if last.delivery.row == sent.row and last.state != "delivered"]
    return unsent or [item for item, _ in rounds]


def list_missing(found: Sequence[Difference], sent: Sent) -> list[Wanted]:
    """The wanted deliveries without a stored one. A row that has left its part knows the other targets of that part."""
    rows = DeliveryRows.of(sent.delivery.values)
    reached = rows.others if rows else ()
    return [item.wanted for item in found if item.wanted and not item.sent and item.target not in reached]


class RowsApart(Exception):
    """The rows of a delivery cannot be replaced as a whole."""


def check_together(rows: Sequence[Difference], wanted: Sequence[Sequence[Wanted]]) -> None:
    """Raises RowsApart unless the wanted deliveries of all rows are alike."""
    ways = [[(one.target, one.delivery.values, one.delivery.headers) for one in own] for own in wanted]
    for row, way in zip(rows, ways, strict=True):
        if way != ways[0]:
            name = name_part(row.member.message.part, row.member.message.trace)
            raise RowsApart(f"{name} no longer goes with the other rows of its part: use --process-again")


def check_move(sent: Sent, row: Difference, added: Sequence[Wanted], config: Config) -> None:
    """Raises RowsApart if rows cannot move from their target to the `added` ones."""
    rows = DeliveryRows.of(sent.delivery.values)
    targets = {one.target for one in row.sides.wanted} if row.sides else set()
    if rows is None or not targets:
        return
    for name in sorted(set(rows.others) - targets):
        raise RowsApart(f"its part also went to {name}, so it is unclear which target takes the place of {row.target}")
    if targets.issubset(rows.others):
        raise RowsApart("its part has gone to each target that it has now; discard it")
    for one in added:
        if rows.layout and "rows" not in config.targets[one.target].traits:
            raise RowsApart(f"it has many rows, and {one.target} takes one message at a time")
