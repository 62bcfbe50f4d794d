"""Keeps an attempt from counting as under way while it waits for its first client of a pool.

Such an attempt has sent nothing, so a crash during the wait leaves no unknown outcome.
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final

from msgspec import Struct

from esb.errors import StoreError, describe
from esb.plugin.targets import NotAttempted


class PooledAttempt(Struct, eq=False, kw_only=True):
    """A delivery attempt of one task at a target that uses a shared pool of clients.

    `record` stores that its deliveries are under way, so that a crash can be noticed. `withdraw` takes that back.
    """

    task: asyncio.Task[Any] | None
    record: Callable[[], None]
    withdraw: Callable[[], None]
    is_recorded: bool = True
    had_client: bool = False

    def end(self) -> None:
        """Drops the task and the callbacks of a finished attempt, so that they do not leak the target's lane.

        The timers and clients that the attempt has started keep it in their context, even a timer that is cancelled.
        They would keep a closed lane and its configuration.
        """
        self.task = None
        self.record = _do_nothing
        self.withdraw = _do_nothing


def _do_nothing() -> None:
    return None


POOLED_ATTEMPT: Final[ContextVar[PooledAttempt | None]] = ContextVar("pooled_attempt", default=None)


@contextmanager
def waiting_unsent() -> Iterator[None]:
    """Marks the current delivery attempt as unsent while the block waits for a client of a connection pool.

    A crash during the wait then leaves no unknown outcome. It does nothing if the attempt has had a client. Raises
    NotAttempted.
    """
    attempt = POOLED_ATTEMPT.get()
    if attempt is None or attempt.had_client or attempt.task is not asyncio.current_task():
        yield
        return
    attempt.withdraw()
    attempt.is_recorded = False
    try:
        yield
    finally:
        _record_again(attempt)


def note_client() -> None:
    """Records that the current delivery attempt has got a connection (client) from a pool, and so is under way.

    It may send from now on, in any of its tasks. Raises NotAttempted.
    """
    attempt = POOLED_ATTEMPT.get()
    if attempt is not None:
        attempt.had_client = True
        _record_again(attempt)


def _record_again(attempt: PooledAttempt) -> None:
    """Stores again that a delivery attempt is under way, if that was withdrawn while it waited for a pool.

    Raises NotAttempted if the store fails.
    """
    if attempt.is_recorded:
        return
    try:
        attempt.record()
    except StoreError as error:
        raise NotAttempted(describe(error)) from error
    attempt.is_recorded = True
