"""The timeouts of the attempts of one lane. All have the same length, so that one timer for the oldest is enough."""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Any


class Deadline:
    """The timeout of one attempt. `ended` is true after the attempt, `timed_out` when the timeout has cancelled its
    task."""

    __slots__ = ("at", "ended", "task", "timed_out")

    def __init__(self, task: asyncio.Task[Any], at: float) -> None:
        self.task = task
        self.at = at
        self.ended = False
        self.timed_out = False

    def end(self) -> bool:
        """Ends the timeout. Returns true once, when the timeout and nothing else has cancelled the task; then the
        cancellation is taken back."""
        first, self.ended = not self.ended, True
        return first and self.timed_out and self.task.uncancel() <= 0


class Deadlines:
    """Starts timeouts. This is cheaper than a timer for each of thousands of attempts a second."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._running: deque[Deadline] = deque()
        self._timer: asyncio.TimerHandle | None = None

    def start(self, task: asyncio.Task[Any]) -> Deadline:
        """Cancels the task after the timeout, unless `end` is called before."""
        loop = task.get_loop()
        deadline = Deadline(task, loop.time() + self._seconds)
        running = self._running
        while running and running[0].ended:
            running.popleft()
        running.append(deadline)
        if self._timer is None:
            self._timer = loop.call_at(deadline.at, self._cancel_late)
        return deadline

    def _cancel_late(self) -> None:
        """Cancels the tasks whose time is over, and sets the timer for the next one."""
        self._timer = None
        running = self._running
        while running:
            oldest = running[0]
            if not oldest.ended:
                loop = oldest.task.get_loop()
                if loop.time() < oldest.at:
                    self._timer = loop.call_at(oldest.at, self._cancel_late)
                    return
                oldest.timed_out = True
                oldest.task.cancel()
            running.popleft()
