"""Plans the small bodies of a route in threads, from the first one that has taken too long for the event loop."""

from __future__ import annotations

import asyncio
import logging
import time
from collections import Counter, deque
from collections.abc import Callable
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


class SlowBodies:
    """Remembers that a route has slow bodies. Bodies of at least `from_bytes` are planned in threads, each in one of
    the `turns`. Large bodies have the `large_turns`, which leave half of the threads to other routes."""

    def __init__(self) -> None:
        self.from_bytes = float("inf")
        self.turns = asyncio.Semaphore(MAX_THREADS)
        self.large_turns = asyncio.Semaphore(THREADS_OF_OWNER // 2)
        self._quick = 0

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
