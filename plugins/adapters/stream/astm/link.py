"""The protocol of E1381 on one connection, on the side of the computer: it receives and sends in turns."""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final, NamedTuple, Protocol

from esb_plugins.adapters.stream.astm.frames import ACK, ENQ, EOT, NAK, Frame, Scanner, Token

from esb import Connection, DeliveryError, MaybeSent, Unavailable, describe

REPLY_S = 15.0
"""The time in which ENQ and each frame must be answered."""
BUSY_S = 10.0
"""The wait for the next ENQ after a NAK, or after a failure."""
CONTENTION_S = 20.0
"""The wait for the analyser's next ENQ, when both sides have begun at once."""
INTERRUPT_S = 15.0
"""The wait for the next ENQ when the analyser has asked for the line."""
PAUSE_S: Final = 0.2
"""The pause after which a frame needs no CR LF."""
MAX_ATTEMPTS: Final = 6
MAX_REFUSED: Final = 2
"""The different frames with a wrong number after which a session can still go on."""


class FrameRefused(Unavailable):
    """The analyser has answered each attempt of a frame with NAK."""


class Reception(Protocol):
    """The receiver of the sessions and frames that the analyser sends on one connection."""

    async def begin(self) -> bool:
        """Whether the analyser may begin a transmission (an ASTM session) now."""
        ...

    async def take(self, frame: Frame, /) -> bytes:
        """Stores a new frame, and returns the reply: ACK when it is stored, NAK, or b"" to end the session without
        one.
        """
        ...

    def end(self, cause: str, /) -> None:
        """Ends the session. `cause` is "" after a regular EOT."""
        ...

    def report(self, problem: str, /) -> None: ...


class _Outgoing(NamedTuple):
    """A message that waits to be sent, with the future for its outcome."""

    frames: Sequence[Frame]
    on_send: Callable[[], None]
    done: asyncio.Future[None]


