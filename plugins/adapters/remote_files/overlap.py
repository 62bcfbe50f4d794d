"""Lets the round trips for several files overlap, and takes turns where they would disturb each other."""

import asyncio
import unicodedata
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager
from weakref import WeakValueDictionary

from esb_plugins.adapters.remote_files.session import Missing, Refused


async def overlap[T](items: Iterable[T], work: Callable[[T], Awaitable[object]], at_once: int) -> None:
    """Begins the work for the items in their order, and takes the next item only when it has room.

    After an error it begins no more, lets the begun work end, and raises the error of the earliest item.
    """
    errors: dict[int, Exception] = {}
    room = asyncio.Semaphore(at_once - 1)

    async def run(number: int, item: T) -> None:
        try:
            await work(item)
        except Exception as error:
            errors[number] = error
        finally:
            room.release()

    async with asyncio.TaskGroup() as tasks:
        for number, item in enumerate(items):
            tasks.create_task(run(number, item))
            await room.acquire()
            if errors:
                break
    if errors:
        raise errors[min(errors)]


class NameLocks:
    """A lock for each name in use. Names share it if a server of Windows or macOS takes them for the same."""

    def __init__(self) -> None:
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    def lock_for(self, name: str) -> asyncio.Lock:
        folded = unicodedata.normalize("NFD", name).upper().casefold()
        key = "/".join(level.rstrip(". ") for level in folded.split("/"))
        return self._locks.setdefault(key, asyncio.Lock())


class Turns:
    """Runs the operations of one session together, until its server shows that it takes only one (`is_overloaded`).

    Servers that limit open files or requests refuse the next one in any words. So a request that is refused beside
    others is made again alone, and only that answer counts.
    """

    def __init__(self) -> None:
        self.is_overloaded = False
        self._running = 0
        self._overlaps = 0
        self._entrance = asyncio.Lock()
        self._idle = asyncio.Event()
        self._idle.set()

    async def ask[T](self, request: Callable[[], Awaitable[T]]) -> T:
        """Makes a request that is a whole operation, and returns its answer."""
        async with self.beginning_with(request) as answer:
            return answer

    @asynccontextmanager
    async def beginning_with[T](self, request: Callable[[], Awaitable[T]]) -> AsyncIterator[T]:
        """Makes the first request of an operation, and yields its answer to the block, which is the rest."""
        if not self.is_overloaded:
            async with self._together() as has_overlapped:
                try:
                    answer = await request()
                except Refused as error:
                    if isinstance(error, Missing) or not has_overlapped():
                        raise
                else:
                    try:
                        yield answer
                    except Refused:
                        self.is_overloaded = self.is_overloaded or has_overlapped()
                        raise
                    return
        async with self._entrance:
            await self._idle.wait()
            answer = await request()
            self.is_overloaded = True
            yield answer

    @asynccontextmanager
    async def _together(self) -> AsyncIterator[Callable[[], bool]]:
        """Counts the block as running. Yields a function that says whether another one has run beside it."""
        async with self._entrance:
            before = self._overlaps
            self._overlaps += bool(self._running)
            self._running += 1
            self._idle.clear()
        try:
            yield lambda: self._overlaps > before
        finally:
            self._running -= 1
            if not self._running:
                self._idle.set()
