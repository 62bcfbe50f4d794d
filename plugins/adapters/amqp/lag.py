"""Counts the messages that wait for a source `amqp`."""

import asyncio
from contextlib import AsyncExitStack, nullcontext, suppress
from typing import Final

from esb_plugins.adapters.amqp.client import Client
from esb_plugins.adapters.amqp.connection import open_client, translate_setup_errors
from esb_plugins.adapters.amqp.methods import DeclareQueue
from esb_plugins.adapters.amqp.stream import Stream, StreamOptions
from esb_plugins.adapters.amqp.window import NotAStream
from pamqp import commands

from esb import Context, Lag, Unavailable

MAX_WAIT_S: Final = 5.0
"""The time that a count waits for the shared connection. It then opens its own, because another queue may hang."""


class QueueCounter:
    """Counts the messages of all queues of one login on a shared connection.

    The bus asks for all its queues at once. The counts run one after the other, and the last one closes the
    connection."""

    def __init__(self) -> None:
        self._connection_lock = asyncio.Lock()
        self._pending_counts = 0
        self._exit_stack = AsyncExitStack()
        self._client: Client | None = None

    async def count(self, options: StreamOptions, context: Context) -> int:
        """Returns the number of messages in a queue. Raises Unauthorized or Unavailable."""
        self._pending_counts += 1
        try:
            return await self._count_on_shared_connection(options, context)
        finally:
            self._pending_counts -= 1
            if not self._pending_counts:
                await self._close()

    async def _count_on_shared_connection(self, options: StreamOptions, context: Context) -> int:
        """Counts when the shared connection is free, or after MAX_WAIT_S on a new one."""
        try:
            async with asyncio.timeout(MAX_WAIT_S):
                await self._connection_lock.acquire()
        except TimeoutError:
            async with open_client(options, context) as client:
                return await _ask_count(client, options, context)
        try:
            if self._client is None:
                self._client = await self._exit_stack.enter_async_context(open_client(options, context))
            return await _ask_count(self._client, options, context)
        except BaseException:
            await self._close()  # the channel is closed, or the next question would get a late reply
            raise
        finally:
            self._connection_lock.release()

    async def _close(self) -> None:
        self._client = None
        await self._exit_stack.pop_all().aclose()


async def _ask_count(client: Client, options: StreamOptions, context: Context) -> int:
    """Asks the broker for the length of a queue, by a declaration that changes nothing."""
    where = f"queue {options.queue} at {options.url}"
    async with translate_setup_errors(where, context):
        reply = await client.call(DeclareQueue(queue=options.queue, passive=True), commands.Queue.DeclareOk)
    if reply.message_count is None:
        raise Unavailable(f"{where}: the broker has not counted its messages", code="D481")
    return reply.message_count


async def read_lag(options: StreamOptions, context: Context) -> Lag:
    """Returns how many messages of a queue or a stream wait for the source.

    Messages that a consumer has and has not acknowledged are not counted: AMQP does not report them."""
    login = (options.url, options.user, options.password, context.folder, options.ca, options.cert, options.key)
    counter: QueueCounter = await context.shared(("amqp lag", login), lambda: nullcontext(QueueCounter()))
    length = await counter.count(options, context)
    with suppress(NotAStream):
        return Lag(messages=await Stream(options, context).count_unread(length))
    return Lag(messages=length)
