"""Plans the small bodies of a route in threads, from the first one that has taken too long for the event loop."""

from __future__ import annotations

import asyncio
import logging
import time
from collections import Counter, deque
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from contextvars import ContextVar
from typing import Final, TypeVar

from esb.message.guesses import call_with
from esb.plugin.loop_budget import BUDGET_S
from esb.plugin.thread_shares import THREADS_OF_OWNER

QUICK_IN_A_ROW = 16
"""After so many quick bodies in threads, a route's bodies are planned on the event loop again."""

MAX_THREADS = 2
"""Threads for the slow bodies of one route: a quick body can pass a slow one, and the loop still gets the interpreter
lock."""

HEAD_START_S = 0.2
HEAD_START_S_PER_BYTE = 3e-7
"""A body lets the one before it compute alone for so long: a few times as long as it will need itself."""

GROUP_S = 0.05
"""While further bodies of its route wait, a finished plan waits so long for them: they then share one commit."""

R = TypeVar("R")
_RERUN_LINES: Final[ContextVar[Counter[int] | None]] = ContextVar("rerun_lines", default=None)
_recent_lines: Final[deque[int]] = deque(maxlen=1024)


def _is_new_line(record: logging.LogRecord) -> bool:
    """False for a line that the planning of this message has written before it was given up."""
    line = hash((getattr(record, "message_id", ""), str(record.msg), str(record.args)))
    if (lines := _RERUN_LINES.get()) is not None:
        lines[line] += 1
        if lines[line] <= _recent_lines.count(line):
            return False
    _recent_lines.append(line)
    return True


def rerun(plan: Callable[[], R]) -> R:
    """Plans a message that was given up, without the lines that it has logged."""
    return call_with(_RERUN_LINES, Counter(), plan)


for _subject in ("esb.steps", "esb.routing"):
    logging.getLogger(_subject).addFilter(_is_new_line)


class StaggeredThreads:
    """Limits the threads of a route, and starts another one only when the latest takes long.

    Two threads that compute in Python take the interpreter lock from each other thousands of times a second. Together
    they need half as much time again as one after the other."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._free = asyncio.Semaphore(limit)
        self._next_start = asyncio.Lock()
        self._latest_started_at = 0.0
        self._latest_ended = asyncio.Event()
        self._latest_ended.set()
        self._unfinished = 0
        self._group_end = asyncio.Event()

    @asynccontextmanager
    async def take(self, head_start_s: float) -> AsyncIterator[None]:
        """Waits for a free thread, and until the latest work has ended or has run for `head_start_s`."""
        ended = asyncio.Event()
        self._unfinished += 1
        try:
            async with self._free:
                async with self._next_start:
                    await self._wait_for_latest(head_start_s)
                    self._latest_started_at = time.monotonic()
                    self._latest_ended = ended
                yield
        finally:
            self._unfinished -= 1
            ended.set()
        await self._wait_for_group()

    async def _wait_for_group(self) -> None:
        """Waits for the next plans while the threads have a backlog. The members of a group go on in their order."""
        if self._group_end.is_set():
            self._group_end = asyncio.Event()
        has_backlog = self._unfinished > self._limit
        asyncio.get_running_loop().call_later(GROUP_S if has_backlog else 0, self._group_end.set)
        await self._group_end.wait()

    async def _wait_for_latest(self, head_start_s: float) -> None:
        left_s = self._latest_started_at + head_start_s - time.monotonic()
        if left_s <= 0:
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(left_s):
                await self._latest_ended.wait()


class SlowBodies:
    """Remembers that a route has slow bodies: those of at least `from_bytes` are planned in threads.

    `gains_from_threads`: a step may work without the interpreter lock, as a stylesheet does."""

    def __init__(self) -> None:
        self.from_bytes = float("inf")
        self.gains_from_threads = False
        self._for_small = StaggeredThreads(MAX_THREADS)
        self._for_large = StaggeredThreads(THREADS_OF_OWNER // 2)  # half of them stay for other routes
        self._quick = 0

    def take_thread(self, size: int, *, is_large: bool) -> AbstractAsyncContextManager[None]:
        """Waits until a body of this size may be planned in a thread."""
        threads = self._for_large if is_large else self._for_small
        if self.gains_from_threads:
            return threads.take(head_start_s=0.0)
        return threads.take(head_start_s=HEAD_START_S + size * HEAD_START_S_PER_BYTE)

    def add(self, size: int) -> None:
        """Notes that a body of this size has taken long."""
        self.from_bytes, self._quick = min(self.from_bytes, size // 2), 0

    def measure(self, plan: Callable[[], R], size: int, is_second_run: bool) -> R:
        """Plans a body in this thread, and notes whether it was slow."""
        used = time.thread_time()
        try:
            return rerun(plan) if is_second_run else plan()
        finally:
            if time.thread_time() - used > BUDGET_S:
                self.add(size)
            else:
                self._quick += 1
                if is_second_run or self._quick >= QUICK_IN_A_ROW:
                    self.from_bytes = float("inf")
