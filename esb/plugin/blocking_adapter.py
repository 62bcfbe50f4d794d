"""Opens sources and targets, and runs each instance of one with `blocking = true` in a thread of its own.

Begin with `open_component`.
"""

import asyncio
import math
import threading
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from queue import SimpleQueue
from typing import Any, Final

from msgspec.structs import replace

from esb.errors import DeliveryError, EsbError, Unavailable, describe
from esb.message.message import Delivery
from esb.plugin.activity import as_followed
from esb.plugin.component import Component
from esb.plugin.context import Context, StopFlag
from esb.plugin.progress import expected_wait
from esb.plugin.sources import Accept, Accepted, Incoming
from esb.plugin.stragglers import GIVE_UP_S
from esb.plugin.targets import Receipt
from esb.plugin.validation import check_opened
from esb.plugin.watchdog import raise_in_thread

INTERRUPT_AFTER_S: Final = GIVE_UP_S / 2
"""Time that a call has to return after `context.stopping` was set. The other half is left for closing."""

Job = tuple[Callable[[], Any], Future[Any]]

REOPEN_AFTER_S: Final = 60.0
"""Time after a failed opening in which a target that is open already is not opened a further time."""


class ComponentThread:
    """A thread that opens a component, runs its calls one after the other, and closes it.

    The thread is a daemon: a call that never returns does not delay the exit of the process.
    """

    def __init__(self, component: Component[Any], options: Any, context: Context) -> None:
        self._component = component
        self._options = options
        self._context = replace(context, stopping=StopFlag())
        self._manager: AbstractAsyncContextManager[Any] | None = None
        self._opened: Any = None
        self._jobs: SimpleQueue[Job | None] = SimpleQueue()
        self._closed: asyncio.Future[None] | None = None
        self._lock = threading.Lock()
        self._is_in_call = self._is_interrupted = False
        self._thread = threading.Thread(target=self._run_jobs, name=context.name, daemon=True)
        self._thread.start()

    async def open(self) -> None:
        """Opens the component.

        The caller must call `close` to end the thread, even after an error or a cancellation.
        """
        await self._submit(lambda: self._run_interruptibly(self._open_in_thread))

    async def call(self, method: str, argument: object) -> Any:
        """Calls a method of the open component. A cancellation ends the wait, but not the call."""
        work = partial(self._run_interruptibly, lambda: getattr(self._opened, method)(argument))
        return await self._submit(as_followed(work) if self._component.kind == "source" else work)

    def close(self) -> asyncio.Future[None]:
        """Sets `context.stopping`, and closes the component when the running call has returned. That call gets a
        CancelledError after `INTERRUPT_AFTER_S`. The result never fails; cancelling it does not stop the closing."""
        if self._closed is None:
            self._context.stopping.set()
            timer = asyncio.get_running_loop().call_later(INTERRUPT_AFTER_S, self._interrupt)
            self._closed = self._submit(self._close_in_thread)
            self._closed.add_done_callback(lambda _: timer.cancel())
            self._jobs.put(None)
        return asyncio.shield(self._closed)

    def _submit(self, work: Callable[[], Any]) -> asyncio.Future[Any]:
        """Queues work for the thread, and returns the future of its result."""
        future: Future[Any] = Future()
        self._jobs.put((work, future))
        return asyncio.wrap_future(future)

    def _run_jobs(self) -> None:
        """Runs the queued jobs until `close` ends the queue. This is the main function of the thread."""
        for work, future in iter(self._jobs.get, None):
            is_wanted = future.set_running_or_notify_cancel()
            if is_wanted:
                try:
                    future.set_result(work())
                except BaseException as error:  # a future of asyncio refuses StopIteration
                    future.set_exception(RuntimeError("StopIteration") if isinstance(error, StopIteration) else error)
            del work, future  # an idle thread must not keep the last body in memory

    def _open_in_thread(self) -> None:
        manager = self._component.open(self._options, self._context)
        self._opened = _run_to_end(manager.__aenter__())
        self._manager = manager
        check_opened(self._component, self._opened)

    def _close_in_thread(self) -> None:
        """Closes the component if it was opened. A failure is only logged."""
        manager = self._manager
        self._manager = None
        self._opened = None
        try:
            if manager is not None:
                _run_to_end(manager.__aexit__(None, None, None))
        except BaseException as error:
            self._log_failure("closing", error)

    def _log_failure(self, activity: str, error: BaseException) -> None:
        self._context.logger().warning("%s: %s failed: %s", self._context.name, activity, describe(error))

    def _run_interruptibly(self, call: Callable[[], Any]) -> Any:
        """Runs a call of the component, during which `_interrupt` may raise an error in this thread."""
        try:
            self._is_in_call = True
            return _run_to_end(call())
        except Exception as error:
            if self._context.stopping and not isinstance(error, EsbError):  # no caller waits for this error
                self._log_failure("stopping", error)
            raise
        finally:
            with self._lock:
                self._is_in_call = False
                if self._is_interrupted:  # an exception that has not arrived yet must not interrupt the closing
                    raise_in_thread(threading.get_ident(), None)

    def _interrupt(self) -> None:
        """Raises CancelledError in the thread, if it is still in a call of the component."""
        with self._lock:
            if self._is_in_call and self._thread.ident is not None:
                self._is_interrupted = True
                raise_in_thread(self._thread.ident, asyncio.CancelledError)


