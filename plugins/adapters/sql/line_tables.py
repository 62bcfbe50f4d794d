"""Binds and writes the child rows of the option `lines`, such as the lines of an order.

The parent row is the *head*.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from esb_plugins.adapters.sql.cascades import Cascade
from esb_plugins.adapters.sql.row_writers import BoundRow, Fields, TableWriter
from msgspec import Struct

from esb import Rejected


class LineTable(Struct, frozen=True):
    """A child table that takes the lines in one `field` of a head (a parent row).

    Its `column` gets the value of the head's column `head_column`. `unreadable` are the cascades into other tables of
    lines whose rows the user may not compare.
    """

    field: str
    table: str
    column: str
    head_column: str
    lines_of_head: str
    """The text after FROM, with the id of a head as its parameter."""
    writer: TableWriter
    cascades: Sequence[Cascade]
    unreadable: Sequence[Cascade]

    def bind(self, head: Fields, *, has_cells: bool) -> list[BoundRow] | None:
        """Converts the lines in the head's field to bound rows, still without the id of their head.

        Returns None if the head lacks the field. XML gives an object for one line, and an empty text for an empty
        element.
        """
        if self.field not in head:
            return None
        value = head[self.field]
        bound = []
        for number, line in enumerate(value if isinstance(value, list) else [] if value in (None, "") else [value], 1):
            with self.naming(number):
                if not isinstance(line, dict):
                    raise Rejected("it is not an object")
                bound += self.writer.bind([line], [""], has_cells=has_cells)
        return bound

    def with_head(self, lines: Sequence[BoundRow], head_id: Any) -> list[BoundRow]:
        """Returns the child rows with the id of their parent row in the foreign key column.

        Raises Rejected if the id is None.
        """
        if lines and head_id is None:
            raise Rejected(f"the head has no value in {self.head_column}, to which its lines refer")
        return [
            (names, [head_id if name == self.column else value for name, value in zip(names, values, strict=True)])
            for names, values in lines
        ]

    async def write(self, lines: Sequence[BoundRow], head_id: Any, *, singly: bool) -> None:
        """Inserts the child rows of one parent row.

        With `singly` each child row has its own statement, so that a refusal names its line.
        """
        rows = self.with_head(lines, head_id)
        if not singly:
            await self.writer.write(rows)
        for number, row in enumerate(rows if singly else (), 1):
            with self.naming(number):
                await self.writer.write([row])

    @contextmanager
    def naming(self, number: int) -> Iterator[None]:
        """Adds the number of the line to the message of a Rejected error that the block raises."""
        try:
            yield
        except Rejected as error:
            raise error.with_message(f"item {number} of {self.field}: {error}") from error
