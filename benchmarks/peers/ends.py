"""Both ends of a job over HTTP or MLLP: senders that wait for each answer, and a receiver that keeps what came.

They share the cores with the product, so they do as little as they can: requests are made before the clock starts, and
what came is judged after it has stopped."""

import asyncio
import itertools
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager, closing, suppress
from typing import cast

import httptools
from jobs import Job
from judge import Came

LOOPBACK = "127.0.0.1"
START, END = b"\x0b", b"\x1c\r"
ACK = START + b"MSH|^~\\&|LAB|NORTH|ADMISSION|NORTH|20260301083000||ACK^A08^ACK|%b|P|2.5.1\rMSA|AA|%b\r" + END
POST = b"POST /orders HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Type: %b\r\nContent-Length: %d\r\n\r\n%b"
TAKEN = b"HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: 5\r\n\r\ntaken"
RETRY_DELAY_S = 0.1
FIRST_SPARE_NUMBER = 10_000_000

Request = tuple[int, bytes]
Arrival = tuple[bytes, bytes, bytes]
"""The path, the id and the body of a message."""


class _End(asyncio.Protocol):
    transport: asyncio.Transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)


class _MllpReceiver(_End):
    def __init__(self, came: list[Arrival]) -> None:
        self._came = came
        self._rest = b""

    def data_received(self, data: bytes) -> None:
        *frames, self._rest = (self._rest + data).split(END)
        for frame in frames:
            control_id = b"".join(frame.split(b"|", 10)[9:10])
            self._came.append((b"", control_id, frame[len(START) :]))
            self.transport.write(ACK % (control_id, control_id))


class _HttpReceiver(_End):
    def __init__(self, came: list[Arrival]) -> None:
        self._came = came
        self._parser = httptools.HttpRequestParser(self)
        self._path = self._id = self._body = b""

    def data_received(self, data: bytes) -> None:
        self._parser.feed_data(data)

    def on_url(self, url: bytes) -> None:
        self._path += url

    def on_header(self, name: bytes, value: bytes) -> None:
        if name.lower() == b"idempotency-key":
            self._id = value

    def on_body(self, body: bytes) -> None:
        self._body += body

    def on_message_complete(self) -> None:
        self._came.append((self._path, self._id, self._body))
        self._path = self._id = self._body = b""
        self.transport.write(TAKEN)


class Receiver:
    """Takes each message, and keeps those of all connections in the order of their arrival."""

    def __init__(self, job: Job) -> None:
        self.address = ""
        self._is_mllp = job.source == "mllp"
        self._came: list[Arrival] = []

    @asynccontextmanager
    async def serving(self) -> AsyncIterator[Receiver]:
        kind, loop = _MllpReceiver if self._is_mllp else _HttpReceiver, asyncio.get_running_loop()
        with closing(await loop.create_server(lambda: kind(self._came), LOOPBACK, 0)) as server:
            place = f"{LOOPBACK}:{server.sockets[0].getsockname()[1]}"
            self.address = f"mllp://{place}" if self._is_mllp else f"http://{place}/orders"
            yield self

    def count(self) -> int:
        return len(self._came)

    def take(self) -> list[Came]:
        return [Came(_place_of(path), name.decode(), body) for path, name, body in self._came]


def _place_of(path: bytes) -> str:
    """A job with several targets has a path for each below the receiver's address."""
    return path.decode().partition("/orders/")[2] or "sink"


class _Sender(_End):
    def __init__(self) -> None:
        self._number = 0
        self._loop = asyncio.get_running_loop()
        self._is_taken: asyncio.Future[bool] = self._loop.create_future()

    def send(self, number: int, request: bytes) -> asyncio.Future[bool]:
        """The result says whether the product has taken the message."""
        self._number, self._is_taken = number, self._loop.create_future()
        self.transport.write(request)
        return self._is_taken

    def answer(self, is_taken: bool) -> None:
        if not self._is_taken.done():
            self._is_taken.set_result(is_taken)

    def connection_lost(self, error: Exception | None) -> None:
        self.answer(False)


class _MllpSender(_Sender):
    _answer = b""

    def data_received(self, data: bytes) -> None:
        self._answer += data
        if self._answer.endswith(END):
            self.answer(b"\rMSA|AA|%d\r" % self._number in self._answer)
            self._answer = b""


class _HttpSender(_Sender):
    def __init__(self) -> None:
        super().__init__()
        self._parser = httptools.HttpResponseParser(self)

    def data_received(self, data: bytes) -> None:
        self._parser.feed_data(data)

    def on_message_complete(self) -> None:
        self.answer(self._parser.get_status_code() < 300)


class Senders:
    """The connections of a job. A number is added to `owed` when the product has taken its message. After a failure
    MLLP repeats the message, and HTTP sends a new one in its place."""

    def __init__(self, job: Job, port: int, owed: set[int]) -> None:
        self._job = job
        self._port = port
        self._owed = owed
        self._is_mllp = job.source == "mllp"
        self._spare_numbers = itertools.count(FIRST_SPARE_NUMBER)

    def prepare(self, numbers: Iterable[int]) -> list[Request]:
        return [(number, self._frame(self._job.given(number))) for number in numbers]

    def _frame(self, body: bytes) -> bytes:
        if self._is_mllp:
            return START + body + END
        return POST % (self._job.media_type.encode(), len(body), body)

    async def send(self, requests: list[Request]) -> None:
        """Returns when all are taken. Over MLLP a patient has one connection; over HTTP any free one takes the next."""
        count, shared = min(self._job.senders, len(requests)), iter(requests)
        shares = [requests[at::count] if self._is_mllp else shared for at in range(count)]
        await asyncio.gather(*map(self._send_in_turn, shares))

    async def _send_in_turn(self, requests: Iterable[Request]) -> None:
        sender = await self._connect()
        try:
            for number, request in requests:
                while sender.transport.is_closing() or not await sender.send(number, request):
                    sender.transport.close()
                    await asyncio.sleep(RETRY_DELAY_S)
                    sender = await self._connect()
                    if not self._is_mllp:
                        [(number, request)] = self.prepare([next(self._spare_numbers)])
                self._owed.add(number)
        finally:
            sender.transport.close()

    async def _connect(self) -> _Sender:
        kind: Callable[[], _Sender] = _MllpSender if self._is_mllp else _HttpSender
        while True:
            with suppress(OSError):
                return (await asyncio.get_running_loop().create_connection(kind, LOOPBACK, self._port))[1]
            await asyncio.sleep(RETRY_DELAY_S)
