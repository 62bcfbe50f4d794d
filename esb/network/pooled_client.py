"""One client of a pool, from its login to its end."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from typing import Any, Final

from esb.errors import Unavailable, describe
from esb.plugin.context import Context

CLOSE_TIMEOUT_S: Final = 2.0
"""A client that takes longer to close is cancelled."""

Connect = Callable[[], AbstractAsyncContextManager[Any]]


@asynccontextmanager
async def logged_in(connect: Connect, context: Context) -> AsyncIterator[Any]:
    """Opens a session for the block. Only its opening counts as a login."""
    async with AsyncExitStack() as stack:
        async with context.logging_in():
            session = await stack.enter_async_context(connect())
        yield session


class PooledClient:
    """Opens and closes one client in a task of its own. A task group in `connect` needs that, and no delivery waits
    for a dead connection to close."""

    def __init__(self, connect: Connect, context: Context) -> None:
        self.opened: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        self.is_open = False
        self._context = context
        self._closing = asyncio.Event()
        self.task = asyncio.create_task(self._hold(connect), name=f"client of {context.name}")

    def count_for(self, context: Context) -> None:
        """Counts the connection in the metrics of another component from now on."""
        if self.is_open:
            self._context.count_connections(-1)
            context.count_connections(1)
        self._context = context

    def close(self) -> None:
        if not self._closing.is_set():
            self._closing.set()
            timer = asyncio.get_running_loop().call_later(CLOSE_TIMEOUT_S, self.task.cancel)
            self.task.add_done_callback(lambda _: timer.cancel())

    async def _hold(self, connect: Connect) -> None:
        """Opens the client, publishes it in `opened`, and keeps it open until `close` is called."""
        try:
            async with logged_in(connect, self._context) as client:
                if self.opened.cancelled():
                    return
                self.opened.set_result(client)
                self.is_open = True
                self._context.count_connections(1)
                try:
                    await self._closing.wait()
                finally:
                    self.is_open = False
                    self._context.count_connections(-1)
        except Exception as error:  # the plugin's code; after the opening no message depends on it
            if self.opened.done():
                log = self._context.logger("network")
                log.debug("%s: a client has ended: %s", self._context.name, describe(error))
            else:
                self.opened.set_exception(error)
        finally:
            if not self.opened.done():
                self.opened.set_exception(Unavailable("the connection was closed while it was opened"))
