"""The target `sql` with `replace`: makes the rows of a table equal to a whole list, in one transaction."""

import asyncio
from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping, Sequence
from contextlib import aclosing
from functools import partial
from typing import Final

from esb_plugins.adapters.sql.cascades import Cascade, read_cascades
from esb_plugins.adapters.sql.database import Database, UnclearError, Values, bad_value
from esb_plugins.adapters.sql.items import Result, counted_rows
from esb_plugins.adapters.sql.list_bodies import MISSING_LINE, Piece, bind_piece, read_pieces
from esb_plugins.adapters.sql.missing_rows import MissingRows, name_values
from esb_plugins.adapters.sql.options import SqlTarget, names_of, scope_of
from esb_plugins.adapters.sql.row_bodies import row_bodies
from esb_plugins.adapters.sql.row_writers import BoundRow, TableWriter, open_table_writer
from esb_plugins.adapters.sql.short_groups import Shrinkage, Spellings, WaitingGroups, are_others_usual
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
from esb_plugins.adapters.sql.target import TableTarget
from esb_plugins.adapters.sql.zones import zones_for_writing
from msgspec.structs import replace

from esb import Context, Delivery, DeliveryError, Receipt, Rejected, Unavailable, call_before_sending, has_vanished

KEYS_TABLE: Final = "esb_listed_keys"
HELD_TABLE: Final = "esb_held_keys"
MAX_KNOWN_SCOPES: Final = 50_000
MAX_HELD_ROWS: Final = 500
"""Of the rows that one list cannot delete. Its note counts them all."""
PAGE_ROWS: Final = 50_000
_MAY_BE_CUT: Final = (
    ". Its last row has no line end, and may be cut off. If the sender never writes one, give the source a trigger"
)


class ShortList(Rejected):
    """Refuses a list that is suspiciously short for the rows that it would replace, until an operator releases it."""

    needs_consent = True


class ShortGroups(Exception):
    """Signals that a list has suspiciously few rows for some groups, and that the others can be written without them.

    A group is the rows with equal values in the columns of `replace`. The others need a new transaction, and `refusal`
    is the error to raise if that fails.
    """

    def __init__(self, waiting: WaitingGroups, refusal: ShortList) -> None:
        self.waiting = waiting
        self.refusal = refusal


class DeletionRefused(Exception):
    """The database does not delete all missing rows at once. The transaction cannot go on."""


class ListTarget(TableTarget):
    """The target for a table with `replace`: makes the table, or a scope of it, equal to each delivered list.

    Only a delivery that the bus marks as a whole list deletes anything. Other rows need `upsert`.
    """

    def __init__(self, options: SqlTarget, context: Context) -> None:
        super().__init__(options, context)
        self.options = options
        self.context = context

    async def deliver(self, delivery: Delivery) -> Receipt:
        if "list" in delivery.values:
            return await self._deliver_list(delivery)
        if not self.options.upsert:
            raise Rejected("this is only a part of a list, and replace needs all of it. Send the whole list again")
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

    async def _deliver_list(
        self, delivery: Delivery, waiting: WaitingGroups | None = None, *, singly: bool = False
    ) -> Receipt:
        """Replaces the rows of the table by a delivered list, in one transaction on a new connection.

        It tries again without the groups that have suspiciously few rows, or with single deletions if the database
        refuses to delete all missing rows at once. The end of the connection undoes a transaction that has failed. A
        repeat after the commit does no harm.
        """
        options = self.options
        context = self.context
        delivery.exchange.address = self.address
        delivery.exchange.is_unsent = True
        try:
            async with (
                asyncio.timeout(context.timeout) as timer,
                self.connections.fresh(delivery, timer=timer) as database,
            ):
                await database.begin()
                renew_timeout = partial(self._begin_step, timer)
                return await ListWrite(options, context, database, delivery, renew_timeout, waiting).run(singly=singly)
        except DeletionRefused:
            return await self._deliver_list(delivery, waiting, singly=True)
        except ShortGroups as short:
            try:
                return await self._deliver_list(delivery, short.waiting, singly=singly)
            except Rejected as error:  # another group may need a unique value that a short one still has
                raise short.refusal from error
        except TimeoutError:
            text = f"the database was not done with a step of the list within {context.timeout:g}s"
            raise Unavailable(f"{text}. Raise timeout if the table is large", code="D414") from None
        except Rejected as refusal:
            if refusal.needs_consent or delivery.values["list"] == "missing":
                raise
            text = f"nothing is {'deleted' if options.upsert else 'replaced'}: {refusal}"
            raise refusal.with_message(text) from refusal

    def _begin_step(self, timer: asyncio.Timeout) -> None:
        self.progressed_at = asyncio.get_running_loop().time()
        timer.reschedule(self.progressed_at + self.context.timeout)


