"""Counts the messages that leave no row in the store: duplicates and refused ones."""

from collections import Counter
from functools import partial

from msgspec import Struct

from esb.engine.metrics import Counters
from esb.engine.store.store import Store
from esb.features.quality import daily_figures


class QualityCounters:
    """Counts duplicates and refused messages for `esb quality`, because the store has no rows for them.

    It also passes every event on to `counters`. A killed process loses the counts since the last `save`, but no
    message.
    """

    def __init__(self, counters: Counters, store: Store) -> None:
        self._counters = counters
        self._pending: Counter[tuple[str, str]] = Counter()
        self._store = store
        self.accepted = counters.accepted
        self.delivered = counters.delivered  # the hot path has no second call
        self.delivered_all = counters.delivered_all
        self.failed = counters.failed
        self.ended = counters.ended
        self.stalled = counters.stalled

    def duplicate(self, route: str, /) -> None:
        self.count(route, daily_figures.DUPLICATE)
        self._counters.duplicate(route)

    def refused(self, route: str, code: str, /) -> None:
        if is_message_error(code):
            self.count(route, daily_figures.REFUSED)
        self._counters.refused(route, code)

    def for_source(self, name: str) -> SourceCounters:
        """Counters for one of several sources of a route; its messages are also counted under the source's name."""
        return SourceCounters(self, name)

    def count(self, name: str, entry: str) -> None:
        """Adds one to a figure of `esb quality`."""
        self._pending[name, entry] += 1

    async def save(self) -> None:
        """Writes the counts to the store. Raises StoreError and keeps the counts for the next call."""
        pending, self._pending = self._pending, Counter()
        try:
            if pending:
                await self._store.write(partial(daily_figures.add_counts, counts=pending))
        except BaseException:
            self._pending += pending
            raise


class SourceCounters(Struct, frozen=True, eq=False):
    """Counts the messages of one source for its route, and under the source's own name."""

    counters: QualityCounters
    source: str

    def accepted(self, route: str, seconds: float, /) -> None:
        self.counters.count(self.source, daily_figures.ACCEPTED)
        self.counters.accepted(route, seconds)

    def duplicate(self, route: str, /) -> None:
        self.counters.count(self.source, daily_figures.DUPLICATE)
        self.counters.duplicate(route)

    def refused(self, route: str, code: str, /) -> None:
        if is_message_error(code):
            self.counters.count(self.source, daily_figures.REFUSED)
        self.counters.refused(route, code)


def is_message_error(code: str) -> bool:
    """Whether the message is at fault, not the bus."""
    return code.startswith("M")