class Link:
    """Runs the E1381 protocol on one connection: receives the analyser's sessions, and sends messages in between.

    Only `run` reads and writes the connection. `patience` is the time for which a session may get no byte.
    """

    def __init__(self, connection: Connection, reception: Reception, patience: float) -> None:
        self.connection = connection
        self._reception = reception
        self._patience = patience
        self._scanner = Scanner()
        self._outbox: deque[_Outgoing] = deque()
        self._not_before = 0.0
        self._alarm: asyncio.Timeout | None = None
        self._has_ended = self._is_transferring = False
        self._loop = asyncio.get_running_loop()

    async def send(self, frames: Sequence[Frame], on_send: Callable[[], None] = lambda: None) -> None:
        """Sends the frames of a message, and returns when the analyser has acknowledged all of them.

        `on_send` is called before the first frame. Raises Unavailable or MaybeSent. When it is cancelled, the session
        ends before its next frame.
        """
        if self._has_ended:
            raise Unavailable(f"the connection to {self.connection.peer} has ended; nothing was sent")
        outgoing = _Outgoing(frames, on_send, self._loop.create_future())
        self._outbox.append(outgoing)
        if self._alarm is not None and not self._alarm.expired():
            self._alarm.reschedule(self._not_before)
        await outgoing.done

    async def run(self, idle: float | None) -> None:
        """Receives and sends until the connection has ended, or was not used for `idle` seconds."""
        cause = "the connection was closed"
        try:
            while True:
                token = await self._wait_in_neutral(idle)
                if token is None and not self._outbox:
                    break
                if token is None:
                    await self._send_first()
                elif token == ENQ:
                    await self._receive_sessions()
                elif token not in (EOT, ACK, NAK):
                    self._reception.report("sends without ENQ. Check its protocol and the settings of the line")
        except OSError as error:
            cause = describe(error)
        finally:
            self._has_ended = True
            while self._outbox:
                lost = MaybeSent(f"{self.connection.peer} gave no answer: {cause}", code="D453")
                unsent = Unavailable(f"{self.connection.peer}: {cause}; nothing was sent")
                self._finish(lost if self._is_transferring else unsent)

    async def _wait_in_neutral(self, idle: float | None) -> Token | None:
        """Waits between two ASTM sessions for the analyser's next frame or control byte, and returns it.

        Returns None when it is our turn to send, or after `idle` seconds.
        """
        until = self._not_before if self._outbox else None if idle is None else self._loop.time() + idle
        if (token := await self._next(0)) is not None:
            return token
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout_at(until) as self._alarm:
                    return await self._next(None)
        finally:
            self._alarm = None
        return await self._next(0)

    async def _next(self, seconds: float | None) -> Token | None:
        """The next token; None when no byte comes for that long."""
        is_quiet = False
        while (token := self._scanner.next(is_quiet=is_quiet)) is None:
            times_pause = self._scanner.is_begun and not is_quiet and seconds != 0
            try:
                self._scanner.feed(await self.connection.receive_bytes(PAUSE_S if times_pause else seconds))
                is_quiet = False
            except TimeoutError:
                if not times_pause:
                    return None
                is_quiet = True
        return token

    # Receiving

    async def _receive_sessions(self) -> None:
        token: Token | None = ENQ
        while token == ENQ:
            if not await self._reception.begin():
                await self.connection.send_raw(NAK)
                return
            await self.connection.send_raw(ACK)
            try:
                token = await self._receive_frames()
            except OSError as error:
                self._reception.end(describe(error))
                raise
        self._not_before = 0.0

    async def _receive_frames(self) -> Token | None:
        """Receives one session. Returns the token that has ended it."""
        last = Frame(fault="none")
        fault = ""
        refused: set[bytes] = set()
        while (token := await self._next(self._patience)) not in (None, EOT, ENQ):
            if isinstance(token, Frame):
                fault = token.fault or _sequence_fault(token, last)
                if len(refused) > MAX_REFUSED:  # the numbers would fit again after 8 frames, and hide the gap
                    fault = "frames went on after NAK"
                elif fault and not token.fault:
                    refused.add(token.text)
                reply = NAK if fault else ACK if token == last else await self._reception.take(token)
                if not reply:
                    self._reception.end("a frame could not be stored in time")
                    return None
                if reply == ACK:
                    last = token
                    refused = set()
                fault = fault or ("" if reply == ACK else "a frame was refused")
                await self.connection.send_raw(reply)
        if token is None:
            self._scanner.clear()
        if fault:
            self._reception.report(f"gave up after NAK: {fault}")
        silence = f"no byte came for {self._patience:g}s"
        self._reception.end(fault or (silence if token is None else "" if token == EOT else "ENQ came"))
        return token

    # Sending

    async def _send_first(self) -> None:
        outgoing = self._outbox[0]
        if outgoing.done.done():
            self._finish(None)
            return
        try:
            if await self._establish():
                await self._transfer(outgoing)
                self._finish(None)
                await self.connection.send_raw(EOT)
        except DeliveryError as error:
            self._not_before = self._loop.time() + BUSY_S
            self._finish(error)
            if not isinstance(error, _Busy):
                await self.connection.send_raw(EOT)

    async def _establish(self) -> bool:
        """Sends ENQ to begin an ASTM session. Returns False if the analyser sends ENQ too, since it has priority."""
        self._scanner.clear()
        await self.connection.send_raw(ENQ)
        reply: Token | None = None
        with suppress(TimeoutError):
            async with asyncio.timeout(REPLY_S):
                while reply not in (ACK, NAK, ENQ):
                    reply = await self._next(None)
        if reply == ENQ:
            self._not_before = self._loop.time() + CONTENTION_S
        elif reply == NAK:
            raise _Busy(f"{self.connection.peer} is busy: it answered ENQ with NAK; nothing was sent")
        elif reply != ACK:
            raise Unavailable(f"{self.connection.peer} did not answer ENQ in {REPLY_S:g}s; nothing was sent")
        return reply == ACK

    async def _transfer(self, outgoing: _Outgoing) -> None:
        for at, frame in enumerate(outgoing.frames, 1):
            if outgoing.done.done():
                raise MaybeSent("the delivery was cancelled")
            if at == 1:
                self._is_transferring = True
                outgoing.on_send()
            await self._send_frame(frame, f"frame {at} of {len(outgoing.frames)}")

    async def _send_frame(self, frame: Frame, name: str) -> None:
        for _ in range(MAX_ATTEMPTS):
            while await self._next(0) is not None:  # a second reply must not count for this frame
                pass
            await self.connection.send_raw(bytes(frame))
            reply = await self._next(REPLY_S)
            if reply is None:
                raise MaybeSent(f"{self.connection.peer} did not answer {name} in {REPLY_S:g}s", code="D451")
            if reply == EOT:  # an acknowledgement that asks for the line; the message may be finished first
                self._not_before = self._loop.time() + INTERRUPT_S
            if reply in (ACK, EOT):
                return
        raise FrameRefused(f"{self.connection.peer} refused {name} {MAX_ATTEMPTS} times")

    def _finish(self, error: DeliveryError | None) -> None:
        done = self._outbox.popleft().done
        self._is_transferring = False
        if not done.done():
            done.set_result(None) if error is None else done.set_exception(error)


class _Busy(Unavailable):
    """The analyser cannot receive now. No session has begun."""


def _sequence_fault(frame: Frame, last: Frame) -> str:
    """Why a frame cannot follow the last one; "" for the next frame and for a repeat. Some analysers begin each message
    of a session with 1."""
    expected = (last.number + 1) % 8
    if frame.number == expected or frame == last or (frame.number == 1 and last.is_last and frame.text[:2] == b"H|"):
        return ""
    return f"a frame has the number {frame.number}, not {expected}"
