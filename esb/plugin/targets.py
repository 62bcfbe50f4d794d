"""The interface of a target, and its response."""

from collections.abc import Mapping, Sequence
from typing import Protocol, runtime_checkable

from msgspec import Struct

from esb.errors import Unavailable
from esb.message.causes import Cause
from esb.message.header_texts import set_texts
from esb.message.message import Delivery


class Reply(Struct, frozen=True, kw_only=True):
    """A reply to the sender with an HTTP status. Sources of other protocols translate the status. `further` names the
    sign by which the body is only one page of a list. `cookies` are the values of Set-Cookie, which are not stored."""

    status: int = 200
    body: bytes = b""
    headers: Mapping[str, str] = {}
    media_type: str = "application/json"
    further: str = ""
    cookies: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        set_texts(self)


class NotAttempted(Unavailable):
    """No target was available. The delivery waits, and this counts as no attempt."""

    cause: Cause = ""


class Occupied(NotAttempted):
    """The target works, but its receiver has not yet taken an earlier message. The delivery waits, and this counts as
    no attempt."""

    code = "D476"
    cause = "occupied"


class Receipt(Struct, frozen=True, kw_only=True):
    """The response of a target: `note`, at most 1 kB, is stored with the delivery; `reply` is for a waiting sender."""

    note: str = ""
    reply: Reply | None = None
    deletion: tuple[int, Sequence[bytes]] | None = None


@runtime_checkable
class Target(Protocol):
    """Sends a delivery. Raises `Unavailable`, `Throttled`, `Unauthorized`, `Rejected` or `MaybeSent` when that fails.
    Any other exception counts as a fault of the plugin."""

    async def deliver(self, delivery: Delivery, /) -> Receipt | None:
        """Sends one delivery. Returning means that the receiver has it."""
        ...


@runtime_checkable
class BatchTarget(Target, Protocol):
    """A target that sends several deliveries at once when its configuration has `batch`."""

    async def deliver_many(self, batch: Sequence[Delivery], /) -> Sequence[Receipt | Exception | None]:
        """Sends a batch, and returns the result or the error of each delivery, in the same order."""
        ...
