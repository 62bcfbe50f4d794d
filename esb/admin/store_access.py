"""Access to a store: the open store of a running bus, or the store of a stopped one, opened for one request."""

import asyncio
import sqlite3
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from math import inf
from pathlib import Path
from typing import Any, Protocol

from msgspec import Struct
from msgspec.structs import replace

from esb.admin.request_parsing import BusNotRunning
from esb.admin.store.backup import back_up_open
from esb.admin.store.journal_offline import commit_offline, open_as_migrated
from esb.clock import SystemClock
from esb.engine.store.outbox.engine_queries import body_sha256
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.parts.dividing import divide
from esb.engine.store.parts.on_demand import Divide, Run, run_on_rows
from esb.engine.store.reader import StoreReader, open_reader
from esb.engine.store.sqlite.body_files import BodyFiles
from esb.engine.store.store import Store
from esb.errors import BodyDamaged
from esb.message.bodies.readable import cut_bytes

BEGINNING_BYTES = 64_000
"""Bytes of a body in a file that are searched for hidden values, unless a caller asks for more."""


class Query(Protocol):
    """Runs a query function and returns its result."""

    async def __call__[T](self, call: Callable[..., T], /, *arguments: Any, **options: Any) -> T: ...


class StoreAccess(Struct, frozen=True, kw_only=True):
    """The ways in which a handler reads and changes one store.

    `query` runs a read function; `act` runs one transaction and is None when the store is read-only; `backup` copies
    the store into a folder. `node` is the id of the store, `store` the store itself where this process has it open.
    """

    node: str
    query: Query
    bodies: BodyFiles
    act: Callable[[Callable[[Transaction], Any]], Awaitable[Any]] | None = None
    backup: Callable[[Path], Awaitable[None]] | None = None
    store: Store | None = None

    async def commit[T](self, change: Callable[[Transaction], T]) -> T:
        """Runs one transaction and returns its result when it is on disk. Raises BusNotRunning when the store is
        read-only."""
        if self.act is None:
            raise BusNotRunning("this request changes the store, which is read-only here")
        result: T = await self.act(change)
        return result

    async def copy_to(self, folder: Path) -> None:
        """Copies the store into a folder. Raises BusNotRunning when the store is read-only, and StoreError."""
        if self.backup is None:
            raise BusNotRunning("only the process that has the store open can copy it")
        await self.backup(folder)

    async def read_body(self, data: bytes | None, file: str | None) -> bytes | None:
        """The bytes of a body from its row or its file; None when it was pruned. Raises BodyDamaged."""
        if data is not None or file is None:
            return data
        return await asyncio.to_thread(self.bodies.read, file, await self.query(body_sha256, file))

    async def read_shown(
        self, data: bytes | None, file: str | None, cut: int | None = 0, searched: int = BEGINNING_BYTES
    ) -> bytes | None:
        """Reads enough of a body to search that many bytes and to show `cut` characters; the whole body for None.
        A body in a file may be larger than the memory. A damaged encrypted one has no beginning and gives None: its
        message must stay in reach."""
        if cut is None or data is not None or file is None:
            return await self.read_body(data, file)
        most = searched + 4 * cut + 4
        try:
            return cut_bytes(await asyncio.to_thread(self.bodies.read_beginning, file, most + 1), most)
        except BodyDamaged:
            return None


def query_on_rows(run: Run, divide_part: Divide) -> Query:
    """Returns a `Query` whose functions can read single rows of a split.

    It divides a part of many rows when a function asks for one of them.
    """

    async def query[T](call: Callable[..., T], /, *arguments: Any, **options: Any) -> T:
        return await run_on_rows(run, divide_part, lambda db: call(db, *arguments, **options))

    return query


def writable_access(store: Store) -> StoreAccess:
    """Full access to a store that is open in this process."""

    def divide_part(part: int) -> Awaitable[None]:
        return store.write(partial(divide, message=part))

    return StoreAccess(
        node=store.node,
        query=query_on_rows(store.query, divide_part),
        act=partial(run_on_rows, store.write, divide_part),
        bodies=store.bodies,
        backup=partial(back_up_open, store),
        store=store,
    )


@contextmanager
def open_read_access(data: Path, seconds: float = 30.0) -> Iterator[StoreAccess]:
    """Read-only access to the store of a stopped or running bus. Raises StoreError."""
    with open_reader(data, seconds=seconds) as reader:
        yield _access_by(reader, data)


def _access_by(reader: StoreReader, data: Path) -> StoreAccess:
    bodies = BodyFiles(data / "bodies", durable=True)

    async def run[T](call: Callable[[sqlite3.Connection], T]) -> T:
        return reader.query(call)

    async def divide_part(part: int) -> None:
        """Divides a stored part of many rows in the store of a stopped bus.

        It fails beside a running bus, which may have the part in memory.
        """
        transaction = commit_offline(data, partial(divide, message=part), SystemClock().now())
        reader.reopen()
        bodies.remove(transaction.removed_files)

    return StoreAccess(node=reader.node(), query=query_on_rows(run, divide_part), bodies=bodies)


@contextmanager
def open_view_access(data: Path, now: float) -> Iterator[StoreAccess]:
    """Access for a request that only looks, and records that in the journal. The store of the stopped bus is not
    started. Raises StoreError."""

    async def record(change: Callable[[Transaction], None]) -> None:
        commit_offline(data, change, now)

    with open_read_access(data, inf) as access:
        yield replace(access, act=record)


@contextmanager
def open_older_access(data: Path, on_unrecorded: Callable[[], None]) -> Iterator[StoreAccess]:
    """Access for a request that only looks at the store of an earlier release. That store stays as it is, so
    `on_unrecorded` is called in place of each record of the journal. Raises StoreError."""

    async def record(change: Callable[[Transaction], None]) -> None:
        on_unrecorded()

    with open_as_migrated(data) as reader:
        yield replace(_access_by(reader, data), act=record)
