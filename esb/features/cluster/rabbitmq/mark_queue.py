"""Reads the mark of a node: the one record in a queue that keeps only its newest."""

import asyncio
from contextlib import suppress

import aiormq
from aio_pika.abc import AbstractConnection, AbstractQueue

from esb.errors import describe
from esb.features.cluster.rabbitmq.connect import (
    CONNECT_TIMEOUT_S,
    CONNECTION_ERRORS,
    ReopenedChannel,
    Server,
    close_quietly,
    keeping_cancellation,
    open_connection,
    raise_if_cancelled,
)
from esb.features.cluster.rabbitmq.interfaces import MarkUnavailable
from esb.features.cluster.rabbitmq.topology import MARK_ARGUMENTS

# Seconds for which an empty queue is read again, and between two reads. A queue looks empty while another reader holds
# its record.
EMPTY_WAIT_S = 2.0
EMPTY_POLL_S = 0.05


async def read_mark(server: Server, host: int, queue: str, *, may_declare: bool) -> bytes | None:
    """Reads the one record of a queue, such as the version of a node's store, and leaves it there.

    Returns None when there is none. Raises MarkUnavailable. It uses a connection of its own: a broker closes the
    connection that reads a damaged queue, and the deliveries must not depend on this one.
    """
    connection: AbstractConnection | None = None
    try:
        async with asyncio.timeout(CONNECT_TIMEOUT_S):
            with keeping_cancellation():
                connection = await open_connection(server, host, f"esb {queue}")
                return await _read_queue(ReopenedChannel(connection), queue, may_declare=may_declare)
    except asyncio.CancelledError:
        raise_if_cancelled()
        raise MarkUnavailable("the connection was lost") from None
    except TimeoutError:
        raise MarkUnavailable(f"queue {queue} does not respond") from None
    except CONNECTION_ERRORS as error:
        raise MarkUnavailable(server.without_password(describe(error))) from error
    finally:
        if connection is not None:
            with keeping_cancellation(), suppress(asyncio.CancelledError):
                await close_quietly(connection)


async def _read_queue(channel: ReopenedChannel, name: str, *, may_declare: bool) -> bytes | None:
    try:
        queue = await (await channel.get()).declare_queue(name, passive=True)
    except aiormq.exceptions.ChannelNotFoundEntity:
        if may_declare:
            await (await channel.get()).declare_queue(name, durable=True, arguments=MARK_ARGUMENTS)
        return None
    return await _read_record(queue)


async def _read_record(queue: AbstractQueue) -> bytes | None:
    for _ in range(round(EMPTY_WAIT_S / EMPTY_POLL_S)):
        if (message := await queue.get(fail=False, timeout=CONNECT_TIMEOUT_S)) is not None:
            await message.nack(requeue=True)
            return message.body
        await asyncio.sleep(EMPTY_POLL_S)
    return None
