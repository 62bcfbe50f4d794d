"""A journal of the work in progress, in a mapped file without fsync.

A killed process leaves it in the page cache, so that the next start knows the work that was in progress. Each item has
a slot. The head has the last committed row numbers, by which a store that lost its newest transactions is recognised.

The file grows when all slots are in use, so no target can take the slots of another. Work that gets no slot must not
begin: each method that records raises StoreError then.
"""

import errno
import hashlib
import logging
import mmap
import os
import struct
import zlib
from collections.abc import Awaitable, Callable, Iterable, Sequence
from pathlib import Path
from typing import NamedTuple

from esb.config.durable_write import as_disk_error
from esb.plugin.activity import Activity

log = logging.getLogger("esb.store")

_HEAD = struct.Struct("<8sqq8x")
_SLOT = struct.Struct("<BB?xI16s8x")
_ROW_SLOT = struct.Struct("<B7xQ16x")
_MAGIC = b"esbring1"
SLOTS = 8192
"""The slots of the file at the start, and those by which it grows."""
MAX_CRASHES = 3
"""A message or delivery is set aside when the process has died this often while it was in progress."""
MAX_UNEXPLAINED_CRASHES = 20
"""The same for work that was not seen to be a possible cause, so that no crash repeats for ever."""
KINDS = ("", "delivery", "claim", "body", "member", "active")
"""`active` is a delivery whose code runs. Only a delivery that was under way in two crashes gets this slot."""
_KIND_NUMBERS = frozendict({name: number for number, name in enumerate(KINDS)})
_SLOT_BYTES = _SLOT.size
_KEY_OFFSET = 8
_EMPTY = b"\0" * _SLOT_BYTES
_FIRST_BYTES = _HEAD.size + SLOTS * _SLOT_BYTES

NO_ROUTE = 0


class InStep(NamedTuple):
    """Says of an item in the journal that it is a message in the steps of a route."""

    route: int = NO_ROUTE
    """Its `mark_route`."""
    blamed_from: int = 0
    """The number of unclean ends during this item from which they are no chance."""
    is_receiving: bool = False
    """The message is not stored yet."""


NOT_IN_STEP = InStep()


def mark_route(route: str) -> int:
    """Returns the number that stands for a route in the journal."""
    return zlib.crc32(route.encode())


def encode_key(key: int | str | bytes) -> bytes:
    """The 16 bytes that stand for an id: a row number itself, or the hash of anything else."""
    if isinstance(key, int):
        return key.to_bytes(16, "little")
    data = key.encode("utf-8", "surrogatepass") if isinstance(key, str) else key
    return hashlib.blake2b(data, digest_size=16).digest()


def encode_entry(kind: str, key: int | str | bytes, step: InStep = NOT_IN_STEP) -> bytes:
    """Returns the bytes of the journal's slot for an item in progress."""
    return _SLOT.pack(_KIND_NUMBERS[kind], step.blamed_from, step.is_receiving, step.route, encode_key(key))


