"""Repeats a write until it succeeds: for outcomes that must not be lost while the store or its disk is in trouble."""

import asyncio
import logging
from collections.abc import Callable

from esb.errors import EsbError, describe

log = logging.getLogger("esb.store")

RETRY_DELAY_S = 1.0
"""Seconds before a failed write is repeated."""


def write_until_done[T](write: Callable[[], asyncio.Future[T]], what: str) -> asyncio.Future[T]:
    """Calls `write` at once, and again after each failure. The future gives the result of the write that succeeds.

    `what` names the written thing in the log. Cancelling the future ends the repetition.
    """
    loop = asyncio.get_running_loop()
    result: asyncio.Future[T] = loop.create_future()

    def attempt() -> None:
        if not result.done():
            write().add_done_callback(check)

    def check(done: asyncio.Future[T]) -> None:
        error = None if done.cancelled() else done.exception()
        if result.done():
            return
        if done.cancelled():
            result.cancel()
        elif error is None:
            result.set_result(done.result())
        else:
            fault = None if isinstance(error, EsbError) else error
            log.warning("%s cannot be written yet: %s", what, describe(error), exc_info=fault)
            loop.call_later(RETRY_DELAY_S, attempt)

    attempt()
    return result
