"""Brings deliveries from the outbox to the lanes, through the `PrefetchWindow` of each target."""

from collections.abc import Iterable, Sequence
from itertools import groupby
from operator import attrgetter

from esb.engine.delivery.prefetch_window import PrefetchWindow
from esb.engine.store.records import NewMessage, Stored, StoredDelivery

_target_of = attrgetter("target")


class OutboxRelay:
    """Passes committed rows to the window of their target."""

    def __init__(self) -> None:
        self.windows: dict[str, PrefetchWindow] = {}

    def enqueue(self, rows: Sequence[StoredDelivery]) -> None:
        """Puts the deliveries of one commit into the in-memory buffers (windows) of their targets, in order. A delivery
        whose target has no window stays in the store.
        """
        for target, target_rows in groupby(rows, _target_of):
            window = self.windows.get(target)
            if window is not None:
                window.enqueue(target_rows)

    async def wait_for_room(self, targets: Iterable[str]) -> bool:
        """Lets fast targets catch up, so that their next rows need not be read from the store again.

        Returns False when one of them is too slow for that.
        """
        for target in targets:
            window = self.windows.get(target)
            if window is None:
                continue
            has_room = await window.wait_for_room()
            if not has_room:
                return False
        return True

    def schedule(self, target: str) -> None:
        """Notifies the window of a new row that is due later."""
        window = self.windows.get(target)
        if window is not None:
            window.reschedule()

    def replace_part(self, target: str, row: int) -> None:
        """Notifies the window that the part of many rows in this row was divided."""
        window = self.windows.get(target)
        if window is not None:
            window.replace_part(row)

    def on_stored(self, message: NewMessage, stored: Stored) -> None:
        """Passes the deliveries of a committed message to their lanes."""
        rows = stored.deliveries
        if len(rows) > 1:
            self.enqueue(rows)
        elif rows:
            window = self.windows.get(rows[0].target)
            if window is not None:
                window.enqueue(rows)