class InflightJournal:
    """Records the work in progress in a memory-mapped file, so that the next start can tell what may have caused a
    crash.

    `left_over` are the slots that were in use when it was opened, as (kind, key). `left_in_steps` has those that were
    in a route's steps. `make_room` frees space when the file cannot grow, and returns whether it did. Raises
    OSError on a full disk.
    """

    def __init__(self, path: Path, make_room: Callable[[], bool] = lambda: False) -> None:
        self._path = path
        self._make_room = make_room
        self._file = file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            found = os.fstat(file).st_size
            has_slots = found >= _FIRST_BYTES
            size = max(found, _FIRST_BYTES)
            os.ftruncate(file, size if has_slots else 0)
            os.posix_fallocate(file, 0, size)  # on a full disk a write to a page without room would kill the process
            self._map = mmap.mmap(file, size)
        except OSError:
            os.close(file)
            raise
        self.fault_file = path.with_name("last-fault")
        self.has_fault = self.fault_file.exists() and self.fault_file.stat().st_size > 0
        self.left_over: list[tuple[str, bytes]] = []
        self.left_in_steps: dict[tuple[str, bytes], InStep] = {}
        self.committed = (0, 0)
        magic, *numbers = _HEAD.unpack_from(self._map, 0)
        if has_slots and magic == _MAGIC:
            self.committed = (numbers[0], numbers[1])
            self._read_left_over()
        self._free: list[int] = []

    def reset(self) -> None:
        """Clears all slots, after the left-over ones have been counted on disk."""
        _HEAD.pack_into(self._map, 0, _MAGIC, *self.committed)
        self._map.resize(_FIRST_BYTES)
        self._map[_HEAD.size :] = bytes(SLOTS * _SLOT.size)
        if self.has_fault:
            log.error("the last process was ended by a fault:\n%s", self.fault_file.read_text(errors="replace"))
            self.fault_file.unlink()
        self._free = list(reversed(range(_HEAD.size, _FIRST_BYTES, _SLOT_BYTES)))

    def reserve(self, count: int) -> None:
        """Grows until so many slots are free, so that all of several items can be recorded, or none."""
        while len(self._free) < count:
            try:
                self._grow()
            except OSError as error:
                if error.errno not in (errno.ENOSPC, errno.EDQUOT) or not self._make_room():
                    raise as_disk_error(error, f"{self._path} cannot record more work in progress") from error

    def _grow(self) -> None:
        end = len(self._map)
        added = SLOTS * _SLOT_BYTES
        os.posix_fallocate(self._file, end, added)
        self._map.resize(end + added)
        self._free += reversed(range(end, end + added, _SLOT_BYTES))

    def _read_left_over(self) -> None:
        for slot in range(_HEAD.size, len(self._map) - _SLOT_BYTES + 1, _SLOT_BYTES):
            kind, blamed_from, is_receiving, route, mark = _SLOT.unpack_from(self._map, slot)
            if 0 < kind < len(KINDS):
                self.left_over.append((KINDS[kind], mark))
                if blamed_from:
                    self.left_in_steps[KINDS[kind], mark] = InStep(route, blamed_from, is_receiving)
        if self.has_fault:  # the code of a delivery may run in a thread that nobody watches
            self.left_over += [("active", mark) for kind, mark in self.left_over if kind in ("delivery", "claim")]

    def enter(self, kind: str, key: int | str | bytes) -> int:
        """Records that something begins; returns the slot for `leave`. Takes a microsecond, unless the file grows."""
        return self.enter_encoded(encode_entry(kind, key))

    def enter_encoded(self, entry: bytes) -> int:
        """Records an entry of `encode_entry` as in progress, and returns its slot. It serves work that pauses, and
        begins again.
        """
        if not self._free:
            self.reserve(1)
        slot = self._free.pop()
        self._map[slot : slot + _SLOT_BYTES] = entry
        return slot

    def leave(self, slot: int) -> None:
        """Frees the slot of work that has ended, well or not."""
        if slot:
            self._map[slot : slot + _SLOT_BYTES] = _EMPTY
            self._free.append(slot)

    def enter_deliveries(self, rows: Sequence[int]) -> list[int]:
        """Records the deliveries with these row numbers as in progress, and returns their slots."""
        free = self._free
        mapped = self._map
        kind = _KIND_NUMBERS["delivery"]
        pack = _ROW_SLOT.pack_into
        if len(free) < len(rows):
            self.reserve(len(rows))
        slots = []
        for row in rows:
            slot = free.pop()
            pack(mapped, slot, kind, row)
            slots.append(slot)
        return slots

    def leave_all(self, slots: Iterable[int]) -> None:
        """Frees the slots of work that has ended."""
        free = self._free
        mapped = self._map
        size = _SLOT.size
        for slot in slots:
            if slot:
                mapped[slot : slot + size] = _EMPTY
                free.append(slot)

    def is_inflight(self, kind: str, key: int | str | bytes) -> bool:
        """Whether an item is in progress, for admin queries."""
        mark = encode_key(key)
        at = _HEAD.size
        while (at := self._map.find(mark, at + 1)) >= 0:
            if at % _SLOT_BYTES == _KEY_OFFSET and self._map[at - _KEY_OFFSET] == _KIND_NUMBERS[kind]:
                return True
        return False

    def track(self, kind: str, key: int | str | bytes, step: InStep = NOT_IN_STEP) -> InflightBlock:
        """Records something as in progress during the block."""
        return InflightBlock(self, encode_entry(kind, key, step))

    async def watch[R](self, keys: Sequence[int | str], attempt: Callable[[], Awaitable[R]]) -> R:
        """Runs an attempt, and records its deliveries as `active` whenever they do more than wait."""
        entries = [encode_entry("active", key) for key in keys]
        self.reserve(len(keys))
        slots = [self.enter_encoded(_EMPTY) for _ in keys]

        def report(is_active: bool) -> None:
            for slot, entry in zip(slots, entries, strict=True):
                self._map[slot : slot + _SLOT_BYTES] = entry if is_active else _EMPTY

        try:
            return await Activity(report).watch(attempt)
        finally:
            self.leave_all(slots)

    def save_row_numbers(self, message: int, delivery: int) -> None:
        """Records the highest committed row numbers, by which the next start notices a store that has lost commits."""
        known = self.committed
        if message > known[0] or delivery > known[1]:
            self.committed = (max(message, known[0]), max(delivery, known[1]))
            _HEAD.pack_into(self._map, 0, _MAGIC, *self.committed)

    def close(self) -> None:
        """Closes the file and leaves the slots in use: their outcomes could not be written, and the next start must
        know."""
        if not self._map.closed:
            self._map.close()
            os.close(self._file)


class InflightBlock:
    """A context manager that records one item as in progress while its block runs."""

    __slots__ = ("_entry", "_journal", "_slot")

    def __init__(self, journal: InflightJournal, entry: bytes) -> None:
        self._journal = journal
        self._entry = entry
        self._slot = 0

    def __enter__(self) -> None:
        self._slot = self._journal.enter_encoded(self._entry)

    def __exit__(self, *error: object) -> None:
        self._journal.leave(self._slot)


def is_deadly(crashes: int, was_active: bool) -> bool:
    """Whether a delivery must be parked as a cause of crashes, after so many happened while it was in flight. The limit
    is lower if its code was running at the crash (`was_active`).
    """
    return crashes >= (MAX_CRASHES if was_active else MAX_UNEXPLAINED_CRASHES)


def decode_row(mark: bytes) -> int:
    """The row number of a delivery's key."""
    return int.from_bytes(mark, "little")
