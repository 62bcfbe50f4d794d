"""The ways to stop the work of a bus at its database: a proxy before a server, and the locks of an SQLite file."""

import asyncio
import sqlite3
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, closing, contextmanager
from pathlib import Path

from support.fault_proxy import CHUNK, Proxy
from support.waiting import until

Stop = Callable[[], Awaitable[object]]


class ServerFaults(Proxy):
    def __init__(self, port: int) -> None:
        super().__init__(port)
        self._words: list[bytes] = []

    async def _pipe(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, *, to_server: bool) -> None:
        tail = b""
        while data := await reader.read(CHUNK):
            while self._words and self._words[0] in tail + data:
                del self._words[0]
                self.deaf = not self._words
            tail = data[-20:] if self._words else b""
            if to_server or not self.deaf:
                writer.write(data)
                await writer.drain()
        raise ConnectionResetError

    @asynccontextmanager
    async def holding(self, words: Sequence[str]) -> AsyncIterator[Stop]:
        """Swallows the responses of the server once these words have passed. Gives a function that waits for that."""
        self._words = [word.encode() for word in words]
        yield lambda: until(lambda: self.deaf, f"{words} have passed")
        self.cut()
        self.deaf = False

    @contextmanager
    def down(self) -> Iterator[None]:
        self.refuse(True)
        self.cut()
        yield
        self.refuse(False)


class FileFaults:
    """`has_file_open` tells that the bus has begun to read."""

    def __init__(self, file: Path, has_file_open: Callable[[], bool] | None = None) -> None:
        self._file, self._has_file_open = file, has_file_open

    @asynccontextmanager
    async def holding(self, words: Sequence[str]) -> AsyncIterator[Stop]:
        """The lock of a reader stops a writer at its commit, and the lock of a writer stops a reader."""
        with closing(sqlite3.connect(self._file, timeout=60, isolation_level=None)) as db:
            db.execute("BEGIN EXCLUSIVE" if self._has_file_open else "BEGIN")
            db.execute("SELECT * FROM sqlite_master").fetchall()
            yield lambda: until(self._has_file_open or Path(f"{self._file}-journal").exists, "the bus waits for a lock")

    @contextmanager
    def down(self) -> Iterator[None]:
        away = self._file.rename(self._file.with_suffix(".away"))
        yield
        away.rename(self._file)
