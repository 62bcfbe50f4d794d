"""Configurations for the mqtt adapter, and a broker that does only what a test tells it."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

from esb_plugins.adapters.mqtt.peers import packet, read_packet
from support.waiting import until

from esb import Incoming, serve_streams
from esb.engine.bus import Bus


def source(url: str, more: str = "", rest: str = "", *, topic: str = '"plant/#"', client_id: str = "esb") -> str:
    origin = f'{{ mqtt = "{url}", topic = {topic}, client_id = "{client_id}"{more} }}'
    return f'[target.erp]\nmemory = "erp"\n[route.in]\nfrom = {origin}\n{rest}to = ["erp"]\n'


def target(url: str, more: str = 'topic = "plant/press"', rest: str = "") -> str:
    return f'[target.out]\nmqtt = "{url}"\n{more}\n[route.go]\nfrom = {{ memory = "in" }}\n{rest}to = ["out"]\n'


async def send(bus: Bus, body: bytes, **headers: str) -> str:
    """Sends a message to the target, and returns its id."""
    return (await bus.inbound.inject("go", Incoming(body=body, headers=headers))).id


def health(bus: Bus) -> str:
    """The state of the source, with its reason."""
    found = bus.services.healths["route.in"]
    return f"{found.state} {found.reason}".strip()


class ScriptedBroker:
    """A broker of version 5. `welcome` is the content of its CONNACK and `granted` the codes of its SUBACK. `reason` gives
    the rest of the PUBACK for a PUBLISH, or None for no answer. `backlog` is sent before the SUBACK."""

    def __init__(self) -> None:
        self.url = ""
        self.welcome, self.granted = b"\1\0\0", b"\1"
        self.reason: Callable[[bytes], bytes | None] = lambda content: b""
        self.answers_pings = True
        self.pings = 0
        self.backlog = b""
        self.subscribers: list[asyncio.StreamWriter] = []
        self.writers: list[asyncio.StreamWriter] = []
        self.acknowledged: list[int] = []
        self.published: list[bytes] = []

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.writers.append(writer)
        while (read := await read_packet(reader))[0] != 0xE0:
            kind, content = read[0] >> 4, read[1]
            if kind == 1:
                writer.write(packet(0x20, self.welcome))
            elif kind == 8:
                writer.write(self.backlog + packet(0x90, content[:2] + b"\0" + self.granted))
                self.subscribers.append(writer)
            elif kind == 4:
                self.acknowledged.append(int.from_bytes(content[:2]))
            elif kind == 12:
                self.pings += 1
                writer.write(packet(0xD0, b"") if self.answers_pings else b"")
            elif kind == 3:
                self.published.append(content)
                if (reason := self.reason(content)) is not None:
                    writer.write(packet(0x40, content[2 + int.from_bytes(content[:2]) :][:2] + reason))

    async def connection(self, number: int) -> None:
        await until(lambda: len(self.subscribers) >= number)

    def send(
        self, packet_id: int, body: bytes, *, again: bool = False, topic: bytes = b"plant/a", extra: bytes = b""
    ) -> None:
        """`extra` are the properties."""
        content = len(topic).to_bytes(2) + topic + packet_id.to_bytes(2) + bytes([len(extra)]) + extra + body
        self.subscribers[-1].write(packet(0x3A if again else 0x32, content))


@asynccontextmanager
async def scripted_broker(**settings: Any) -> AsyncIterator[ScriptedBroker]:
    broker = ScriptedBroker()
    vars(broker).update(settings)
    async with serve_streams(broker.serve) as address:
        broker.url = f"mqtt://{address}"
        yield broker
