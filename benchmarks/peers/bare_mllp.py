"""The least that the MLLP jobs need: one thread, one SQLite table, one fsync for each commit, and esb's HL7 codec.

All messages of one turn of the event loop share a commit, and get their AA after it. The marks of those that were
delivered go with the next commit. The messages of a patient are sent one after the other. There is no journey, no
check for repeats, no retry and no pruning. The environment has PORT and SINK, as for the other products."""

import asyncio
import os
import sqlite3
from collections import deque
from collections.abc import Callable
from typing import NamedTuple, cast
from urllib.parse import urlsplit

import uvloop
from esb_plugins.formats.hl7 import Hl7Codec, Options

START, END = b"\x0b", b"\x1c\r"
ACK = b"MSH|^~\\&|||||||ACK|1|P|2.5.1\rMSA|AA|%b\r"
CONNECTIONS = 8
SCHEMA = """
PRAGMA journal_mode = WAL;
PRAGMA synchronous = FULL;
CREATE TABLE IF NOT EXISTS message (id INTEGER PRIMARY KEY, patient TEXT, made BLOB, received BLOB, is_sent INTEGER);
"""


class Message(NamedTuple):
    id: int
    patient: str
    made: bytes
    received: bytes


class Connection(asyncio.Protocol):
    """Calls `on_frame` with each message or acknowledgement that comes."""

    def __init__(self, on_frame: Callable[[Connection, bytes], None]) -> None:
        self._on_frame = on_frame
        self._rest = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        *frames, self._rest = (self._rest + data).split(END)
        for frame in frames:
            self._on_frame(self, frame[len(START) :])

    def send(self, body: bytes) -> None:
        self._transport.write(START + body + END)


class Bus:
    """`_behind` has an entry for each patient with a message that is ready or under way: the later messages."""

    def __init__(self, db: sqlite3.Connection) -> None:
        self.idle: list[Connection] = []
        self._db = db
        self._codec = Hl7Codec(Options())
        self._last_id: int = db.execute("SELECT coalesce(max(id), 0) FROM message").fetchone()[0]
        self._unsaved: list[tuple[Message, Connection]] = []
        self._sent: list[tuple[int]] = []
        self._ready: deque[Message] = deque()
        self._behind: dict[str, deque[Message]] = {}
        self._in_flight: dict[Connection, Message] = {}
        for row in db.execute("SELECT id, patient, made, received FROM message WHERE NOT is_sent ORDER BY id"):
            self._enqueue(Message(*row))

    def on_message(self, sender: Connection, body: bytes) -> None:
        if not self._unsaved:
            asyncio.get_running_loop().call_soon(self._commit)
        decoded = self._codec.decode(body)
        tree, pid = decoded.tree, decoded.tree["PID"]
        name = {**pid["5"], "1": pid["5"]["1"].upper()}
        changed = {**tree, "MSH": {**tree["MSH"], "5": "LAB"}, "PID": {**pid, "5": name}}
        self._last_id += 1
        message = Message(self._last_id, pid["3"]["1"], self._codec.encode(changed, decoded.memory), body)
        self._unsaved.append((message, sender))

    def on_acknowledgement(self, connection: Connection, body: bytes) -> None:
        if b"\rMSA|AA|" not in body:
            raise SystemExit(f"the receiver refuses a message: {body!r}")
        message = self._in_flight.pop(connection)
        self._sent.append((message.id,))
        self.idle.append(connection)
        if later := self._behind[message.patient]:
            self._ready.append(later.popleft())
        else:
            del self._behind[message.patient]
        self.send_ready()

    def send_ready(self) -> None:
        while self.idle and self._ready:
            connection = self.idle.pop()
            self._in_flight[connection] = message = self._ready.popleft()
            connection.send(message.made)

    def _commit(self) -> None:
        unsaved, sent, self._unsaved, self._sent = self._unsaved, self._sent, [], []
        with self._db:
            self._db.executemany("INSERT INTO message VALUES (?, ?, ?, ?, 0)", [message for message, _ in unsaved])
            self._db.executemany("UPDATE message SET is_sent = 1 WHERE id = ?", sent)
        for message, sender in unsaved:
            sender.send(ACK % message.received.split(b"|", 10)[9])
            self._enqueue(message)
        self.send_ready()

    def _enqueue(self, message: Message) -> None:
        if message.patient in self._behind:
            self._behind[message.patient].append(message)
        else:
            self._behind[message.patient] = deque()
            self._ready.append(message)


async def main() -> None:
    db = sqlite3.connect("bare.db")
    db.executescript(SCHEMA)
    bus, loop, sink = Bus(db), asyncio.get_running_loop(), urlsplit(os.environ["SINK"])
    for _ in range(CONNECTIONS):
        opening = loop.create_connection(lambda: Connection(bus.on_acknowledgement), "127.0.0.1", sink.port or 0)
        bus.idle.append((await opening)[1])
    bus.send_ready()
    server = await loop.create_server(lambda: Connection(bus.on_message), "127.0.0.1", int(os.environ["PORT"]))
    await server.serve_forever()


if __name__ == "__main__":
    uvloop.run(main())
