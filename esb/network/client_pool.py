"""The clients of a library that a target uses: each carries one call at a time, and is reused until one fails."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, ExitStack, asynccontextmanager, nullcontext
from typing import Final, Generic, TypeVar

from esb.errors import DeliveryError, MaybeSent, Rejected, Throttled, Unavailable, describe
from esb.message.message import Delivery
from esb.plugin.context import Context

Client = TypeVar("Client")

IDLE_TIMEOUT_S: Final = 60.0
CLOSE_TIMEOUT_S: Final = 2.0
"""A client that takes longer to close is cancelled."""


class ClientPool(Generic[Client]):
    """The connections of a target that uses a client library. When one fails, the idle ones are closed too, so a
    restart of the peer costs one retry. Open it with `async with`.

    `connect` opens one connection and logs in. `faults` are the library's errors for a failed connection, besides
    `OSError`. `is_alive` tests a client before it is used again, without a call to the peer. `size` limits the
    clients; without it the target's `concurrency` does. A client is closed after `idle_timeout` seconds without use."""

    def __init__(
        self,
        context: Context,
        connect: Callable[[], AbstractAsyncContextManager[Client]],
        *,
        faults: tuple[type[Exception], ...] = (),
        is_alive: Callable[[Client], bool] = lambda client: True,
        size: int | None = None,
        idle_timeout: float = IDLE_TIMEOUT_S,
    ) -> None:
        self._context = context
        self._connect = connect
        self._faults: tuple[type[Exception], ...] = (OSError, *faults)
        self._is_alive = is_alive
        self._slots = nullcontext() if size is None else asyncio.Semaphore(size)
        self._idle_timeout = idle_timeout
        self._idle: dict[_Holder[Client], float] = {}
        self._holders: set[_Holder[Client]] = set()

    async def __aenter__(self) -> ClientPool[Client]:
        self._watcher = asyncio.create_task(self._watch_idle(), name=f"clients of {self._context.name}")
        return self

    async def __aexit__(self, *error: object) -> None:
        self._watcher.cancel()
        self._idle.clear()
        for holder in self._holders:
            holder.close()
        await asyncio.gather(self._watcher, *(holder.task for holder in self._holders), return_exceptions=True)

    @asynccontextmanager
    async def client(self, *deliveries: Delivery) -> AsyncIterator[Client]:
        """A client for these deliveries alone. A fault is `Unavailable` while connecting, and `MaybeSent` in the block;
        so is the target's timeout. The client is used again after a return, `Rejected` and `Throttled`."""
        with ExitStack() as unsent:
            for delivery in deliveries:
                unsent.enter_context(delivery.exchange.before_sending())
            async with self._slots:
                holder = self._take_idle() or await self._open()
                unsent.close()
                try:
                    yield holder.opened.result()
                except (Rejected, Throttled):
                    self._release(holder)
                    raise
                except BaseException as error:
                    self._close_with_idle(holder)
                    if isinstance(error, self._faults) and not isinstance(error, DeliveryError):
                        raise MaybeSent(f"the peer gave no answer: {describe(error)}", code="D453") from error
                    raise
                self._release(holder)

    def _take_idle(self) -> _Holder[Client] | None:
        while self._idle:
            holder, _ = self._idle.popitem()
            if self._is_usable(holder):
                return holder
            holder.close()
        return None

    def _is_usable(self, holder: _Holder[Client]) -> bool:
        return holder.is_open and self._is_alive(holder.opened.result())

    async def _open(self) -> _Holder[Client]:
        holder = _Holder(self._connect, self._context)
        self._holders.add(holder)
        holder.task.add_done_callback(lambda _: self._holders.discard(holder))
        try:
            await holder.opened
        except BaseException as error:
            holder.task.cancel()
            if isinstance(error, self._faults) and not isinstance(error, DeliveryError):
                raise Unavailable(f"no connection: {describe(error)}") from error
            raise
        return holder

    def _release(self, holder: _Holder[Client]) -> None:
        self._idle[holder] = asyncio.get_running_loop().time()

    def _close_with_idle(self, failed: _Holder[Client]) -> None:
        for holder in (failed, *self._idle):
            holder.close()
        self._idle.clear()

    async def _watch_idle(self) -> None:
        while True:
            await asyncio.sleep(min(self._idle_timeout / 2, 1.0))
            since = asyncio.get_running_loop().time() - self._idle_timeout
            for holder in [item for item, at in self._idle.items() if at <= since or not self._is_usable(item)]:
                del self._idle[holder]
                holder.close()


class _Holder(Generic[Client]):
    """Opens and closes one client in a task of its own. A task group in `connect` needs that, and no delivery waits
    for a dead connection to close."""

    def __init__(self, connect: Callable[[], AbstractAsyncContextManager[Client]], context: Context) -> None:
        self.opened: asyncio.Future[Client] = asyncio.get_running_loop().create_future()
        self.is_open = False
        self._closing = asyncio.Event()
        self.task = asyncio.create_task(self._hold(connect, context), name=f"client of {context.name}")

    def close(self) -> None:
        if not self._closing.is_set():
            self._closing.set()
            timer = asyncio.get_running_loop().call_later(CLOSE_TIMEOUT_S, self.task.cancel)
            self.task.add_done_callback(lambda _: timer.cancel())

    async def _hold(self, connect: Callable[[], AbstractAsyncContextManager[Client]], context: Context) -> None:
        try:
            async with connect() as client:
                if self.opened.cancelled():
                    return
                self.opened.set_result(client)
                self.is_open = True
                context.count_connections(1)
                try:
                    await self._closing.wait()
                finally:
                    self.is_open = False
                    context.count_connections(-1)
        except Exception as error:  # the plugin's code; after the opening no message depends on it
            if self.opened.done():
                context.logger("network").debug("%s: a client has ended: %s", context.name, describe(error))
            else:
                self.opened.set_exception(error)
        finally:
            if not self.opened.done():
                self.opened.set_exception(Unavailable("the connection was closed while it was opened"))
