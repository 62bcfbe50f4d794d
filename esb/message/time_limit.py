"""The time limit of a step as its own thread sees it. `esb/plugin/watchdog.py` enforces the limit."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

from esb.errors import MessageError, StepTimeout

EXTRA_S_PER_BYTE: Final = 1e-6
"""Additional time of a thread for each byte that it processes: one second for a megabyte."""


class ThreadLimit(threading.local):
    """The state of the step timeout in the current thread.

    `call` is the GuardedCall that this thread runs. `stops` counts the timeouts of the thread, and `reason` is the text
    of the last one. A timeout can arrive in any line, so only this count shows one that the code has caught.
    """

    call: Any = None
    stops = 0
    reason = ""

    def count(self, timeout: StepTimeout) -> StepTimeout:
        """Counts a timeout that is about to be raised, and returns it."""
        self.stops += 1
        self.reason = str(timeout)
        return timeout


LIMIT: Final = ThreadLimit()


@contextmanager
def extra_time(seconds: float) -> Iterator[None]:
    """Extends the time limit of this thread's code by the time that the block takes, at most `seconds`. Code on the
    event loop gets no more time."""
    call = LIMIT.call
    if call is None:
        yield
        return
    started = call.meter.used_s
    call.extend(seconds)
    try:
        yield
    finally:
        call.extend(min(0.0, call.meter.used_s - started - seconds))


def find_timeout(error: BaseException | None) -> StepTimeout | None:
    """The timeout that an error is, or that has caused it."""
    while error is not None and not isinstance(error, StepTimeout):
        error = error.__cause__
    return error


@contextmanager
def suppress_bad_data() -> Iterator[None]:
    """Suppresses a MessageError, unless the time limit has caused it."""
    try:
        yield
    except MessageError as error:
        if find_timeout(error) is not None:
            raise
