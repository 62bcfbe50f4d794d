"""One connection to a broker that concurrent deliveries use together."""

import asyncio
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack

from esb import DeliveryError


class SharedClient[Client]:
    """A connection that concurrent deliveries share. It is opened on first use, and again after it has ended.

    Senders that wait while it is opened share the failure, so that a wrong password is tried once.
    """

    def __init__(
        self, connect: Callable[[], AbstractAsyncContextManager[Client]], is_alive: Callable[[Client], bool]
    ) -> None:
        self._connect = connect
        self._is_alive = is_alive
        self._stack = AsyncExitStack()
        self._client: Client | None = None
        self._lock = asyncio.Lock()
        self._failure: DeliveryError | None = None
        self._failure_count = 0

    async def get(self) -> Client:
        """Returns the open client, and connects first if necessary.

        Raises Unauthorized or Unavailable; then nothing was sent.
        """
        if self._client is not None and self._is_alive(self._client):
            return self._client
        # Not the failure itself: the traceback of the next one would keep it in memory, and so all earlier ones.
        earlier_count = self._failure_count
        async with self._lock:
            if self._client is not None and self._is_alive(self._client):
                return self._client
            if self._failure is not None and self._failure_count > earlier_count:
                raise type(self._failure)(str(self._failure), code=self._failure.code) from self._failure
            await self.aclose()
            try:
                self._client = await self._stack.enter_async_context(self._connect())
            except DeliveryError as error:
                self._failure = error
                self._failure_count += 1
                raise
            return self._client

    async def aclose(self) -> None:
        self._client = None
        await self._stack.aclose()
