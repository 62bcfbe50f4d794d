"""Counts the configurations, tasks, threads and descriptors that repeated work leaves in this process."""

import asyncio
import gc
import re
import sys
import threading
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from pathlib import Path

from support.waiting import TIMEOUT_S, until

from esb.config.model import Config

MAX_SERIES = 4
IDLE_IN_POOL = ("_serve_owners", "_worker")
"""The functions in which a thread of the loop's pool waits for work. The load decides how many such threads exist."""


def list_thread_ids() -> set[int]:
    """Includes the threads of libraries in C."""
    return {int(folder.name) for folder in Path("/proc/self/task").iterdir()}


def list_descriptors() -> set[tuple[str, str]]:
    """The number of each descriptor, and the file or socket that it has open."""
    found = set()
    for link in Path("/proc/self/fd").iterdir():
        with suppress(FileNotFoundError):
            found.add((link.name, str(link.readlink())))
    return found


class Census:
    """Counts by name. Whatever exists before the census is left out, because the end of a thing that an earlier test
    has left could hide a leak."""

    def __init__(self) -> None:
        self._earlier_threads = list_thread_ids()
        self._earlier_descriptors = list_descriptors()
        gc.collect()
        self._earlier_configs = self._list_configs()

    def count(self) -> Counter[str]:
        gc.collect()
        return self._count_open() + Counter(self._name_configs())

    async def count_at_rest(self) -> Counter[str]:
        """Counts when nothing opens or closes any more."""
        counts = [Counter[str]()]

        def is_unchanged() -> bool:
            counts.append(self._count_open())
            return counts[-1] == counts[-2]

        await until(is_unchanged, "the numbers of tasks, threads and descriptors stay the same")
        return self.count()

    def _count_open(self) -> Counter[str]:
        names = [*self._name_tasks(), *self._name_threads(), *self._name_descriptors()]
        return Counter(re.sub(r"[0-9a-f]*\d[0-9a-f]*", "N", name) for name in names)

    def _list_configs(self) -> list[Config]:
        return [item for item in gc.get_objects() if type(item) is Config]

    def _name_configs(self) -> list[str]:
        earlier = set(map(id, self._earlier_configs))
        return ["configuration" for config in self._list_configs() if id(config) not in earlier]

    def _name_tasks(self) -> list[str]:
        return [f"task {task.get_coro().__qualname__}" for task in asyncio.all_tasks()]

    def _name_threads(self) -> Iterator[str]:
        of_python = {thread.native_id: thread for thread in threading.enumerate()}
        functions = {ident: frame.f_code.co_name for ident, frame in sys._current_frames().items()}
        for thread_id in list_thread_ids() - self._earlier_threads:
            thread = of_python.get(thread_id)
            if thread is None:
                with suppress(OSError):
                    yield "thread " + Path(f"/proc/self/task/{thread_id}/comm").read_text().strip()
            elif not thread.name.startswith("asyncio_") or functions.get(thread.ident) not in IDLE_IN_POOL:
                yield f"thread {thread.name}"

    def _name_descriptors(self) -> list[str]:
        """A file goes by its suffix, because each round may open another one."""
        opened = [place for _, place in list_descriptors() - self._earlier_descriptors]
        return [
            f"descriptor of a file *{Path(place).suffix}" if place.startswith("/") else f"descriptor {place}"
            for place in opened
        ]


async def find_leftovers(
    census: Census, work: Callable[[], Awaitable[None]], rounds: int = 1, seconds: float = TIMEOUT_S
) -> dict[str, int]:
    """Does the work once to warm up, and then in series of `rounds`. Returns what has grown with each series, by name.

    The first series is usually the only one. Further ones tell a leak from a cache or a connection that came late.
    Things that are still closing have `seconds` to end.
    """
    await work()
    first = await census.count_at_rest()
    before = first
    growing = None
    for _ in range(MAX_SERIES):
        for _ in range(rounds):
            await work()
        after = await census.count_at_rest()
        grown = set(after - before)
        growing = grown if growing is None else growing & grown
        if not growing:
            return {}
        before = after

    def list_growth() -> dict[str, int]:
        growth = census.count() - first
        return {name: growth[name] for name in growing if growth[name] >= MAX_SERIES}

    with suppress(AssertionError):
        await until(lambda: not list_growth(), seconds=seconds)
    return list_growth()
