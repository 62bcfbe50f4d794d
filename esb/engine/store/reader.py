"""Reading connections: one for a stopped bus or a second process, and two for a running store."""

import asyncio
import sqlite3
import time
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, closing, contextmanager
from pathlib import Path
from typing import Any, Concatenate

import aiosqlite

from esb.engine.store.encryption.key_records import check_keys, read_keys
from esb.engine.store.encryption.sealing import cipher_of
from esb.engine.store.sqlite import migrations, uid_index
from esb.engine.store.sqlite.connection import open_read_only, run_in_thread
from esb.engine.store.sqlite.open_checks import (
    DATABASE_NAME,
    as_store_error,
    check_header,
    connect_read_only,
    primary_code,
)
from esb.errors import Busy, StoreError

_STEPS_PER_CHECK = 20_000
"""SQLite's steps between two checks of the time limit."""


class StoreReader:
    """A read-only connection to a store, for a command or process other than its bus."""

    def __init__(self, db: sqlite3.Connection, connect: Callable[[], sqlite3.Connection] | None = None) -> None:
        self._db = db
        self._connect = connect

    def reopen(self) -> None:
        """Connects again after a change of the store. A closed store is read without locks, and so without changes."""
        if self._connect is not None:
            self._db.close()
            self._db = self._connect()

    def close(self) -> None:
        self._db.close()

    def query[T](self, call: Callable[..., T], /, *arguments: Any, **options: Any) -> T:
        """Runs a query function on this connection."""
        return call(self._db, *arguments, **options)

    def node(self) -> str:
        """The id of the store."""
        (name,) = self._db.execute("SELECT id FROM node").fetchone()
        return str(name)


@contextmanager
def open_reader(folder: Path, *, seconds: float = 30.0) -> Iterator[StoreReader]:
    """Opens the store of a stopped bus for `seconds` in all. For a running one its admin API is the better way.

    Raises StoreError, StoreCorrupt.
    """
    file = folder / DATABASE_NAME
    if not file.exists():
        raise StoreError(f"there is no store in {folder}")
    check_header(file)
    deadline = time.monotonic() + seconds

    def connect() -> sqlite3.Connection:
        with ExitStack() as on_error:
            try:
                db = on_error.enter_context(closing(connect_read_only(file)))
            except sqlite3.Error as error:
                raise as_store_error(error, file) from error
            _time_limit(db, deadline - time.monotonic())
            migrations.check_version(db, file)
            migrations.add_stand_ins(db)
            on_error.pop_all()
        return db

    try:
        with closing(StoreReader(connect(), connect)) as reader:
            yield reader
            if (cipher := reader.query(cipher_of)).is_on:  # values of a key that came meanwhile were read unopened
                check_keys(reader.query(read_keys), cipher, file)
    except sqlite3.Error as error:
        raise _as_query_error(error, file) from error


@contextmanager
def open_database(folder: Path) -> Iterator[sqlite3.Connection]:
    """A read-only connection to a store, without the checks and the time limit of `open_reader`. Raises StoreError."""
    try:
        with closing(connect_read_only(folder / DATABASE_NAME)) as db:
            yield db
    except sqlite3.Error as error:
        raise as_store_error(error, folder / DATABASE_NAME) from error


@contextmanager
def open_any_format(folder: Path, *, seconds: float = 30.0) -> Iterator[sqlite3.Connection]:
    """Opens a read-only connection with a time limit, on which an older store appears to have today's tables. Like
    `open_database` it leaves out the other checks of `open_reader`. Raises StoreError.
    """
    with open_database(folder) as db:
        _time_limit(db, seconds)
        migrations.check_version(db, folder / DATABASE_NAME)
        migrations.add_stand_ins(db)
        yield db


def query_store[T](folder: Path, call: Callable[..., T], /, *arguments: Any, **options: Any) -> T:
    """Opens a store for one query. Raises as `open_reader`."""
    with open_reader(folder) as reader:
        return reader.query(call, *arguments, **options)


def query_each[T](folders: Iterable[Path], query: Callable[[sqlite3.Connection], T]) -> list[T]:
    """Runs a query on the store in each of these folders, and returns the results. Skips stores that are just being
    created.
    """
    results: list[T] = []
    for folder in folders:
        with open_database(folder) as db:
            if db.execute("SELECT 1 FROM sqlite_schema WHERE name = 'cursor'").fetchone():
                uid_index.add_stand_ins(db)
                results.append(query(db))
    return results


