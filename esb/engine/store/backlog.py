"""Backpressure: counts the deliveries that wait, by target and in all, and refuses new messages at the limits.

Each commit updates the counts, so no query scans for them.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Protocol

from msgspec import Struct

from esb.engine.store.records import NewMessage
from esb.errors import Busy

RETRY_AFTER_S = 10.0
"""Seconds after which a sender is asked to try again when a backlog is full."""

PARTNER_SHARE = 100
"""Messages that each partner may add to a shared backlog while that is full."""


class Limits(Protocol):
    """The limits of a backlog: how many deliveries and bytes may wait before sources refuse new messages."""

    @property
    def rows(self) -> int: ...

    @property
    def size(self) -> int: ...


class BacklogLimits(Struct, frozen=True):
    """How many deliveries (`rows`) and bytes (`size`) may wait, for one target or in all."""

    rows: int = 10_000_000
    size: int = 10_000_000_000


class Backlog:
    """Counts in memory the deliveries and bytes that wait, by target and in all, and compares them with their limits. A
    target may hold a quarter of the whole, or its own limit.

    A message that cannot be refused without holding up those for other targets may exceed the limit of its target,
    until the outbox is half full. The other half is left for the routes that do not lead to a full target.

    The last quarter of the outbox is divided equally among the targets, so that many full backlogs do not fill it.
    """

    def __init__(self, limits: Limits) -> None:
        self.rows: dict[str, int] = {}
        self.size: dict[str, int] = {}
        self.all_rows = 0
        self.all_size = 0
        self.full: dict[str, Counter[str]] = {}
        """The targets that have reached their limits, each with the messages that were admitted since, by route."""
        self.partners: Mapping[str, str] = {}
        """For the route of each partner, the name of the partner's own target."""
        self.shared_targets: Collection[str] = ()
        """The other targets that the routes of partners reach."""
        self.keeps_up: dict[str, Callable[[Mapping[str, str]], bool]] = {}
        """For each target with many servers: whether the server for these values of a delivery has no backlog."""
        self._peaks: dict[str, int] = {}
        self._total_limits = BacklogLimits(limits.rows, limits.size)
        self._default_limits = BacklogLimits(max(limits.rows // 4, 1), max(limits.size // 4, 1))
        self._target_limits: dict[str, BacklogLimits] = {}
        self._crowded_rows = limits.rows - self._default_limits.rows
        self._crowded_size = limits.size - self._default_limits.size
        self._is_crowded = False

    def set_limit(self, target: str, *, rows: int | None = None, size: int | None = None) -> None:
        """Sets the limit of one target; None: the default."""
        self._target_limits[target] = BacklogLimits(
            rows or self._default_limits.rows, size or self._default_limits.size
        )
        self._compare_with_limit(target)

    def copy_limits(self) -> Backlog:
        """An empty backlog with the same limits."""
        empty = Backlog(self._total_limits)
        empty._target_limits = dict(self._target_limits)
        return empty

    def reset(self, waiting: Mapping[str, tuple[int, int]]) -> None:
        """Replaces all counts with the rows and bytes by target that are on disk. It is called when the store is
        opened, or its connection is opened again.
        """
        self.rows = {}
        self.size = {}
        self.all_rows = 0
        self.all_size = 0
        self.full = {}
        self._is_crowded = False
        for target, (rows, size) in waiting.items():
            self.add(target, rows, size)

    def add(self, target: str, rows: int, size: int) -> None:
        """Adds the rows and bytes of a commit."""
        waiting = self.rows.get(target, 0) + rows
        self.rows[target] = waiting
        if waiting > self._peaks.get(target, 0):
            self._peaks[target] = waiting
        self.size[target] = self.size.get(target, 0) + size
        self.all_rows += rows
        self.all_size += size
        if self._is_crowded != (self.all_rows >= self._crowded_rows or self.all_size >= self._crowded_size):
            self._is_crowded = not self._is_crowded
            for other in self.rows:
                self._compare_with_limit(other)
        self._compare_with_limit(target)

    def _compare_with_limit(self, target: str) -> None:
        room = self._target_limits.get(target, self._default_limits)
        if self._is_crowded:
            room = self._reduce_to_share(room)
        if self.rows.get(target, 0) >= room.rows or self.size.get(target, 0) >= room.size:
            self.full.setdefault(target, Counter())
        elif target in self.full:
            del self.full[target]

    def _reduce_to_share(self, room: BacklogLimits) -> BacklogLimits:
        """Reduces the limits of a target to its share of the last quarter of the outbox.

        A limit above the default stays.
        """
        quarter = self._default_limits
        targets = max(len(self._target_limits), 1)
        return BacklogLimits(
            rows=room.rows if room.rows > quarter.rows else min(room.rows, quarter.rows // targets or 1),
            size=room.size if room.size > quarter.size else min(room.size, quarter.size // targets or 1),
        )

    def find_open_to(self, route: str) -> set[str]:
        """Returns the full targets at which the route of a partner has not used up its share.

        So a flood is refused at its own source, while the partners that send little go on.
        """
        if route not in self.partners or not self._has_spare_room:
            return set()
        with_share = {target for target, admitted in self.full.items() if admitted[route] < PARTNER_SHARE}
        return with_share - {self.partners[route]}

    def count_admitted(self, route: str, targets: Iterable[str]) -> None:
        """Counts a new message of a route against its share of those targets that are full."""
        for target in self.full.keys() & targets:
            self.full[target][route] += 1

    def admission_error(self, targets: Collection[str], optional: Collection[str] = ()) -> Busy | None:
        """Returns a Busy error if the whole outbox or the backlog of one of these targets is full, else None.

        The `optional` targets get only some of the messages, and may exceed their limits for the sake of the others.
        """
        if self.all_rows >= self._total_limits.rows or self.all_size >= self._total_limits.size:
            return Busy(f"the outbox is full: {self.all_rows} deliveries wait", retry_after=RETRY_AFTER_S)
        if not self.full:
            return None
        full = self.full.keys() & targets
        has_others = len(full) < len(targets) or not full.isdisjoint(self.keeps_up)
        if has_others and self._has_spare_room:
            full.difference_update(optional)
        return self._refusal(full)

    def plan_error(self, message: NewMessage, targets: Collection[str]) -> Busy | None:
        """Returns a Busy error if a planned message, or one that it hands on, has a delivery for one of these targets
        whose backlog is full."""
        full = set()
        for delivery in message.deliveries:
            keeps_up = self.keeps_up.get(delivery.target)
            may_exceed = keeps_up is not None and self._has_spare_room and keeps_up(delivery.values)
            if delivery.target in self.full and delivery.state != "dropped" and not may_exceed:
                full.add(delivery.target)
        errors = (self.plan_error(made, targets) for made in message.made_messages if made.made != "tap")
        return self._refusal(full.intersection(targets)) or next(filter(None, errors), None)

    @property
    def _has_spare_room(self) -> bool:
        return self.all_rows < self._total_limits.rows // 2 and self.all_size < self._total_limits.size // 2

    def _refusal(self, full: Iterable[str]) -> Busy | None:
        target = min(full, default=None)
        if target is None:
            return None
        text = f"the backlog of target {target} is full: {self.rows.get(target, 0)} deliveries wait"
        return Busy(text, retry_after=RETRY_AFTER_S)

    def has_waiting(self, target: str) -> bool:
        """Whether any delivery waits for this target, parked ones included."""
        return self.rows.get(target, 0) > 0

    def count_waiting(self) -> dict[str, int]:
        """Returns the number of waiting deliveries of each target that has any, without a query."""
        return {name: rows for name, rows in self.rows.items() if rows}

    def take_peaks(self) -> dict[str, int]:
        """Returns the largest number of waiting deliveries that each target has had since the last call."""
        peaks = self._peaks
        self._peaks = self.count_waiting()
        return peaks
