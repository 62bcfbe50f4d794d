"""Makes the response of a delivery from the rows or the outputs that its statement returns."""

from collections.abc import Sequence
from itertools import zip_longest
from typing import Final

from esb_plugins.adapters.sql.address import kind_of
from esb_plugins.adapters.sql.column_traits import with_partial_dates
from esb_plugins.adapters.sql.database import (
    Database,
    ParameterRefused,
    Rows,
    TooLarge,
    Values,
)
from esb_plugins.adapters.sql.drivers.threaded import ThreadedDatabase
from esb_plugins.adapters.sql.items import (
    REPEAT,
    Item,
    counted_rows,
    receipts_of,
    write_items,
)
from esb_plugins.adapters.sql.options import SqlTarget, only_reads
from esb_plugins.adapters.sql.pooling import Session
from esb_plugins.adapters.sql.procedures import Statement, fetch_with_outputs
from esb_plugins.adapters.sql.row_bodies import row_bodies
from esb_plugins.adapters.sql.row_writers import (
    BoundRow,
    StatementWriter,
)
from esb_plugins.adapters.sql.statements import PARAMETER, without_end
from msgspec.structs import replace

from esb import (
    DatabaseZones,
    Delivery,
    Receipt,
    Rejected,
    Reply,
    call_before_sending,
)

DEFAULT_MAX_ROWS: Final = 1000
MAX_RESPONSE_BYTES: Final = 8_000_000
_SLACK_BYTES: Final = 100_000
"""A database also sends the description of its columns."""
_TOO_LARGE: Final = (
    f"the rows of the statement have more than {MAX_RESPONSE_BYTES // 10**6} MB. Select fewer rows or columns"
)
_NO_ROW: Final = "null"


class Responder:
    """Runs a statement that returns rows, and makes them the response of its delivery. With `response_column` it saves
    each beside the id of its delivery."""

    def __init__(self, options: SqlTarget, zones: DatabaseZones) -> None:
        self._options = options
        self._zones = zones
        self._is_single = options.rows == "one" or (options.rows is None and bool(options.outputs))
        self._limit = options.rows if isinstance(options.rows, int) else 1 if self._is_single else DEFAULT_MAX_ROWS
        self._only_reads = only_reads(options)
        self._reads_together = self._only_reads and not options.outputs and kind_of(options.sql) == "sqlite"

    def is_needed(self, item: Item) -> bool:
        """Whether the response is wanted. The outputs of a single call are always read, so that the trace has them."""
        has_only_outputs = bool(self._options.outputs) and self._options.rows is None
        return item.delivery.wants_response or (has_only_outputs and len(item.bound) == 1)

    async def fetch_ahead(self, session: Session, items: Sequence[Item]) -> list[Rows]:
        """Returns the results of the first items, if SQLite can run their queries in one call.

        The change to its thread and back costs more than a small query.
        """
        database = session.database
        are_alike = len(items) > 1 and all(len(item.bound) == 1 and self.is_needed(item) for item in items)
        if not (are_alike and self._reads_together):
            return []
        assert isinstance(database, ThreadedDatabase)
        assert isinstance(session.writer, StatementWriter)
        sql = self._limited(database, without_end(session.writer.statement.sql))
        queries = [values for item in items for _, values in item.bound]
        with database.limit_bytes(_SLACK_BYTES):
            return await database.fetch_together(sql, queries, self._limit + 1)

    def _limited(self, database: Database, query: str) -> str:
        return database.dialect.limited.format(query=query, count=self._limit + 1)

    async def run(
        self,
        database: Database,
        statement: Statement,
        bound: Sequence[BoundRow],
        delivery: Delivery,
        fetched: Rows | None = None,
    ) -> Receipt:
        """Runs the statement in the open transaction, once for each row of parameters. Raises Rejected for a result
        that cannot be a response; the transaction must then be undone. `fetched` is a result of `fetch_ahead`."""
        query = without_end(statement.sql) if self._only_reads else None
        if query is not None:
            statement = replace(statement, sql=self._limited(database, query))
        bodies: list[bytes] = []
        room = MAX_RESPONSE_BYTES
        for _, values in bound:
            try:
                with database.limit_bytes(max(room, 0) + _SLACK_BYTES):
                    found = await self._fetch(database, statement, values) if fetched is None else fetched
            except ParameterRefused as refusal:
                refusal.blame(values)
                raise
            rows = await with_partial_dates(database, found, query, values)
            new = call_before_sending([delivery], _objects, rows, self._zones)
            bodies += new
            room -= sum(map(len, new))
            if len(bodies) > self._limit:
                most = "one row" if self._is_single else f"{self._limit} rows"
                raise Rejected(f"the statement returns more than {most}. Narrow it, or change the option rows")
        text = _text(b"".join(bodies) if self._is_single else b"[%b]" % b",".join(bodies)) or _NO_ROW
        if (column := self._options.response_column) is not None:
            table, has_id = self._id_row(database)
            sql = f"UPDATE {table} SET {database.dialect.equal([column])} WHERE {has_id}"
            await database.execute(sql, [text, delivery.id])
        return Receipt(note=f"{counted_rows(len(bodies))} returned", reply=_reply(text))

    async def _fetch(self, database: Database, statement: Statement, values: Values) -> Rows:
        if self._options.outputs:
            return await fetch_with_outputs(database, self._options, statement, values, self._limit + 1)
        return await database.fetch(statement.sql, values, self._limit + 1)

    async def saved(self, database: Database, delivery_id: str) -> Reply | None:
        """Reads the saved response of a delivery that the database has already. Returns None if it was written without
        one.
        """
        if self._options.response_column is None:
            return None
        table, has_id = self._id_row(database)
        column = database.dialect.name(self._options.response_column)
        found = (await database.fetch(f"SELECT {column} FROM {table} WHERE {has_id}", [delivery_id], 1)).values
        text = found[0][0] if found else None
        return None if text is None else _reply(text if isinstance(text, str) else bytes(text).decode())

    def _id_row(self, database: Database) -> tuple[str, str]:
        """Returns the quoted `id_table`, and the condition that finds a delivery id in it."""
        dialect = database.dialect
        options = self._options
        return dialect.path(str(options.id_table)), f"{dialect.name(str(options.id_column))} = {PARAMETER}"


