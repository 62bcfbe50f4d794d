"""Keeps state that outlasts a message in the bus's own process, also when the planner pool makes the plan.

In the core and in components with the trait `pure`, such state is a `Tally`, or its code calls `require_bus`. A cache
that changes no result needs neither.
"""

from contextvars import ContextVar
from typing import Final, Protocol

IS_IN_POOL: Final = ContextVar("is_in_pool", default=False)


class NeedsBus(BaseException):
    """Aborts planning in a process of the planner pool, so that the bus plans the message itself.

    It is no Exception, so that no step takes it for a fault of its message.
    """


def require_bus() -> None:
    """Announces code that only the bus may run. Raises NeedsBus in a process of the pool."""
    if IS_IN_POOL.get():
        raise NeedsBus


class Tally[C](Protocol):
    """A counter over messages that stays correct when child processes (the planner pool) process some of them.

    After each message a process of the pool takes the counts of its copy, and the bus adds them to its own.
    """

    def take(self) -> C | None:
        """Returns the counts since the last call, or a false value if there are none."""

    def can_add(self, counts: C, /) -> bool:
        """Whether the counts that a child process has made for a message can be merged into the bus's counter.

        It is false if the message causes more than counting, so the bus must plan it itself.
        """

    def add(self, counts: C, /) -> None:
        """Adds the counts that a planner process has made for a message, as if this process had planned it."""
