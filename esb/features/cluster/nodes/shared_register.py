"""Keeps the register at the broker, so that a new node gives each source the name that it has in the group."""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress

import msgspec

from esb.engine.cluster import GroupRegister
from esb.engine.peers import Disconnected
from esb.engine.register.matching import REGISTER_OWNER, Register, decode_register, find_renumbered, merge
from esb.errors import EsbError
from esb.features.cluster.rabbitmq.broker import RabbitMQBroker
from esb.features.cluster.rabbitmq.interfaces import MarkUnavailable, Rejected, Unconfirmed

log = logging.getLogger("esb.cluster")

RETRY_DELAY_S = 5.0


class Misnamed(EsbError):
    """A source must not run here, because it would use the position and the message ids of another source."""

    code = "S722"


class SharedRegister(GroupRegister):
    """The record has only names and digests. It is not sealed, so that it outlasts a change of keys."""

    def __init__(self, broker: RabbitMQBroker) -> None:
        self.has_reached_broker = False
        """Is set while the first connection opens. Without it, a start does not wait for the broker a second time."""
        self._broker = broker
        self._own = Register()
        self._found: Register | None = None
        """The record at the broker, if the last `read` has got it."""
        self._has_news = asyncio.Event()

    async def read(self) -> Register:
        found = None
        if self.has_reached_broker or self._broker.connected:
            with suppress(MarkUnavailable):
                found = await self._read_broker()
        self._found = found
        return found or Register()

    def publish(self, register: Register) -> None:
        self._own = register
        if register != self._found:
            self._has_news.set()

    async def confirm(self, route: str) -> None:
        """Raises Misnamed unless the sources of a route have the same names here as in the group. They may
        differ if this node has chosen them without the broker. Raises MarkUnavailable too."""
        if self._found is None:
            self._found = await self._read_broker()
        if route in find_renumbered(self._own, self._found):
            raise Misnamed(f"the group has other names for the sources of route {route}; restart this node")

    async def run(self) -> None:
        """Adds each change to the record at the broker. Runs until cancelled."""
        while True:
            await self._has_news.wait()
            await self._broker.wait_until_ready()
            self._has_news.clear()
            try:
                await self._send()
            except (MarkUnavailable, Rejected, Unconfirmed, Disconnected):
                self._has_news.set()
                await asyncio.sleep(RETRY_DELAY_S)

    async def _send(self) -> None:
        found = await self._read_broker()
        merged = merge(self._own, found)
        if merged != found:
            await self._broker.publish_position(REGISTER_OWNER, msgspec.json.encode(merged))

    async def _read_broker(self) -> Register:
        try:
            return decode_register(await self._broker.read_mark(REGISTER_OWNER))
        except (msgspec.DecodeError, UnicodeDecodeError):
            log.warning("S722 the names of the sources at the broker are damaged, so this node uses its own")
            return Register()
