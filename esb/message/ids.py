"""Message ids (RFC 9562): UUIDv7 for accepted messages, UUIDv8 of a SHA-256 for ids that are derived from other values
and must be the same when the work is repeated."""

import hashlib
import os
import re
from collections.abc import Iterable
from typing import Final

UID_PATTERN: Final = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}")
DERIVED_UID_PATTERN: Final = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-8[0-9a-f]{3}-[0-9a-f]{4}-[0-9a-f]{12}")
_VARIANTS: Final = frozendict({f"{digit:x}": "89ab"[digit & 3] for digit in range(16)})
_REFILL_COUNT = 4096
_random_bits: list[int] = []


def new_uid(now: float) -> str:
    """A UUIDv7 for a time in seconds since the epoch: 36 characters, sorted by time."""
    if not _random_bits:
        _refill()
    random_bits = _random_bits.pop()
    milliseconds = int(now * 1000) & 0xFFFFFFFFFFFF
    return _format_uuid((milliseconds << 80) | 0x7_000_8000_000000000000 | random_bits)


def _refill() -> None:
    """Reads the random bits (12 and 62) of many ids at once: a system call for each id would cost more than the id."""
    data = os.urandom(10 * _REFILL_COUNT)
    low = (1 << 62) - 1
    for start in range(0, len(data), 10):
        number = int.from_bytes(data[start : start + 10])
        _random_bits.append(((number >> 68) << 64) | (number & low))


os.register_at_fork(after_in_child=_random_bits.clear)


def derived_uid(*parts: str) -> str:
    """A UUIDv8 that is the same for the same parts. The lengths are hashed too, so that two lists of parts never give
    the same text."""
    joined = b""
    for part in parts:
        data = part.encode("utf-8", "surrogatepass")
        joined += b"%d:%b" % (len(data), data)
    digits = hashlib.sha256(joined).hexdigest()
    return f"{digits[:8]}-{digits[8:12]}-8{digits[13:16]}-{_VARIANTS[digits[16]]}{digits[17:20]}-{digits[20:32]}"


class NumberedUids:
    """UUIDv8s that are the same for the same parts and the same number. They count up from a derived start, so that
    they stand together in an index: a random id would change a page of its own in each commit."""

    def __init__(self, *parts: str) -> None:
        start = derived_uid(*parts)
        self._head = start[:24]
        self._first = int(start[24:], 16) // 2

    def uid(self, number: int) -> str:
        return f"{self._head}{self._first + number:012x}"

    @staticmethod
    def after(uid: str, distance: int) -> str:
        """Returns the uid whose number is higher by `distance` than that of `uid`."""
        return f"{uid[:24]}{int(uid[24:], 16) + distance:012x}"

    @staticmethod
    def all_after(uid: str, distances: Iterable[int]) -> list[str]:
        """Like `after`, for many distances."""
        head = uid[:24]
        first = int(uid[24:], 16)
        return [f"{head}{first + distance:012x}" for distance in distances]

    @staticmethod
    def distance(first: str, second: str) -> int:
        """Returns the difference between the numbers of two uids of the same parts."""
        return int(second[24:], 16) - int(first[24:], 16)


def uid_of_source_id(route: str, source_id: str) -> str:
    """The message id for a source message id. The same message gets the same id again when it is repeated after a
    crash."""
    return derived_uid("claim", route, source_id)


def _format_uuid(number: int) -> str:
    digits = f"{number:032x}"
    return f"{digits[:8]}-{digits[8:12]}-{digits[12:16]}-{digits[16:20]}-{digits[20:]}"
