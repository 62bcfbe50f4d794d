"""The `limit` and the `concurrency` of a target, shared by all workers of one machine."""

import asyncio
import fcntl
import hashlib
import os
import struct
import time
from collections import deque
from pathlib import Path

from esb.clock import Clock
from esb.config.durable_write import try_lock
from esb.config.specs.targets import TargetSpec
from esb.engine.delivery.token_bucket import TokenBucket
from esb.features.workers.worker_group import WorkerGroup

TIME_SLICE_S = 0.05
"""Seconds for which a worker may use more than its share while another one waits."""
POLL_INTERVAL_S = 0.005
"""Seconds between two attempts of a worker that waits."""
LOCKS_PER_TARGET = 1 << 16
"""Numbers for the locks of one target: its slots in the first half, the flags of waiting workers in the second."""


class ByteLocks:
    """Numbered locks that one process holds at a time, as locks on single bytes of an empty file. The system releases
    them when the process ends, for whatever reason."""

    def __init__(self, path: Path) -> None:
        self._file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)

    def acquire(self, number: int) -> bool:
        """Tries to get a lock. Returns whether this process holds it now."""
        try:
            fcntl.fcntl(self._file, fcntl.F_OFD_SETLK, _flock(fcntl.F_WRLCK, number, 1))
        except BlockingIOError, PermissionError:
            return False
        return True

    def release(self, number: int) -> None:
        fcntl.fcntl(self._file, fcntl.F_OFD_SETLK, _flock(fcntl.F_UNLCK, number, 1))

    def is_held_elsewhere(self, first: int, count: int) -> bool:
        """Whether another process holds one of these locks."""
        lock = fcntl.fcntl(self._file, fcntl.F_OFD_GETLK, _flock(fcntl.F_WRLCK, first, count))
        return bool(struct.unpack_from("h", lock)[0] != fcntl.F_UNLCK)


def _flock(kind: int, first: int, count: int) -> bytes:
    """The bytes of a `struct flock`."""
    return struct.pack("hhqqi4x", kind, os.SEEK_SET, first, count, 0)


