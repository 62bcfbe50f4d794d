"""Opens sources and targets. Each opening of one with `blocking = true` lives in a thread of its own."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import Any, Final, TypeVar

from msgspec.structs import replace

from esb.errors import DeliveryError, Unavailable, describe
from esb.message.message import Delivery
from esb.plugin.component_thread import ComponentThread
from esb.plugin.context import StopFlag
from esb.plugin.interfaces import Accept, Accepted, Component, Context, Incoming, Receipt
from esb.plugin.stragglers import GIVE_UP_S

REOPEN_AFTER_S: Final = 60.0
"""Time after a failed opening in which a target that is open already is not opened a further time."""

R = TypeVar("R")


@asynccontextmanager
async def open_component(component: Component[Any], options: Any, context: Context) -> AsyncIterator[Any]:
    """Opens a source or target with a new `context.stopping`, which is set before it is closed."""
    if not component.blocking:
        context = replace(context, stopping=StopFlag())
        async with component.open(options, context) as opened:
            try:
                yield opened
            finally:
                context.stopping.set()
        return
    new_thread = partial(ComponentThread, component, options, context)
    thread = new_thread()
    try:
        await thread.open()
    except BaseException:
        await asyncio.wait([thread.close()], timeout=GIVE_UP_S)  # an opening that hangs must still be reported
        raise
    blocking = BlockingTarget(thread, new_thread, context) if component.kind == "target" else BlockingSource(thread)
    try:
        yield blocking
    finally:
        await blocking.close()


class BlockingSource:
    """A source that runs in its thread. Its messages are accepted on the loop."""

    def __init__(self, thread: ComponentThread) -> None:
        self._thread = thread

    async def run(self, accept: Accept, /) -> None:
        await self._thread.call("run", BlockingAccept(accept, asyncio.get_running_loop()))

    async def close(self) -> None:
        """Returns when `run` has returned and the source is closed."""
        await self._thread.close()


class BlockingAccept:
    """`accept` for a thread: it blocks until the message is on disk."""

    def __init__(self, accept: Accept, loop: asyncio.AbstractEventLoop) -> None:
        self._accept = accept
        self._loop = loop

    async def __call__(self, message: Incoming, /) -> Accepted:
        return self._wait(self._accept(message))

    async def many(self, messages: Sequence[Incoming], /) -> Sequence[Accepted | Exception]:
        return self._wait(self._accept.many(messages))

    def _wait(self, accepting: Coroutine[Any, Any, R]) -> R:
        return asyncio.run_coroutine_threadsafe(accepting, self._loop).result()


class BlockingTarget:
    """A pool of instances of one target, each with its thread and one delivery at a time. It grows while all are busy,
    so the number of concurrent deliveries bounds it. An instance whose delivery is cancelled leaves the pool."""

    def __init__(self, first: ComponentThread, new_thread: Callable[[], ComponentThread], context: Context) -> None:
        self._new_thread = new_thread
        self._context = context
        self._threads = {first}
        self._idle = [first]
        self._turn = asyncio.Lock()
        self._changed = asyncio.Event()
        self._growing: asyncio.Task[None] | None = None
        self._grow_at = 0.0
        self._is_closed = False

    async def deliver(self, delivery: Delivery, /) -> Receipt | None:
        """Delivers in an idle thread. After a cancellation it waits until that thread has closed its opening."""
        with delivery.exchange.before_sending():
            with_body = replace(delivery, content=await delivery.body())
            thread = await self._acquire()
        try:
            receipt: Receipt | None = await thread.call("deliver", with_body)
        except asyncio.CancelledError:
            self._threads.discard(thread)
            self._changed.set()
            await thread.close()
            raise
        finally:
            if thread in self._threads:
                self._idle.append(thread)
                self._changed.set()
        return receipt

    async def close(self) -> None:
        """Returns when all instances of the pool are closed."""
        if self._growing is not None:
            self._growing.cancel()
        self._is_closed = True
        self._changed.set()
        await asyncio.gather(*(thread.close() for thread in self._threads))

    async def _acquire(self) -> ComponentThread:
        """The next idle thread, in the order of the callers. Raises a DeliveryError when none is or can be opened."""
        async with self._turn:
            while not self._is_closed:
                if self._idle:
                    return self._idle.pop()
                if not self._threads:
                    await self._open_another()
                    continue
                if self._growing is None and time.monotonic() >= self._grow_at:
                    self._growing = asyncio.create_task(self._grow(), name=f"{self._context.name}: open")
                self._changed.clear()
                await self._changed.wait()
        raise Unavailable("it was closed in the meantime")

    async def _grow(self) -> None:
        try:
            await self._open_another()
        except DeliveryError as error:
            text = "%s cannot be opened once more, and sends %d deliveries at a time: %s"
            self._context.logger().warning(text, self._context.name, len(self._threads), describe(error))
        finally:
            self._growing = None
            self._changed.set()

    async def _open_another(self) -> None:
        thread = self._new_thread()
        self._threads.add(thread)
        try:
            async with asyncio.timeout(self._context.timeout):
                await thread.open()
        except BaseException as error:
            self._threads.discard(thread)
            self._grow_at = math.inf  # an opening that hangs must not be followed by more of them
            thread.close().add_done_callback(self._delay_growth)
            if isinstance(error, (DeliveryError, asyncio.CancelledError)):
                raise
            raise Unavailable(f"it cannot be opened: {describe(error)}") from error
        self._idle.append(thread)

    def _delay_growth(self, closed: object) -> None:
        self._grow_at = time.monotonic() + REOPEN_AFTER_S
