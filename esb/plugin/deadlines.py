"""The timeouts of attempts. They stand still while an adapter waits for a client of a pool, or for a blocked broker."""

import asyncio
from collections import deque
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from typing import Any, Final

from msgspec import Struct

from esb.plugin.targets import NotAttempted


class Deadline(Struct, eq=False):
    """The timeout of one attempt. `ended` is true after the attempt, `timed_out` when the timeout has cancelled its
    task. After a pause it has its own timer."""

    task: asyncio.Task[Any] | None
    """None after the attempt. Timers and other tasks may still refer to the deadline, and through a cancelled task they
    would keep a closed lane and its configuration."""
    at: float
    ended: bool = False
    timed_out: bool = False
    is_paused: bool = False
    own_timer: asyncio.TimerHandle | None = None

    def expire(self) -> None:
        """Cancels the task of the attempt, unless this timeout has done so already."""
        if self.task is not None and not self.timed_out:
            self.timed_out = True
            self.task.cancel()

    def end(self) -> bool:
        """Ends the timeout, and returns whether it was the only reason why the task was cancelled.

        The cancellation by the timeout is taken back. Every further call returns False.
        """
        task = self.task
        self.task = None
        self.ended = True
        if self.own_timer is not None:
            self.own_timer.cancel()
        if task is None or not self.timed_out:
            return False
        other_cancellations = task.uncancel()
        return other_cancellations <= 0


class Deadlines:
    """Starts the timeouts of one lane. All have the same length, so that one timer for the oldest is enough. This is
    cheaper than a timer for each of thousands of attempts a second."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._running: deque[Deadline] = deque()
        self._timer: asyncio.TimerHandle | None = None

    def start(self, task: asyncio.Task[Any]) -> Deadline:
        """Starts a timeout that cancels the task, unless `Deadline.end` is called in time."""
        loop = task.get_loop()
        deadline = Deadline(task, loop.time() + self._seconds)
        running = self._running
        while running and running[0].ended:
            running.popleft()
        running.append(deadline)
        if self._timer is None:
            self._timer = loop.call_at(deadline.at, self._expire_overdue)
        return deadline

    def _expire_overdue(self) -> None:
        """Cancels the tasks whose time is over, and sets the timer for the next one."""
        self._timer = None
        running = self._running
        while running:
            oldest = running[0]
            if not (oldest.ended or oldest.is_paused or oldest.own_timer):
                loop = asyncio.get_running_loop()
                if loop.time() < oldest.at:
                    self._timer = loop.call_at(oldest.at, self._expire_overdue)
                    return
                oldest.expire()
            running.popleft()


class PoolWaits:
    """Tracks the attempts of one target that wait for a client of a pool.

    When the target closes, their waits end with NotAttempted. Cancelling the attempts instead would leave their outcome
    unknown.
    """

    def __init__(self) -> None:
        self._is_unsent_by_wait: dict[asyncio.Future[Any], bool] = {}
        self._is_closed = False
        self._is_paused = False

    @property
    def count(self) -> int:
        return len(self._is_unsent_by_wait)

    @contextmanager
    def watch(self, future: asyncio.Future[Any], *, is_unsent: bool = True) -> Iterator[None]:
        """Registers an attempt's wait for a pooled connection during the block, so that the wait can be ended when the
        target closes.

        `is_unsent` says that its attempt has sent nothing yet.
        """
        self._is_unsent_by_wait[future] = is_unsent
        self._end_if_due(future)
        try:
            yield
        finally:
            del self._is_unsent_by_wait[future]

    def close(self) -> None:
        """Ends all present and future waits with NotAttempted."""
        self._is_closed = True
        for future in self._is_unsent_by_wait:
            self._end_if_due(future)

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Ends the waits of attempts that have sent nothing, as long as the block runs.

        The other attempts go on waiting, because repeating them could double a message.
        """
        self._is_paused = True
        for future in self._is_unsent_by_wait:
            self._end_if_due(future)
        try:
            yield
        finally:
            self._is_paused = False

    def _end_if_due(self, future: asyncio.Future[Any]) -> None:
        is_due = self._is_closed or (self._is_paused and self._is_unsent_by_wait[future])
        if is_due and not future.done():
            future.set_exception(NotAttempted("the target was closed while it waited for a connection"))


POOL_WAITS: Final[ContextVar[PoolWaits | None]] = ContextVar("pool_waits", default=None)
"""The waits of the target whose attempt is running."""
DEADLINE: Final[ContextVar[Deadline | None]] = ContextVar("deadline", default=None)
"""The timeout of the attempt that is running."""


@contextmanager
def pause_deadline() -> Iterator[None]:
    """Stops the timeout of the current attempt during the block. Outside of an attempt it does nothing."""
    deadline = DEADLINE.get()
    if deadline is None or deadline.ended or deadline.is_paused:
        yield
        return
    loop = asyncio.get_running_loop()
    if deadline.own_timer is not None:
        deadline.own_timer.cancel()
    remaining = deadline.at - loop.time()
    deadline.is_paused = True
    try:
        yield
    finally:
        deadline.is_paused = False
        if not deadline.ended:
            deadline.at = loop.time() + remaining
            deadline.own_timer = loop.call_at(deadline.at, deadline.expire)


@contextmanager
def pause_deadline_while_open() -> Iterator[None]:
    """Stops the timeout like `pause_deadline`, but lets it go on when the target closes.

    Otherwise a reload could wait without a limit.
    """
    closed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    waits = POOL_WAITS.get() or PoolWaits()
    with ExitStack() as pause, waits.watch(closed, is_unsent=False):

        def resume(future: asyncio.Future[None]) -> None:
            future.exception()  # asyncio logs an error that nobody has read
            pause.close()

        pause.enter_context(pause_deadline())
        closed.add_done_callback(resume)
        yield


@contextmanager
def pause_timer(timer: asyncio.Timeout | None) -> Iterator[None]:
    """Stops an adapter's own timeout in the block."""
    ends_at = None if timer is None or timer.expired() else timer.when()
    if timer is None or ends_at is None:
        yield
        return
    loop = asyncio.get_running_loop()
    remaining = ends_at - loop.time()
    timer.reschedule(None)
    try:
        yield
    finally:
        timer.reschedule(loop.time() + remaining)
