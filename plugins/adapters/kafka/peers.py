"""Stand-ins for `esb plugin check`: a broker with one partition and one member, which speaks the oldest versions of the
protocol. The mock cluster of librdkafka has no controller, and follows no script."""

import asyncio
import struct
import zlib
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager, suppress
from io import BytesIO
from pathlib import Path
from typing import Any, Final

from esb_plugins.adapters.peer_moves import next_move

from esb import Script, SourcePeer, Verdict, serve_stand_in

PRODUCE = 0
FETCH = 1
LIST_OFFSETS = 2
METADATA = 3
COMMIT = 8
COMMITTED = 9
COORDINATOR = 10
JOIN = 11
HEARTBEAT = 12
LEAVE = 13
SYNC = 14
API_VERSIONS = 18
PRODUCER_ID = 22
MAX_VERSIONS: Final = {
    PRODUCE: 3,
    FETCH: 4,
    LIST_OFFSETS: 1,
    METADATA: 2,
    COMMIT: 2,
    COMMITTED: 1,
    COORDINATOR: 0,
    JOIN: 0,
    HEARTBEAT: 0,
    LEAVE: 0,
    SYNC: 0,
    API_VERSIONS: 3,
    PRODUCER_ID: 0,
}
ERRORS: Final = frozendict({"no": 10, "later": 19})
"""MESSAGE_TOO_LARGE and NOT_ENOUGH_REPLICAS."""


def _pack(form: str, *values: int) -> bytes:
    return struct.pack(f">{form}", *values)


def _sized(form: str, data: bytes) -> bytes:
    return _pack(form, len(data)) + data


_TOPIC: Final = _sized("h", b"orders")
_PARTITION: Final = _pack("i", 1) + _TOPIC + _pack("ii", 1, 0)
"""A list of one topic with one partition, up to the fields of that partition."""
_NULL: Final = _pack("h", -1)
_CONSTANT_ANSWERS: Final = {
    API_VERSIONS: _pack("hb", 0, len(MAX_VERSIONS) + 1)
    + b"".join(_pack("hhhb", key, 0, version, 0) for key, version in MAX_VERSIONS.items())
    + _pack("ib", 0, 0),
    JOIN: _pack("hi", 0, 1) + b"".join(_sized("h", text) for text in (b"range", b"leader", b"esb")) + _pack("i", 0),
    SYNC: _pack("h", 0) + _sized("i", _pack("h", 0) + _PARTITION + _pack("i", 0)),
    HEARTBEAT: _pack("h", 0),
    LEAVE: _pack("h", 0),
    PRODUCER_ID: _pack("ihqh", 0, 0, 1, 0),
}


class _Request(BytesIO):
    """A request of the Kafka protocol, with methods that read its fields."""

    def number(self, size: int) -> int:
        return int.from_bytes(self.read(size), signed=True)

    def text(self) -> bytes:
        return self.read(max(self.number(2), 0))

    def varint(self) -> int:
        value = 0
        shift = 0
        byte = 0x80
        while byte & 0x80:
            byte = self.read(1)[0]
            value, shift = value | (byte & 0x7F) << shift, shift + 7
        return (value >> 1) ^ -(value & 1)

    def at_partition(self) -> _Request:
        """Moves the read position in the request to the fields that follow the mock broker's only partition."""
        self.seek(self.getvalue().index(_PARTITION) + len(_PARTITION))
        return self

    def records(self) -> Iterator[tuple[bytes, bytes]]:
        """The value and the encoded headers of each record of a batch."""
        self.at_partition().read(4 + 57)
        for _ in range(self.number(4)):
            record = _Request(self.read(self.varint())[1:])
            record.varint(), record.varint(), record.read(max(record.varint(), 0))
            yield record.read(max(record.varint(), 0)), record.read()


class _Broker:
    """A mock Kafka broker with one topic and one partition.

    `log` has the values for the source. `script` decides on those of the target.
    """

    def __init__(self, script: Script) -> None:
        self.log: list[bytes] = []
        self.offset = -1
        self._metadata = b""
        self.has_committed = asyncio.Event()
        self._script = script
        self._refused: set[bytes] = set()

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        host, port = writer.get_extra_info("sockname")
        node = _pack("i", 1) + _sized("h", host.encode()) + _pack("i", port)
        with suppress(ConnectionError):
            while True:
                request = _Request(await reader.readexactly(int.from_bytes(await reader.readexactly(4))))
                key = request.number(2)
                _ = request.number(2)
                correlation = request.read(4)
                _ = request.text()
                if key == FETCH:
                    await asyncio.sleep(0.02)
                answer = await self._produce(request) if key == PRODUCE else self._answer(key, request, node)
                if answer:
                    writer.write(_sized("i", correlation + answer))

    def _answer(self, key: int, request: _Request, node: bytes) -> bytes:
        end = len(self.log)
        if key == METADATA:
            topic = _pack("ih", 1, 0) + _TOPIC + _pack("bihiiiiii", 0, 1, 0, 0, 1, 1, 1, 1, 1)
            return _pack("i", 1) + node + _NULL + _sized("h", b"check") + _pack("i", 1) + topic
        if key == COORDINATOR:
            return _pack("h", 0) + node
        if key == LIST_OFFSETS:
            return _PARTITION + _pack("hqq", 0, -1, 0 if request.at_partition().number(8) == -2 else end)
        if key == COMMITTED:
            return _PARTITION + _pack("q", self.offset) + _sized("h", self._metadata) + _pack("h", 0)
        if key == COMMIT:
            self.offset = request.at_partition().number(8)
            self._metadata = request.text()
            self.has_committed.set()
            return _PARTITION + _pack("h", 0)
        if key == FETCH:
            records = b"".join(map(self._encode, range(request.at_partition().number(8), end)))
            return _pack("i", 0) + _PARTITION + _pack("hqqi", 0, end, end, 0) + _sized("i", records)
        return _CONSTANT_ANSWERS[key]

    def _encode(self, offset: int) -> bytes:
        record = _pack("bbqi", 1, 0, 0, -1) + _sized("i", self.log[offset])
        return _pack("q", offset) + _sized("i", _pack("I", zlib.crc32(record)) + record)

    async def _produce(self, request: _Request) -> bytes:
        """Answers a Produce request as the script says. A record that was refused for good is refused again."""
        error = 0
        for value, headers in request.records():
            move = "no" if headers in self._refused else await next_move(self._script, value)
            if move == "close":
                raise ConnectionAbortedError
            if move == "silence":
                return b""
            if move == "no":
                self._refused.add(headers)
            error = error or ERRORS.get(move, 0)
        return _PARTITION + _pack("hqqi", error, 0, -1, 0)


@asynccontextmanager
async def target_peer(script: Script) -> AsyncIterator[Mapping[str, Any]]:
    """Runs a mock broker that answers each record as the script says, and yields the options of a target for it."""
    async with serve_stand_in(_Broker(script).serve) as script.server:
        yield {"kafka": script.server.address}


@asynccontextmanager
async def source_peer(folder: Path) -> AsyncIterator[SourcePeer]:
    """Yields a test peer that appends each message to a mock broker's partition, and waits until its offset is
    committed.
    """
    broker = _Broker(Script(folder))

    async def send(body: bytes) -> Verdict:
        broker.log.append(body)
        end = len(broker.log)
        while broker.offset < end:
            broker.has_committed.clear()
            await broker.has_committed.wait()
        return "yes"

    async with serve_stand_in(broker.serve) as server:
        yield SourcePeer({"kafka": server.address}, send, redelivers=True, server=server)
