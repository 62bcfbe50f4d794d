"""Locks that one node of a group holds at a time, as exclusive queues: they end with the connection that declared them.

An exclusive consumer would be no lock: a quorum queue ignores `exclusive` (RabbitMQ 3.10, tested).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress

import aiormq
from aio_pika.abc import AbstractConnection

from esb.features.cluster.rabbitmq.connect import (
    CONNECT_TIMEOUT_S,
    CONNECTION_ERRORS,
    keeping_cancellation,
    naming_closure,
    open_channel,
)


class ExclusiveLocks:
    """The locks of one node. `wake` makes the broker's supervisor check soon."""

    def __init__(self, wake: Callable[[], None]) -> None:
        self._wake = wake
        self._wanted: set[str] = set()
        self._held: set[str] = set()
        self._connection: AbstractConnection | None = None
        self._changing = asyncio.Lock()

    def request(self, name: str) -> None:
        self._wanted.add(name)
        self._wake()

    def holds(self, name: str) -> bool:
        return name in self._held and name in self._wanted

    async def release(self, name: str) -> None:
        """Gives the lock up, so that another node can get it. When this is interrupted, the supervisor completes it:
        while this node is connected no other one could get the lock."""
        self._wanted.discard(name)
        try:
            await self._delete(name)
        finally:
            if name in self._held:
                self._wake()

    def on_connected(self, connection: AbstractConnection) -> None:
        """Takes over a new connection, on which no lock is held yet."""
        self._connection = connection
        self._held.clear()

    def on_disconnected(self) -> None:
        """Drops all locks: they ended with the connection."""
        self._connection = None
        self._held.clear()

    async def update(self) -> None:
        """Deletes locks that are no longer requested, and tries to get the requested ones."""
        for name in self._held - self._wanted:
            await self._delete(name)
        for name in self._wanted - self._held:
            await self.acquire(name)

    async def acquire(self, name: str) -> bool:
        """Tries to get a lock. Returns whether this node holds it now."""
        async with self._changing:
            assert self._connection is not None
            channel = await open_channel(self._connection)
            try:
                await channel.declare_queue(name, exclusive=True, timeout=CONNECT_TIMEOUT_S)
            except aiormq.exceptions.ChannelLockedResource:
                return False
            self._held.add(name)
            await channel.close()
            return True

    async def _delete(self, name: str) -> None:
        async with self._changing:
            if name in self._wanted or name not in self._held or self._connection is None:
                return
            with keeping_cancellation(), suppress(*CONNECTION_ERRORS, TimeoutError), naming_closure():
                async with asyncio.timeout(CONNECT_TIMEOUT_S):
                    channel = await open_channel(self._connection)
                    await channel.queue_delete(name)
                    self._held.discard(name)
                    await channel.close()
