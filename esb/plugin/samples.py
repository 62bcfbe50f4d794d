"""The sample of a component for `esb plugin check`: a message, and a stand-in for its peer."""

# `.ci/compat` finds the members of these public classes only in annotations that are texts.
from __future__ import annotations  # noqa: TID251

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from pkgutil import resolve_name
from typing import Any, Final, Literal, Protocol, get_args

from msgspec import Struct

Move = Literal["yes", "no", "later", "silence", "close", "late", "other"]
"""The reaction of a target's peer to a message. It accepts it ("yes"), refuses it permanently ("no") or for now
("later"), never answers ("silence"), closes the connection ("close"), accepts it after the target has given up
("late"), or sends the acceptance of another message ("other")."""
ALL_MOVES: Final[tuple[Move, ...]] = get_args(Move)

Verdict = Literal["yes", "no", "later", "none"]
"""The response to a source's peer: its message is accepted, refused permanently or for now, or the connection ended
without an answer."""


class PeerServer(Protocol):
    """The server of a peer, which the check may stop and start again. It keeps its address and its messages."""

    @property
    def address(self) -> str: ...

    async def stop(self) -> None:
        """Stops the server, so that the component cannot reach it."""
        ...

    async def start(self) -> None:
        """Starts the server again at the same address."""
        ...


class Script:
    """The moves of a target's peer, one for each message; after the last one it says "yes"."""

    folder: Path
    moves: deque[Move]
    seen: list[tuple[bytes, Move]]
    overdue: asyncio.Event
    server: PeerServer | None

    def __init__(self, folder: Path, *moves: Move) -> None:
        self.folder = folder
        self.moves = deque(moves)
        self.seen = []
        self.overdue = asyncio.Event()
        self.server = None

    def receive(self, message: bytes) -> Move:
        """Records a message that has arrived whole, and returns the move for it."""
        move = self.moves.popleft() if self.moves else "yes"
        self.seen.append((message, move))
        return move


class SourcePeer(Struct, frozen=True):
    """The peer of a source. `options` lead the source to it; they are set in the example. `send` hands over one
    message and waits for the verdict. For a source that fetches, it returns "yes" when the item is deleted, moved or
    marked.

    `sections` are further keys of the configuration: `{"bus": {"http": "127.0.0.1:8080"}}`. `answers` is a list to
    which `send` appends what the source has answered; it is searched for secrets."""

    options: Mapping[str, Any]
    send: Callable[[bytes], Awaitable[Verdict]]
    sections: Mapping[str, Mapping[str, Any]] = {}
    answers: Sequence[bytes] = ()
    redelivers: bool = False
    """The peer is a broker: it keeps a message until it is acknowledged, also when the source connects again. `send`
    waits for that, and may run several times at once with the same body."""
    server: PeerServer | None = None


class Sample(Struct, frozen=True, kw_only=True):
    """The material with which `esb plugin check` tries a component."""

    body: bytes
    """A message that the component takes. A codec must read it and write it again unchanged."""
    other: bytes = b""
    """A second message with another id."""
    files: Mapping[str, str | bytes] = {}
    """The files that the check writes beside the configuration, by name."""
    options: Mapping[str, Any] = {}
    """Options that override the example's. The options of the peer override these. None removes an option."""
    parts: str | None = None
    """Codecs: a path at which the body can be split."""
    writes: bool = True
    """Codecs: False for a format that is only read."""
    secret: str = "sample-secret-7Qx2"
    """The value of each `secret:NAME`, unless the peer writes the file `secrets/NAME` into the folder."""
    login: str = ""
    """The name of the secret that the peer verifies. The check gives it a wrong value once."""
    verdicts: tuple[Verdict, ...] = ("yes", "no", "later")
    """The answers that the protocol of a source has. Without "later" its only refusal asks for a repeat too; without
    any it acknowledges nothing."""
    keep_alive: bytes | None = None
    """Sources: a body that is no message in this protocol, and is acknowledged without `accept`."""
    media_type: str = ""
    target_peer: Callable[[Script], AbstractAsyncContextManager[Mapping[str, Any]]] | None = None
    """Starts a stand-in on the loopback, and yields the options that lead the target to it, as in the configuration."""
    moves: tuple[Move, ...] = ALL_MOVES
    """The moves that the protocol has."""
    source_peer: Callable[[Path], AbstractAsyncContextManager[SourcePeer]] | None = None
    """Like `target_peer`, for a source. It gets the folder of the configuration."""


def lazy_peer(reference: str) -> Callable[[Any], Any]:
    """The peer `MODULE:FUNCTION`. Its module is imported only when a check starts it."""
    return lambda given: resolve_name(reference)(given)
