"""Order keys at the node that delivers: deliveries of one key start one after the other, whichever nodes they are
from."""

from collections import deque
from collections.abc import Callable, Iterator
from itertools import islice

from esb.engine.store.records import StoredDelivery


class KeyOrder:
    """Starts the deliveries of each order key one after the other. It calls `on_turn` for the first delivery of a key,
    and for the next one when that has ended. The others wait here.
    """

    def __init__(self, on_turn: Callable[[StoredDelivery], None]) -> None:
        self._on_turn = on_turn
        self._lines: dict[str, deque[StoredDelivery]] = {}
        """The deliveries of each key. The first one has its turn."""

    def add(self, key: str, delivery: StoredDelivery) -> None:
        """Starts the delivery, or queues it behind the earlier deliveries of its key."""
        self._lines.setdefault(key, deque()).append(delivery)
        if len(self._lines[key]) == 1:
            self._on_turn(delivery)

    def finish(self, key: str, row: int) -> None:
        """Removes a delivery that has ended. If it was the first of its key, the next one starts."""
        line = self._lines.get(key)
        if line is None or line[0].row != row:
            return
        line.popleft()
        if line:
            self._on_turn(line[0])
        else:
            del self._lines[key]

    def remove_waiting(self, key: str, is_removed: Callable[[StoredDelivery], bool]) -> list[StoredDelivery]:
        """Removes the waiting deliveries of a key for which `is_removed` is true, and returns them in their order."""
        removed = [row for row in islice(self._lines.get(key, ()), 1, None) if is_removed(row)]
        for row in removed:
            self._lines[key].remove(row)
        return removed

    def waiting(self) -> Iterator[tuple[str, StoredDelivery]]:
        """All waiting deliveries, with their keys."""
        return ((key, row) for key, line in self._lines.items() for row in islice(line, 1, None))

    def clear(self) -> None:
        """Drops all deliveries."""
        self._lines.clear()
