"""An in-memory filter, like a Bloom filter, that rules out most hashed uids which a large store does not have.

So a new message reads no page of the large index.
"""

import sqlite3
import struct
from collections.abc import Iterable, Sequence

from esb.engine.store.sqlite.selects import select_value

MIN_ENTRIES = 100_000
"""A smaller index stays in SQLite's cache, and gets no filter."""
RELOAD_ENTRIES = 3_000_000
"""New entries after which the filter is read anew: the bits of deleted ones stay until then."""
CHUNK_ENTRIES = 50_000
"""Entries after which one call of `load` ends."""
SLICES = 256

_SHIFT = 7
"""The last bits of a prefix, which the filter ignores. The other 25 take 4 MB: a million entries set 3 % of them."""
_SLICE_BYTES = (1 << 24 >> _SHIFT) // 8
_IN_SLICE = "(SELECT coalesce(group_concat(prefix, ''), '') FROM {} WHERE prefix BETWEEN ?1 AND ?1 || 'g')"
_PREFIXES = f"SELECT {_IN_SLICE.format('hashed_uid')} || {_IN_SLICE.format('recent_uid')}"


def is_large(db: sqlite3.Connection) -> bool:
    """Whether the store has so many hashed uids that it needs a `UidFilter`."""
    return select_value(db, "SELECT 1 FROM hashed_uid LIMIT 1 OFFSET ?", (MIN_ENTRIES,)) is not None


class UidFilter:
    """A bit set that tells quickly that a hashed uid is not in the store.

    It has one bit for each range of prefixes, which is set when the index may have an entry there, or has not been read
    yet. Only the thread of the writing connection changes it.
    """

    def __init__(self) -> None:
        self._bits = bytearray()
        self._added = 0

    @property
    def is_due(self) -> bool:
        """Whether so many uids were added that the filter should be loaded from the index (again)."""
        return self._added >= (RELOAD_ENTRIES if self._bits else MIN_ENTRIES)

    def maybe_known(self, uids: Sequence[str]) -> Sequence[str]:
        """Returns those of the uids that may be in the index. The others are certainly new."""
        if not (bits := self._bits):
            return uids
        return [uid for uid in uids if bits[(at := int(uid[:8], 16) >> _SHIFT) >> 3] >> (at & 7) & 1]

    def add(self, uids: Sequence[str]) -> None:
        """Adds uids to the filter. Call it before their rows are inserted."""
        self._added += len(uids)
        if self._bits:
            self._set([int(uid[:8], 16) for uid in uids])

    def load(self, db: sqlite3.Connection, first: int) -> int:
        """Reads some slices of the index anew, which clears the bits of deleted entries, and returns the next slice.
        Runs outside a transaction: a deletion that is rolled back must not clear a bit."""
        self._added = 0
        if not self._bits:
            if not is_large(db):
                return SLICES
            self._bits = bytearray(b"\xff") * (SLICES * _SLICE_BYTES)
        count = 0
        for number in range(first, SLICES):
            packed = bytes.fromhex(select_value(db, _PREFIXES, (f"{number:02x}",)))
            prefixes = struct.unpack(f">{len(packed) // 4}I", packed)
            self._bits[number * _SLICE_BYTES : (number + 1) * _SLICE_BYTES] = bytes(_SLICE_BYTES)
            self._set(prefixes)
            if (count := count + len(prefixes)) >= CHUNK_ENTRIES:
                return number + 1
        return SLICES

    def _set(self, prefixes: Iterable[int]) -> None:
        bits = self._bits
        for prefix in prefixes:
            at = prefix >> _SHIFT
            bits[at >> 3] |= 1 << (at & 7)
