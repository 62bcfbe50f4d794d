"""The target `sql` with `replace`: makes the rows of a table equal to a whole list, in one transaction."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Mapping, Sequence
from contextlib import aclosing
from typing import Final

from esb_plugins.adapters.sql.connecting import connected
from esb_plugins.adapters.sql.database import Database, UnclearError
from esb_plugins.adapters.sql.list_bodies import Piece, read_pieces
from esb_plugins.adapters.sql.options import SqlTarget, names_of, scope_of
from esb_plugins.adapters.sql.row_writers import BoundRow, TableWriter, open_table_writer
from esb_plugins.adapters.sql.table_changes import (
    TransactionUndone,
    ask_about,
    count_rows,
    create_temporary,
    delete_rows,
    lock_table,
    require_known_table,
    run_if_any,
    try_in_savepoint,
)
from esb_plugins.adapters.sql.target import Result, TableTarget, counted_rows
from esb_plugins.adapters.sql.zones import zones_of

from esb import Context, Delivery, DeliveryError, Receipt, Rejected, Unavailable

KEYS_TABLE: Final = "esb_listed_keys"
HELD_TABLE: Final = "esb_held_keys"
MAX_KNOWN_SCOPES: Final = 50_000
_MAY_BE_CUT: Final = (
    ". Its last row has no line end, and may be cut off; if the sender never writes one, give the source a trigger"
)


class ShortList(Rejected):
    needs_consent = True


class ListTarget(TableTarget):
    """Only a delivery that the bus marks as a whole list deletes anything. Other rows need `upsert`."""

    def __init__(self, options: SqlTarget, context: Context) -> None:
        super().__init__(options, context)
        self.options = options
        self.context = context

    async def deliver(self, delivery: Delivery) -> Receipt:
        if "list" in delivery.values:
            return await self._deliver_list(delivery)
        if not self.options.upsert:
            raise Rejected("this is only a part of a list, and replace needs all of it; send the whole list again")
        return await super().deliver(delivery)

    async def deliver_pipelined(self, deliveries: Mapping[int, Delivery], results: dict[int, Result | None]) -> None:
        if self.options.upsert and not any("list" in delivery.values for delivery in deliveries.values()):
            await super().deliver_pipelined(deliveries, results)
            return
        for at, delivery in deliveries.items():
            try:
                results[at] = await self.deliver(delivery)
            except DeliveryError as error:
                results[at] = error

    async def _deliver_list(self, delivery: Delivery) -> Receipt:
        """The end of the connection undoes a transaction that has failed. A repeat after the commit does no harm."""
        options, context = self.options, self.context
        delivery.exchange.address, delivery.exchange.is_unsent = self.address, True
        try:
            async with asyncio.timeout(context.timeout) as timer, connected(options, context) as database:
                await database.begin()
                note = await ListWrite(options, context, database, delivery, timer).run()
                delivery.exchange.is_unsent = False
                await database.commit()
        except TimeoutError:
            text = f"the database was not done with a step of the list within {context.timeout:g}s"
            raise Unavailable(f"{text}; raise timeout if the table is large", code="D414") from None
        except ShortList:
            raise
        except Rejected as refusal:
            raise Rejected(f"nothing is {'deleted' if options.upsert else 'replaced'}: {refusal}") from refusal
        return Receipt(note=note)


class ListWrite:
    """The statements for one list in an open transaction. Each step has the whole timeout of the target."""

    def __init__(
        self, options: SqlTarget, context: Context, database: Database, delivery: Delivery, timer: asyncio.Timeout
    ) -> None:
        self._options = options
        self._context = context
        self._database = database
        self._delivery = delivery
        self._timer = timer
        self._table = database.dialect.path(str(options.table))
        self._name = str(options.table)
        self._count = 0
        self._may_be_cut = False

    async def run(self) -> str:
        """Returns the note of the delivery. Raises Rejected, and ShortList unless an operator has agreed."""
        database, table = self._database, self._name
        await lock_table(database, table)  # an attempt that was given up may still be about to commit
        writer = await open_table_writer(self._options, database, zones_of(self._options, self._context.time_zone))
        await require_known_table(database, table)
        deleted = await (self._keep_equal(writer) if self._options.upsert else self._replace(writer))
        self._renew_timeout()
        return f"the list has {counted_rows(self._count)}; {counted_rows(deleted)} deleted"

    async def _replace(self, writer: TableWriter) -> int:
        for other, *_ in await ask_about(self._database, self._database.dialect.cascades, self._name):
            if scope_of(self._options) or other.lower() != self._name.rpartition(".")[2].lower():
                text = f"ON DELETE of a foreign key would change {other}, also for the rows that stay in the list"
                raise Rejected(f"{text}; add upsert, which deletes only the missing rows")
        if scope_of(self._options):
            deleted = await self._delete_scopes(writer)
        else:
            deleted = await delete_rows(self._database, self._table)
        async with aclosing(self._pieces()) as pieces:
            await self._write_all(writer, ((piece, _bind(writer, piece)) async for piece in pieces))
        self._require_enough(deleted, self._count)
        return deleted

    async def _write_all(self, writer: TableWriter, pieces: AsyncIterator[tuple[Piece, list[BoundRow]]]) -> None:
        """Prepares each piece while the database writes the one before it, whose error comes first."""
        ready = await anext(pieces, None)
        while ready is not None:
            await self._database.execute(self._database.dialect.savepoint, ())
            writing = self._write_bound(writer, *ready, is_first=self._count == len(ready[1]))
            error, following = await asyncio.gather(writing, anext(pieces, None), return_exceptions=True)
            if error is not None:
                raise error
            if isinstance(following, BaseException):
                raise following
            ready = following

    async def _delete_scopes(self, writer: TableWriter) -> int:
        """All are deleted before the first insert, because the database may take two spellings for one value."""
        finder, known, deleted = writer.of_columns(scope_of(self._options)), set[BoundRow](), 0
        if name := finder.find_column("float32"):  # MariaDB finds no row by 0.1
            raise Rejected(f"{name} is a FLOAT, which cannot choose the rows that are replaced; make it a DECIMAL")
        async with aclosing(self._pieces()) as pieces:
            async for piece in pieces:
                for names, values in set(_bind(finder, piece)) - known:
                    self._renew_timeout()
                    deleted += await delete_rows(
                        self._database, f"{self._table} WHERE {writer.has_values(names)}", values
                    )
                    known.add((names, values))
                if len(known) > MAX_KNOWN_SCOPES:
                    known.clear()
        return deleted

    async def _keep_equal(self, writer: TableWriter) -> int:
        """The keys go to a temporary table, so that the database compares them by its own rules. The keys of
        held rows go to a second table, because the scope of such a row may be its fault."""
        database, dialect, table = self._database, self._database.dialect, self._table
        key = [writer.column_name(name) for name in names_of(self._options.upsert)]
        scope = [writer.column_name(name) for name in scope_of(self._options)]
        needed = list(dict.fromkeys(key + scope))
        listed = await create_temporary(database, KEYS_TABLE, self._name, needed)
        held = await create_temporary(database, HELD_TABLE, self._name, key)
        lister, holder = writer.of_columns(needed, listed), writer.of_columns(key, held)
        async with aclosing(self._pieces()) as pieces:
            async for piece in pieces:
                if piece.kind == "new":
                    await self._write(writer, piece)
                await self._write(holder if piece.kind == "held" else lister, piece)
        scopes = f"SELECT DISTINCT {dialect.names(scope)} FROM {listed}"
        rows = f"{table} WHERE {dialect.is_in(scope, scopes) if scope else '1 = 1'}"
        self._renew_timeout()
        before = await count_rows(database, rows)
        self._renew_timeout()
        known = "".join(f" {dialect.minus} SELECT {dialect.names(key)} FROM {name}" for name in (listed, held))
        missing = f"SELECT {await self._as_indexed(key)} FROM {rows}{known}"
        deleted = await delete_rows(database, f"{rows} AND {dialect.is_in(key, missing)}")
        self._require_enough(before, before - deleted)
        for name in (listed, held):  # a pooler gives the session to others
            await run_if_any(database, dialect.drop_temporary.format(name=name))
        return deleted

    async def _as_indexed(self, key: Sequence[str]) -> str:
        """The columns of the key, compared as the upsert has compared them."""
        dialect = self._database.dialect
        endings = {
            name: f" COLLATE {dialect.name(collation)}"
            for name, collation, _ in await ask_about(self._database, dialect.key_collations, self._name)
        }
        return ", ".join(dialect.name(name) + endings.get(name, "") for name in key)

    async def _pieces(self) -> AsyncGenerator[Piece, None]:
        self._count = 0
        async for piece in read_pieces(self._delivery, self._context.codec("json")):
            if piece.kind == "unknown" or (piece.kind == "held" and not self._options.upsert):
                raise Rejected(f"{piece.place(0)} is held, and its key is not known; send the corrected list")
            self._count += len(piece.rows)
            self._may_be_cut |= piece.kind == "unended"
            self._renew_timeout()
            yield piece

    async def _write(self, writer: TableWriter, piece: Piece) -> None:
        bound = _bind(writer, piece)
        await self._database.execute(self._database.dialect.savepoint, ())
        await self._write_bound(writer, piece, bound, is_first=self._count == len(bound))

    async def _write_bound(self, writer: TableWriter, piece: Piece, bound: list[BoundRow], *, is_first: bool) -> None:
        """Ends the savepoint. A piece that the database refuses is written again row by row, to find the line."""
        try:
            refusal = await try_in_savepoint(self._database, lambda: writer.write(bound))
        except TransactionUndone as error:
            raise Rejected(f"{piece.place(0)} to {piece.place(len(bound) - 1)}: {error}") from error
        if refusal is not None:
            for at, row in enumerate(bound):
                self._renew_timeout()
                try:
                    await writer.write([row], is_last_try=True)
                except (Rejected, UnclearError) as error:
                    if isinstance(error, UnclearError) and not at and is_first:
                        raise  # the database has taken no other row
                    raise Rejected(f"{piece.place(at)}: {error}") from error

    def _require_enough(self, replaced: int, left: int) -> None:
        """Fewer rows are `left` than the list has if its keys repeat, or the table lacks them."""
        is_cut = self._may_be_cut and left < replaced
        is_short = is_cut or not self._count or 2 * min(left, self._count) < replaced
        if is_short and self._delivery.values["list"] != "agreed":
            listed, old = counted_rows(self._count), counted_rows(replaced)
            counts = f"the list has {listed}, and would replace {old} of {self._options.table}"
            rest = f", leaving {left}" if left < self._count else ""
            raise ShortList(f"{counts}{rest}; nothing is deleted until you release it{_MAY_BE_CUT if is_cut else ''}")

    def _renew_timeout(self) -> None:
        self._timer.reschedule(asyncio.get_running_loop().time() + self._context.timeout)


def _bind(writer: TableWriter, piece: Piece) -> list[BoundRow]:
    """Raises Rejected with the line of the first row that does not fit."""
    try:
        return writer.bind(piece.rows, ())
    except Rejected:
        for at, row in enumerate(piece.rows):
            try:
                writer.bind([row], ())
            except Rejected as refusal:
                raise Rejected(f"{piece.place(at)}: {refusal}") from None
        raise
