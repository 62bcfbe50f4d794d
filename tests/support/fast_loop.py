"""An event loop for tests of long time limits with real sockets and threads."""

import asyncio
import selectors
import time
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from functools import wraps
from typing import Any

from esb.plugin.thread_shares import SharedThreads

STEP_S = 0.5


class _Selector(selectors.DefaultSelector):
    quiet_s = 0.0
    skipped_s = 0.0

    def select(self, timeout: float | None = None) -> Any:
        if not self.quiet_s or timeout == 0:
            return super().select(timeout)
        ready = super().select(self.quiet_s)
        if not ready:
            self.skipped_s += STEP_S
        return ready


class FastLoop(asyncio.SelectorEventLoop):
    """Has the threads of `esb run`. It is also a clock for a bus."""

    def __init__(self) -> None:
        self._skipper = _Selector()
        super().__init__(self._skipper)
        self.set_default_executor(SharedThreads())

    def time(self) -> float:
        return time.monotonic() + self._skipper.skipped_s

    def now(self) -> float:
        return time.time() + self._skipper.skipped_s

    async def sleep(self, seconds: float) -> None:
        due = asyncio.Event()
        self.call_later(seconds, due.set)
        await due.wait()

    @contextmanager
    def fast(self, quiet_s: float = 0.001) -> Iterator[None]:
        """In the block, half a second passes whenever all tasks have waited for so long."""
        self._skipper.quiet_s = quiet_s
        try:
            yield
        finally:
            self._skipper.quiet_s = 0.0


def fast_loop() -> FastLoop:
    loop = asyncio.get_running_loop()
    assert isinstance(loop, FastLoop)
    return loop


def on_fast_loop(test: Callable[..., Coroutine[Any, Any, None]]) -> Callable[..., None]:
    """Decorates a test."""

    @wraps(test)
    def run(**arguments: Any) -> None:
        with asyncio.Runner(loop_factory=FastLoop) as runner:
            runner.run(test(**arguments))

    return run
