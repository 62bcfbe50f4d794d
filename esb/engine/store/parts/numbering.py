"""Builds the rows of a chunk that has parts of many rows. Each row gets the numbers that follow from its place in the
split, so that it has them also after its part is divided."""

from collections.abc import Sequence

from msgspec.structs import replace

from esb.engine.store.outbox.rows import DELIVERY_CELLS, PendingWrite, RowNumbers, add_messages
from esb.engine.store.records import NewMessage

_ID = DELIVERY_CELLS.positions("id")[0]


def add_with_parts(
    chunk: PendingWrite, made: Sequence[NewMessage], numbers: RowNumbers, now: float, *, parent: int, root: int
) -> None:
    """Adds the rows of the messages that a split has made, of which some are parts of many rows."""
    numbered = made if made[0].row else number_rows(made, numbers)
    add_messages(chunk, numbered, numbers, now, parent=parent, root=root)
    chunk.parts = {new.row: new.joined for new in numbered if new.joined}
    sizes = {
        item.row: size
        for new in numbered
        if new.joined
        for item, size in zip(new.deliveries, new.joined.sizes, strict=True)
    }
    chunk.deliveries = [
        DELIVERY_CELLS.replace(row, size=sizes[row[_ID]]) if row[_ID] in sizes else row for row in chunk.deliveries
    ]


def number_rows(made: Sequence[NewMessage], numbers: RowNumbers) -> list[NewMessage]:
    """Reserves the numbers of all rows of a chunk and of their deliveries, and returns the messages with them."""
    first = min(new.part or 0 for new in made)
    count = max(new.joined.last_index if new.joined else new.part or 0 for new in made) - first + 1
    stride = next((new.joined.stride for new in made if new.joined), 1)
    message, delivery = numbers.reserve(count, count * stride)
    offsets = [(new.part or 0) - first for new in made]
    return [
        _with_numbers(new, message + offset, delivery + offset * stride)
        for new, offset in zip(made, offsets, strict=True)
    ]


def _with_numbers(new: NewMessage, message: int, first_delivery: int) -> NewMessage:
    deliveries = [replace(item, row=number) for number, item in enumerate(new.deliveries, first_delivery)]
    return replace(new, row=message, deliveries=deliveries)
