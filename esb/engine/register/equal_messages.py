"""Holds a message that another source of its route has brought too, with the same source message id and the same body.

The sources may be a database and its replica, or two shops with equal rows. Only the user knows, and says so with
`once` or a waiver.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Final

from esb.clock import Clock
from esb.engine.register.keeper import RegisterKeeper
from esb.engine.routing.guesses.doubts import Doubt
from esb.engine.routing.plan_registry import PlanRegistry
from esb.errors import Problem

_MEANING: Final = "two sources have brought a message with the same ID and the same body"
_REMEDY: Final = "if the sources have the same data, as a database and its replica do, write once with a message's key"

Digests = Mapping[str, bytes]
"""The SHA-256 of the body of each message, by its source message id."""


class EqualMessages:
    """Compares the messages of all sources of one bus, also those that are not committed yet."""

    def __init__(self, register: RegisterKeeper, planners: PlanRegistry, clock: Clock) -> None:
        self._clock = clock
        self._register = register
        self._planners = planners
        self._arriving: dict[object, tuple[str, Digests]] = {}

    def find_problem(self, route: str) -> Problem | None:
        """Returns the problem that holds a message which two sources of this route have brought.

        Returns None if a waiver accepts such messages.
        """
        planner = self._planners.current(route)
        if planner is None:
            return None
        warnings = planner.doubts.warnings
        doubt = Doubt(_MEANING, _REMEDY, place="", text="", within=("route", route, "from"))
        warning = warnings.find(doubt, route, self._clock.now())
        return None if warning is None else Problem(warning.code, warnings.describe(warning))

    @contextmanager
    def announce(self, source: str, digests: Digests, others: Sequence[str]) -> Iterator[set[str]]:
        """Makes the messages of a source known until they are committed. Yields the IDs of those that one of the
        `others` has announced before.
        """
        equal = set[str]()
        for other, arriving in self._arriving.values():
            if other in others:
                equal.update(source_id for source_id, _ in arriving.items() & digests.items())
        batch = object()
        self._arriving[batch] = source, digests
        try:
            yield equal
        finally:
            del self._arriving[batch]

    async def find_stored(self, route: str, digests: Digests, others: Sequence[str]) -> set[str]:
        """Returns the IDs of the messages that one of the `others` has stored too. Raises StoreError."""
        known = await self._register.find_digests(route, others, list(digests))
        return {source_id for source_id, start in known if digests[source_id].startswith(start)}
