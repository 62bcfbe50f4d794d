"""The other side of the adapter `stomp`: a client of another maker for a real broker, and a scripted broker."""

import asyncio
import ssl
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing, suppress
from itertools import count
from typing import Any

import stompman
from esb_plugins.adapters.stomp.frames import Frame, FrameParser, encode
from stompman.connection import Connection
from support.servers.artemis import PASSWORD, USER
from support.waiting import until


class OtherClient:
    """The frames of stompman, without its retries. `messages` has what its subscriptions have got."""

    def __init__(self, connection: Connection) -> None:
        self.messages: list[Any] = []
        self._connection = connection
        self._answers: set[str] = set()
        self._numbers = map(str, count())
        self.reader = asyncio.create_task(self._read())

    async def send(self, name: str, body: bytes, kind: str = "ANYCAST", **more: str) -> None:
        """An underscore in the name of a header stands for a hyphen."""
        headers = {
            "destination": name,
            "destination-type": kind,
            "persistent": "true",
            "content-length": str(len(body)),
        }
        headers |= {key.replace("_", "-"): value for key, value in more.items()}
        await self.call(stompman.SendFrame, headers, body=body)

    async def subscribe(self, name: str, kind: str = "ANYCAST", ack: str = "auto") -> None:
        headers = {"id": name, "destination": name, "subscription-type": kind, "ack": ack, "consumer-window-size": "-1"}
        await self.call(stompman.SubscribeFrame, headers)

    async def received(self, number: int) -> list[Any]:
        await until(lambda: len(self.messages) >= number)
        return self.messages

    async def rest_of(self, queue: str) -> list[bytes]:
        """The bodies that wait in a queue."""
        await self.send(queue, b"the end")
        await self.subscribe(queue)
        await until(lambda: self.messages[-1].body == b"the end")
        return [message.body for message in self.messages[:-1] if message.headers["destination"] == queue]

    async def call(self, kind: Any, headers: dict[str, str], **more: Any) -> None:
        """Raises ConnectionError when the broker does not confirm the frame."""
        name = "CONNECTED" if kind is stompman.ConnectFrame else next(self._numbers)
        with suppress(stompman.ConnectionLostError):
            await self._connection.write_frame(kind(headers={**headers, "receipt": name}, **more))
        await until(lambda: name in self._answers or self.reader.done())
        if name not in self._answers:
            raise ConnectionError(self.reader.result())

    async def _read(self) -> Any:
        with suppress(stompman.ConnectionLostError):
            async for frame in self._connection.read_frames():
                if isinstance(frame, stompman.MessageFrame):
                    self.messages.append(frame)
                elif isinstance(frame, stompman.ErrorFrame):
                    return frame
                elif not isinstance(frame, stompman.HeartbeatFrame):
                    self._answers.add(frame.headers.get("receipt-id", "CONNECTED"))
        return "the connection was lost"


@asynccontextmanager
async def other_client(port: int) -> AsyncIterator[OtherClient]:
    connection = await Connection.connect(host="127.0.0.1", port=port, timeout=60, read_max_chunk_size=65536, ssl=None)
    if connection is None:
        raise ConnectionRefusedError
    client = OtherClient(connection)
    try:
        login = {"accept-version": "1.2", "host": "x", "login": USER, "passcode": PASSWORD, "heart-beat": "900000,0"}
        await client.call(stompman.ConnectFrame, login)
        yield client
    finally:
        client.reader.cancel()
        await asyncio.wait([client.reader])
        await connection.close()


class ScriptedBroker:
    """Confirms each frame, unless `replies` has a function for its command. `frames` has all that it has got."""

    def __init__(self) -> None:
        self.url = ""
        self.connected = {"version": "1.2", "server": "ActiveMQ/5.17.2"}
        self.replies: dict[str, Callable[[Frame], bytes]] = {}
        self.frames: list[Frame] = []
        self.heartbeats = 0
        self.writers: list[asyncio.StreamWriter] = []

    def got(self, command: str) -> list[Frame]:
        return [frame for frame in self.frames if frame.command == command]

    def acknowledged(self) -> list[str]:
        return [frame.headers["id"] for frame in self.got("ACK")]

    async def deliver(self, name: str, body: bytes = b"x", **headers: str) -> None:
        """Sends a message to the last subscription."""
        await until(lambda: self.got("SUBSCRIBE"))
        named = {"subscription": self.got("SUBSCRIBE")[-1].headers["id"], "message-id": name, "ack": name}
        self.writers[-1].write(encode("MESSAGE", named | {k.replace("_", "-"): v for k, v in headers.items()}, body))

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        parser = FrameParser(10**9)
        self.writers.append(writer)
        with closing(writer), suppress(OSError):
            while data := await reader.read(65_536):
                self.heartbeats += not data.strip(b"\n")
                for frame in parser.feed(data):
                    self.frames.append(frame)
                    writer.write(self.replies.get(frame.command, self.confirm)(frame))

    def last(self, answer: bytes) -> bytes:
        """An answer after which the connection is closed."""
        asyncio.get_running_loop().call_soon(self.writers[-1].close)
        return answer

    def confirm(self, frame: Frame) -> bytes:
        if frame.command == "CONNECT":
            return encode("CONNECTED", self.connected)
        return encode("RECEIPT", {"receipt-id": frame.headers["receipt"]}) if "receipt" in frame.headers else b""


@asynccontextmanager
async def scripted_broker(tls: ssl.SSLContext | None = None) -> AsyncIterator[ScriptedBroker]:
    broker, tasks = ScriptedBroker(), []
    server = await asyncio.start_server(
        lambda *streams: tasks.append(asyncio.create_task(broker.serve(*streams))), "127.0.0.1", 0, ssl=tls
    )
    broker.url = f"stomp{'s' if tls else ''}://127.0.0.1:{server.sockets[0].getsockname()[1]}"
    try:
        yield broker
    finally:
        server.close()
        for writer in broker.writers:
            writer.transport.abort()
        await asyncio.gather(*tasks)
