"""The messages between the processes of one bus: actions that apply to all of them, and requests with replies."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Literal

from msgspec import Struct

from esb.message.causes import Cause, received_cause

MAX_BODY_BYTES = 8 << 20
"""Largest content of a request or a reply. RabbitMQ 4 refuses messages over 16 MiB."""
WORK_TIMEOUT_S = 35.0
"""Seconds for the reply of a node that is working on the request."""

MissingState = Literal["silent", "stopped", "refused"]


class Notice(Struct, frozen=True, array_like=True):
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
    """There is no connection, or the broker reads nothing from it. Nothing was sent."""
