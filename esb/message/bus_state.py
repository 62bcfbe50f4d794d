"""State that outlasts a message is kept by the bus alone, also when a process of its pool makes the plan.

In the core and in components with the trait `pure`, such state is a `Tally`, or its code calls `require_bus`.
A cache that changes no result needs neither.
"""

from __future__ import annotations

from contextvars import ContextVar
from typing import Final, Protocol, TypeVar

C = TypeVar("C")

IS_IN_POOL: Final = ContextVar("is_in_pool", default=False)


class NeedsBus(BaseException):
    """Ends a planning in the pool. It is no Exception, so that no step takes it for a fault of its message."""


def require_bus() -> None:
    """Announces code that only the bus may run. Raises NeedsBus in a process of the pool."""
    if IS_IN_POOL.get():
        raise NeedsBus


class Tally(Protocol[C]):
    """Counts messages. After each message a process of the pool takes the counts of its copy, and the bus adds them."""

    def take(self) -> C | None:
        """Returns the counts since the last call, or a false value if there are none."""

    def can_add(self, counts: C, /) -> bool:
        """False if more than counting is due at this message, so that the bus must plan it itself."""

    def add(self, counts: C, /) -> None:
        """Counts as if the message had been planned here."""
