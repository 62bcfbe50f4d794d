"""Starts the threads that plan for a route, and keeps a plan that begins again from logging twice."""

import asyncio
import logging
import time
from collections import Counter, deque
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from contextvars import ContextVar
from typing import Final

from esb.message.guesses import call_with

GROUP_S = 0.05
"""While further bodies of its route wait, a finished plan waits so long for them: they then share one commit."""

_RERUN_LINES: Final[ContextVar[Counter[int] | None]] = ContextVar("rerun_lines", default=None)
_recent_lines: Final[deque[int]] = deque(maxlen=1024)


def _is_new_line(record: logging.LogRecord) -> bool:
    """A log filter that drops the lines which an abandoned first attempt to plan the message has logged."""
    line = hash((getattr(record, "message_id", ""), str(record.msg), str(record.args)))
    if (lines := _RERUN_LINES.get()) is not None:
        lines[line] += 1
        if lines[line] <= _recent_lines.count(line):
            return False
    _recent_lines.append(line)
    return True


def rerun[R](plan: Callable[[], R]) -> R:
    """Runs `plan` again after an abandoned first attempt, and suppresses the log lines that it would repeat."""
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
        self._in_group = 0
        self._group_end = asyncio.Event()

    @property
    def is_busy(self) -> bool:
        """Whether any plan waits for a thread, runs in one, or waits for the rest of its group."""
        return bool(self._unfinished or self._in_group)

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
        """Lets a finished plan wait briefly for the next ones while the threads have a backlog, so that they share a
        commit. The members of a group go on in their order.
        """
        if self._group_end.is_set():
            self._group_end = asyncio.Event()
        has_backlog = self._unfinished > self._limit
        asyncio.get_running_loop().call_later(GROUP_S if has_backlog else 0, self._group_end.set)
        self._in_group += 1
        try:
            await self._group_end.wait()
        finally:
            self._in_group -= 1

    async def _wait_for_latest(self, head_start_s: float) -> None:
        left_s = self._latest_started_at + head_start_s - time.monotonic()
        if left_s <= 0:
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(left_s):
                await self._latest_ended.wait()