@contextmanager
def as_of_one_moment(db: sqlite3.Connection) -> Iterator[None]:
    """Lets several queries see the same state of the store, also inside a transaction."""
    db.execute("SAVEPOINT moment")
    try:
        yield
    finally:
        if db.in_transaction:
            db.execute("RELEASE moment")


def _time_limit(db: sqlite3.Connection, seconds: float) -> None:
    deadline = time.monotonic() + seconds
    db.set_progress_handler(lambda: int(time.monotonic() > deadline), _STEPS_PER_CHECK)


def _as_query_error(error: sqlite3.Error, file: Path) -> Exception:
    if primary_code(error) == sqlite3.SQLITE_INTERRUPT:
        return Busy("the query took too long. Limit it to a route, a state or a time", retry_after=60.0)
    return as_store_error(error, file)


class Readers:
    """The reading connections of a running store: one for lanes and planning, one for admin queries, so that these
    never delay a delivery."""

    def __init__(self, folder: Path) -> None:
        self._file = folder / DATABASE_NAME
        self._engine: aiosqlite.Connection | None = None
        self._operators: aiosqlite.Connection | None = None
        self._engine_may_read = asyncio.Event()
        self._operators_may_read = asyncio.Event()
        self.queries_in_progress = 0

    async def open(self) -> None:
        """Opens both connections."""
        self._engine = await open_read_only(self._file)
        self._operators = await open_read_only(self._file)
        self._resume()

    @asynccontextmanager
    async def paused(self) -> AsyncIterator[None]:
        """Waits for the running queries, and holds back new ones during the block. Lanes go on while it waits for a
        long admin query.
        """
        try:
            for may_read, connection in (
                (self._operators_may_read, self._operators),
                (self._engine_may_read, self._engine),
            ):
                assert connection is not None
                may_read.clear()
                await run_in_thread(connection, lambda db: None)  # behind the queries that have begun
            yield
        finally:
            self._resume()

    def _resume(self) -> None:
        self._engine_may_read.set()
        self._operators_may_read.set()

    async def read[**P, T](
        self, query: Callable[Concatenate[sqlite3.Connection, P], T], *arguments: P.args, **named: P.kwargs
    ) -> T:
        """Runs a query on the connection for lanes and planning, in one read transaction, so that it sees a consistent
        state.
        """
        assert self._engine is not None
        self.queries_in_progress += 1
        try:
            await self._engine_may_read.wait()
            return await run_in_thread(self._engine, _in_read_transaction(query, *arguments, **named))
        except sqlite3.Error as error:
            raise as_store_error(error, self._file) from error
        finally:
            self.queries_in_progress -= 1

    async def query[T](self, query: Callable[[sqlite3.Connection], T], *, seconds: float) -> T:
        """Runs an admin query. Raises Busy when it takes longer than `seconds`."""
        assert self._operators is not None

        def answer(db: sqlite3.Connection) -> T:
            _time_limit(db, seconds)
            try:
                return query(db)
            finally:
                db.set_progress_handler(None, 0)

        self.queries_in_progress += 1
        try:
            await self._operators_may_read.wait()
            return await run_in_thread(self._operators, answer)
        except sqlite3.Error as error:
            raise _as_query_error(error, self._file) from error
        finally:
            self.queries_in_progress -= 1

    async def close(self) -> None:
        """Closes both connections and ends their threads, also when it is cancelled."""
        try:
            async with AsyncExitStack() as stack:
                for connection in (self._operators, self._engine):
                    if connection is not None:
                        stack.push_async_callback(connection.close)
        finally:
            self._engine = self._operators = None


def _in_read_transaction[**P, T](
    query: Callable[Concatenate[sqlite3.Connection, P], T], *arguments: P.args, **named: P.kwargs
) -> Callable[[sqlite3.Connection], T]:
    def run(db: sqlite3.Connection) -> T:
        db.execute("BEGIN")
        try:
            return query(db, *arguments, **named)
        finally:
            if db.in_transaction:
                db.execute("ROLLBACK")

    return run
