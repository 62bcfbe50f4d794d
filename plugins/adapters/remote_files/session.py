"""The interface of a session with a server of any protocol."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from typing import Final, Protocol, runtime_checkable

from msgspec import Struct
from msgspec.structs import replace

from esb import Context, EsbError, MaybeSent, Secret, Unauthorized, Unavailable

MAX_ENTRIES: Final = 100_000
"""Maximum number of entries of one folder."""
CHUNK_BYTES: Final = 1 << 20
"""Maximum number of bytes of a file that are in transfer at once."""

UNKNOWN_SIZE: Final = -1
"""The size of a file for which the server names none."""

Sink = Callable[[bytes], Awaitable[None]]


class Refused(Exception):
    """The server refuses an operation, or its result cannot be used. The session can go on.

    `summary` is the text without the server's own words, which may repeat what it has read in a file.
    """

    def __init__(self, text: str = "", *, summary: str = "") -> None:
        super().__init__(text)
        self.summary = summary or text

    def within(self, failure: str, hint: str) -> Refused:
        """Returns this refusal as the cause of a failure, with advice."""
        return Refused(f"{failure}: {self}. {hint}", summary=f"{failure}: {self.summary}. {hint}")

    def explain(self, kind: type[Unavailable | MaybeSent], failure: str) -> Unavailable | MaybeSent:
        """Returns the error of a delivery that has failed by this refusal."""
        error = kind(f"{failure}: {self.summary}", code="D472")
        return error if self.summary == str(self) else error.quoting(str(self), is_cause=False)


class Missing(Refused):
    """There is no such file or folder."""


class InUse(Refused):
    """Another program has the file open. A source waits for it."""


class Entry(Struct, frozen=True):
    """An entry of a folder. `mtime` is in seconds since the epoch, by the clock of the server; 0 when it is not known.
    `problem` is the reason why the entry is neither read nor entered, such as "it is a link". An entry without a
    name stands for a part of the listing that is not understood. `version` changes with the content, where the
    server has such a value."""

    name: str
    size: int = 0
    mtime: float = 0.0
    is_folder: bool = False
    problem: str = ""
    version: str = ""


class Session(Protocol):
    """The files of a server, for as many operations at a time as the `requests_per_session` of its options.

    Paths are absolute. Each operation raises `Refused`, or OSError when the connection is lost or the server is silent.
    """

    home: str

    async def entries(self, folder: str, is_dated: Callable[[str], bool], /) -> list[Entry]:
        """Lists all entries of a folder. Raises Refused when the folder cannot be listed. Only the names that
        `is_dated` need an exact `mtime` and `size`; for the others the day is enough."""
        ...

    async def real_folder(self, folder: str, /) -> str:
        """The path of a folder in a form that is equal for all its spellings, as far as the server tells."""
        ...

    async def size(self, path: str, /) -> int | None:
        """Returns the size of a file, None if it is missing, or UNKNOWN_SIZE if the server names no size."""
        ...

    async def download(self, path: str, sink: Sink, /) -> None:
        """Gives the content of a file to `sink`, chunk by chunk.

        It reads to the end of the file, whatever its listed size. When `sink` raises, the session is not used again.
        """
        ...

    async def upload(self, path: str, chunks: AsyncIterator[bytes], offset: int = 0, /) -> None:
        """Writes a file from `offset` on. A chunk has at most CHUNK_BYTES."""
        ...

    async def rename(self, path: str, new_path: str, /) -> None:
        """Renames a file. If `new_path` exists, some servers refuse and others replace it."""
        ...

    async def replace(self, path: str, new_path: str, /) -> None:
        """Renames over an existing file, in one step where the server can."""
        ...

    async def remove(self, path: str, /) -> None: ...

    async def make_folder(self, path: str, /) -> None:
        """Creates a folder with its parents, unless it exists."""
        ...


class Login(Session, Protocol):
    """A `Session` that owns one logged-in connection to a file server, as the pool keeps it."""

    async def ping(self) -> None: ...

    async def reset(self) -> None:
        """Undoes changes such as the working folder, before the pool lends the session to another source or target."""
        ...

    async def aclose(self) -> None:
        """Ends the session without waiting for the server. Raises nothing."""
        ...


@runtime_checkable
class SetsModes(Protocol):
    """A session of a protocol that has permissions."""

    def with_mode(self, mode: int, /) -> Session:
        """The same session, whose new files and folders get their permissions from this mode."""
        ...


@runtime_checkable
class CarriesSeveral(Protocol):
    """A session that carries several operations at a time."""

    @property
    def is_overloaded(self) -> bool:
        """Whether its server has refused an operation because of the others."""
        ...


async def within[T](seconds: float, request: Awaitable[T]) -> T:
    """Waits for an answer of the server. Raises TimeoutError."""
    try:
        async with asyncio.timeout(seconds):
            return await request
    except TimeoutError:
        raise TimeoutError(f"no answer in {seconds:g}s") from None


def read_secret(reference: Secret | None, context: Context) -> str | None:
    """Returns the value of a secret, or None without a reference.

    Raises Unauthorized when the secret cannot be read.
    """
    try:
        return None if reference is None else context.secret(reference)
    except EsbError as error:
        raise Unauthorized(str(error), code="D432") from error


def check_count(count: int) -> None:
    """Raises OSError when a listing has more than MAX_ENTRIES entries.

    It is not Refused, because the rest of the listing stays unread, and so the session cannot go on.
    """
    if count > MAX_ENTRIES:
        raise OSError(f"the folder has more than {MAX_ENTRIES} entries. Move old files away")


def inside(folder: str, entries: Iterable[Entry]) -> list[Entry]:
    """The entries without `.` and `..`. Some servers list whole paths; any other name with a slash becomes a problem,
    because it could lead out of the folder."""
    found = []
    for entry in entries:
        name = entry.name.removeprefix(f"{folder.rstrip('/')}/")
        if "/" in name:
            found.append(Entry("", problem=f"the name {name[:100]!r} has a slash"))
        elif name not in (".", "..") and (name or entry.problem):
            found.append(entry if name == entry.name else replace(entry, name=name))
    return found


async def chunks_of(content: bytes) -> AsyncIterator[bytes]:
    for start in range(0, len(content), CHUNK_BYTES):
        yield content[start : start + CHUNK_BYTES]
