"""Reads the rows of a table and marks or deletes them, a page in one transaction."""

from collections.abc import Sequence
from typing import Final

import msgspec
from esb_plugins.adapters.sql.column_traits import same_row
from esb_plugins.adapters.sql.database import Database
from esb_plugins.adapters.sql.options import SqlSource
from esb_plugins.adapters.sql.reading.pages import Page, Pages, Row, in_time
from esb_plugins.adapters.sql.statements import where
from msgspec import Struct

from esb import Accept, Context, Incoming, Rejected, Unavailable

STILL_THERE: Final = "a row is still there to be read after it was marked or deleted. Check the options mark and where"


async def hand_over(accept: Accept, messages: Sequence[Incoming]) -> None:
    """Submits messages to the bus, and returns when all are on disk. Otherwise it raises the first refusal.

    An invalid message is in the quarantine then. The messages that were stored are recognised when they are submitted
    again.
    """
    for result in await accept.many(messages):
        if isinstance(result, Exception):
            raise result


async def change_rows(pages: Pages, mark: str | None, rows: Sequence[Row]) -> None:
    """Marks these rows in the open transaction, or deletes them if there is no `mark`."""
    database = pages.database
    change = f"DELETE FROM {pages.relation}" if mark is None else f"UPDATE {pages.relation} SET {mark}\n"
    if any(column.trait == "milliseconds" for column in pages.columns):
        conditions = [same_row(pages.columns, row.compared) for row in rows]
        sql = change + where([conditions[0][0], *pages.conditions])
        await in_time(database.execute_many(sql, [values for _, values in conditions]))
    elif len(pages.order) == 1:
        for condition, keys in database.dialect.among(pages.order[0], [row.compared[0] for row in rows]):
            await in_time(database.execute(change + where([condition, *pages.conditions]), keys))
    else:
        sql = change + where([database.dialect.equal(pages.order), *pages.conditions])
        await in_time(database.execute_many(sql, [row.compared for row in rows]))


def require_progress(pages: Pages, page: Page) -> None:
    """Raises Unavailable if a page ends with the row behind which it was to begin."""
    if page.rows and page.after is not None and page.rows[-1].place == page.after.place:
        raise Unavailable(
            f"the database takes a value of {', '.join(pages.order)} for higher than itself, "
            "so the same row would be read for ever. Use integer columns, or cast them in a view"
        )


class Progress(Struct, frozen=True):
    """The checkpoint of a source that marks or deletes rows. `round` counts the complete passes that have taken rows.

    The round is part of each source message id. A row that was stored but not marked is read again in the same round,
    and is recognised. An equal row in a later round is a new message: an outbox may use a key again, and an operator
    may remove a mark.
    """

    round: int = 0


class MarkedRows:
    """The reader for an outbox table: locks a page, marks or deletes it, stores its messages, and only then commits."""

    def __init__(self, options: SqlSource, context: Context, checkpoint: bytes | None) -> None:
        self._options = options
        self._context = context
        self._round = 0 if checkpoint is None else msgspec.json.decode(checkpoint, type=Progress).round
        self._is_round_used = True
        self._pages: Pages | None = None
        self._last: Row | None = None
        self._problem = ""

    async def read(self, database: Database, accept: Accept, *, is_poll: bool) -> str:
        """Hands over all rows. Returns the description of rows that need attention.

        An interrupted round continues after its last committed row. From the beginning it could meet a row that was
        inserted again meanwhile, and take it for the one that is stored."""
        if self._pages is None or self._pages.database is not database:
            self._pages = Pages(self._options, database)
        pages = self._pages
        self._problem = await pages.unordered() if is_poll else self._problem
        # Without a row to take, no transaction is begun: in SQLite it would lock the whole file.
        has_more = bool((await pages.read(self._last, 1)).rows)
        while has_more:
            self._is_round_used = True
            page = await self._take(database, pages, accept, self._last, self._options.page)
            require_progress(pages, page)
            self._last, has_more = page.rows[-1] if page.rows else self._last, page.has_more
        if self._is_round_used:
            following = self._next_round()
            await self._context.save_checkpoint(msgspec.json.encode(Progress(following)))
            self._round = following
            self._is_round_used = False
            self._last = None
        return self._problem

    def _next_round(self) -> int:
        """Returns the number of the next pass over the table (a round), which becomes part of the source message ids.

        If the source also runs on other nodes, it is at least the current time. A position from another node may be
        below the rounds that this store knows, and counting on would meet them.
        """
        unused = int(self._context.clock.now() * 1e6) if self._context.runs_on_other_nodes else 0
        return max(self._round + 1, unused)

    async def _take(self, database: Database, pages: Pages, accept: Accept, after: Row | None, count: int) -> Page:
        """Locks and marks the next page of outbox rows after `after`, and submits them as messages, in one transaction.

        If the database refuses to mark one of the rows, only the first half is taken. A single row that is refused
        stays in the table.
        """
        await in_time(database.begin())
        page = await pages.read(after, count, lock=True)
        try:
            await self._mark(pages, page, after)
        except Rejected as refusal:
            await in_time(database.rollback())
            if len(page.rows) > 1:
                return await self._take(database, pages, accept, after, len(page.rows) // 2)
            self._problem = f"a row is not read, because it cannot be marked or deleted: {refusal}"
            return page
        prefix = f"{self._options.table} {self._round}"
        claims = [f"{prefix} {row.digest(with_content=True).hex()}" for row in page.rows]
        messages = pages.messages(page.rows, claims, self._context.time_zone)
        try:
            await hand_over(accept, messages)
        except Exception:
            await in_time(database.rollback())
            raise
        await in_time(database.commit())
        return page

    async def _mark(self, pages: Pages, page: Page, after: Row | None) -> None:
        """Marks or deletes the rows of a page. Raises Unavailable if a row would still be read again in every poll."""
        if not (rows := page.rows):
            return
        await change_rows(pages, self._options.mark, rows)
        # The first remaining row shows a failed mark, unless another transaction has just committed it into the page.
        places = [row.place for row in rows]
        left = await pages.read(after, 1)
        if left.rows and left.rows[0].place not in places and left.rows[0].place != page.following:
            left = await pages.read(after, len(rows))
        if not {row.place for row in left.rows}.isdisjoint(places):
            raise Unavailable(STILL_THERE)
