"""Connecting to RabbitMQ: hosts and login, one attempt to connect, and the errors of a lost connection.

This package uses aio-pika, while the `amqp` adapter has its own client (plugins/adapters/amqp/client.py). One client
for both would help neither. That client has one channel per connection, and any refused request ends the connection.
Here each consumed queue has a channel, and a refusal is a normal reply, for example to the question whether a queue
exists. It would not be faster either: at full load a message between nodes carries about 240 deliveries, so aio-pika
costs 0.5% of the CPU time (benchmarks/cluster.py). The adapter would lose half of its rate with aio-pika.
"""

import asyncio
import ssl
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from urllib.parse import unquote

import aio_pika
import aiormq
from aio_pika.abc import AbstractChannel, AbstractConnection
from msgspec import Struct

from esb.config.specs.bus import BusSettings
from esb.errors import ConfigError, Problem, Unavailable, describe
from esb.features.cluster.rabbitmq.closures import BrokerConnection
from esb.message.masking.secret_search import search_for
from esb.network.egress import check_egress
from esb.network.tls import client_context
from esb.redaction import Secrets

CLOSE_TIMEOUT_S = 2.0
HEARTBEAT_S = 10
"""Seconds between two heartbeats. A connection without any for twice as long is lost."""

CONNECT_TIMEOUT_S = 10.0
"""Seconds for one attempt to connect, and for one reply of the broker."""

CONNECTION_ERRORS = (
    aiormq.exceptions.AMQPError,
    aiormq.exceptions.ChannelInvalidStateError,
    ConnectionError,
    OSError,
    RuntimeError,
)
"""The exceptions that aio-pika raises when a connection or a channel is gone."""


def parse_server(bus: BusSettings, secrets: Secrets, folder: Path) -> Server:
    """Reads `amqp[s]://[USER[:PASSWORD]@]HOST[:PORT][,HOST[:PORT]...][/VHOST][?heartbeat=SECONDS]` and the other broker
    settings of the configuration. Raises ConfigError, SecretMissing."""
    scheme, _, rest = bus.broker.partition("://")
    authority, _, vhost = rest.partition("/")
    vhost, _, query = vhost.partition("?")
    login, _, addresses = authority.rpartition("@")
    addresses, _, early_query = addresses.partition("?")
    heartbeat = (query or early_query).removeprefix("heartbeat=")
    user, _, password = login.partition(":")
    secure = scheme == "amqps"
    try:
        hosts = [_parse_host(address, 5671 if secure else 5672) for address in addresses.split(",")]
    except ValueError as error:
        problem = Problem("E151", f"[bus] broker is not an address: {error}", 'write "amqp://HOST:5672/VHOST"')
        raise ConfigError([problem]) from error
    password = unquote(password) if bus.broker_password is None else secrets.read(bus.broker_password)
    return Server(
        hosts=hosts,
        vhost=unquote(vhost) or "/",
        user=bus.broker_user or unquote(user) or "guest",
        password=password or "guest",
        tls=_tls_context(bus, folder) if secure else None,
        heartbeat=int(heartbeat) if heartbeat.isdigit() else HEARTBEAT_S,
    )


def _parse_host(address: str, port: int) -> tuple[str, int]:
    name, colon, number = address.rpartition(":")
    if not colon or address.endswith("]"):
        name = address
        number = str(port)
    if not name or not number.isdecimal() or int(number) > 65_535:
        raise ValueError(f"{address!r} is not a host and port")
    return name.strip("[]"), int(number)


def _tls_context(bus: BusSettings, folder: Path) -> ssl.SSLContext:
    files = [None if name is None else folder / name for name in (bus.broker_ca, bus.broker_cert, bus.broker_key)]
    try:
        return client_context(*files)
    except OSError as error:
        message = f"the broker's certificates cannot be read: {describe(error)}"
        raise ConfigError([Problem("E151", message, "check broker_ca, broker_cert and broker_key")]) from error


