"""The deliveries within a transaction of the target `sql`: binds and writes their rows, and gives their results."""

from collections.abc import Sequence
from functools import partial
from itertools import groupby, pairwise
from typing import Final

from esb_plugins.adapters.sql.database import (
    RowRefused,
    UnclearError,
    bad_value,
)
from esb_plugins.adapters.sql.plain_updates import note_missing_row
from esb_plugins.adapters.sql.pooling import Session
from esb_plugins.adapters.sql.row_writers import (
    BoundRow,
    Fields,
    StatementWriter,
    Writer,
)
from msgspec import Struct

from esb import (
    Delivery,
    DeliveryError,
    Receipt,
    Rejected,
    call_before_sending,
)

REPEAT: Final = Receipt(note="the database has it already")

Result = Receipt | Exception


class Item(Struct):
    """The working state of one delivery while it is written: its rows, and its result when it has one.

    `unclear` is an error that the delivery has caused alone, but that may be the fault of the database. A whole part
    stands for `count` deliveries of one row each, and has their `ids` if the table needs them.
    """

    delivery: Delivery
    rows: Sequence[Fields] = ()
    bound: Sequence[BoundRow] = ()
    result: Result | None = None
    unclear: UnclearError | None = None
    is_unsent: bool = True
    count: int = 1
    ids: Sequence[str] = ()
    is_in_sequence: bool = False


async def write_items(session: Session, items: Sequence[Item], *, is_last_try: bool = False) -> str:
    """Writes the rows of the items in the open transaction, and returns a remark for the operator.

    Raises Rejected if a plain UPDATE finds no row, unless an earlier attempt may have changed the key of that row.
    """
    writer = session.writer
    rows = [row for item in items for row in item.bound]
    if not isinstance(writer, StatementWriter) or writer.plain_update is None:
        return await writer.write(rows, is_last_try=is_last_try)
    await writer.check(rows)
    for item in items:
        for _, values in item.bound:
            is_found = await writer.plain_update.run(session.database, writer.sql, values)
            if not is_found and not item.delivery.maybe_sent:
                call_before_sending([item.delivery], note_missing_row)
    return ""


def pieces_of(items: Sequence[Item], refusal: DeliveryError, *, is_first: bool) -> list[Sequence[Item]]:
    """Splits the items of a refused transaction into smaller ones to retry: around the suspect row, and in the middle.

    The first cut hopes for a single bad row. Later ones also halve, so that many bad rows cannot make the work grow
    with their square.
    """
    suspect = refusal.suspect if isinstance(refusal, RowRefused) else None
    found = [at for at, item in enumerate(items) for _, values in item.bound if values is suspect]
    cuts = {0, len(items), *found, *(at + 1 for at in found), 0 if found and is_first else len(items) // 2}
    return [items[begin:end] for begin, end in pairwise(sorted(cuts))]


def settle_unclear(items: Sequence[Item]) -> None:
    """Decides whether database errors of unknown cause (`UnclearError`) are the fault of their rows or of the database.

    If the database has taken other rows, each item with such an error is rejected. Otherwise it raises the error.
    """
    unclear = [(item, item.unclear) for item in items if item.unclear is not None]
    is_about_rows = bool(unclear) and any(map(_has_written, items))
    for item, error in unclear:
        if not is_about_rows:
            raise error
        item.result = bad_value(f"the database takes other rows, but not this one: {error}")


def _has_written(item: Item) -> bool:
    return isinstance(item.result, Receipt) and item.result is not REPEAT and bool(item.rows)


def counted_rows(count: int) -> str:
    return f"{count} row{'' if count == 1 else 's'}"


def receipts_of(items: Sequence[Item], known: set[str], remark: str) -> list[Receipt]:
    counts = {len(item.rows) // item.count for item in items}
    receipts = {count: Receipt(note=f"{counted_rows(count)}{remark}") for count in counts}
    return [REPEAT if item.delivery.id in known else receipts[len(item.rows) // item.count] for item in items]


def bind_all(writer: Writer, items: Sequence[Item]) -> bool:
    """Converts the rows of each delivery to SQL parameters, and returns whether all rows fit.

    A delivery with a row that does not fit gets the Rejected error as its result.
    """
    try:
        for _, alike in groupby(items, lambda item: item.delivery.has_cells):
            _bind(writer, list(alike))
    except Rejected:
        for item in items:
            try:
                _bind(writer, [item])
            except Rejected as refusal:
                item.result = refusal
        return all(item.result is None for item in items)
    return True


def _bind(writer: Writer, items: Sequence[Item]) -> None:
    """Converts the rows of deliveries with one `has_cells` to SQL parameters, and stores them in each `bound`."""
    rows: list[Fields] = []
    ids: list[str] = []
    for item in items:
        rows += item.rows
        if item.rows:
            ids += item.ids or [item.delivery.id]
        if len(item.rows) > 1 and item.count == 1:
            ids += [f"{item.delivery.id}/{number}" for number in range(2, len(item.rows) + 1)]
    bind = partial(writer.bind, has_cells=items[0].delivery.has_cells)
    bound = call_before_sending([item.delivery for item in items], bind, rows, ids, can_divide=True)
    end = 0
    for item in items:
        item.bound = bound[end : (end := end + len(item.rows))]
        item.result = None


def set_unsent(items: Sequence[Item], is_unsent: bool) -> None:
    for item in items:
        item.is_unsent = item.delivery.exchange.is_unsent = is_unsent
