"""Stand-ins for the other side of the mail adapters, for `esb plugin check`."""

import asyncio
import itertools
import quopri
import socket
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from email.mime.application import MIMEApplication
from email.policy import SMTP
from pathlib import Path
from typing import Any, Final

from esb_plugins.adapters.peer_moves import next_move

from esb import Connection, Frames, Script, SourcePeer, Unavailable, Verdict, connect, serve_streams

LOOPBACK: Final = "127.0.0.1"
_LINES: Final = Frames(end=b"\r\n")
_ANSWERS: Final = frozendict({"yes": b"250 OK", "no": b"554 Refused", "later": b"451 Later"})
_VERDICTS: Final[Mapping[bytes, Verdict]] = {b"2": "yes", b"4": "later", b"5": "no"}


@asynccontextmanager
async def smtp_server(script: Script) -> AsyncIterator[Mapping[str, Any]]:
    """Runs a mock SMTP server that answers as the script says, and yields the options of a target that sends to it.

    The script gets each mail with its text decoded.
    """

    async def play(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"220 stand-in\r\n")
        while (command := await reader.readuntil()) != b"QUIT\r\n":
            if command != b"DATA\r\n":
                writer.write(b"250 OK\r\n")
                continue
            writer.write(b"354 Go on\r\n")
            move = await next_move(script, quopri.decodestring((await reader.readuntil(b"\r\n.\r\n"))[:-3]))
            if move == "close":
                return
            if move in _ANSWERS:
                writer.write(_ANSWERS[move] + b"\r\n")
        writer.write(b"221 Bye\r\n")

    async with serve_streams(play) as address:
        yield {"smtp": f"smtp://{address}"}


def _mail_with(body: bytes, number: int) -> bytes:
    mail = MIMEApplication(body, name="sample.csv")
    mail["Message-ID"] = f"<{number}@example.org>"
    return mail.as_bytes(policy=SMTP)


@asynccontextmanager
async def smtp_client(folder: Path) -> AsyncIterator[SourcePeer]:
    """Yields a test client that sends each message to the source as the attachment of a mail."""
    with socket.create_server((LOOPBACK, 0)) as probe:
        address = f"{LOOPBACK}:{probe.getsockname()[1]}"
    numbers = itertools.count()

    async def send(body: bytes) -> Verdict:
        connection = await _connect_when_open(address)
        try:
            await connection.receive()
            for line in (b"HELO x", b"MAIL FROM:<shop@example.org>", b"RCPT TO:<orders@example.org>", b"DATA"):
                await connection.request(line)
            await connection.send_raw(_mail_with(body, next(numbers)))
            return _VERDICTS[(await connection.request(b"."))[:1]]
        except OSError:
            return "none"
        finally:
            connection.abort()

    yield SourcePeer({"smtp": address}, send)


async def _connect_when_open(address: str) -> Connection:
    for _ in range(200):
        with suppress(Unavailable):
            return await connect(address, _LINES)
        await asyncio.sleep(0.025)
    return await connect(address, _LINES)


class _Folder:
    """A mock IMAP folder with the subset of the protocol that the source uses to fetch and delete mails."""

    def __init__(self) -> None:
        self.mails: dict[int, tuple[bytes, asyncio.Event]] = {}
        self._uids = itertools.count(1)

    async def send(self, body: bytes) -> Verdict:
        uid = next(self._uids)
        deleted = asyncio.Event()
        self.mails[uid] = _mail_with(body, uid), deleted
        await deleted.wait()
        return "yes"

    async def play(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"* OK stand-in\r\n")
        while True:
            tag, *words = (await reader.readuntil()).split()
            writer.write(b"".join(b"* %s\r\n" % line for line in self._answer(words)) + tag + b" OK done\r\n")

    def _answer(self, words: list[bytes]) -> list[bytes]:
        match words:
            case [b"CAPABILITY"]:
                return [b"CAPABILITY IMAP4rev1"]
            case [b"SELECT", _]:
                return [b"%d EXISTS" % len(self.mails), b"OK [UIDVALIDITY 1] valid"]
            case [b"UID", b"SEARCH", *_]:
                return [b"SEARCH" + b"".join(b" %d" % uid for uid in self.mails)]
            case [b"UID", b"FETCH", uids, _, item]:
                return [self._fetched(int(uid), item) for uid in uids.split(b",")]
            case [b"UID", b"STORE", uids, *_]:
                for uid in uids.split(b","):
                    self.mails.pop(int(uid))[1].set()
        return []

    def _fetched(self, uid: int, item: bytes) -> bytes:
        mail = self.mails[uid][0]
        value = b"RFC822.SIZE %d" % len(mail) if b"SIZE" in item else b"BODY[]<0> {%d}\r\n%s" % (len(mail), mail)
        return b"%d FETCH (UID %d %s)" % (uid, uid, value)


@asynccontextmanager
async def imap_server(folder: Path) -> AsyncIterator[SourcePeer]:
    """Runs a mock IMAP server, and yields a test peer that puts each message into its folder as a mail."""
    inbox = _Folder()
    async with serve_streams(inbox.play) as address:
        yield SourcePeer({"imap": f"imap://{address}", "after": "delete", "every": "50ms"}, inbox.send)
