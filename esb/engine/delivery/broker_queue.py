"""Knows which published rows of a shared target may still wait in the broker's queue."""

from collections import OrderedDict
from collections.abc import Iterable


class BrokerQueue:
    """The published rows that no later row has passed, in the order of their publishing.

    The broker hands out its queue in order. So when a row has ended, each earlier one is at a node. It may stay there
    for long, and must not keep the other nodes from getting work.
    """

    def __init__(self) -> None:
        self._numbers: OrderedDict[int, None] = OrderedDict()

    def __len__(self) -> int:
        return len(self._numbers)

    def add(self, numbers: Iterable[int]) -> None:
        self._numbers.update(dict.fromkeys(numbers))

    def discard(self, number: int) -> None:
        """Forgets a row that has not reached the broker."""
        self._numbers.pop(number, None)

    def end(self, numbers: Iterable[int]) -> None:
        """Forgets these rows, and all that were published before them."""
        for number in numbers:
            while number in self._numbers:
                self._numbers.popitem(last=False)

    def clear(self) -> None:
        self._numbers.clear()
