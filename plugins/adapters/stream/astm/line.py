"""The line to an analyser, which a source and a target share, and the target that sends on it."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, nullcontext, suppress
from dataclasses import dataclass
from typing import NamedTuple

from esb_plugins.adapters.stream.astm.frames import Frame, frames_of
from esb_plugins.adapters.stream.astm.link import REPLY_S, FrameRefused, Link
from esb_plugins.adapters.stream.sending import OnNak

from esb import Connection, Context, Delivery, EncodeError, Receipt, Rejected, Unavailable


class Line:
    """The connections to one analyser, which a source and a target share.

    While a source runs, the connections are its own, and a target uses them. Otherwise a target opens one.
    """

    def __init__(self) -> None:
        self.links: list[Link] = []
        self.has_source = False
        self.own_turn = asyncio.Lock()
        self._own: tuple[Link, asyncio.Task[None]] | None = None
        self._connected = asyncio.Event()

    @staticmethod
    async def of(context: Context, name: str) -> Line:
        """Returns the connections to the ASTM analyser of this name, which all components of the bus share."""
        line: Line = await context.shared(("astm", name), lambda: nullcontext(Line()))
        return line

    @asynccontextmanager
    async def for_source(self) -> AsyncIterator[None]:
        """Puts a source in charge of the connections to the analyser, for the duration of the block.

        A target's own connection is closed after its present delivery.
        """
        self.has_source = True
        try:
            async with self.own_turn:
                await self.close_own()
            yield
        finally:
            self.has_source = False

    @contextmanager
    def offering(self, link: Link) -> Iterator[None]:
        """Lets targets send on a connection that the source has to the analyser, for the duration of the block."""
        self.links.append(link)
        self._connected.set()
        try:
            yield
        finally:
            self.links.remove(link)

    async def source_link(self, address: str, seconds: float) -> Link:
        """Returns the source's newest connection to the analyser, for a target to send on.

        Waits up to `seconds` for one. An older connection of the same host may be dead. Raises Unavailable.
        """
        if not self.links:
            self._connected.clear()
            with suppress(TimeoutError):
                await asyncio.wait_for(self._connected.wait(), seconds)
        if not self.links:
            lack = "the analyser is not connected" if self.has_source else 'no source with frame = "astm" runs'
            raise Unavailable(f"{lack} at {address}", code="D411")
        if len({link.connection.peer.rpartition(":")[0] for link in self.links}) > 1:
            raise Unavailable(
                f"several hosts are connected at {address}, so esb cannot tell which is the analyser. "
                "Give each analyser its own port, and limit its hosts with allow"
            )
        return self.links[-1]

    async def own_link(self, peer: Peer, context: Context) -> Link:
        """Returns the target's own connection to the analyser, for use while no source runs, and opens it if needed.

        Hold `own_turn` while it is used. Raises Unavailable.
        """
        if self._own is None or self._own[1].done():
            assert peer.dial is not None
            link = Link(await peer.dial(), _NoReception(context), REPLY_S)
            self._own = link, asyncio.create_task(_run_own(link, peer.idle, context), name=f"line of {context.name}")
            await asyncio.sleep(0)  # a task that is cancelled before it begins would not close its connection
        return self._own[0]

    async def close_own(self) -> None:
        if self._own is not None:
            (link, task), self._own = self._own, None
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)
            await link.connection.aclose()


async def _run_own(link: Link, idle: float, context: Context) -> None:
    context.count_connections(1)
    try:
        await link.run(idle)
    finally:
        context.count_connections(-1)
        link.connection.close()


class _NoReception:
    """Refuses each transmission of an ASTM analyser while no source runs, so that the analyser keeps its messages."""

    def __init__(self, context: Context) -> None:
        self._context = context

    async def begin(self) -> bool:
        self._context.logger("network").warning(
            "%s: the analyser wants to send, but no source runs", self._context.name
        )
        return False

    async def take(self, frame: Frame, /) -> bytes:
        return b""

    def end(self, cause: str, /) -> None:
        pass

    def report(self, problem: str, /) -> None:
        pass


class Peer(NamedTuple):
    """The analyser of a target. Without `dial` it connects to the source; `connect` is the time to wait for that."""

    address: str
    dial: Callable[[], Awaitable[Connection]] | None
    connect: float
    idle: float


@dataclass(eq=False, repr=False)
class AstmTarget:
    """The target for an ASTM analyser.

    Sends each delivery in a session of its own. `size` is the most text in a frame.
    """

    _line: Line
    _peer: Peer
    _size: int
    _on_nak: OnNak
    _context: Context

    async def __aenter__(self) -> AstmTarget:
        return self

    async def __aexit__(self, *error: object) -> None:
        await self._line.close_own()

    async def deliver(self, delivery: Delivery) -> Receipt:
        delivery.exchange.request(self._peer.address)
        delivery.exchange.is_unsent = True

        def mark_sent() -> None:
            delivery.exchange.is_unsent = False

        try:
            await self._send(frames_of(await delivery.body(), self._size), mark_sent)
        except EncodeError as error:
            raise Rejected(f"it cannot be sent: {error}") from error
        except FrameRefused as error:
            raise (Rejected if self._on_nak == "reject" else Unavailable)(str(error)) from error
        return Receipt(note="acknowledged")

    async def _send(self, frames: Sequence[Frame], on_send: Callable[[], None]) -> None:
        async with self._line.own_turn:
            if self._peer.dial is not None and not self._line.has_source:
                return await (await self._line.own_link(self._peer, self._context)).send(frames, on_send)
        link = await self._line.source_link(self._peer.address, min(self._peer.connect, self._context.timeout / 2))
        return await link.send(frames, on_send)
