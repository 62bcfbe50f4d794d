"""The threads of `asyncio.to_thread`, with a share for each target and source.

In asyncio's own pool a few calls that hang, for example on a lost mount, would hold up the calls of all others.
`esb run` makes this the default executor of its loop. The loop of a test keeps its own.
"""

import os
import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from itertools import count
from queue import SimpleQueue
from typing import Any, Final

from esb.plugin.activity import as_followed

Job = tuple[Future[Any], Callable[[], Any]]

THREADS_OF_OWNER: Final = min(32, (os.cpu_count() or 1) + 4)
"""The most threads that one owner uses at once. The whole pool of asyncio has the same size."""
MAX_IDLE_THREADS: Final = 4
"""Further threads end when their work is done. Otherwise a bus would keep those of its largest burst for years."""
BURST_S: Final = 5.0
"""For this long after a thread has started, `THREADS_OF_OWNER` may be idle, so that a burst can use them again."""

_owner: ContextVar[str] = ContextVar("owner of threads", default="bus")


@contextmanager
def threads_of(owner: str) -> Iterator[None]:
    """Counts the `asyncio.to_thread` calls of the block, and of the tasks that it starts, against the thread limit of
    `owner`, a source or target.
    """
    previous_owner = _owner.get()
    _owner.set(owner)
    try:
        yield
    finally:
        _owner.set(previous_owner)  # `reset` would raise when an abandoned task is closed from another one


class SharedThreads(ThreadPoolExecutor):
    """A thread pool for all sources and targets (the owners), in which each may use only its share of threads at once.

    It starts a thread when a call is within its owner's share and no thread is idle. A pool for each owner would keep
    idle threads for each. asyncio requires the base class, whose own threads are not used.
    """

    def __init__(self) -> None:
        super().__init__()
        self._lock = threading.Lock()
        self._jobs: dict[str, deque[Job]] = {}
        self._in_use: Counter[str] = Counter()
        self._owners_to_serve: SimpleQueue[str | None] = SimpleQueue()
        self._threads: set[threading.Thread] = set()
        self._numbers = count()
        self._burst_ends_at = 0.0

    def submit[**P, R](self, code: Callable[P, R], /, *arguments: P.args, **options: P.kwargs) -> Future[R]:
        """Queues a call for the current owner, and assigns one more thread to that owner if its share allows it."""
        owner = _owner.get()
        future = Future[R]()
        with self._lock:
            if self._in_use[owner] < THREADS_OF_OWNER:
                if self._in_use.total() == len(self._threads):
                    self._start_thread()
                self._in_use[owner] += 1
                self._owners_to_serve.put(owner)
            jobs = self._jobs.setdefault(owner, deque())
            call = as_followed(partial(code, *arguments, **options))
            jobs.append((future, call))
        return future

    def _start_thread(self) -> None:
        thread = threading.Thread(target=self._serve_owners, name=f"asyncio_{next(self._numbers)}", daemon=True)
        thread.start()
        self._threads.add(thread)
        self._burst_ends_at = time.monotonic() + BURST_S

    def _serve_owners(self) -> None:
        """The main function of each pool thread: runs the queued calls of one source or target, and then takes the next
        one.
        """
        for owner in iter(self._owners_to_serve.get, None):
            has_run = True
            while has_run:
                has_run = self._run_next(owner)
            if self._leave_if_spare():
                return

    def _leave_if_spare(self) -> bool:
        """Takes this thread out of the pool if enough others are idle, and returns whether it has left."""
        with self._lock:
            max_idle = THREADS_OF_OWNER if time.monotonic() < self._burst_ends_at else MAX_IDLE_THREADS
            is_spare = len(self._threads) - self._in_use.total() > max_idle
            if is_spare:
                self._threads.remove(threading.current_thread())
        return is_spare

    def _run_next(self, owner: str) -> bool:
        """Runs the next queued call of a source or target (`owner`) in this thread.

        Without one it gives the thread back, and returns False.
        """
        with self._lock:
            if not (jobs := self._jobs.get(owner)):
                self._in_use[owner] -= 1
                if not self._in_use[owner]:
                    del self._in_use[owner], self._jobs[owner]
                return False
            future, call = jobs.popleft()
        is_wanted = future.set_running_or_notify_cancel()
        if is_wanted:
            try:
                future.set_result(call())
            except BaseException as error:
                future.set_exception(error)
                del future, call  # the traceback has this frame, and would keep the arguments in a cycle
        return True

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Ends the threads when the queued calls have run. `cancel_futures` is ignored."""
        with self._lock:
            threads = list(self._threads)
        for _ in threads:
            self._owners_to_serve.put(None)
        if not wait:
            return
        for thread in threads:
            thread.join()
