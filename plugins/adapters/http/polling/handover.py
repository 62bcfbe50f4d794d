"""Gives the messages of one page to the bus, and waits while the bus has no room for them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from esb import Accept, Busy, Context, Incoming, MessageError, StoreError

RETRY_DELAY_S: Final = 1.0
"""Wait before items that were refused temporarily are submitted again."""
MAX_BATCH_ITEMS: Final = 200
"""Maximum number of items in one commit."""


async def accept_all(accept: Accept, messages: Sequence[Incoming], context: Context) -> None:
    """Submits the messages of a page, and returns when all are on disk or finally refused.

    The last one carries the checkpoint, so it is submitted after the others."""
    for begin in range(0, len(messages) - 1, MAX_BATCH_ITEMS):
        waiting: Sequence[Incoming] = messages[begin : min(begin + MAX_BATCH_ITEMS, len(messages) - 1)]
        while waiting:
            outcomes = await accept.many(waiting)
            waiting = _sort_out(waiting, outcomes, context)
            if waiting:
                await context.clock.sleep(RETRY_DELAY_S)
    while True:
        try:
            await accept(messages[-1])
            return
        except MessageError as error:
            _log_refusal(error, context)
            return
        except (Busy, StoreError):
            await context.clock.sleep(RETRY_DELAY_S)


def _sort_out(messages: Sequence[Incoming], outcomes: Sequence[object], context: Context) -> list[Incoming]:
    """Returns the messages that must be submitted again, and logs the final refusals. Raises any other error."""
    waiting = []
    for message, outcome in zip(messages, outcomes, strict=True):
        if isinstance(outcome, MessageError):
            _log_refusal(outcome, context)
        elif isinstance(outcome, (Busy, StoreError)):
            waiting.append(message)
        elif isinstance(outcome, Exception):
            raise outcome
    return waiting


def _log_refusal(error: MessageError, context: Context) -> None:
    context.logger("http").warning("%s: its route refused an item: %s %s", context.name, error.code, error)