def _objects(found: Rows, zones: DatabaseZones) -> list[bytes]:
    """Encodes each row of a result as a JSON object. Raises Rejected if two columns have the same name."""
    names = list(found.names)
    if found.values and len(set(names)) < len(names):
        twice = next(name for name in names if names.count(name) > 1)
        raise Rejected(f"the statement returns two columns named {twice}. Rename one with AS")
    return row_bodies(names, zones.read(found.values)) if found.values else []


def _text(data: bytes) -> str:
    """Decodes the body of a response. Raises Rejected if it is too large, or not UTF-8."""
    if len(data) > MAX_RESPONSE_BYTES:
        raise Rejected(_TOO_LARGE)
    try:
        return data.decode()
    except UnicodeDecodeError:
        raise Rejected("the statement returns a string that is not UTF-8. Cast it to BLOB") from None


def _reply(text: str) -> Reply:
    return Reply(status=404 if text == _NO_ROW else 200, body=text.encode())


async def respond(responder: Responder, session: Session, items: Sequence[Item], known: set[str]) -> list[Receipt]:
    """Runs the statement for each delivery, and returns their receipts."""
    fetched = await responder.fetch_ahead(session, items)
    return [await _respond(responder, session, item, known, rows) for item, rows in zip_longest(items, fetched)]


async def _respond(responder: Responder, session: Session, item: Item, known: set[str], rows: Rows | None) -> Receipt:
    """Runs the statement for one delivery, and returns its receipt with the response, if one is wanted.

    A delivery that the database has already (`known`) gets the saved rows.
    """
    writer = session.writer
    name = item.delivery.id
    assert isinstance(writer, StatementWriter)
    if name in known:
        return Receipt(note=REPEAT.note, reply=await responder.saved(session.database, name))
    if responder.is_needed(item):
        try:
            return await responder.run(session.database, writer.statement, item.bound, item.delivery, rows)
        except TooLarge:
            item.result = Rejected(_TOO_LARGE)
            raise
    return receipts_of([item], known, await write_items(session, [item]))[0]
