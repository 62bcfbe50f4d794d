"""The messages between the processes of one bus: actions that apply to all of them, and requests with replies."""

import asyncio
import os
import socket
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from typing import Literal, Protocol

from msgspec import Struct

from esb.message.causes import Cause, received_cause

MAX_BODY_BYTES = 8 << 20
"""Largest content of a request or a reply. RabbitMQ 4 refuses messages over 16 MiB."""
WORK_TIMEOUT_S = 35.0
"""Seconds for the reply of a node that is working on the request."""

MissingState = Literal["silent", "stopped", "refused"]
RequestHandler = Callable[[str, str, bytes], Awaitable[tuple[int, bytes]]]
"""Takes the method, path and parameters of another member's request, and returns the status and JSON."""


CONNECTION_PREFIX = "connection."
"""Begins the name in a notice about a connection."""


class GroupNotice(Struct, frozen=True, array_like=True):
    """An action at one node that applies to the whole group: a "target" or a "route" is paused (`on`) or resumed, a
    "node" is removed from the group. The newer of two notices on the same object applies; the bus itself (`automatic`)
    never reverses an operator's action. Times are seconds since the epoch."""

    scope: str
    name: str
    at: float
    on: bool
    reason: str = ""
    until: float | None = None
    by: str = ""
    stated_cause: str | None = None

    @property
    def cause(self) -> Cause:
        """The cause of a pause. An older node states none, also when it passes on the notice of a newer one."""
        return received_cause(self.stated_cause, "pause", self.by, self.reason)

    @property
    def automatic(self) -> bool:
        """Whether the bus itself took this action, and not an operator."""
        return self.by == "bus"


class MissingNode(Struct, frozen=True):
    """A node without a reply: it is silent, was stopped, or refused (`reason`)."""

    name: str
    state: MissingState
    since: float | None = None
    reason: str = ""


class NodeReplies(Struct, frozen=True):
    """The replies of the other nodes by name, as status and JSON, and the nodes without one. `away` means that the
    broker is not connected, so that no node was asked."""

    replies: Mapping[str, tuple[int, bytes]]
    missing: Sequence[MissingNode] = ()
    away: bool = False


class Disconnected(Exception):
    """Nothing was sent to the other nodes, because the broker is not connected or reads nothing from the connection."""


class PauseStore(Protocol):
    """Saves pauses for the next start. In a group it also sends them to the other members."""

    def set_pause(
        self, scope: str, name: str, *, reason: str, until: float | None = None, by: str = "", cause: Cause = ""
    ) -> object: ...

    def clear_pause(self, scope: str, name: str, *, by: str = "") -> object: ...


class Peers(PauseStore, Protocol):
    """The interface to the other workers or nodes of the bus, which exist if `is_clustered`.

    Each pause that is saved through it is sent to them.
    """

    is_clustered: bool
    local_id: str
    local_name: str
    handle_request: RequestHandler
    message_handlers: dict[str, Callable[[bytes], Awaitable[None]]]
    """Receive the broadcasts of one kind each."""
    notice_handlers: dict[str, Callable[[GroupNotice], None]]
    """Receive the notices of one scope each."""

    @property
    def other_ids(self) -> Collection[str]:
        """The ids of the other members, also of absent ones."""

    def name_of(self, node: str) -> str:
        """The display name of the member with this id."""

    def active_notice(self, scope: str, name: str) -> GroupNotice | None:
        """The notice that is in force for an object, or None."""

    def is_resumed(self, scope: str, name: str) -> bool:
        """Whether an operator has resumed this route, target or other object in the cluster, even one that this process
        does not run yet.
        """

    async def load(self, *, only_workers: bool = False) -> None:
        """Loads the saved list of the workers and nodes that the cluster had in the last run. With `only_workers`,
        those of other machines are forgotten.
        """

    async def run(self) -> None:
        """Keeps in touch with the others until cancelled."""

    async def broadcast(self, kind: str, body: bytes) -> None:
        """Sends a message to the members that are present. Raises Disconnected."""

    def announce(self, scope: str, name: str, reason: str, by: str, *, on: bool = True) -> None:
        """Broadcasts an action that applies to the whole cluster, such as a pause, to the other workers and nodes.
        Absent ones receive it when they are back.
        """

    async def request(self, method: str, path: str, content: bytes, *, include_workers: bool = True) -> NodeReplies:
        """Sends a request to the admin API of every other node, and collects the replies for a few seconds."""


class BackgroundBroadcasts:
    """Broadcasts messages of one kind without waiting. A message is lost while the broker is not connected."""

    def __init__(self, kind: str) -> None:
        self._kind = kind
        self._sending: set[asyncio.Task[None]] = set()

    def send(self, group: Peers, body: bytes) -> None:
        """Starts to send a message to the other members of the group, if it has any."""
        if group.other_ids:
            task = asyncio.create_task(self._broadcast(group, body))
            self._sending.add(task)
            task.add_done_callback(self._sending.discard)

    async def _broadcast(self, group: Peers, body: bytes) -> None:
        with suppress(Disconnected):
            await group.broadcast(self._kind, body)


async def refuse_request(method: str, path: str, content: bytes) -> tuple[int, bytes]:
    """The reply of a member whose admin API does not run."""
    return 503, b'{"title":"it has no control bus","status":503,"code":"C503"}'


def read_node_name() -> str:
    """The name of this node: ESB_NODE, or the host name."""
    return os.environ.get("ESB_NODE") or socket.gethostname()