class Server(Struct, frozen=True):
    """The address of a broker. `hosts` are all nodes of its cluster, tried in turn. `password` never appears in a
    log."""

    hosts: Sequence[tuple[str, int]]
    heartbeat: int
    vhost: str = "/"
    user: str = "guest"
    password: str = "guest"
    tls: ssl.SSLContext | None = None

    def __repr__(self) -> str:
        return f"{self.user}@{','.join(f'{host}:{port}' for host, port in self.hosts)}{self.vhost}"

    def without_password(self, text: str) -> str:
        return search_for(frozenset({self.password})).hide(text)


async def open_connection(server: Server, number: int, name: str) -> AbstractConnection:
    """Connects to one host of the cluster: `number` modulo the number of hosts. Raises one of CONNECTION_ERRORS,
    TimeoutError."""
    host, port = server.hosts[number % len(server.hosts)]
    try:
        check_egress(host, port)
    except Unavailable as error:
        raise ConnectionError(f"{error.code} {error}") from None
    try:
        return await aio_pika.connect(
            host=host,
            port=port,
            login=server.user,
            password=server.password,
            virtualhost=server.vhost,
            ssl=server.tls is not None,
            ssl_context=server.tls,
            timeout=CONNECT_TIMEOUT_S,
            heartbeat=server.heartbeat,
            client_properties={"connection_name": name},
            connection_class=BrokerConnection,
        )
    except StopAsyncIteration:  # aiormq raises it when the stream has ended before its next read
        raise ConnectionError("the server closed the connection before the login") from None


async def is_blocked(connection: AbstractConnection) -> bool:
    """Whether the broker announced that it reads nothing more from this connection because its memory or disk is
    short."""
    if connection.is_closed or connection.transport is None:
        return False
    try:
        async with asyncio.timeout(0):
            await connection.transport.connection.ready()
    except TimeoutError:
        return True
    return False


async def watch_consumer(channel: AbstractChannel, on_end: Callable[[], None]) -> None:
    """Calls `on_end` when the consumer of a channel ends. The channel stays open when the broker cancels a consumer
    because its queue was deleted, or because it did not acknowledge in time."""
    channel.close_callbacks.add(lambda *_: on_end())
    (await channel.get_underlay_channel()).on_consumer_cancel_callbacks.add(lambda _: on_end())


async def check_host(server: Server, number: int, name: str = "esb doctor") -> str:
    """Connects to one host of the cluster and logs in. Returns the error, or "" when the login succeeded."""
    try:
        connection = await open_connection(server, number, name)
        await connection.close()
    except (*CONNECTION_ERRORS, TimeoutError) as error:
        return server.without_password(describe(error))
    return ""


class ReopenedChannel:
    """A channel for requests that the broker may refuse. A refusal closes it, and the next request opens another."""

    def __init__(self, connection: AbstractConnection | None = None) -> None:
        self._connection = connection
        self._channel: AbstractChannel | None = None

    async def get(self) -> AbstractChannel:
        """The open channel. Raises one of CONNECTION_ERRORS."""
        if self._connection is None:
            raise ConnectionError("not connected")
        if self._channel is None or self._channel.is_closed:
            with keeping_cancellation():
                self._channel = await self._connection.channel()
        return self._channel


def raise_if_cancelled() -> None:
    """Raises the cancellation of this task that aio-pika has swallowed, as it does while it opens a channel."""
    if is_cancelled():
        raise asyncio.CancelledError


@contextmanager
def keeping_cancellation() -> Iterator[None]:
    """Raises a cancellation of this task that aio-pika has swallowed within the block. Earlier ones do not count, so
    that the block may clean up after them."""
    task = asyncio.current_task()
    assert task is not None
    before = task.cancelling()
    yield
    if task.cancelling() > before:
        raise asyncio.CancelledError


def is_cancelled() -> bool:
    """Whether this task itself was cancelled. aio-pika raises CancelledError for a lost connection too."""
    task = asyncio.current_task()
    return task is not None and bool(task.cancelling())


async def close_quietly(opened: AbstractConnection | AbstractChannel, seconds: float = CLOSE_TIMEOUT_S) -> None:
    """Closes a connection or a channel, which may be lost already or may not respond."""
    with suppress(*CONNECTION_ERRORS, TimeoutError):
        async with asyncio.timeout(seconds):
            await opened.close()
