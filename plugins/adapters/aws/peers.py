"""Stand-ins for SQS and EventBridge on the loopback, for `esb plugin check`."""

import asyncio
import json
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from typing import Any, Final

from esb_plugins.adapters.peer_moves import next_move
from msgspec import Struct

from esb import Move, PeerServer, Script, SourcePeer, Verdict, serve_stand_in

SECRET: Final = "sample-key-5Rw8"
VISIBILITY_S: Final = 1
WAIT_S: Final = 0.02


class Request(Struct, frozen=True):
    """An HTTP request that a stand-in has received."""

    method: str
    target: str
    headers: Mapping[str, str]
    body: bytes

    @property
    def operation(self) -> str:
        return self.headers.get("x-amz-target", "").rpartition(".")[2]


class PeerResponse(Struct, frozen=True):
    """The HTTP response of a stand-in."""

    status: int = 200
    body: bytes = b""
    headers: Mapping[str, str] = {}

    @classmethod
    def of(cls, value: object, status: int = 200) -> PeerResponse:
        return cls(status, json.dumps(value).encode())


Respond = Callable[[Request], Awaitable[PeerResponse | None]]
"""The answer None closes the connection."""


def serve_requests(answer: Respond) -> AbstractAsyncContextManager[PeerServer]:
    """Runs a small HTTP server that responds to each request with the result of `answer`."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
            headers = {name.lower(): value for name, _, value in (line.partition(": ") for line in lines)}
            if "expect" in headers:
                writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
            method, target, _ = first.split()
            body = await reader.readexactly(int(headers.get("content-length", 0)))
            if (given := await answer(Request(method, target, headers, body))) is None:
                return
            fields = {"content-length": str(len(given.body)), **given.headers}
            head = "".join(f"{name}: {value}\r\n" for name, value in fields.items())
            writer.write(f"HTTP/1.1 {given.status} Status\r\n{head}\r\n".encode())
            writer.write(b"" if method == "HEAD" else given.body)
            if given.headers.get("connection") == "close":
                return

    return serve_stand_in(serve)


def options_for(server: PeerServer) -> dict[str, Any]:
    return {"endpoint": f"http://{server.address}", "access_key": "secret:access", "secret_key": "secret:login"}


def with_login(answer: Respond) -> Respond:
    """Wraps a responder, so that a request without the sample access key gets 403. The signature is not checked."""

    async def checked(request: Request) -> PeerResponse | None:
        if f"Credential={SECRET}/" not in request.headers.get("authorization", ""):
            return PeerResponse(403)
        return await answer(request)

    return checked


@asynccontextmanager
async def serve_script(script: Script, answer: Respond) -> AsyncIterator[Mapping[str, Any]]:
    async with serve_requests(with_login(answer)) as script.server:
        yield options_for(script.server)


async def play(script: Script, message: bytes) -> Move:
    """Returns the script's answer to a message when it is due. For "silence" it never returns."""
    move = await next_move(script, message)
    if move == "silence":
        await asyncio.Event().wait()
    return move


def _about_queue(request: Request) -> PeerResponse:
    names = json.loads(request.body).get("AttributeNames", ())
    attributes = {name: str(VISIBILITY_S) if name == "VisibilityTimeout" else "0" for name in names}
    return PeerResponse.of({"QueueUrl": f"http://{request.headers['host']}/1/orders", "Attributes": attributes})


def sqs_target_peer(script: Script) -> AbstractAsyncContextManager[Mapping[str, Any]]:
    async def answer(request: Request) -> PeerResponse | None:
        if request.operation != "SendMessageBatch":
            return _about_queue(request)
        results: dict[str, list[Any]] = {"Successful": [], "Failed": []}
        for entry in json.loads(request.body)["Entries"]:
            if (move := await play(script, entry["MessageBody"].encode())) == "close":
                return None
            if move in ("no", "later"):
                code = "InvalidMessageContents" if move == "no" else "InternalError"
                results["Failed"].append({"Id": entry["Id"], "Code": code, "SenderFault": move == "no"})
            else:
                results["Successful"].append({"Id": entry["Id"] if move == "yes" else "other", "MessageId": "1"})
        return PeerResponse.of(results)

    return serve_script(script, answer)


def eventbridge_target_peer(script: Script) -> AbstractAsyncContextManager[Mapping[str, Any]]:
    codes = {"no": "MalformedDetail", "later": "ThrottlingException"}

    async def answer(request: Request) -> PeerResponse | None:
        moves = [await play(script, entry["Detail"].encode()) for entry in json.loads(request.body).get("Entries", ())]
        results = [{"ErrorCode": codes[move]} if move in codes else {"EventId": "1"} for move in moves]
        return None if "close" in moves else PeerResponse.of({"Entries": results})

    return serve_script(script, answer)


def as_event(number: int, detail: str) -> str:
    return f'{{"id":"{number}","source":"shop","detail-type":"order","detail":{detail}}}'


class MemoryQueue:
    """A stand-in for an SQS queue.

    The id and the receipt handle of a message are its position among the sent bodies.
    """

    def __init__(self, wrap: Callable[[int, str], str]) -> None:
        self._wrap = wrap
        self._bodies: list[str] = []
        self._deleted: list[asyncio.Event] = []
        self._visible_at: dict[int, float] = {}

    async def send(self, message: bytes) -> Verdict:
        place = len(self._bodies)
        self._bodies.append(self._wrap(place, message.decode()))
        self._visible_at[place] = 0
        self._deleted.append(asyncio.Event())
        await self._deleted[place].wait()
        return "yes"

    async def answer(self, request: Request) -> PeerResponse:
        if request.operation == "ReceiveMessage":
            await asyncio.sleep(WAIT_S)
            places = [place for place, due in self._visible_at.items() if due <= time.monotonic()][:10]
            self._visible_at.update(dict.fromkeys(places, time.monotonic() + VISIBILITY_S))
            found = [{"MessageId": f"{at}", "ReceiptHandle": f"{at}", "Body": self._bodies[at]} for at in places]
            return PeerResponse.of({"Messages": found})
        if not request.operation.endswith("Batch"):
            return _about_queue(request)
        entries = json.loads(request.body)["Entries"]
        for entry in entries:
            place = int(entry["ReceiptHandle"])
            if request.operation == "DeleteMessageBatch":
                self._visible_at.pop(place, None)
                self._deleted[place].set()
            elif place in self._visible_at:
                self._visible_at[place] = time.monotonic() + entry["VisibilityTimeout"]
        return PeerResponse.of({"Successful": [{"Id": entry["Id"]} for entry in entries]})


@asynccontextmanager
async def sqs_source_peer(
    folder: Path, wrap: Callable[[int, str], str] = lambda number, body: body
) -> AsyncIterator[SourcePeer]:
    queue = MemoryQueue(wrap)
    async with serve_requests(with_login(queue.answer)) as server:
        yield SourcePeer(options_for(server), queue.send, redelivers=True, server=server)
