"""The loop of a task that processes staged messages: it runs when it is woken, when a time has come, and again after an
error of the store."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence

from esb.clock import Clock, sleep_or_event
from esb.engine.routing.log_extras import about_message
from esb.engine.store.staged.stages import OpenMessage
from esb.errors import NotReady, StoreError, describe

log = logging.getLogger("esb.routing")

RETRY_DELAY_S = 1.0
"""Delay before staged messages are processed again after an error of the store."""


class StageLoop:
    """Runs the processing function of a task again and again, and waits in between.

    `wakeup` is set when there may be new work. `subject` names the messages in the log. After an error of the store the
    function runs again after `RETRY_DELAY_S`; a wake-up ends this delay early unless `keeps_delay`."""

    def __init__(self, clock: Clock, wakeup: asyncio.Event, subject: str, *, keeps_delay: bool = False) -> None:
        self._clock = clock
        self._wakeup = wakeup
        self._subject = subject
        self._keeps_delay = keeps_delay
        self._is_busy = True
        self.is_retrying = False

    @property
    def is_idle(self) -> bool:
        """Whether the loop waits for a wake-up or for a time."""
        is_delayed = self.is_retrying and self._keeps_delay
        return not self._is_busy and (is_delayed or not self._wakeup.is_set())

    async def run(self, process: Callable[[], Awaitable[float | None]]) -> None:
        """Calls `process`, which does all pending work and returns the time of the next call, None when only a wake-up
        needs one. Runs until cancelled."""
        while True:
            self._is_busy = True
            self._wakeup.clear()
            self.is_retrying = False
            try:
                due = await process()
            except (StoreError, OSError, NotReady) as error:
                due = None
                self.retry(error)
            self._is_busy = False
            await self._wait(due)

    async def _wait(self, due: float | None) -> None:
        if self.is_retrying and not self._keeps_delay:
            retry_at = self._clock.now() + RETRY_DELAY_S
            due = retry_at if due is None else min(due, retry_at)
        if due is None:
            await self._wakeup.wait()
        else:
            await sleep_or_event(self._clock, due - self._clock.now(), self._wakeup)
        if self.is_retrying and self._keeps_delay:
            await self._clock.sleep(RETRY_DELAY_S)

    def retry(self, error: Exception) -> None:
        """Runs the loop again after a delay, because the store could not take the messages."""
        if not isinstance(error, NotReady):  # its cause is in the status, and is logged once
            log.warning("%s wait for the store: %s", self._subject, describe(error))
        self.is_retrying = True
        if self._keeps_delay:
            self._wakeup.set()

    def retry_message(self, row: OpenMessage, error: Exception) -> None:
        """Runs the loop again after a delay, because the store or a disk could not take this message."""
        if not isinstance(error, NotReady):
            extra = about_message(row, "message.waiting")
            log.warning("message %s waits for the store: %s", row.uid, describe(error), extra=extra)
        self.is_retrying = True


async def process_isolated[T](
    items: Sequence[T],
    process: Callable[[Sequence[T]], Awaitable[Sequence[T] | None]],
    on_failure: Callable[[T, Exception], Awaitable[None]],
    is_refusing: Callable[[], bool] = lambda: False,
) -> None:
    """Processes many items in one transaction. When that fails each one is processed alone, so that only the faulty one
    is held up, unless the store refuses everything. Items that `process` returns were left out; each is processed alone
    too, at the same time."""
    if not items:
        return
    try:
        remaining = await process(items)
    except Exception as error:
        if is_refusing():
            raise
        if len(items) == 1:
            await on_failure(items[0], error)
            return
        for item in items:
            await process_isolated([item], process, on_failure, is_refusing)
    else:
        await asyncio.gather(*(process_isolated([item], process, on_failure, is_refusing) for item in remaining or ()))
