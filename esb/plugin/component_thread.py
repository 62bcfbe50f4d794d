"""The thread of one opening of a blocking source or target."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager
from queue import SimpleQueue
from typing import Any, Final

from msgspec.structs import replace

from esb.errors import EsbError, describe
from esb.plugin.context import StopFlag
from esb.plugin.interfaces import Component, Context
from esb.plugin.stragglers import GIVE_UP_S
from esb.plugin.watchdog import raise_in_thread

INTERRUPT_AFTER_S: Final = GIVE_UP_S / 2
"""Time that a call has to return after `context.stopping` was set. The other half is left for closing."""

Job = tuple[Callable[[], Any], Future[Any]]


class ComponentThread:
    """Opens a component, runs its calls in turn, and closes it. The thread is a daemon: a call that never returns does
    not delay the exit of the process."""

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
        self._thread = threading.Thread(target=self._serve, name=context.name, daemon=True)
        self._thread.start()

    async def open(self) -> None:
        """Opens the component. Also after an error or a cancellation, only `close` ends the thread."""
        await self._submit(lambda: self._run_interruptibly(self._enter))

    async def call(self, method: str, argument: object) -> Any:
        """Calls a method of the open component. A cancellation ends the wait, but not the call."""
        return await self._submit(lambda: self._run_interruptibly(lambda: getattr(self._opened, method)(argument)))

    def close(self) -> asyncio.Future[None]:
        """Sets `context.stopping`, and closes the component when the running call has returned. That call gets a
        CancelledError after `INTERRUPT_AFTER_S`. The result never fails; cancelling it does not stop the closing."""
        if self._closed is None:
            self._context.stopping.set()
            timer = asyncio.get_running_loop().call_later(INTERRUPT_AFTER_S, self._interrupt)
            self._closed = self._submit(self._exit)
            self._closed.add_done_callback(lambda _: timer.cancel())
            self._jobs.put(None)
        return asyncio.shield(self._closed)

    def _submit(self, work: Callable[[], Any]) -> asyncio.Future[Any]:
        future: Future[Any] = Future()
        self._jobs.put((work, future))
        return asyncio.wrap_future(future)

    def _serve(self) -> None:
        for work, future in iter(self._jobs.get, None):
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result(work())
                except BaseException as error:  # a future of asyncio refuses StopIteration
                    future.set_exception(RuntimeError("StopIteration") if isinstance(error, StopIteration) else error)
            del work, future  # an idle thread must not keep the last body in memory

    def _enter(self) -> None:
        manager = self._component.open(self._options, self._context)
        self._opened, self._manager = _run_to_end(manager.__aenter__()), manager

    def _exit(self) -> None:
        manager, self._manager, self._opened = self._manager, None, None
        try:
            if manager is not None:
                _run_to_end(manager.__aexit__(None, None, None))
        except BaseException as error:
            self._log_failure("closing", error)

    def _log_failure(self, place: str, error: BaseException) -> None:
        self._context.logger().warning("%s: %s failed: %s", self._context.name, place, describe(error))

    def _run_interruptibly(self, call: Callable[[], Any]) -> Any:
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
        with self._lock:
            if self._is_in_call and self._thread.ident is not None:
                self._is_interrupted = True
                raise_in_thread(self._thread.ident, asyncio.CancelledError)


def _run_to_end(result: Any) -> Any:
    """The result of a plain or an `async` function. A coroutine must finish without waiting, since the thread has no
    event loop."""
    if not isinstance(result, Coroutine):
        return result
    try:
        result.send(None)
    except StopIteration as done:
        return done.value
    result.close()
    raise TypeError("a component with blocking = true awaits only accept, body and chunks")
