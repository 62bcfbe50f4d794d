"""The one thread in which a body is read from its first part to its last."""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from functools import partial


class ReaderThread:
    """Runs calls like `asyncio.to_thread`, but all in the same thread, and `close` after them.

    A codec's stream may hold objects of a C library that belong to a thread. A parser of lxml that is fed from two
    threads frees memory twice, and the process aborts."""

    def __init__(self, close: Callable[[], None]) -> None:
        self._close = close
        self._executor = ThreadPoolExecutor(1, "esb-split")

    def __enter__(self) -> ReaderThread:
        return self

    def __exit__(self, *_: object) -> None:
        """Does not wait: after a cancellation the last call may still run."""
        self._executor.submit(self._close)
        self._executor.shutdown(wait=False)

    async def run[**P, R](self, call: Callable[P, R], *arguments: P.args, **options: P.kwargs) -> R:
        in_context = partial(copy_context().run, partial(call, *arguments, **options))
        return await asyncio.get_running_loop().run_in_executor(self._executor, in_context)
