"""Borrows sessions from the pool that all sources and targets of one login share."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, aclosing, asynccontextmanager
from functools import cache
from posixpath import join
from typing import Final

from esb_plugins.adapters.remote_files.options import ServerOptions, SourceOptions, TargetOptions, address_of
from esb_plugins.adapters.remote_files.session import (
    CHUNK_BYTES,
    UNKNOWN_SIZE,
    CarriesSeveral,
    Entry,
    Login,
    Refused,
    Session,
    Sink,
)
from msgspec import Struct
from msgspec.structs import replace

from esb import ClientPool, Context, Delivery, DeliveryError, MaybeSent, Occupied, PoolServer, Rejected, Unavailable

MAX_SESSIONS: Final = 8
MAX_SESSIONS_OF_A_USE: Final = 2
"""The sessions of one source or target."""
SMALL_FILE_BYTES: Final = 65_536
"""A poll need not remember such a size: the file takes no more of a session than any request."""
LONG_TRANSFER_BYTES: Final = 10_000_000
OVERLOAD_S: Final = 3600.0
"""For so long a session carries one operation, after its server has failed with several."""


def count_files_at_once(options: ServerOptions) -> int:
    """Returns for how many files a source makes requests at a time: on one session if it can, else on several."""
    return max(options.requests_per_session, MAX_SESSIONS_OF_A_USE)


class SecondLoginFailed(Unavailable):
    """A source has got no session beside the one that it is using."""


class _Connector(Struct):
    """Logs in for one source or target, which has `borrowers` at work on its other sessions."""

    log_in: Callable[[], Awaitable[Login]]
    is_source: bool
    borrowers: int = 0

    @asynccontextmanager
    async def connect(self) -> AsyncIterator[Login]:
        is_second = self.is_source and self.borrowers > 0
        try:
            login = await self.log_in()
        except DeliveryError as error:
            if is_second:  # a server at its limit may answer as to a wrong password
                raise SecondLoginFailed(str(error)) from error
            raise
        async with aclosing(login):
            yield login


class Sessions:
    """Lends sessions from the shared pool to one source or target. Small transfers share a session."""

    def __init__(
        self, log_in: Callable[[], Awaitable[Login]], options: SourceOptions | TargetOptions, context: Context
    ) -> None:
        self._connector = _Connector(log_in, is_source=isinstance(options, SourceOptions))
        self._clock = context.clock
        self._requests = options.requests_per_session
        self._overloaded_until = 0.0
        self._poll_room = asyncio.Semaphore(count_files_at_once(options))
        self._may_log_in_twice = not self._connector.is_source or self._requests == 1
        stated = options.connections if isinstance(options, TargetOptions) else None
        self.pool: ClientPool[Login] = ClientPool(
            replace(context, every=None),  # as polls, all busy sources would take turns on one session
            self._connector.connect,
            size=stated or (MAX_SESSIONS_OF_A_USE if self._may_log_in_twice else 1),
            server=_server_of(options, context),
            sharing="reserved" if stated else "shared",
            reset=lambda login: login.reset(),
            ping=lambda login: login.ping(),
        )

    @asynccontextmanager
    async def session(self, *deliveries: Delivery, size: int = 0) -> AsyncIterator[Session]:
        """Borrows a session for a transfer of `size` bytes.

        The session is used again unless the block may have ended in the middle of an operation. A failed login raises
        DeliveryError.
        """
        # If the server allows one session, none can be kept free for short work.
        is_long = _is_long(size) and self.pool.server_limit() > 1
        async with self.pool.borrow(*deliveries, is_long=is_long, share=self._share_for(size)) as loan:
            self._connector.borrowers += 1
            is_cut = False
            try:
                yield loan.client
            except Refused, Rejected, MaybeSent, Occupied:
                loan.keep()
                raise
            except OSError as error:  # a file that is too large, or a full disk, does not concern the other sessions
                is_cut = isinstance(error, ConnectionError | TimeoutError)
                loan.discard(is_dead=is_cut)
                raise
            except asyncio.CancelledError:  # by the timeout of a target
                is_cut = True
                raise
            finally:
                self._connector.borrowers -= 1
                is_overloaded = isinstance(loan.client, CarriesSeveral) and loan.client.is_overloaded
                if is_overloaded or (is_cut and self._connector.borrowers):
                    self._overloaded_until = self._clock.now() + OVERLOAD_S

    def _share_for(self, size: int) -> float:
        """Returns the part of a session that a transfer takes.

        Together they have at most CHUNK_BYTES, so that none waits longer for an answer than a large file does.
        """
        if _is_long(size) or self._clock.now() < self._overloaded_until:
            return 1.0
        return min(max(1 / self._requests, size / CHUNK_BYTES), 1.0)

    @asynccontextmanager
    async def poll_session(self, size: int = 0) -> AsyncIterator[Session]:
        """Borrows a session for one operation of a source. After a failed second login the source keeps to one."""
        async with AsyncExitStack() as stack:
            await stack.enter_async_context(self._poll_room)
            try:
                session = await stack.enter_async_context(self.session(size=size))
            except SecondLoginFailed:
                if not self._may_log_in_twice:
                    raise
                self._may_log_in_twice = False
                await self._poll_room.acquire()  # the second place stays taken
                session = await stack.enter_async_context(self.session(size=size))
            yield session

    async def begin_poll(self) -> Session:
        """Checks that a login is possible, and returns the session for one poll."""
        async with self.session() as session:
            return PollSession(self, session.home)


class PollSession:
    """A `Session` for one poll, which borrows a pooled session for each operation.

    So a source holds no session while it waits for the bus, and sources with many files take turns with the others.
    """

    def __init__(self, sessions: Sessions, home: str) -> None:
        self.home = home
        self._sessions = sessions
        self._large_sizes: dict[str, int] = {}

    async def entries(self, folder: str, is_dated: Callable[[str], bool], /) -> list[Entry]:
        async with self._sessions.poll_session() as session:
            entries = await session.entries(folder, is_dated)
        large = (entry for entry in entries if entry.size > SMALL_FILE_BYTES or _is_long(entry.size))
        self._large_sizes.update((join(folder, entry.name), entry.size) for entry in large)
        return entries

    async def real_folder(self, folder: str, /) -> str:
        async with self._sessions.poll_session() as session:
            return await session.real_folder(folder)

    async def size(self, path: str, /) -> int | None:
        async with self._sessions.poll_session() as session:
            return await session.size(path)

    async def download(self, path: str, sink: Sink, /) -> None:
        async with self._sessions.poll_session(size=self._large_sizes.get(path, 0)) as session:
            await session.download(path, sink)

    async def upload(self, path: str, chunks: AsyncIterator[bytes], offset: int = 0, /) -> None:
        async with self._sessions.poll_session() as session:
            await session.upload(path, chunks, offset)

    async def rename(self, path: str, new_path: str, /) -> None:
        async with self._sessions.poll_session() as session:
            await session.rename(path, new_path)
        if path in self._large_sizes:
            self._large_sizes[new_path] = self._large_sizes.pop(path)

    async def replace(self, path: str, new_path: str, /) -> None:
        async with self._sessions.poll_session() as session:
            await session.replace(path, new_path)

    async def remove(self, path: str, /) -> None:
        async with self._sessions.poll_session() as session:
            await session.remove(path)

    async def make_folder(self, path: str, /) -> None:
        async with self._sessions.poll_session() as session:
            await session.make_folder(path)


def _is_long(size: int) -> bool:
    return size > LONG_TRANSFER_BYTES or size == UNKNOWN_SIZE


def _server_of(options: SourceOptions | TargetOptions, context: Context) -> PoolServer:
    """Describes the server for the pool. Sources and targets with an equal key share their sessions.

    The key has every option that a protocol adds, so a new option cannot be forgotten.
    """
    address = address_of(options)
    login = replace(address, folder=address.folded(address.share) if address.scheme == "smb" else "")
    settings = tuple(getattr(options, name) for name in _list_login_options(type(options)))
    return PoolServer(
        key=(login, settings, context.folder),
        title=str(login).rstrip("/"),
        limit=MAX_SESSIONS,
        address=(address.host, address.port),
    )


@cache
def _list_login_options(kind: type[ServerOptions]) -> list[str]:
    """The options beside the address that decide a login. A source and a target of one protocol have the same."""
    role = SourceOptions if issubclass(kind, SourceOptions) else TargetOptions
    of_protocol = set(kind.__struct_fields__).difference(role.__struct_fields__)
    return sorted(of_protocol.union(ServerOptions.__struct_fields__) - {"url", "user", "mode"})


@asynccontextmanager
async def open_sessions(
    log_in: Callable[[], Awaitable[Login]], options: SourceOptions | TargetOptions, context: Context
) -> AsyncIterator[Sessions]:
    """Opens the access of one source or target to the pool of its login."""
    sessions = Sessions(log_in, options, context)
    async with sessions.pool:
        yield sessions
