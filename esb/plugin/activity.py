"""Observes when the code of a delivery runs, so that a crash is not blamed on a delivery that only waited.

Only a delivery that was under way in two crashes is watched, so that other deliveries pay nothing.
"""

import asyncio
import faulthandler
import os
import resource
import threading
import types
from collections.abc import Awaitable, Callable, Coroutine, Generator, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from pathlib import Path
from typing import Any, Final, Protocol

MAX_GROWTH_KB: Final = 64_000
"""An attempt during which the process has grown by more stays active while it waits: it may hold that memory."""

_current_follower: ContextVar[Follower | None] = ContextVar("activity", default=None)


class Follower(Protocol):
    """An observer that sees when the code of a delivery is running and when it waits.

    The tasks and thread calls of that code are run through it.
    """

    async def follow[R](self, coroutine: Coroutine[Any, Any, R]) -> R:
        """Awaits a coroutine, and observes when its code runs and when it waits."""
        ...

    def call[R](self, code: Callable[[], R], /) -> R:
        """Runs a function in the current thread, and observes that its code is running meanwhile."""
        ...


class Activity:
    """Reports whether the code of one attempt is running or waiting.

    It calls `report` with True when that code begins to run, and with False when all of it waits. The tasks and the
    `asyncio.to_thread` calls of the attempt count too. `report` may be called from any thread, but never from two at
    once.
    """

    def __init__(self, report: Callable[[bool], None]) -> None:
        self._report = report
        self._running_count = 0
        self._has_ended = False
        self._lock = threading.Lock()
        self._peak_kb = _read_peak_kb()

    async def watch[R](self, attempt: Callable[[], Awaitable[R]]) -> R:
        """Runs the attempt and reports its activity.

        Nothing is reported afterwards, even if one of its tasks goes on.
        """

        async def run() -> R:
            return await attempt()

        follow_tasks(asyncio.get_running_loop())
        try:
            with followed_by(self):
                return await self.follow(run())
        finally:
            with self._lock:
                self._has_ended = True
                self._report(False)

    async def follow[R](self, coroutine: Coroutine[Any, Any, R]) -> R:
        """Awaits a coroutine, and reports the attempt as active whenever that coroutine runs between two waits."""
        return await (coroutine if self._has_ended else step_through(coroutine, self.call))

    def call[**P, R](self, code: Callable[P, R], /, *arguments: P.args, **options: P.kwargs) -> R:
        """Runs a call, and reports the attempt as active until it returns."""
        self._change_running_count(1)
        try:
            return code(*arguments, **options)
        finally:
            self._change_running_count(-1)

    def _change_running_count(self, change: int) -> None:
        with self._lock:
            self._running_count += change
            if not self._has_ended:
                self._report(self._running_count > 0 or _read_peak_kb() - self._peak_kb > MAX_GROWTH_KB)


@types.coroutine
def step_through[R](coroutine: Coroutine[Any, Any, R], call: Callable[[Any, Any], Any]) -> Generator[Any, Any, R]:
    """Awaits a coroutine, and passes each of its resumptions through `call`, so that an observer sees when its code
    runs.
    """
    value: Any = None
    error: BaseException | None = None
    while True:
        try:
            awaited = call(coroutine.send, value) if error is None else call(coroutine.throw, error)
        except StopIteration as done:
            result: R = done.value
            return result
        try:
            value = yield awaited
            error = None
        except BaseException as thrown:
            error = thrown


def current_follower() -> Follower | None:
    """Returns the observer (`Follower`) that tracks when the calling code runs and waits, or None if there is none."""
    return _current_follower.get()


@contextmanager
def followed_by(follower: Follower) -> Iterator[None]:
    """Installs an observer that tracks when the `asyncio.to_thread` calls of the block are running.

    It also observes the tasks that the block starts, if `follow_tasks` was called for the loop.
    """
    token = _current_follower.set(follower)
    try:
        yield
    finally:
        with suppress(ValueError):  # a coroutine that is collected is closed in another context
            _current_follower.reset(token)


def _read_peak_kb() -> int:
    """Returns the most memory that the process has used so far."""
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss


def as_followed[R](code: Callable[[], R]) -> Callable[[], R]:
    """Wraps a call for another thread, so that the present observer of running code (`Follower`), if any, sees it run
    there.
    """
    follower = _current_follower.get()
    return code if follower is None else lambda: follower.call(code)


def _create_task(loop: asyncio.AbstractEventLoop, coroutine: Any, **options: Any) -> asyncio.Task[Any]:
    """Creates a task that the current follower observes. This is the task factory of the loop."""
    if (follower := _current_follower.get()) is None:
        return asyncio.Task(coroutine, loop=loop, **options)
    task = asyncio.Task(follower.follow(coroutine), loop=loop, **options)
    task.add_done_callback(lambda _: coroutine.close())  # it has not begun when the task is cancelled at once
    return task


def follow_tasks(loop: asyncio.AbstractEventLoop) -> None:
    """Installs the task factory by which observers of running code (`Follower`) also see the new tasks of an event
    loop.

    A loop that already has a task factory keeps it.
    """
    if loop.get_task_factory() is None:
        loop.set_task_factory(_create_task)


def record_fatal_signal(file: Path) -> None:
    """Arranges that the stacks of all threads are written to the file when a fault ends the process.

    An example is SIGSEGV in a thread of a C library. It has no effect on a full disk, or when faults are already
    reported elsewhere (`PYTHONFAULTHANDLER`).
    """
    if not faulthandler.is_enabled():
        with suppress(OSError):
            faulthandler.enable(os.open(file, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600))
