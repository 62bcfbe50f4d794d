"""One STOMP connection: the login, receipts, subscriptions and heart-beats. It never connects again by itself."""

import asyncio
import re
from collections import deque
from collections.abc import Mapping
from contextlib import suppress
from itertools import count
from typing import Final

from esb_plugins.adapters.stomp.frames import Frame, FrameParser, encode

from esb import Connection, DeliveryError, MaybeSent, Rejected, Unauthorized, Unavailable, describe, one_line

MAX_UNREAD_BYTES: Final = 16_000_000
"""Reading pauses at this size of messages that nobody has taken, for a broker that does not know our `prefetch`."""
FRAME_BYTES: Final = 1000
"""The memory that is counted for a message beside its body."""
MISSED_HEARTBEATS: Final = 2
LAST_RECEIPTS_S: Final = 2.0
"""The wait for the receipts of other frames after an ERROR, and for that of DISCONNECT."""
ARTEMIS_HEADER_CHARS: Final = 250_000
"""The headers that fit into the default `journal-buffer-size` of 490 KiB, at two bytes for a character."""
_NOT_SAVED: Final = "AMQ339011"
_HEARTBEAT: Final = re.compile(r" *(\d{1,9}) *, *(\d{1,9}) *")
_RIGHT_MISSING: Final = re.compile(r"not have permission|not authorized to|access_refused", re.I)
_LOGIN_REFUSED: Final = re.compile(
    r"Security Error|password is invalid|SecurityException|not authorized|access.refused", re.I
)
_MESSAGE_REFUSED: Final = re.compile(r"AMQ339031|NumberFormatException|maximum (data|header) length|frame size", re.I)
_QUOTED_MESSAGE: Final = re.compile(r" \w*Message\w*\[.*", re.DOTALL)


def refusal(frame: Frame, url: str) -> DeliveryError:
    """Returns the delivery error for an ERROR frame.

    STOMP has no codes, so an unknown text counts as a temporary failure. The copy of the message that Artemis adds is
    left out, because its headers may be secret.
    """
    text = frame.headers.get("message") or frame.body[:1000].decode("utf-8", "replace")
    text = one_line(_QUOTED_MESSAGE.sub("", text), 300)
    if _RIGHT_MISSING.search(text):
        return Unauthorized(f"{url}: {text}", code="D480").as_missing_right()
    if _LOGIN_REFUSED.search(text):
        return Unauthorized(f"{url}: {text}", code="D480")
    if _MESSAGE_REFUSED.search(text):
        return Rejected(f"{url} refuses the message", code="D942").quoting(text)
    return Unavailable(f"{url} refuses", code="D941").quoting(text)


def _blame_headers(error: DeliveryError, headers: Mapping[str, str]) -> DeliveryError:
    """Returns Rejected if Artemis could not save a message whose headers exceed a record of its journal. It names no
    cause, and each further attempt would end the connection of the other deliveries again."""
    size = sum(len(name) + len(value) for name, value in headers.items())
    if isinstance(error, Unavailable) and _NOT_SAVED in str(error) and size > ARTEMIS_HEADER_CHARS:
        limit = f"Its headers have {size} characters, and by default Artemis takes about {ARTEMIS_HEADER_CHARS}"
        return Rejected(f"{error}. {limit}", code="D942")
    return error