def _run_to_end(result: Any) -> Any:
    """Runs a coroutine to its end and returns its result.

    Any other value is returned as it is. Raises TypeError if the coroutine waits, since the thread has no event loop.
    """
    if not isinstance(result, Coroutine):
        return result
    try:
        result.send(None)
    except StopIteration as done:
        return done.value
    result.close()
    raise TypeError("a component with blocking = true awaits only accept, body and chunks")


@asynccontextmanager
async def open_component(component: Component[Any], options: Any, context: Context) -> AsyncIterator[Any]:
    """Opens a source or target with a new `context.stopping`, which is set before it is closed."""
    if not component.blocking:
        context = replace(context, stopping=StopFlag())
        if component.lag is not None and (component.knows_lag is None or component.knows_lag(options)):
            context = replace(context, lag=partial(component.lag, options, context))
        async with component.open(options, context) as opened:
            try:
                check_opened(component, opened)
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
        """Stops the source, and waits until `run` has returned and the source is closed."""
        await self._thread.close()


class BlockingAccept:
    """The `accept` of a blocking source. It blocks the source's thread until the message is on disk."""

    def __init__(self, accept: Accept, loop: asyncio.AbstractEventLoop) -> None:
        self._accept = accept
        self._loop = loop

    async def __call__(self, message: Incoming, /) -> Accepted:
        return self._run_on_loop(self._accept(message))

    async def many(self, messages: Sequence[Incoming], /) -> Sequence[Accepted | Exception]:
        return self._run_on_loop(self._accept.many(messages))

    def _run_on_loop[R](self, accepting: Coroutine[Any, Any, R]) -> R:
        """Runs a call of the real `accept` on the event loop, and blocks until it has ended."""
        with expected_wait():
            return asyncio.run_coroutine_threadsafe(accepting, self._loop).result()


class BlockingTarget:
    """A pool of instances of one target, each with its thread and one delivery at a time. It grows while all are busy,
    so the number of concurrent deliveries bounds it. An instance whose delivery is cancelled leaves the pool, and so do
    the idle ones: a firewall may have dropped all their connections."""

    def __init__(self, first: ComponentThread, new_thread: Callable[[], ComponentThread], context: Context) -> None:
        self._new_thread = new_thread
        self._context = context
        self._threads = {first}
        self._idle = [first]
        self._acquire_lock = asyncio.Lock()
        self._pool_changed = asyncio.Event()
        self._growth_task: asyncio.Task[None] | None = None
        self._next_growth_at = 0.0
        self._is_closed = False

    async def deliver(self, delivery: Delivery, /) -> Receipt | None:
        """Sends a delivery in an idle thread. After a cancellation it waits until that instance is closed."""
        with delivery.exchange.before_sending():
            with_body = replace(delivery, content=await delivery.body())
            thread = await self._acquire()
        try:
            receipt: Receipt | None = await thread.call("deliver", with_body)
        except asyncio.CancelledError:
            leaving = [thread, *self._idle]
            self._idle.clear()
            self._threads.difference_update(leaving)
            self._pool_changed.set()
            await asyncio.gather(*(instance.close() for instance in leaving))
            raise
        finally:
            if thread in self._threads:
                self._idle.append(thread)
                self._pool_changed.set()
        return receipt

    async def close(self) -> None:
        """Closes all instances of the pool, and waits for them."""
        if self._growth_task is not None:
            self._growth_task.cancel()
        self._is_closed = True
        self._pool_changed.set()
        await asyncio.gather(*(thread.close() for thread in self._threads))

    async def _acquire(self) -> ComponentThread:
        """Waits for an idle thread and takes it.

        Callers are served in their order. Raises DeliveryError if the pool is closed, or if it is empty and no instance
        can be opened.
        """
        async with self._acquire_lock:
            while not self._is_closed:
                if self._idle:
                    return self._idle.pop()
                if not self._threads:
                    await self._open_another()
                    continue
                if self._growth_task is None and time.monotonic() >= self._next_growth_at:
                    self._growth_task = asyncio.create_task(self._grow(), name=f"{self._context.name}: open")
                self._pool_changed.clear()
                await self._pool_changed.wait()
        raise Unavailable("it was closed in the meantime")

    async def _grow(self) -> None:
        """Opens one more instance in the background. A failure is only logged, since the open instances go on."""
        try:
            await self._open_another()
        except DeliveryError as error:
            text = "%s cannot be opened once more, and sends %d deliveries at a time: %s"
            self._context.logger().warning(text, self._context.name, len(self._threads), describe(error))
        finally:
            self._growth_task = None
            self._pool_changed.set()

    async def _open_another(self) -> None:
        """Opens an instance in a new thread, and adds it to the idle ones. Raises DeliveryError."""
        thread = self._new_thread()
        self._threads.add(thread)
        try:
            async with asyncio.timeout(self._context.timeout):
                await thread.open()
        except BaseException as error:
            self._threads.discard(thread)
            self._next_growth_at = math.inf  # an opening that hangs must not be followed by more of them
            thread.close().add_done_callback(self._delay_growth)
            if isinstance(error, (DeliveryError, asyncio.CancelledError)):
                raise
            raise Unavailable(f"it cannot be opened: {describe(error)}") from error
        self._idle.append(thread)

    def _delay_growth(self, closed: object) -> None:
        self._next_growth_at = time.monotonic() + REOPEN_AFTER_S
