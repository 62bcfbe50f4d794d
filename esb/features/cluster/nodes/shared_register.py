"""Keeps the register at the broker, so that a new node gives each part the stored name that it has in the group."""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress

import msgspec

from esb.config.model import Config
from esb.engine.cluster import GroupRegister
from esb.engine.peers import Disconnected
from esb.engine.register.matching import REGISTER_OWNER, Register, decode_register, find_renumbered, merge
from esb.engine.register.name_matching import find_misnamed
from esb.errors import EsbError
from esb.features.cluster.rabbitmq.broker import RabbitMQBroker
from esb.features.cluster.rabbitmq.connect import parse_server
from esb.features.cluster.rabbitmq.interfaces import FrameRejected, MarkUnavailable, Unconfirmed
from esb.features.cluster.rabbitmq.mark_queue import read_mark
from esb.features.cluster.rabbitmq.topology import Topology
from esb.redaction import Secrets

log = logging.getLogger("esb.cluster")

RETRY_DELAY_S = 5.0
START_TIMEOUT_S = 3.0
"""Seconds that a start with new names waits for each host of the broker."""


class Misnamed(EsbError):
    """A source must not run here, because it would use the position and the message ids of another source."""

    code = "S722"


async def read_before_start(config: Config) -> Register:
    """Reads from the broker the names under which the cluster stores its routes, sources and targets.

    It uses a connection of its own. The result is empty if no host of the broker responds.
    """
    server = parse_server(config.bus, Secrets(config.secrets, config.folder), config.folder)
    queue = Topology(config.bus.name).mark_queue(REGISTER_OWNER)
    for host in range(len(server.hosts)):
        with suppress(MarkUnavailable, TimeoutError):
            async with asyncio.timeout(START_TIMEOUT_S):
                return _decode(await read_mark(server, host, queue, may_declare=False))
    return Register()


def _decode(mark: bytes | None) -> Register:
    try:
        return decode_register(mark)
    except msgspec.DecodeError, UnicodeDecodeError:
        log.warning("S722 the names of the sources at the broker are damaged, so this node uses its own")
        return Register()


class SharedRegister(GroupRegister):
    """Shares through the broker the names under which all nodes store their routes, sources and targets.

    This register has only names and digests, and is not encrypted, so that it outlasts a change of keys.
    """

    def __init__(self, broker: RabbitMQBroker, health: Callable[[str, str, str], None]) -> None:
        self.has_reached_broker = False
        """Is set while the first connection opens. Without it, a start does not wait for the broker a second time."""
        self._broker = broker
        self._health = health
        self._has_misnamed = False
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
        if register != self._found or self._has_misnamed:
            self._has_news.set()

    async def confirm(self, route: str) -> None:
        """Checks that this node stores a route and its sources under the same names as the rest of the cluster.

        They may differ if this node has chosen them without the broker. Raises Misnamed then. Raises MarkUnavailable
        too.
        """
        if self._found is None:
            self._found = await self._read_broker()
        if route in find_misnamed(self._own.routes, self._found.routes):
            raise Misnamed(f"the group has another stored name for route {route}")
        if route in find_renumbered(self._own, self._found):
            raise Misnamed(f"the group has other names for the sources of route {route}. Restart this node")

    async def run(self) -> None:
        """Publishes each change of the names under which this node stores its routes and targets, until cancelled.

        The change is added to the record at the broker.
        """
        while True:
            await self._has_news.wait()
            await self._broker.wait_until_ready()
            self._has_news.clear()
            try:
                await self._send()
            except MarkUnavailable, FrameRejected, Unconfirmed, Disconnected:
                self._has_news.set()
                await asyncio.sleep(RETRY_DELAY_S)

    async def _send(self) -> None:
        found = await self._read_broker()
        self._report_misnamed(found)
        merged = merge(self._own, found)
        if merged != found:
            await self._broker.publish_position(REGISTER_OWNER, msgspec.json.encode(merged))

    def _report_misnamed(self, group: Register) -> None:
        parts = [f"route {name}" for name in find_misnamed(self._own.routes, group.routes)]
        parts += [f"target {name}" for name in find_misnamed(self._own.targets, group.targets)]
        if parts:
            self._health("names", "degraded", f"S722 this node has missed the rename of {', '.join(parts)}")
        elif self._has_misnamed:
            self._health("names", "up", "")
        self._has_misnamed = bool(parts)

    async def _read_broker(self) -> Register:
        return _decode(await self._broker.read_mark(REGISTER_OWNER))
