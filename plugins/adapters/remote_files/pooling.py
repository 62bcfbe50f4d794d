"""Borrows sessions from the pool that all sources and targets of one login share."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import aclosing, asynccontextmanager
from functools import cache
from posixpath import join
from typing import Final

from esb_plugins.adapters.remote_files.options import ServerOptions, SourceOptions, TargetOptions, address_of
from esb_plugins.adapters.remote_files.session import UNKNOWN_SIZE, Entry, Login, Refused, Session, Sink
from msgspec import Struct
from msgspec.structs import replace

from esb import ClientPool, Context, Delivery, MaybeSent, Occupied, PoolServer, Rejected

MAX_SESSIONS: Final = 8
MAX_SESSIONS_OF_A_TARGET: Final = 2
LONG_TRANSFER_BYTES: Final = 10_000_000


class Sessions(Struct, frozen=True):
    """Lends sessions from the shared pool to one source or target."""

    pool: ClientPool[Login]

    @asynccontextmanager
    async def session(self, *deliveries: Delivery, size: int = 0) -> AsyncIterator[Session]:
        """Borrows a session for a transfer of `size` bytes.

        The session is used again unless the block may have ended in the middle of an operation. A failed login raises
        DeliveryError.
        """
        # If the server allows one session, none can be kept free for short work.
        is_long = _is_long(size) and self.pool.server_limit() > 1
        async with self.pool.borrow(*deliveries, is_long=is_long) as loan:
            try:
                yield loan.client
            except Refused, Rejected, MaybeSent, Occupied:
                loan.keep()
                raise
            except OSError as error:  # a file that is too large, or a full disk, does not concern the other sessions
                loan.discard(is_dead=isinstance(error, ConnectionError | TimeoutError))
                raise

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
        async with self._sessions.session() as session:
            entries = await session.entries(folder, is_dated)
        self._large_sizes.update((join(folder, entry.name), entry.size) for entry in entries if _is_long(entry.size))
        return entries

    async def real_folder(self, folder: str, /) -> str:
        async with self._sessions.session() as session:
            return await session.real_folder(folder)

    async def size(self, path: str, /) -> int | None:
        async with self._sessions.session() as session:
            return await session.size(path)

    async def download(self, path: str, sink: Sink, /) -> None:
        async with self._sessions.session(size=self._large_sizes.get(path, 0)) as session:
            await session.download(path, sink)

    async def upload(self, path: str, chunks: AsyncIterator[bytes], offset: int = 0, /) -> None:
        async with self._sessions.session() as session:
            await session.upload(path, chunks, offset)

    async def rename(self, path: str, new_path: str, /) -> None:
        async with self._sessions.session() as session:
            await session.rename(path, new_path)
        if path in self._large_sizes:
            self._large_sizes[new_path] = self._large_sizes.pop(path)

    async def replace(self, path: str, new_path: str, /) -> None:
        async with self._sessions.session() as session:
            await session.replace(path, new_path)

    async def remove(self, path: str, /) -> None:
        async with self._sessions.session() as session:
            await session.remove(path)

    async def make_folder(self, path: str, /) -> None:
        async with self._sessions.session() as session:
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

    @asynccontextmanager
    async def connect() -> AsyncIterator[Login]:
        async with aclosing(await log_in()) as login:
            yield login

    stated = options.connections if isinstance(options, TargetOptions) else None
    pool = ClientPool(
        replace(context, every=None),  # as polls, all busy sources would take turns on one session
        connect,
        size=stated or MAX_SESSIONS_OF_A_TARGET,
        server=_server_of(options, context),
        sharing="reserved" if stated else "shared",
        reset=lambda login: login.reset(),
        ping=lambda login: login.ping(),
    )
    async with pool:
        yield Sessions(pool)
