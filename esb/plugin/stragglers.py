"""Abandons plugin code that ignores its cancellation, so that it holds up neither a lane nor the end of the bus."""

import asyncio
import logging
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import partial
from typing import Any, Final

from esb.errors import PLUGIN_ERRORS, describe
from esb.plugin.renames import describe_fault

log = logging.getLogger("esb.plugins")

GIVE_UP_S: Final = 4.0
"""Time that a plugin has to end after its cancellation."""


class Stragglers:
    """Runs plugin code in tasks of its own, and abandons a task that ignores its cancellation.

    Abandoned tasks are reported until they end. `owner` is the name of a component, such as `target.erp`; `health` gets
    the reports under `plugin.OWNER`.
    """

    def __init__(self, health: Callable[[str, str, str], None], patience: float = GIVE_UP_S) -> None:
        self.patience = patience
        self._health = health
        self._given_up: defaultdict[str, dict[asyncio.Task[Any], str]] = defaultdict(dict)

    async def run[T](
        self,
        owner: str,
        work: Coroutine[Any, Any, T],
        activity: str,
        *,
        at_least: float = 0.0,
        on_give_up: Callable[[], None] | None = None,
    ) -> T:
        """Runs the work in a task of its own, and returns its result.

        A cancellation is passed on to the work. It is raised here when the work has ended, or else after `patience`
        seconds, or `at_least` if that is longer. In the second case the task is abandoned, and `on_give_up` is called.
        """
        task = asyncio.create_task(_result_or_error(work), name=f"{owner}: {activity}")
        try:
            await asyncio.wait([task])
        except asyncio.CancelledError:
            await _cancel_and_wait(task, max(self.patience, at_least))
            if task.done():
                work.close()  # it may never have begun
                _log_failure(owner, activity, task)
            else:
                self._give_up(owner, activity, task)
                if on_give_up is not None:
                    on_give_up()
            raise
        result, error = task.result()
        if error is not None:
            raise error
        return result  # type: ignore[no-any-return]

    @asynccontextmanager
    async def hold[T](self, owner: str, manager: AbstractAsyncContextManager[T]) -> AsyncIterator[T]:
        """Keeps a context manager open during the block. It is entered and left in one task, which can be given up.
        When it fails by itself, the block is cancelled and the error is raised."""
        opened: asyncio.Future[T] = asyncio.get_running_loop().create_future()

        async def keep_open() -> None:
            async with manager as value:
                if not opened.done():
                    opened.set_result(value)
                    await asyncio.Event().wait()

        async def watch() -> None:
            try:
                await self.run(owner, keep_open(), "opening or closing")
            except (asyncio.CancelledError, SystemExit, KeyboardInterrupt, GeneratorExit) as error:
                if watcher.cancelling():
                    raise
                raise RuntimeError(describe_fault(error)) from error
            raise RuntimeError("it has closed itself")

        try:
            async with asyncio.TaskGroup() as group:
                watcher = group.create_task(watch(), name=f"{owner}: open")
                yield await opened
                watcher.cancel()
        except ExceptionGroup as errors:
            raise errors.exceptions[0] from None

    def _give_up(self, owner: str, activity: str, task: asyncio.Task[Any]) -> None:
        """Abandons a task, and reports its owner as degraded until the task ends."""
        self._given_up[owner][task] = activity
        task.add_done_callback(partial(self._forget, owner))
        self._report_health(owner)

    def _forget(self, owner: str, task: asyncio.Task[Any]) -> None:
        """Removes an abandoned task that has ended at last."""
        _log_failure(owner, self._given_up[owner].pop(task), task)
        self._report_health(owner)

    def _report_health(self, owner: str) -> None:
        calls = self._given_up[owner].values()
        activity = ", ".join(sorted(set(calls)))
        reason = f"{activity} went on after its cancellation and was given up. Calls that still run: {len(calls)}"
        self._health(f"plugin.{owner}", "degraded" if calls else "up", reason if calls else "")


async def _result_or_error(work: Coroutine[Any, Any, Any]) -> tuple[Any, BaseException | None]:
    """Awaits the work, and returns its result and its error.

    The error is not raised, because a SystemExit that leaves a task would end the event loop.
    """
    try:
        return await work, None
    except PLUGIN_ERRORS as error:
        return None, error


async def _cancel_and_wait(task: asyncio.Task[Any], seconds: float) -> None:
    """Cancels a task, and waits at most this many seconds for its end.

    Further cancellations are passed on, and do not shorten the wait.
    """
    loop = asyncio.get_running_loop()
    until = loop.time() + seconds
    while not task.done():
        task.cancel()
        with suppress(asyncio.CancelledError):
            await asyncio.wait([task], timeout=max(until - loop.time(), 0.0))
            return


def _log_failure(owner: str, activity: str, task: asyncio.Task[Any]) -> None:
    """Logs the error of a task that has failed after its cancellation, since no caller will see it."""
    if task.cancelled():
        return
    _, error = task.result()
    if error is not None:
        log.warning(
            "%s: %s failed after its cancellation: %s", owner, activity, describe(error), extra={"component": owner}
        )
