"""Observes whether a polling source makes progress, because a poll that hangs cannot report that itself."""

import math
import threading
import time
from collections.abc import Callable, Coroutine, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from typing import Any

from esb.plugin.activity import current_follower, followed_by, step_through


class Progress:
    """Tracks whether a source is still active, so that a poll that hangs can be detected. It is a `Follower`.

    The source makes progress when one of its coroutines is resumed, or one of its threads uses the processor. So a
    download or the listing of a large folder needs no reports of its own.
    """

    def __init__(self) -> None:
        self._step_count = 0
        self._thread_clocks: list[int] = []
        self._allowed_s: list[float] = []
        self._open_bus_calls = 0

    async def follow[R](self, coroutine: Coroutine[Any, Any, R]) -> R:
        """Awaits a coroutine of the source, and counts each time that it resumes as progress."""
        return await step_through(coroutine, self._resume)

    def _resume(self, step: Callable[[Any], Any], value: Any) -> Any:
        self._step_count += 1
        return step(value)

    def call[R](self, code: Callable[[], R], /) -> R:
        """Runs a blocking call of the source in the current thread, and counts its processor time as progress."""
        clock = time.pthread_getcpuclockid(threading.get_ident())
        self._thread_clocks.append(clock)
        try:
            with followed_by(self):
                return code()
        finally:
            self._thread_clocks.remove(clock)
            self._step_count += 1

    def read_mark(self) -> list[int]:
        """Returns a snapshot of a source's activity, for detecting a hang: it stays the same for as long as none of its
        code runs.
        """
        mark = [self._step_count]
        for clock in self._thread_clocks.copy():
            with suppress(OSError):  # the thread has just ended
                mark.append(time.clock_gettime_ns(clock))
        return mark

    @property
    def allowed_s(self) -> float:
        """The seconds for which the source may make no progress at present.

        It may wait for the bus without a limit, unless one of its threads is in a call: that thread may be copying a
        file from a share that hangs.
        """
        if self._open_bus_calls and not self._thread_clocks:
            return math.inf
        return max(self._allowed_s, default=0.0)

    @contextmanager
    def waiting(self, seconds: float) -> Iterator[None]:
        """Allows the source to make no progress for this many seconds during the block."""
        self._allowed_s.append(seconds)
        try:
            yield
        finally:
            self._allowed_s.remove(seconds)
            self._step_count += 1

    @contextmanager
    def calling_bus(self) -> Iterator[None]:
        """Marks the block as a wait for the bus, so that the source is not taken to hang.

        It may wait for room, for example, or for the source's `limit`.
        """
        self._open_bus_calls += 1
        try:
            yield
        finally:
            self._open_bus_calls -= 1
            self._step_count += 1


def expected_wait(seconds: float = math.inf) -> AbstractContextManager[None]:
    """Marks the block as an intended wait, so that the running source is not taken to hang for these seconds.

    Outside a source it does nothing.
    """
    follower = current_follower()
    return follower.waiting(seconds) if isinstance(follower, Progress) else nullcontext()
