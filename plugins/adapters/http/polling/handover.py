"""Gives the messages of one page to the bus, and waits while the bus has no room for them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from esb import (
    Accept,
    Busy,
    Context,
    Incoming,
    MessageError,
    StoreError,
)

RETRY_DELAY_S: Final = 1.0
"""Wait before items that were refused temporarily are submitted again."""
MAX_BATCH_ITEMS: Final = 200
"""Maximum number of items in one commit."""


async def accept_all(accept: Accept, messages: Sequence[Incoming], context: Context) -> None:
    """Returns when all messages are on disk or finally refused. The last one, with the checkpoint, is submitted
    after the others."""
    for begin in range(0, len(messages) - 1, MAX_BATCH_ITEMS):
        waiting: Sequence[Incoming] = messages[begin : min(begin + MAX_BATCH_ITEMS, len(messages) - 1)]
        while waiting:
            outcomes = await accept.many(waiting)
            waiting = [
                message
                for message, outcome in zip(waiting, outcomes, strict=True)
                if isinstance(outcome, Exception) and _is_retryable(outcome, context)
            ]
            if waiting:
                await context.clock.sleep(RETRY_DELAY_S)
    while True:
        try:
            await accept(messages[-1])
            return
        except (MessageError, Busy, StoreError) as error:
            if not _is_retryable(error, context):
                return
            await context.clock.sleep(RETRY_DELAY_S)


def _is_retryable(error: Exception, context: Context) -> bool:
    """Whether an item is to be submitted again. Raises an error that is neither a temporary nor a final refusal."""
    if isinstance(error, MessageError):
        context.logger("http").warning("%s: its route refused an item: %s %s", context.name, error.code, error)
        return False
    if isinstance(error, (Busy, StoreError)):
        return True
    raise error
