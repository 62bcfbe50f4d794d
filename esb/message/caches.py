"""Caches that are bounded in bytes as well as by their number of entries.

A count alone bounds nothing when a sender or a table decides how large an entry is.
"""

import gc
import sys
import threading
from collections import OrderedDict
from collections.abc import Callable, Hashable, Sequence
from functools import lru_cache, wraps
from types import BuiltinFunctionType, CodeType, FunctionType, ModuleType
from typing import Any, Final, Protocol, cast

MAX_FUNCTION_CACHE_BYTES: Final = 4_000_000


def measure_bytes(value: object, limit: int = sys.maxsize) -> int:
    """The memory of a value and of all that it refers to. The count stops when it has passed `limit`.

    Classes and modules are shared, and are left out. So is memory that a C library has allocated by itself."""
    size = 0
    seen = set()
    waiting = [value]
    while waiting and size <= limit:
        item = waiting.pop()
        if id(item) not in seen and not isinstance(item, type | ModuleType | BuiltinFunctionType):
            seen.add(id(item))
            size += sys.getsizeof(item, 0)
            waiting += _list_parts(item)
    return size


def _list_parts(value: object) -> Sequence[object]:
    if type(value) is dict:
        return [*value, *value.values()]  # the collector leaves out keys that are texts
    if isinstance(value, FunctionType):
        return value.__closure__ or ()  # its globals are those of a module
    if isinstance(value, CodeType):
        return value.co_consts
    return gc.get_referents(value)


class SizedCache[K: Hashable, V]:
    """A thread-safe LRU cache that is bounded by its number of entries and by their bytes.

    The newest entry stays even if it is larger than `max_bytes`, because its caller is about to use it.
    """

    def __init__(self, *, max_entries: int, max_bytes: int) -> None:
        self._max_entries = max_entries
        self._max_bytes = max_bytes
        self._entries: OrderedDict[K, tuple[V, int]] = OrderedDict()
        self._used_bytes = 0
        self._lock = threading.Lock()

    def __len__(self) -> int:
        return len(self._entries)

    def get(self, key: K) -> V | None:
        with self._lock:
            entry = self._entries.get(key)
            if entry is None:
                return None
            self._entries.move_to_end(key)
            return entry[0]

    def put(self, key: K, value: V, size: int | None = None) -> None:
        """Adds or replaces an entry. Without `size` the key and the value are measured."""
        if size is None:
            size = measure_bytes((key, value), self._max_bytes)
        with self._lock:
            self._remove(key)
            self._entries[key] = value, size
            self._used_bytes += size
            while len(self) > self._max_entries or (len(self) > 1 and self._used_bytes > self._max_bytes):
                self._remove(next(iter(self._entries)))

    def discard(self, key: K) -> None:
        with self._lock:
            self._remove(key)

    def discard_where(self, is_useless: Callable[[V], bool]) -> None:
        with self._lock:
            for key in [key for key, (value, _) in self._entries.items() if is_useless(value)]:
                self._remove(key)

    def discard_oldest_while(self, is_useless: Callable[[V], bool]) -> None:
        """Removes the oldest entries as long as `is_useless` is true for them.

        It stops at the first entry that stays, and so is cheap enough for each `put`.
        """
        with self._lock:
            while self._entries:
                key = next(iter(self._entries))
                if not is_useless(self._entries[key][0]):
                    return
                self._remove(key)

    def clear(self) -> None:
        with self._lock:
            self._entries.clear()
            self._used_bytes = 0

    def _remove(self, key: K) -> None:
        entry = self._entries.pop(key, None)
        if entry is not None:
            self._used_bytes -= entry[1]


class CachedFunction[**P, R](Protocol):
    """A function that remembers its results."""

    def __call__(self, *arguments: P.args, **options: P.kwargs) -> R: ...

    def cache_clear(self) -> None: ...


def sized_cache[**P, V](
    max_entries: int, max_bytes: int = MAX_FUNCTION_CACHE_BYTES, measure: Callable[[Any], int] = measure_bytes
) -> Callable[[Callable[P, V]], CachedFunction[P, V]]:
    """Like `functools.lru_cache`, for a function whose arguments or results can be large.

    The cache is emptied when the entries that were added since it was last empty exceed `max_bytes`. `measure` gives
    the bytes of a result."""

    def decorate(function: Callable[P, V]) -> CachedFunction[P, V]:
        added_bytes = 0

        # Only a miss is counted, so that a hit runs no Python code.
        @lru_cache(max_entries)
        @wraps(function)
        def cached(*arguments: Any, **options: Any) -> Any:
            nonlocal added_bytes
            result = function(*arguments, **options)
            size = measure_bytes((arguments, options)) + measure(result)
            added_bytes += size
            if added_bytes > max_bytes:
                cached.cache_clear()
                added_bytes = size
            return result

        return cast("CachedFunction[P, V]", cached)

    return decorate
