"""Keeps the work on a large listing of files from holding up the other routes."""

import asyncio
import heapq
from collections.abc import Callable, Sequence
from itertools import batched
from typing import Any, Final

MAX_ENTRIES_AT_ONCE: Final = 200
"""The number of entries that are processed in one turn of the event loop. They take a few milliseconds."""
_MAX_SORTED_AT_ONCE: Final = 2000


async def process_listing[**P, T](count: int, call: Callable[P, T], /, *arguments: P.args, **options: P.kwargs) -> T:
    """Calls a function that goes through `count` entries. For many entries it runs in a thread."""
    if count <= MAX_ENTRIES_AT_ONCE:
        return call(*arguments, **options)
    return await asyncio.to_thread(call, *arguments, **options)


async def share_loop(count: int) -> None:
    """Lets other tasks run from time to time. A loop calls it with the number of entries that it has processed."""
    if count % MAX_ENTRIES_AT_ONCE == 0:
        await asyncio.sleep(0)


def sort_in_parts[T](items: Sequence[T], key: Callable[[T], Any]) -> list[T]:
    """Sorts a long list in parts and merges them, so that other threads can run in between.

    The result is that of `sorted`, which would keep the interpreter lock until its end, also in a thread.
    """
    parts = [sorted(part, key=key) for part in batched(items, _MAX_SORTED_AT_ONCE, strict=False)]
    return list(heapq.merge(*parts, key=key))