class ListWrite:
    """Runs the statements that write one list in an open transaction. Each step has the whole timeout of the target."""

    def __init__(
        self,
        options: SqlTarget,
        context: Context,
        database: Database,
        delivery: Delivery,
        renew_timeout: Callable[[], None],
        waiting: WaitingGroups | None,
    ) -> None:
        self._options = options
        self._context = context
        self._database = database
        self._delivery = delivery
        self._renew_timeout = renew_timeout
        self._waiting = waiting
        self._table = database.dialect.path(str(options.table))
        self._name = str(options.table)
        self._count = 0
        self._may_be_cut = False
        self._is_group = False
        """A short group always needs consent: on another node a later list may have overtaken it."""
        self._zones = zones_for_writing(options, context)

    async def run(self, *, singly: bool) -> Receipt:
        """Locks the table, writes the list, deletes the rows that the list lacks, and commits.

        Raises Rejected, and ShortList unless an operator has agreed. Raises DeletionRefused unless the missing rows are
        deleted `singly`, and ShortGroups unless some groups are `waiting` already.
        """
        database = self._database
        table = self._name
        await lock_table(database, table)  # an attempt that was given up may still be about to commit
        writer = await open_table_writer(self._options, database, self._zones)
        await require_known_table(database, table)
        if self._delivery.values["list"] == "missing":
            return await self._delete_held(writer)
        if self._options.upsert:
            return await self._keep_equal(writer, singly=singly)
        return self._receipt(await self._replace(writer))

    def _receipt(self, deleted: int, refused: Sequence[bytes] = ()) -> Receipt:
        rest = f", {len(refused)} cannot be deleted" if refused else ""
        note = f"the list has {counted_rows(self._count)}; {counted_rows(deleted)} deleted{rest}"
        bodies = [MISSING_LINE % row for row in sorted(refused)[:MAX_HELD_ROWS]]
        if self._waiting is not None:
            note += "; its short groups follow as lists of their own"
            bodies = self._waiting.bodies(scope_of(self._options)) + bodies
        return Receipt(note=note, deletion=(deleted, bodies))

    async def _commit(self, *temporary: str) -> None:
        """Drops these temporary tables, and commits."""
        self._renew_timeout()
        self._delivery.exchange.is_unsent = False
        for name in temporary:  # a pooler gives the session to others
            await run_if_any(self._database, self._database.dialect.drop_temporary.format(name=name))
        await self._database.commit()

    async def _replace(self, writer: TableWriter) -> int:
        """Deletes the old rows of the table or of the list's scopes, inserts the list, and commits.

        Returns the number of deleted rows.
        """
        cascades = await read_cascades(self._database, self._name)
        shrunk: Mapping[BoundRow, tuple[int, int]] = {}
        if scope_of(self._options):
            deleted, shrunk = await self._delete_scopes(writer, cascades)
        else:
            deleted = await self._delete_unreferred([it for it in cascades if not it.is_own], self._table)
        async with aclosing(self._pieces()) as pieces:
            await self._write_all(writer, ((piece, self._bind(writer, piece)) async for piece in pieces))
        groups = []
        for (names, values), (replaced, listed) in shrunk.items():
            if self._is_short(replaced, listed):  # the list may have further rows in another spelling
                self._renew_timeout()
                left = await count_rows(self._database, f"{self._table} WHERE {writer.has_values(names)}", values)
                groups.append(Shrinkage(replaced, left, (names, values)))
        await self._require_enough_in_each(writer, Shrinkage(deleted, self._count), groups)
        self._require_enough(deleted, self._count)
        await self._commit()
        return deleted

    def _bind(self, writer: TableWriter, piece: Piece) -> list[BoundRow]:
        """Converts the rows of a piece. A doubt about one of its values parks the list."""
        return call_before_sending([self._delivery], bind_piece, writer, piece)

    async def _write_all(self, writer: TableWriter, pieces: AsyncIterator[tuple[Piece, list[BoundRow]]]) -> None:
        """Writes all pieces, and prepares each one while the database writes the one before it.

        If both fail, the error of the earlier piece is raised.
        """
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

    async def _delete_unreferred(
        self, cascades: Sequence[Cascade], rows: str, names: Sequence[str] = (), values: Values = ()
    ) -> int:
        """Deletes the rows of the table, or of the scope with the columns `names`, and returns their number.

        Raises Rejected if ON DELETE of a foreign key would change other rows.
        """
        for cascade in cascades:
            same_scope = [(name, name) for name in names if cascade.is_own]
            if await cascade.changes_rows(self._database, rows, values, same_scope):
                text = f"ON DELETE of a foreign key would change {cascade.table}, also for the rows that stay"
                raise Rejected(f"{text} in the list. Add upsert, which deletes only the missing rows")
        return await delete_rows(self._database, rows, values)

    async def _delete_scopes(
        self, writer: TableWriter, cascades: Sequence[Cascade]
    ) -> tuple[int, Mapping[BoundRow, tuple[int, int]]]:
        """Deletes the old rows of each scope that occurs in the list.

        All are deleted before the first insert, because the database may take two spellings for one value. Returns the
        number of deleted rows, and the scopes that shrink, with their numbers of old and of new rows.
        """
        shrunk: dict[BoundRow, tuple[int, int]] = {}
        finder = writer.of_columns(scope_of(self._options))
        known = set[BoundRow]()
        deleted = 0
        if name := finder.find_column("float32"):  # MariaDB finds no row by 0.1
            raise Rejected(f"{name} is a FLOAT, which cannot choose the rows that are replaced. Make it a DECIMAL")
        async with aclosing(self._pieces()) as pieces:
            async for piece in pieces:
                for scope, count in Counter(bind_piece(finder, piece)).items():
                    names, values = scope
                    replaced, listed = shrunk.pop(scope, (0, 0))
                    if not replaced and scope not in known:
                        self._renew_timeout()
                        rows = f"{self._table} WHERE {writer.has_values(names)}"
                        replaced = await self._delete_unreferred(cascades, rows, names, values)
                        deleted += replaced
                        known.add(scope)
                    if listed + count < replaced:
                        shrunk[scope] = replaced, listed + count
                if len(known) > MAX_KNOWN_SCOPES:
                    known.clear()
        return deleted, shrunk

    async def _keep_equal(self, writer: TableWriter, *, singly: bool) -> Receipt:
        """Upserts the rows of the list, deletes the rows whose keys it lacks, and commits.

        The keys go to a temporary table, so that the database compares them by its own rules. The keys of
        held rows go to a second table, because the scope of such a row may be its fault.
        """
        database = self._database
        dialect = self._database.dialect
        table = self._table
        key = [writer.column_name(name) for name in names_of(self._options.upsert)]
        scope = [writer.column_name(name) for name in scope_of(self._options)]
        needed = list(dict.fromkeys(key + scope))
        listed = await create_temporary(database, KEYS_TABLE, self._name, needed)
        held = await create_temporary(database, HELD_TABLE, self._name, key)
        lister = writer.of_columns(needed, listed)
        holder = writer.of_columns(key, held)
        async with aclosing(self._pieces()) as pieces:
            async for piece in pieces:
                if piece.kind == "new":
                    await self._write(writer, piece)
                await self._write_keys(piece, lister, holder)
        scopes = f"SELECT DISTINCT {dialect.names(scope)} FROM {listed}"
        rows = f"{table} WHERE {dialect.is_in(scope, scopes) if scope else '1 = 1'}"
        self._renew_timeout()
        before = await count_rows(database, rows)
        self._renew_timeout()
        known = "".join(f" {dialect.minus} SELECT {dialect.names(key)} FROM {name}" for name in (listed, held))
        missing = f"{rows} AND " + dialect.is_in(key, f"SELECT {await self._as_indexed(key)} FROM {rows}{known}")
        if scope:
            await self._judge_deletions(writer, before, rows, missing)
        if singly:
            bodies = await self._read_rows(needed, missing)
            self._require_enough(before, before - len(bodies))
            await self._missing_rows(writer).require_exact_keys(bodies, holder, missing)
            await delete_rows(database, f"{table} WHERE 1 = 0")  # a missing right is not the fault of a row
            await self._commit(listed, held)
            refused = await self._missing_rows(writer).delete_all(bodies)
            return self._receipt(len(bodies) - len(refused), refused)
        try:
            deleted = await delete_rows(database, missing)
            self._require_enough(before, before - deleted)
            await self._commit(listed, held)
        except ShortList:
            raise
        except (Rejected, UnclearError) as error:
            raise DeletionRefused from error
        return self._receipt(deleted)

    async def _write_keys(self, piece: Piece, lister: TableWriter, holder: TableWriter) -> None:
        """Writes the keys of a batch of rows to the temporary tables that decide which rows are not deleted.

        `holder` takes the keys of held rows and of groups that wait for an operator, and `lister` all others.
        """
        if piece.kind == "held":
            await self._write(holder, piece)
        elif self._waiting is None:
            await self._write(lister, piece)
        else:
            others, waiting = self._waiting.divide(piece)
            await self._write(lister, others)
            await self._write(holder, waiting)

    async def _judge_deletions(self, writer: TableWriter, before: int, rows: str, missing: str) -> None:
        """Guards against a mass deletion: raises ShortGroups or ShortList if a group would lose too many rows.

        A group is the rows with equal values in the columns of `replace`. It tests the groups that would lose the
        largest shares of their rows. `rows` and `missing` are SQL texts after FROM.
        """
        scope = tuple(map(writer.column_name, scope_of(self._options)))
        names = self._database.dialect.names(scope)
        both = f"SELECT {names}, 1 esb_old, 0 esb_gone FROM {rows} UNION ALL SELECT {names}, 0, 1 FROM {missing}"
        query = f"""SELECT SUM(esb_old) esb_before, SUM(esb_gone) esb_deleted, {names} FROM ({both}) esb_both
GROUP BY {names} HAVING SUM(esb_gone) > 0 ORDER BY SUM(esb_gone) * 1e0 / SUM(esb_old) DESC"""
        found = (await self._database.fetch(query, (), MAX_KNOWN_SCOPES)).values
        groups = [Shrinkage(int(old), int(old) - int(gone), (scope, values)) for old, gone, *values in found]
        left = before - sum(group.replaced - group.left for group in groups)
        await self._require_enough_in_each(writer, Shrinkage(before, left), groups)
        self._renew_timeout()

    async def _require_enough_in_each(self, writer: TableWriter, whole: Shrinkage, groups: Sequence[Shrinkage]) -> None:
        """Raises if the list leaves too few rows of any group, which is the rows with equal values in `replace`.

        The error is ShortGroups if the other groups can be written alone, else ShortList.
        """
        short = [group for group in groups if self._is_short(group.replaced, group.left)]
        if not short:
            return
        refusal = self._refusal(short[0])
        if self._waiting or self._is_short(whole.replaced, whole.left) or not are_others_usual(whole, short):
            raise refusal
        try:
            waiting = await self._take_out(writer.of_columns(scope_of(self._options)), short)
        except Rejected as error:
            raise refusal from error
        raise refusal if waiting.is_too_large else ShortGroups(waiting, refusal)

    async def _take_out(self, finder: TableWriter, short: Sequence[Shrinkage]) -> WaitingGroups:
        """Reads the list again, and moves each group with suspiciously few rows into a list that waits for an
        operator.
        """
        counts = Counter[BoundRow]()
        async with aclosing(self._pieces()) as pieces:
            async for piece in pieces:
                counts.update(() if piece.kind == "held" else bind_piece(finder, piece))
        if self._options.upsert:
            short = [replace(group, scope=self._as_listed(finder, group.scope)) for group in short]
        spellings = Spellings(self._database, self._table, finder, counts, self._renew_timeout)
        groups = [await spellings.find(group) for group in short]
        waiting = WaitingGroups(groups, finder, self._context.codec("json"), are_written=bool(self._options.upsert))
        async for piece in self._pieces():
            waiting.collect(piece)
        return waiting

    def _as_listed(self, finder: TableWriter, stored: BoundRow) -> BoundRow:
        """Converts stored values of the columns of `replace`, so that they can be compared with those of a list.

        They get the form that they have when a list gives them.
        """
        names, values = stored
        (body,) = row_bodies(names, self._zones.read([values]))
        return finder.bind([self._context.codec("json").decode(body).tree], ())[0]

    async def _read_rows(self, columns: Sequence[str], rows: str) -> list[bytes]:
        """Reads these columns of each row as JSON, which takes much less memory than the rows of a driver."""
        names = self._database.dialect.names(columns)
        bodies = list[bytes]()
        numbered = f"(SELECT {names}, ROW_NUMBER() OVER (ORDER BY {names}) esb_rank FROM {rows}) esb_ranked"
        for at in range(0, await count_rows(self._database, rows), PAGE_ROWS):
            self._renew_timeout()
            query = f"SELECT {names} FROM {numbered} WHERE esb_rank BETWEEN {at + 1} AND {at + PAGE_ROWS}"
            bodies += row_bodies(columns, self._zones.read((await self._database.fetch(query, (), PAGE_ROWS)).values))
        return bodies

    def _missing_rows(self, writer: TableWriter) -> MissingRows:
        finder = writer.of_columns([*names_of(self._options.upsert), *scope_of(self._options)])
        return MissingRows(self._database, self._table, finder, self._context.codec("json"), self._renew_timeout)

    async def _delete_held(self, writer: TableWriter) -> Receipt:
        """Retries the deletion of the row in this delivery, which an earlier list lacked but could not delete."""
        if not self._options.upsert:
            raise Rejected("this delivery deletes one row by its key, but the target has no upsert any more")
        rows = [row async for piece in self._pieces() for row in piece.rows]
        deleted = await self._missing_rows(writer).delete(rows)
        return Receipt(note=f"{counted_rows(deleted)} deleted", deletion=(deleted, ()))

    async def _as_indexed(self, key: Sequence[str]) -> str:
        """Returns the SQL list of the key columns with the collations of their unique index, as the upsert compares
        them.
        """
        dialect = self._database.dialect
        endings = {
            name: f" COLLATE {dialect.name(collation)}"
            for name, collation, _ in await ask_about(self._database, dialect.key_collations, self._name)
        }
        return ", ".join(dialect.name(name) + endings.get(name, "") for name in key)

    async def _pieces(self) -> AsyncGenerator[Piece]:
        """Yields the rows of the delivered list in batches, from its start, and counts them.

        Raises Rejected for a held row without a known key.
        """
        self._count = 0
        async for piece in read_pieces(self._delivery, self._context.codec("json")):
            if piece.kind == "unknown" or (piece.kind == "held" and not self._options.upsert):
                raise Rejected(f"{piece.place(0)} is held, and its key is not known. Send the corrected list")
            if piece.kind == "group":
                self._require_same_groups(piece)
                self._is_group = True
                continue
            self._count += len(piece.rows)
            self._may_be_cut |= piece.kind == "unended"
            self._renew_timeout()
            yield piece if self._waiting is None or self._options.upsert else self._waiting.divide(piece)[0]

    def _require_same_groups(self, head: Piece) -> None:
        """Raises Rejected if a group of rows that was held back from its list no longer fits the target's options.

        That is so if the columns of `replace` have changed since. It also refuses a group that an older node has taken
        for a missing row.
        """
        if list(head.scope) != list(scope_of(self._options)) or self._delivery.values["list"] == "missing":
            raise Rejected("this group was taken out of a list under other settings. Send the whole list again")

    async def _write(self, writer: TableWriter, piece: Piece) -> None:
        bound = self._bind(writer, piece)
        await self._database.execute(self._database.dialect.savepoint, ())
        await self._write_bound(writer, piece, bound, is_first=self._count == len(bound))

    async def _write_bound(self, writer: TableWriter, piece: Piece, bound: list[BoundRow], *, is_first: bool) -> None:
        """Writes a batch of converted rows to the table, and ends the savepoint that the caller has set.

        A batch that the database refuses is written again row by row, to find the line.
        """
        try:
            refusal = await try_in_savepoint(self._database, lambda: writer.write(bound))
        except TransactionUndone as error:
            raise bad_value(f"{piece.place(0)} to {piece.place(len(bound) - 1)}: {error}") from error
        if refusal is not None:
            for at, row in enumerate(bound):
                self._renew_timeout()
                try:
                    await writer.write([row], is_last_try=True)
                except (Rejected, UnclearError) as error:
                    if isinstance(error, UnclearError) and not at and is_first:
                        raise  # the database has taken no other row
                    raise bad_value(f"{piece.place(at)}: {error}") from error

    def _is_short(self, replaced: int, left: int) -> bool:
        """Whether the list is suspiciously short, so that an operator must agree to leave `left` of `replaced` rows.

        That is so if the list is empty, leaves less than half, shrinks the table while it may be cut off, or is a group
        that was taken out of another list.
        """
        is_short = (self._may_be_cut and left < replaced) or has_vanished(min(left, self._count), replaced)
        return (is_short or self._is_group) and self._delivery.values["list"] != "agreed"

    def _require_enough(self, replaced: int, left: int) -> None:
        """Raises ShortList if the list leaves too few of the `replaced` rows.

        Fewer rows are `left` than the list has if its keys repeat, or the table lacks them.
        """
        if self._is_short(replaced, left):
            raise self._refusal(Shrinkage(replaced, left))

    def _refusal(self, short: Shrinkage) -> ShortList:
        scope = dict(zip(*short.scope, strict=True))
        which = f" with {name_values(scope)}" if scope else ""
        counts = f"the list has {counted_rows(self._count)}, and would replace {counted_rows(short.replaced)}"
        rest = f", leaving {short.left}" if short.left < self._count else ""
        cut = _MAY_BE_CUT if self._may_be_cut and short.left < short.replaced else ""
        return ShortList(f"{counts} of {self._name}{which}{rest}; nothing is deleted until you release it{cut}")