class SharedSlots:
    """Limits the deliveries to one target to `count` at a time, over all workers. Each worker may keep its part of the
    slots as long as it uses them, and more while no other one waits."""

    def __init__(self, locks: ByteLocks, target: str, count: int, workers: WorkerGroup) -> None:
        self._locks = locks
        self._first = int.from_bytes(hashlib.sha256(target.encode()).digest()[:5], "big") * LOCKS_PER_TARGET
        self._first_waiting = self._first + LOCKS_PER_TARGET // 2
        self._worker = workers.number
        self._count = min(count, LOCKS_PER_TARGET // 2)
        self.processes = 1 + len(workers.find_all_others())
        self._own_count, more = divmod(self._count, self.processes)
        self._max_count = self._own_count + bool(more)
        self._is_contended = False
        self._held: set[int] = set()
        self._idle: list[int] = []
        self._waiters: deque[asyncio.Future[int]] = deque()
        self._surplus = 0
        self._shared_at = 0.0
        self._timer: asyncio.TimerHandle | None = None

    async def acquire(self) -> int:
        """Waits for a slot and returns it. Pass it to `release` afterwards."""
        if self._idle:
            return self._idle.pop()
        slot = None if self._waiters else self._lock_free(self._own_count)
        if slot is not None:
            self._schedule_check(TIME_SLICE_S)
            return slot
        future: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        self._waiters.append(future)
        self._schedule_check(POLL_INTERVAL_S)
        try:
            return await future
        except asyncio.CancelledError:
            if future.done() and not future.cancelled():
                self.release(future.result())
            raise

    def release(self, slot: int) -> None:
        """Returns the slot of a delivery that has ended."""
        if self._surplus:
            self._surplus -= 1
            self._unlock(slot)
        elif not self._pass_to_waiter(slot):
            self._idle.append(slot)

    def _pass_to_waiter(self, slot: int) -> bool:
        while self._waiters:
            future = self._waiters.popleft()
            if not future.done():
                future.set_result(slot)
                return True
        return False

    def _lock_free(self, max_count: int) -> int | None:
        """Locks a slot that no process holds. While others wait, this worker gets `max_count` slots at most. Returns
        None when there is none."""
        if self._is_contended and len(self._held) >= max_count:
            return None
        for slot in range(self._count):
            if slot not in self._held and self._locks.acquire(self._first + slot):
                self._held.add(slot)
                return slot
        return None

    def _unlock(self, slot: int) -> None:
        self._held.discard(slot)
        self._locks.release(self._first + slot)

    def _schedule_check(self, seconds: float) -> None:
        """Runs `_check` within that time."""
        loop = asyncio.get_running_loop()
        if self._timer is not None and self._timer.when() > loop.time() + seconds:
            self._timer.cancel()
            self._timer = None
        if self._timer is None:
            self._timer = loop.call_later(seconds, self._check)

    def _check(self) -> None:
        """Gives up surplus slots, and locks free ones for the deliveries that wait. Runs on a timer."""
        self._timer = None
        has_surplus = time.monotonic() - self._shared_at > TIME_SLICE_S and self._return_surplus()
        if not self._waiters:
            self._locks.release(self._first_waiting + self._worker)
        elif not has_surplus:  # otherwise the other workers try first
            self._locks.acquire(self._first_waiting + self._worker)
            while self._waiters:
                slot = self._lock_free(self._max_count)
                if slot is None:
                    break
                if not self._pass_to_waiter(slot):
                    self._idle.append(slot)
        if self._held or self._waiters:
            self._schedule_check(POLL_INTERVAL_S if self._waiters else TIME_SLICE_S)

    def _return_surplus(self) -> bool:
        """Unlocks the slots that are not in use. While others wait, the slots beyond this worker's part are unlocked
        too, each when its delivery ends. Returns whether there are such slots."""
        self._shared_at = time.monotonic()
        while self._idle:
            self._unlock(self._idle.pop())
        self._is_contended = self._locks.is_held_elsewhere(self._first_waiting, LOCKS_PER_TARGET // 2)
        self._surplus = max(0, len(self._held) - self._own_count) if self._is_contended else 0
        return bool(self._surplus)


class SharedTokenBucket:
    """A token bucket of all workers. Its content and the time of its last change are in a file that one worker locks at
    a time."""

    def __init__(self, path: Path, rate: float, burst: int | None, clock: Clock) -> None:
        self._rate = rate
        self._burst = float(burst or max(1.0, rate))
        self._clock = clock
        self._file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)

    async def acquire(self) -> None:
        """Returns when one more delivery may start."""
        while wait := self._take_token():
            await self._clock.sleep(wait)

    def _take_token(self) -> float:
        """Takes a token and returns 0, or returns the seconds until there may be one."""
        if not try_lock(self._file):
            return 0.001
        try:
            now = time.monotonic()
            stored = os.pread(self._file, 16, 0)
            tokens, at = struct.unpack("dd", stored) if len(stored) == 16 else (self._burst, now)
            # The monotonic clock restarts with the machine.
            tokens = min(self._burst, tokens + max(0.0, now - at) * self._rate)
            has_token = tokens >= 1.0
            os.pwrite(self._file, struct.pack("dd", tokens - 1.0 if has_token else tokens, now), 0)
            return 0.0 if has_token else (1.0 - tokens) / self._rate
        finally:
            fcntl.flock(self._file, fcntl.LOCK_UN)


class SharedLimits:
    """The limits that the workers of one machine share, by target."""

    def __init__(self, workers: WorkerGroup, clock: Clock) -> None:
        self._workers = workers
        self._clock = clock
        self._locks = ByteLocks(workers.shared_file("turns", "turns"))

    def slots(self, spec: TargetSpec) -> SharedSlots:
        return SharedSlots(self._locks, spec.name, max(1, spec.concurrency), self._workers)

    def token_bucket(self, spec: TargetSpec) -> SharedTokenBucket | TokenBucket:
        """Returns the rate limiter of a target. All workers share it, unless the target has no limit."""
        if spec.limit is None:
            return TokenBucket(None, spec.burst, self._clock)
        path = self._workers.shared_file(f"target {spec.name}", "tokens")
        return SharedTokenBucket(path, spec.limit.per_second, spec.burst, self._clock)
