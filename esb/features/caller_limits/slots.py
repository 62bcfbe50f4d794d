"""The tokens and the day's count of each caller of one source, in a file of fixed size that all workers map.

The file has a salt and `SLOTS` slots. A slot holds a hash of its caller, never the name. It is free again when its
caller has all tokens and has sent nothing today, so no count is forgotten. Callers that find no slot share one.
"""

import fcntl
import hashlib
import mmap
import os
import struct
import weakref
from functools import lru_cache, partial
from pathlib import Path
from typing import Final

from msgspec import Struct

SLOTS: Final = 65_536
PROBED_SLOTS: Final = 32
"""Slots in which a caller may stand, from the one that its hash names."""
CACHED_HASHES: Final = 1024

_SLOT: Final = struct.Struct("<QddII")
"""The hash of the caller, its tokens, the time of these, a day, and its messages on that day."""
_SHARED_AT: Final = _SLOT.size
_FIRST_AT: Final = 2 * _SLOT.size
_ROUNDING: Final = 1e-4
"""Times since the epoch are exact to a fraction of a microsecond: a token that lacks this much is whole."""


class Allowance(Struct, frozen=True):
    """The limits of each caller: `rate` tokens a second up to `burst`, and `quota` messages a day. 0: no limit."""

    rate: float
    burst: float
    quota: int


class SlotGrant(Struct, frozen=True, gc=False):
    """The rate limiter's answer to a caller: `count` messages may pass, and `tokens` and `quota` are left then.

    `is_shared` is set if the caller has no slot of its own.
    """

    count: int
    tokens: float
    quota: int
    day: int
    is_shared: bool


def _hash(salt: bytes, caller: str) -> int:
    digest = hashlib.blake2b(caller.encode(errors="surrogatepass"), digest_size=8, key=salt).digest()
    return int.from_bytes(digest, "little") or 1


class CallerSlots:
    """Keeps the tokens and the day's count of each caller in a memory-mapped file.

    With `has_workers` each change is made under a lock of the file. The system writes the file, also after a kill.
    Raises OSError when it cannot be made.
    """

    def __init__(self, path: Path, allowance: Allowance, has_workers: bool, slots: int = SLOTS) -> None:
        self._allowance = allowance
        self._has_workers = has_workers
        self._slots = slots
        path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        self._file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        weakref.finalize(self, os.close, self._file)  # a request may outlive its source
        self._map = self._map_file(_FIRST_AT + (slots + PROBED_SLOTS) * _SLOT.size)
        self._hash = lru_cache(CACHED_HASHES)(partial(_hash, self._map[:_SHARED_AT]))

    def _map_file(self, size: int) -> mmap.mmap:
        fcntl.flock(self._file, fcntl.LOCK_EX)
        try:
            os.posix_fallocate(self._file, 0, size)  # on a full disk a write to a hole would end the process
            mapped = mmap.mmap(self._file, size)
            if not any(mapped[:_SHARED_AT]):
                mapped[:_SHARED_AT] = os.urandom(_SHARED_AT)
            return mapped
        finally:
            fcntl.flock(self._file, fcntl.LOCK_UN)

    def take(self, caller: str, count: int, now: float, day: int) -> SlotGrant:
        """Takes up to `count` tokens, and as much of the quota. Raises BlockingIOError while another worker does."""
        key = self._hash(caller)
        allowance = self._allowance
        if self._has_workers:
            fcntl.flock(self._file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        try:
            at, tokens, used = self._find(key, now, day)
            if allowance.rate:
                count = min(count, int(tokens + _ROUNDING))
            if allowance.quota:
                count = min(count, max(0, allowance.quota - used))
                used += count
            if allowance.rate:
                tokens -= count
            _SLOT.pack_into(self._map, at, key, tokens, now, day, used)
        finally:
            if self._has_workers:
                fcntl.flock(self._file, fcntl.LOCK_UN)
        return SlotGrant(count, tokens, max(0, allowance.quota - used), day, at == _SHARED_AT)

    def give_back(self, caller: str, tokens: int, quota: int, now: float, day: int) -> None:
        """Returns tokens, and messages of the quota of `day`. Raises BlockingIOError as `take` does."""
        key = self._hash(caller)
        if self._has_workers:
            fcntl.flock(self._file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        try:
            at, left, used = self._find(key, now, day)
            _SLOT.pack_into(self._map, at, key, left + tokens, now, day, max(0, used - quota))
        finally:
            if self._has_workers:
                fcntl.flock(self._file, fcntl.LOCK_UN)

    def _find(self, key: int, now: float, day: int) -> tuple[int, float, int]:
        """Returns the offset of a caller's record in the file, with its rate tokens and its number of messages of the
        day.
        """
        first = _FIRST_AT + key % self._slots * _SLOT.size
        free = 0
        burst = self._allowance.burst
        for at in range(first, first + PROBED_SLOTS * _SLOT.size, _SLOT.size):
            owner, tokens, used = self._read(at, now, day)
            if owner == key:
                return at, tokens, used
            if not free and tokens >= burst and not used:
                free = at
            if not owner:
                break
        return (free, burst, 0) if free else (_SHARED_AT, *self._read(_SHARED_AT, now, day)[1:])

    def _read(self, at: int, now: float, day: int) -> tuple[int, float, int]:
        owner, tokens, since, counted_day, used = _SLOT.unpack_from(self._map, at)
        allowance = self._allowance
        if not owner or not allowance.rate or not tokens > -1.0:  # the last is true of a damaged number too
            tokens = allowance.burst
        elif now > since:
            tokens += (now - since) * allowance.rate
        return owner, min(tokens, allowance.burst), used if counted_day == day else 0
