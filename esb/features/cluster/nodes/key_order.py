"""Order keys at the node that delivers: deliveries of one key start one after the other, whichever nodes they are
from."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator

from esb.engine.store.records import StoredDelivery


class KeyOrder:
    """Calls `on_turn` for the first delivery of each key, and for the next one when it has ended. The others wait
    here."""

    def __init__(self, on_turn: Callable[[StoredDelivery], None]) -> None:
        self._on_turn = on_turn
        self._first: dict[str, int] = {}
        self._waiting: dict[str, deque[StoredDelivery]] = {}

    def add(self, key: str, row: StoredDelivery) -> None:
        """Starts the delivery, or queues it behind the earlier deliveries of its key."""
        if key in self._first:
            self._waiting.setdefault(key, deque()).append(row)
        else:
            self._first[key] = row.row
            self._on_turn(row)

    def finish(self, key: str, row: int) -> None:
        """Removes a delivery that has ended. If it was the first of its key, the next one starts."""
        if self._first.get(key) != row:
            return
        line = self._waiting.get(key)
        if line:
            following = line.popleft()
            self._first[key] = following.row
            self._on_turn(following)
        else:
            del self._first[key]
            self._waiting.pop(key, None)

    def remove_waiting(self, key: str, is_removed: Callable[[StoredDelivery], bool]) -> list[StoredDelivery]:
        """Removes the waiting deliveries of a key for which `is_removed` is true, and returns them in their order."""
        line = self._waiting.get(key, deque())
        removed = [row for row in line if is_removed(row)]
        if removed:
            self._waiting[key] = deque(row for row in line if not is_removed(row))
        return removed

    def waiting(self) -> Iterator[tuple[str, StoredDelivery]]:
        """All waiting deliveries, with their keys."""
        return ((key, row) for key, line in self._waiting.items() for row in line)

    def clear(self) -> None:
        """Drops all deliveries."""
        self._first.clear()
        self._waiting.clear()
