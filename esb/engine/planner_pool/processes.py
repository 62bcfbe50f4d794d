"""The processes of a bus's pool. They know nothing of plans: they load setups, and answer questions about them."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable
from contextvars import Context
from typing import Any, Final

from esb.engine.planner_pool.process import NoAnswer, Process, open_process

FORCE_VARIABLE: Final = "_ESB_FORCE_PLANNERS"
"""For esb's own tests: a number of processes that get all plans which they can make, however cheap."""


class ProcessPool:
    """Starts processes on demand. `wanted_size` gives their number, or None for one on each core."""

    def __init__(self, wanted_size: Callable[[], int | None]) -> None:
        self._wanted_size = wanted_size
        self._forced_size = int(os.environ.get(FORCE_VARIABLE) or 0)
        self.is_forced = self._forced_size > 0
        self.answers = 0
        self.failure = ""
        self._setups: dict[str, tuple[str, Callable[[], object]]] = {}
        self._needed: set[str] = set()
        self._processes: list[Process] = []
        self._tasks: list[asyncio.Task[None]] = []
        self._changed = asyncio.Event()

    @property
    def size(self) -> int:
        """The number of processes under load."""
        wanted = self._forced_size or self._wanted_size()
        return min(os.cpu_count() or 0, 4) if wanted is None else wanted

    def add_setup(self, key: str, program: str, make_argument: Callable[[], object]) -> None:
        self._setups[key] = (program, make_argument)

    def drop_setup(self, key: str) -> None:
        self._setups.pop(key, None)
        self._needed.discard(key)
        self._notify()

    def start(self, key: str) -> None:
        if key in self._needed or key not in self._setups:
            return
        self._needed.add(key)
        self._notify()
        while len(self._tasks) < self.size:
            self._tasks.append(asyncio.create_task(self._run(), context=Context()))

    def is_ready(self, key: str) -> bool:
        return key in self._needed and any(process.serves(key) for process in self._processes)

    async def wait_until_ready(self, key: str) -> None:
        self.start(key)
        while self.size and key in self._needed and not self.failure and not self.is_ready(key):
            await self._changed.wait()

    async def ask(self, key: str, question: object) -> Any:
        ready = [process for process in self._processes if process.serves(key)]
        if not ready:
            raise NoAnswer("no process is ready")
        answer = await min(ready, key=lambda process: len(process.waiting)).request("ask", key, question)
        self.answers += 1
        return answer

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _notify(self) -> None:
        self._changed.set()
        self._changed.clear()

    async def _run(self) -> None:
        try:
            async with open_process(self._notify) as process:
                self._processes.append(process)
                while not process.has_ended:
                    await self._update(process)
        except (NoAnswer, OSError) as error:
            self.failure = str(error)
            self._notify()

    async def _update(self, process: Process) -> None:
        if dropped := process.keys - self._needed:
            key = dropped.pop()
            process.keys.remove(key)
            await process.request("drop", key)
        elif missing := self._needed - process.keys:
            key = missing.pop()
            program, make_argument = self._setups[key]
            process.is_loading = True
            await process.request("load", key, program, await asyncio.to_thread(make_argument))
            process.is_loading = False
            process.keys.add(key)
            self._notify()
        else:
            await self._changed.wait()
