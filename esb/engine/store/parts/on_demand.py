"""Divides parts of many rows on demand, when a person's query or change asks for them.

So the query or the change meets only single rows.
"""

import logging
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any

from esb.engine.store.parts.dividing import UNDIVIDABLE
from esb.engine.store.parts.registry import KEPT_WHOLE, RowsJoined
from esb.errors import StoreError, describe
from esb.message.guesses import call_with

log = logging.getLogger("esb.store")

Run = Callable[[Callable[[Any], Any]], Awaitable[Any]]
"""Calls a function with a connection or a transaction, and gives its result."""
Divide = Callable[[int], Awaitable[object]]
"""Divides the part in this row of the store."""


async def run_on_rows[T](run: Run, divide: Divide, call: Callable[[Any], T]) -> T:
    """Runs `call`, and runs it again after dividing the parts for which it raises RowsJoined.

    The call gets a part as it is stored if that is damaged, and all parts if the store cannot be written.
    """
    kept_whole: set[int] | None = set()
    tried: Sequence[int] = ()
    while True:
        try:
            result: T = await run(partial(call_with, KEPT_WHOLE, kept_whole, call))
        except RowsJoined as joined:
            parts = joined.parts
        else:
            return result
        assert kept_whole is not None
        kept_whole = None if parts == tried else await _try_dividing(divide, parts, kept_whole)
        tried = parts


async def _try_dividing(divide: Divide, parts: Sequence[int], kept_whole: set[int]) -> set[int] | None:
    """Divides each part in a transaction of its own, so that messages are accepted in between. Returns the parts that
    stay whole, or None for all.
    """
    for part in parts:
        try:
            await divide(part)
        except UNDIVIDABLE as error:
            log.warning("a part of many rows stays one message, because it cannot be read: %s", describe(error))
            kept_whole = kept_whole | {part}
        except StoreError as error:
            log.warning("parts of many rows are shown as one message each: %s", describe(error))
            return None
    return kept_whole
