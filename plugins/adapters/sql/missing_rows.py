"""Deletes the rows that a list lacks one by one, when the database refuses to delete them all. It uses transactions and
no savepoints, because a deferred constraint refuses only the commit."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import batched
from typing import Final

from esb_plugins.adapters.sql.database import Database, UnclearError, bad_value
from esb_plugins.adapters.sql.row_writers import BoundRow, Fields, TableWriter
from esb_plugins.adapters.sql.table_changes import count_rows, delete_rows
from msgspec import Struct

from esb import Codec, Rejected, quoted

TRANSACTION_ROWS: Final = 50


class MissingRows(Struct, frozen=True):
    """Deletes, by their keys and in small transactions, the rows of a table that a list no longer has.

    `finder` takes the columns of the key and the scope. `table` is quoted.
    """

    database: Database
    table: str
    finder: TableWriter
    json: Codec
    renew_timeout: Callable[[], None]

    async def require_exact_keys(self, bodies: Sequence[bytes], holder: TableWriter, missing: str) -> None:
        """Guards against wrong deletions: raises Rejected unless each key in `bodies` names a row the list lacks.

        A key that a driver has rounded may name a row that must stay. A key that `holder` writes takes its row out of
        `missing`, the SQL text after FROM.
        """
        left = len(bodies)
        for batch in batched(bodies, TRANSACTION_ROWS, strict=False):
            keys: list[BoundRow] = []
            for body in batch:
                with suppress(Rejected):  # `delete` refuses this row too
                    keys += holder.bind([self.json.decode(body).tree], ())
            await holder.write(keys)
            self.renew_timeout()
            left -= len(keys)
        if await count_rows(self.database, missing) > left:
            raise bad_value(
                "the database refuses to delete a missing row, and the keys cannot be read exactly enough to delete "
                "the others one by one. Remove the rows that refer to the missing rows"
            )

    async def delete_all(self, bodies: Sequence[bytes]) -> Sequence[bytes]:
        """Deletes as many of the rows as the database allows, and returns the rows that stay.

        Refused rows are tried again as long as others go, because those may have referred to them.
        """
        refused = await self._try_all(bodies, TRANSACTION_ROWS)
        while len(refused) < len(bodies):
            bodies = refused[::-1]
            refused = await self._try_all(bodies, TRANSACTION_ROWS)
        return refused

    async def _try_all(self, bodies: Sequence[bytes], size: int) -> list[bytes]:
        """Deletes the rows in transactions of `size`, and a refused batch row by row. Returns the refused rows."""
        refused: list[bytes] = []
        for some in batched(bodies, size, strict=False):
            await self.database.begin()
            try:
                await self.delete([self.json.decode(body).tree for body in some])
            except Rejected:
                await self.database.rollback()
                refused += some if len(some) == 1 else await self._try_all(some, 1)
        return refused

    async def delete(self, rows: Sequence[Fields]) -> int:
        """Deletes the rows and commits the open transaction. Returns their number. Raises Rejected."""
        deleted = 0
        try:
            for names, values in self.finder.bind(rows, ()):
                self.renew_timeout()
                found = f"{self.table} WHERE {self.finder.has_values(names)}"
                deleted += await delete_rows(self.database, found, values)
            await self.database.commit()
        except (Rejected, UnclearError) as error:
            named = "; ".join(map(name_values, rows))
            raise bad_value(f"{named} is no longer in the list, but cannot be deleted: {error}") from error
        return deleted


def name_values(row: Fields) -> str:
    """Formats a row as `name = value` pairs for an error message, quoted so that hidden values can be masked."""
    return ", ".join(f"{name} = {quoted(str(value), 80)}" for name, value in row.items())
