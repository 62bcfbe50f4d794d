"""A bus with the amqp adapter on a real broker of "another system", and what that system sends to it."""

import struct
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import aio_pika
import aiormq
from aiormq.abc import ChannelFrame
from esb_plugins.adapters.amqp.client import Client, Login, publish_frame
from esb_plugins.adapters.amqp.properties import Properties, encode_content_header
from msgspec.structs import replace
from pamqp import commands
from support.servers.rabbit import Rabbit

from esb.config.loader import load
from esb.engine.bus import Bus, open_bus
from esb.engine.store.journeys import read_journey
from esb.engine.store.outbox.engine_queries import message_state
from esb.plugin.registry import load_plugins
from esb.testing.harness import Double, with_doubles, write_config

BEGIN = 'esb = 2\n[defaults]\nowner = "tests@example.org"\nsafe_to_repeat = true\n'
FAST = '[retry.patient]\ntransient = { first = "50ms", cap = "100ms", jitter = "0%" }\n'


@asynccontextmanager
async def running(folder: Path, text: str, *, data: str = "var") -> AsyncIterator[tuple[Bus, dict[str, Double]]]:
    """A bus whose `erp` is a double and whose other targets are real."""
    registry = load_plugins()
    config = load(write_config(folder, BEGIN + text + FAST, {}), registry)
    doubles = {name: Double(name) for name in config.targets if name == "erp"}
    targets = {
        **config.targets,
        **with_doubles(replace(config, targets={n: config.targets[n] for n in doubles}), doubles).targets,
    }
    config = replace(config, targets=targets, bus=replace(config.bus, data=str(folder / data)))
    async with open_bus(config, registry) as bus:
        yield bus, doubles


@asynccontextmanager
async def channel(broker: Rabbit) -> AsyncIterator[Any]:
    connection = await aio_pika.connect(broker.url)
    async with connection:
        yield await connection.channel(on_return_raises=True)


def source(broker: Rabbit, queue: str, more: str = "", rest: str = "") -> str:
    url = f"amqp://127.0.0.1:{broker.port}/"
    return f'[target.erp]\nmemory = "erp"\n[route.in]\nfrom = {{ amqp = "{url}", queue = "{queue}"{more} }}\n{rest}to = ["erp"]\n'


def target(broker: Rabbit, key: str, more: str = "") -> str:
    url = f"amqp://127.0.0.1:{broker.port}/"
    return f'[target.out]\namqp = "{url}"\nrouting_key = "{key}"\n{more}\n[route.go]\nfrom = {{ memory = "in" }}\nto = ["out"]\n'


async def publish(broker: Rabbit, queue: str, *messages: aio_pika.Message) -> None:
    async with channel(broker) as made:
        await made.declare_queue(queue, durable=True)
        for message in messages:
            await made.default_exchange.publish(message, routing_key=queue)


async def publish_without_ids(broker: Rabbit, queue: str, bodies: Sequence[bytes]) -> None:
    """aio-pika gives each message an id."""
    await publish_with_properties(broker, queue, [(body, Properties()) for body in bodies])


async def publish_with_properties(broker: Rabbit, queue: str, messages: Sequence[tuple[bytes, Properties]]) -> None:
    client, method = Client(), publish_frame(short(b""), short(queue.encode()))
    await client.open(Login("127.0.0.1", broker.port, "/", "guest", "guest", 30, "tests"))
    await client.call(commands.Confirm.Select(), commands.Confirm.SelectOk)
    await client.publish(
        [(method, encode_content_header(len(body), properties), body, "") for body, properties in messages]
    ).complete
    await client.close()


async def waiting(broker: Rabbit, queue: str) -> int:
    async with channel(broker) as made:
        found = await made.declare_queue(queue, passive=True)
        return int(found.declaration_result.message_count)


async def state(bus: Bus, uid: str) -> str:
    found = await bus.store.read(message_state, uid)
    return "" if found is None else found.state


async def codes(bus: Bus, uid: str) -> list[str]:
    """The error codes of the attempts so far."""
    journey = await bus.store.query(read_journey, uid)
    return [] if journey is None else [row.code for row in journey.deliveries[0].attempt_rows]


# What no well-behaved client sends: bytes instead of texts


def short(value: bytes) -> bytes:
    return bytes([len(value)]) + value


def long(value: bytes) -> bytes:
    return struct.pack(">I", len(value)) + value


def entry(name: bytes, kind: bytes, value: bytes) -> bytes:
    """A field of a header table: its value as it goes over the wire."""
    return short(name) + kind + value


async def send_raw(
    broker: Rabbit, queue: str, flags: int, properties: bytes, body: bytes, *, exchange: bytes = b"", key: bytes = b""
) -> None:
    """Publishes with a content header of these bytes (AMQP 0-9-1, 4.2.6.1): to `queue`, or to an exchange with a key."""
    connection = await aiormq.connect(broker.url)
    raw = await connection.channel()
    publishing = struct.pack(">HHH", 60, 40, 0) + short(exchange) + short(key or queue.encode()) + b"\0"
    header = struct.pack(">HHQH", 60, 0, len(body), flags) + properties
    pieces = [_framed(kind, raw.number, data) for kind, data in ((1, publishing), (2, header), (3, body))]
    await raw.write_queue.put(ChannelFrame(payload=b"".join(pieces), should_close=False))
    await raw.queue_declare(queue, passive=True)
    await connection.close()


def _framed(kind: int, number: int, payload: bytes) -> bytes:
    return struct.pack(">BHI", kind, number, len(payload)) + payload + b"\xce"
