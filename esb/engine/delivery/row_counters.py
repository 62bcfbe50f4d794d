"""Counts the outcome of a part of many rows once for each row."""

from collections.abc import Sequence
from dataclasses import dataclass

from esb.engine.delivery.lane_context import DeliveryCounters
from esb.engine.store.records import StoredDelivery
from esb.message.delivery_marks import ROWS_KEY


@dataclass(frozen=True)
class RowCounters:
    """The `DeliveryCounters` for a part that has so many `rows`."""

    counters: DeliveryCounters
    rows: int

    def delivered(self, route: str, target: str, seconds: float, waited: float, /) -> None:
        self.delivered_all(route, target, seconds, [waited])

    def delivered_all(self, route: str, target: str, seconds: float, waited: Sequence[float], /) -> None:
        if self.rows:
            self.counters.delivered_all(route, target, seconds, [*waited] * self.rows)

    def failed(self, route: str, target: str, kind: str, is_retried: bool = True, /) -> None:
        for _ in range(self.rows):
            self.counters.failed(route, target, kind, is_retried)

    def ended(self, route: str, target: str, state: str, /) -> None:
        for _ in range(self.rows):
            self.counters.ended(route, target, state)


def counters_for(delivery: StoredDelivery, counters: DeliveryCounters) -> DeliveryCounters:
    """Returns the counters for the outcome of a delivery. The rows that leave a part get outcomes of their own."""
    joined = delivery.joined if ROWS_KEY in delivery.values else None
    if joined is None:
        return counters
    return RowCounters(counters, len(joined.sent_positions()) - len(delivery.left_rows or ()))
