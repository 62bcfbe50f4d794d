"""Permanent locks: the first node that acquires one holds it permanently, even while that node is away.

A lock is an exchange that nobody publishes to. The first declaration creates it with the name of the holder among its
arguments. The broker refuses every declaration with another holder and names the first one in the error. The holder is
written as a queue name of the group, since a login may be restricted to those.
"""

from __future__ import annotations

import re

import aio_pika
import aiormq
from aio_pika.abc import AbstractConnection

from esb.features.cluster.rabbitmq.connect import CONNECT_TIMEOUT_S, ReopenedChannel, naming_closure

_HOLDER = re.compile(r"but current is (?:the value )?'([^']*)'")


class PermanentLocks:
    """The permanent locks as one node sees them. `connection_count` counts the connections: a holder that was read on
    an earlier one may be outdated."""

    def __init__(self) -> None:
        self.connection_count = 0
        self._channel = ReopenedChannel()

    def on_connected(self, connection: AbstractConnection) -> None:
        """Takes over a new connection."""
        self._channel = ReopenedChannel(connection)
        self.connection_count += 1

    async def is_held(self, name: str) -> bool:
        """Whether any node holds the lock."""
        try:
            with naming_closure():
                await (await self._channel.get()).declare_exchange(name, passive=True, timeout=CONNECT_TIMEOUT_S)
        except aiormq.exceptions.ChannelNotFoundEntity:
            return False
        return True

    async def acquire(self, name: str, holder: str) -> str:
        """Returns the holder of the lock, which is `holder` when the lock was free. Raises one of CONNECTION_ERRORS,
        TimeoutError."""
        try:
            with naming_closure():
                await (await self._channel.get()).declare_exchange(
                    name,
                    aio_pika.ExchangeType.DIRECT,
                    durable=True,
                    arguments={"alternate-exchange": holder},
                    timeout=CONNECT_TIMEOUT_S,
                )
        except aiormq.exceptions.ChannelPreconditionFailed as error:
            match = _HOLDER.search(str(error))
            if match is None:
                raise ConnectionError(f"the broker does not name the owner of {name}: {error}") from error
            return match[1]
        return holder
