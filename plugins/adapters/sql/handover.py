"""Hands the rows of a page to the bus."""

from __future__ import annotations

from collections.abc import Sequence

from esb import Accept, Incoming


async def hand_over(accept: Accept, messages: Sequence[Incoming]) -> None:
    """Returns when all messages are on disk; an invalid one is in the quarantine then. Otherwise raises the first
    refusal. The messages that were stored are recognised when they are handed over again."""
    for result in await accept.many(messages):
        if isinstance(result, Exception):
            raise result
