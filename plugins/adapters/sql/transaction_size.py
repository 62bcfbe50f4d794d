"""Learns how many deliveries a database can write in one transaction before its time is over."""

import sys
from typing import Final

GROWTH_MARGIN: Final = 4
"""The size doubles only after a transaction that took less than a quarter of the time limit, so it does not swing."""


class TransactionSize:
    """An adaptive limit, `most`, for the number of deliveries in one transaction.

    It is halved when a transaction runs out of time. It grows again only when the database has become faster, so that a
    lock of some minutes does not slow the target for good.
    """

    def __init__(self) -> None:
        self.most = sys.maxsize
        self._limit_s = 0.0

    def ran_out(self, count: int, seconds: float) -> None:
        """Lowers the limit to half of a transaction of `count` deliveries that has timed out after `seconds`."""
        self.most, self._limit_s = min(self.most, count // 2), seconds

    def committed(self, count: int, seconds: float) -> None:
        """Doubles the limit if a transaction of the full size has ended well within the time limit."""
        if count == self.most and seconds * GROWTH_MARGIN < self._limit_s:
            self.most *= 2
