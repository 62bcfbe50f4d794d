"""The interface between the cluster and its broker: frames with confirms and acknowledgements, locks, control
messages."""

from collections.abc import Awaitable, Callable, Collection
from typing import Protocol

from msgspec import Struct


class FrameRejected(Exception):
    """The broker refused a frame because its queue is missing or full. Its deliveries are sent again."""


class Unconfirmed(Exception):
    """The broker may or may not have the frame: no confirm came in time, or the connection was lost."""


class SizeRefused(Unconfirmed):
    """The broker has closed the channel at a frame above its `max_message_size`, which may be another frame."""


class MarkUnavailable(Exception):
    """A record at the broker, such as a store's version, cannot be read: the broker is away, or refuses the queue."""


class ReceivedFrame(Struct, frozen=True):
    """One frame as it was received. `channel` is the generation of the channel that `tag` belongs to: on another one
    the tag is not valid."""

    queue: str
    body: bytes
    tag: int
    channel: int
    redelivered: bool


class ControlMessage(Struct, frozen=True):
    """A message of another node, or of this one: its kind, the address for a reply, and the id that relates replies to
    a request (`about`)."""

    kind: str
    body: bytes
    reply_to: str
    about: str


FrameHandler = Callable[[ReceivedFrame], Awaitable[None]]


class Locks(Protocol):
    """Locks that one node of a group holds at a time."""

    def request(self, name: str) -> None:
        """Tries to get the lock from now on, on every new connection too."""
        ...

    def holds(self, name: str) -> bool:
        """Whether this node holds the lock. No other node does then."""
        ...

    async def release(self, name: str) -> None:
        """Gives the lock up, so that another node can get it."""
        ...


class Broker(Protocol):
    """A transport for frames. Deliveries that it loses are not lost: the outbox keeps every row until its receipt has
    arrived."""

    @property
    def connected(self) -> bool: ...

    @property
    def exclusive_locks(self) -> Locks: ...

    async def wait_until_ready(self) -> None:
        """Returns when frames can be published."""
        ...

    async def is_away(self) -> bool:
        """Whether the broker is unreachable or accepts nothing. False during the first attempt to connect, and while
        another process has this node's name."""
        ...

    async def wait_until_unique(self) -> None:
        """Returns when no other process runs this node's store, or when the broker does not reply. Blocks as long as
        another process does."""
        ...

    async def publish(self, queue: str, body: bytes, media_type: str) -> None:
        """Returns when the broker has confirmed the frame. Raises Rejected, Unconfirmed, Disconnected."""
        ...

    def is_empty(self, queue: str) -> bool:
        """Whether the queue had a consumer at its last check, and no frame that waited for one."""
        ...

    def consume(self, queue: str, handler: FrameHandler, *, prefetch: int) -> None:
        """Passes frames of the queue to `handler` from now on, on every new connection too."""
        ...

    async def stop(self, queue: str) -> None:
        """Stops receiving frames of this queue. Frames already received can still be acknowledged."""
        ...

    async def cancel(self, queue: str) -> None:
        """Stops receiving frames of this queue. Frames that are not acknowledged return to it."""
        ...

    async def acknowledge(self, frame: ReceivedFrame) -> None:
        """Removes the frame from its queue. Has no effect when its channel is gone: the broker sends the frame
        again."""
        ...

    async def discard(self, frame: ReceivedFrame) -> None:
        """Moves the frame to the queue of dead frames."""
        ...


class MarkBroker(Protocol):
    """Keeps single records at the broker: the mark of each node's store, and the position of each source."""

    @property
    def has_node_lock(self) -> bool:
        """Whether this process holds the lock on its node's name."""
        ...

    async def wait_until_ready(self) -> None:
        """Returns when frames can be published."""
        ...

    async def read_mark(self, node: str) -> bytes | None:
        """Reads the version record (mark) of a node's store, or the position of a source.

        Returns None when the broker has none. Raises MarkUnavailable.
        """
        ...

    async def publish_mark(self, body: bytes) -> None:
        """Replaces the version record (mark) of this node's store. Raises Rejected, Unconfirmed, Disconnected."""
        ...

    async def publish_position(self, source: str, body: bytes) -> None:
        """Replaces the position of a source. Raises Rejected, Unconfirmed, Disconnected, MarkUnavailable."""
        ...


class ControlChannel(Protocol):
    """Control messages between the nodes of a group. They are not stored: a node that is away does not receive them.
    `on_message` receives each message, `on_connected` is called after each connection, `on_closing` before the last one
    ends."""

    on_message: Callable[[ControlMessage], Awaitable[None]]
    on_connected: Callable[[], Awaitable[None]]
    on_closing: Callable[[], Awaitable[None]]

    @property
    def connected(self) -> bool: ...

    def reconnect(self) -> None:
        """Closes the connection and opens a new one."""
        ...

    async def broadcast(self, kind: str, body: bytes, *, seconds: float, about: str = "") -> None:
        """Sends a message to all nodes, this one included; it expires after `seconds`. Raises Disconnected."""
        ...

    async def reply(self, to: ControlMessage, kind: str, body: bytes, *, seconds: float) -> None:
        """Sends a message to the sender of `to`. Raises Disconnected."""
        ...

    async def run(self) -> None:
        """Keeps the channel connected until cancelled."""
        ...


LostQueuesHandler = Callable[[Collection[str]], Awaitable[None]]
"""Called with queues that were missing and had to be declared again: their content is lost."""
