"""The cache of planning work that stored messages need again: a plan until its turn, and a tree until its reply.

Work is used once, and only if the row still has the inputs that it was made of. Without it the steps run again. A full
cache takes nothing new, because the oldest messages of a backlog go on first.
"""

import threading
import weakref
from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from esb.clock import Clock

MAX_BYTES: Final = 48_000_000
ENTRY_BYTES: Final = 4000
"""The memory of an entry without its bodies and trees. So the cache has at most 12,000 entries."""
MAX_AGE_S: Final = 300.0
"""Older work makes room: its message is stuck, or was discarded."""


@dataclass(eq=False, repr=False)
class Kept:
    """An entry of the planning cache: a plan or a restored message, with the inputs that it was made of. It travels
    with the plan until its message has a row.
    """

    result: object
    inputs: object
    generation: int
    expires: float

    @classmethod
    def outside_cache(cls, result: object) -> Kept:
        """Wraps a planning result in an entry outside the cache, for a message that stays in memory.

        The cache would not use it.
        """
        return cls(result, inputs=None, generation=-1, expires=0.0)


class KeptWork:
    """The cache of one store for planning results that messages need again, by the row of their message. It is limited
    in size, and any thread may use it.
    """

    def __init__(self, clock: Clock) -> None:
        self.max_bytes = MAX_BYTES
        self._clock = clock
        self._entries: dict[int, Kept] = {}
        self._generation = 0
        self._used_bytes = 0
        self._changes: deque[int] = deque()  # a finalizer may run anywhere, so it must not take the lock
        self._lock = threading.Lock()

    def count_bytes(self) -> int:
        """Returns the memory that all entries take, also those of messages that are not committed yet."""
        with self._lock:
            while self._changes:
                self._used_bytes += self._changes.popleft()
            return self._used_bytes

    def has_room(self, size: int) -> bool:
        return self.count_bytes() + size + ENTRY_BYTES <= self.max_bytes

    def reserve(self, result: object, inputs: object, size: int) -> Kept | None:
        """Creates an entry, whose size counts against the limit until it is garbage collected. Returns None if the
        cache is full.
        """
        if not self.has_room(size):
            return None
        kept = Kept(result, inputs, self._generation, self._clock.now() + MAX_AGE_S)
        weakref.finalize(kept, self._changes.append, -size - ENTRY_BYTES)
        self._changes.append(size + ENTRY_BYTES)
        return kept

    def update(self, changes: Mapping[int, Kept | None]) -> None:
        """Sets the cache entries of these message rows. None removes an entry."""
        for row, kept in changes.items():
            if kept is None:
                self._entries.pop(row, None)
            else:
                self._entries[row] = kept

    def take(self, row: int) -> Kept | None:
        """Removes and returns the cache entry of a message row, or None if it has none."""
        return self._entries.pop(row, None)

    def is_valid(self, kept: Kept, inputs: object) -> bool:
        """Whether a cache entry may be used: it is neither expired nor cleared, and was made of these inputs."""
        return self._is_current(kept) and kept.inputs == inputs

    def _is_current(self, kept: Kept) -> bool:
        return kept.generation == self._generation and self._clock.now() < kept.expires

    def clear(self) -> None:
        """Invalidates all entries, also those of messages that are not committed yet."""
        self._generation += 1
        self._entries.clear()

    def prune(self) -> None:
        """Removes the entries that have expired or were invalidated."""
        self.update({row: None for row, kept in self._entries.copy().items() if not self._is_current(kept)})