class Client:
    """One STOMP connection to a broker.

    `server` is the broker's name for itself. `ended` is the error that has ended the connection.
    """

    def __init__(self, connection: Connection, url: str, max_body_bytes: int) -> None:
        self.server = ""
        self.ended: DeliveryError | None = None
        self.has_failed_to_read = False
        self._connection = connection
        self._url = url
        self._parser = FrameParser(max_body_bytes)
        self._numbers = count(1)
        self._receipts: dict[str, asyncio.Future[Frame | DeliveryError]] = {}
        self._subscriptions: dict[str, deque[Frame]] = {}
        self._unread_bytes = 0
        self._arrived = asyncio.Event()
        self._may_read = asyncio.Event()
        self._silence_s: float | None = None
        self._tasks: list[asyncio.Task[None]] = []

    async def log_in(self, headers: Mapping[str, str], heartbeat_s: float) -> None:
        """Sends CONNECT, checks the version of the broker, and starts the heart-beats.

        Raises Unauthorized or Unavailable.
        """
        ours = round(heartbeat_s * 1000)
        try:
            frame = encode("CONNECT", {"accept-version": "1.2", "heart-beat": f"{ours},{ours}", **headers})
        except ValueError as error:
            raise Unauthorized(f"{self._url}: STOMP cannot carry this login: {error}", code="D480") from error
        self._tasks.append(asyncio.create_task(self._read()))
        connected = await self._set_up("CONNECT", frame)
        if (version := connected.headers.get("version", "1.0")) != "1.2":
            raise Unavailable(f"{self._url} speaks STOMP {one_line(version)}, and esb needs 1.2", code="D941")
        self.server = connected.headers.get("server", "")
        if theirs := _HEARTBEAT.fullmatch(connected.headers.get("heart-beat", "")):
            sends = int(theirs[1])
            expects = int(theirs[2])
            self._silence_s = MISSED_HEARTBEATS * max(ours, sends) / 1000 if sends else None
            if expects:  # twice as often as agreed: some brokers allow no delay
                self._tasks.append(asyncio.create_task(self._beat(max(ours, expects) / 2000)))

    async def subscribe(self, headers: Mapping[str, str], *, is_temporary: bool = False) -> str:
        """Subscribes, and returns the id of the subscription when the broker has confirmed it.

        Raises Unauthorized or Unavailable. A cancellation ends only a temporary subscription: a durable one would lose
        its messages.
        """
        name = str(next(self._numbers))
        frame = encode("SUBSCRIBE", {"id": name, "receipt": name, **headers})
        self._subscriptions[name] = deque()
        try:
            await self._set_up(name, frame)
        except asyncio.CancelledError:
            if is_temporary:
                self.unsubscribe(name)
            raise
        return name

    async def extend(self, subscription: str, headers: Mapping[str, str]) -> None:
        """Subscribes once more, with a window of its own. The messages arrive as those of `subscription`. Raises
        Unauthorized or Unavailable."""
        name = str(next(self._numbers))
        self._subscriptions[name] = self._subscriptions[subscription]
        await self._set_up(name, encode("SUBSCRIBE", {"id": name, "receipt": name, **headers}))

    @property
    def has_unread_bytes(self) -> bool:
        return self._parser.has_unread_bytes

    def unsubscribe(self, subscription: str) -> None:
        self.take(subscription, len(self._subscriptions[subscription]))
        del self._subscriptions[subscription]
        self._connection.post(encode("UNSUBSCRIBE", {"id": subscription}))

    async def receive(self, subscription: str, limit: int) -> list[Frame]:
        """Waits for the next messages. Raises the error that has ended the connection."""
        while not self._subscriptions[subscription]:
            self.check()
            self._arrived.clear()
            await self._arrived.wait()
        return self.take(subscription, limit)

    def take(self, subscription: str, limit: int) -> list[Frame]:
        """Removes and returns the oldest messages that have arrived."""
        unread = self._subscriptions[subscription]
        frames = [unread.popleft() for _ in range(min(limit, len(unread)))]
        self._unread_bytes -= sum(len(frame.body) + FRAME_BYTES for frame in frames)
        self._may_read.set()
        return frames

    async def acknowledge(self, ids: list[str]) -> None:
        """Sends an ACK frame for each id. Returns when the operating system has the frames."""
        self.check()
        await self._connection.send_raw(b"".join(encode("ACK", {"id": name}) for name in ids))

    async def send(self, headers: Mapping[str, str], body: bytes) -> None:
        """Sends a message, and returns when the broker has sent its receipt. Raises a DeliveryError.

        A cancellation ends the connection: each repeat would wait in memory behind a frame that the broker does not
        read.
        """
        name = str(next(self._numbers))
        try:
            frame = encode("SEND", {"receipt": name, **headers}, body)
        except ValueError as error:
            raise Rejected(str(error), code="D942") from error
        try:
            outcome = await self._call(name, frame)
        except asyncio.CancelledError:
            self.abort("a receipt did not come in time")
            raise
        if isinstance(outcome, DeliveryError):
            raise _blame_headers(outcome, headers)

    def check(self) -> None:
        """Raises the error that has ended the connection, if it has ended."""
        if self.ended is not None:
            raise type(self.ended)(str(self.ended), code=self.ended.code)

    async def close(self) -> None:
        """Closes the connection after the broker has handled all frames, which a plain close could discard."""
        try:
            if self._tasks and self.ended is None and not self._receipts:
                with suppress(TimeoutError):
                    async with asyncio.timeout(LAST_RECEIPTS_S):
                        await self._call("DISCONNECT", encode("DISCONNECT", {"receipt": "DISCONNECT"}))
            elif self.ended is not None and self._receipts:
                await asyncio.wait(self._receipts.values(), timeout=LAST_RECEIPTS_S)
        finally:
            self.abort("the connection was closed")
            for task in self._tasks:
                task.cancel()
            await asyncio.gather(*self._tasks, return_exceptions=True)

    def abort(self, reason: str) -> None:
        """Ends the connection. The outcome of the frames without a receipt is unknown."""
        self._end(Unavailable(f"{self._url}: {reason}", code="D481"))
        self._connection.abort()
        for name in list(self._receipts):
            self._resolve(name, MaybeSent(f"{self.ended}, before the receipt", code="D484"))

    def _end(self, error: DeliveryError) -> None:
        if self.ended is None:  # a refusal of one message is no verdict on the others
            self.ended = Unavailable(str(error), code="D941") if isinstance(error, Rejected) else error
        self._arrived.set()

    async def _set_up(self, name: str, frame: bytes) -> Frame:
        """Sends a CONNECT or SUBSCRIBE frame, and returns the broker's confirmation.

        Such a frame has no effect when the connection ends, so the error of the connection is raised, not MaybeSent.
        """
        outcome = await self._call(name, frame)
        if isinstance(outcome, Frame):
            return outcome
        self.check()
        raise outcome

    async def _call(self, name: str, frame: bytes) -> Frame | DeliveryError:
        """Sends a frame, and returns its receipt, or the error that came in its place."""
        self.check()
        outcome = self._receipts[name] = asyncio.Future[Frame | DeliveryError]()
        self._may_read.set()
        self._connection.post(frame)
        return await outcome

    def _resolve(self, name: str, outcome: Frame | DeliveryError) -> None:
        waiting = self._receipts.pop(name, None)
        if waiting is not None and not waiting.done():
            waiting.set_result(outcome)

    async def _read(self) -> None:
        reason = "the connection was closed"
        try:
            while self.ended is None or self._receipts:
                while self._unread_bytes > MAX_UNREAD_BYTES and not self._receipts:
                    self._may_read.clear()
                    await self._may_read.wait()
                seconds = self._silence_s if self.ended is None else LAST_RECEIPTS_S
                for frame in self._parser.feed(await self._connection.receive_bytes(seconds)):
                    self._handle(frame)
                await asyncio.sleep(0)  # the login sets the time limit of the next read
        except TimeoutError:
            reason = f"no heart-beat for {self._silence_s or 0:g} s"
        except OSError as error:
            reason = describe(error)
        except ValueError as error:
            self.has_failed_to_read = True
            reason = f"the answer is not STOMP: {error}"
        finally:
            self.abort(reason)

    def _handle(self, frame: Frame) -> None:
        match frame.command:
            case "MESSAGE":
                if (unread := self._subscriptions.get(frame.headers.get("subscription", ""))) is not None:
                    unread.append(frame)
                    self._unread_bytes += len(frame.body) + FRAME_BYTES
                    self._arrived.set()
            case "RECEIPT":
                self._resolve(frame.headers.get("receipt-id", ""), frame)
            case "CONNECTED":
                self._resolve("CONNECT", frame)
            case "ERROR":
                self._refuse(frame)
            case _:
                raise ValueError(f"a frame has the command {one_line(frame.command)}")

    def _refuse(self, frame: Frame) -> None:
        """Ends the connection after an ERROR frame, and gives the error to the frame that has caused it.

        An ERROR without `receipt-id` may also be the end of the connection after a message was stored. So it is the
        outcome of a frame only when it names a cause, and only one frame waits.
        """
        error = refusal(frame, self._url)
        self._end(error)
        if "receipt-id" in frame.headers:
            self._resolve(frame.headers["receipt-id"], error)
        elif "CONNECT" in self._receipts or (len(self._receipts) == 1 and not isinstance(error, Unavailable)):
            self._resolve(next(iter(self._receipts)), error)

    async def _beat(self, interval_s: float) -> None:
        while self.ended is None:
            await asyncio.sleep(interval_s)
            self._connection.post(b"\n")
