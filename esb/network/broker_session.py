"""The part of a broker's source that an adapter writes. `consumer.py` runs it."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Sequence
from typing import Generic, TypeVar

from esb.errors import DeliveryError, MessageError
from esb.plugin.sources import Incoming

Item = TypeVar("Item")


class BrokerSession(ABC, Generic[Item]):
    """One connection to a broker. An item is a message in the form of the broker's library.

    A method raises a `DeliveryError` or an `OSError` when the connection has failed; the `Consumer` then opens a new
    session. `fetch` runs in a task of its own, at the same time as the other methods."""

    in_order: bool = False
    """An item is acknowledged only after all items before it, as offsets and MQTT need it."""
    can_refuse: bool = False
    """`refuse` takes the items that the route rejects. Otherwise they are quarantined and acknowledged."""
    expects_items: bool = True
    """With a lag, a session that gets no item is stalled. False while the waiting messages may be for others."""
    counts_returns: bool = False
    """The broker may delete an item that was returned to it too often. The session then takes no item before `start`,
    and is not ended by a fault of the bus."""

    async def start(self) -> None:
        """Lets the broker send items. With `counts_returns` it is called only when the route has room."""
        return

    def returns_of(self, item: Item, /) -> int:
        """How often the broker has counted a return of this item. An item with a return does not wait for room in a
        backlog, and is stored before its session ends."""
        return 0

    def may_have_returned(self, item: Item, times: int, /) -> bool:
        """Whether this can be an item that has returned so often. Override it if `returns_of` may count too few."""
        return self.returns_of(item) >= times

    @property
    def has_unread_bytes(self) -> bool:
        """Whether the connection has ended within an item. The broker counts a return that no `fetch` has seen."""
        return False

    @property
    def has_failed_to_read(self) -> bool:
        """Whether the session itself has ended the connection, at bytes that it could not read."""
        return False

    def take_unfetched(self) -> Sequence[Item]:
        """The session ends: the items that it has received, and that no `fetch` has returned."""
        return ()

    @abstractmethod
    async def fetch(self, limit: int, /) -> Sequence[Item]:
        """Waits for the next items, and returns about `limit` at most. May return none. Is cancelled at a stop."""

    @abstractmethod
    def to_incoming(self, item: Item, /) -> Incoming:
        """The message of an item. Is called again for each attempt to store it."""

    @abstractmethod
    async def acknowledge(self, items: Sequence[Item], /) -> None:
        """Confirms items that are on disk. Calls do not overlap."""

    def size_of(self, item: Item, /) -> int:
        """The bytes of an item. No `fetch` begins while the items that are not stored have 8 MB."""
        return 0

    @property
    def max_batch(self) -> int | None:
        """Lowers the `batch` of the consumer, where the broker's window changes during a session."""
        return None

    async def fetch_unacknowledged(self, limit: int, /) -> Sequence[Item]:
        """The next items that an earlier session has left, where the broker does not send them again by itself. Is
        called before the first `fetch`, until it returns none, and each time after the items before are settled."""
        return ()

    async def pause(self) -> None:
        """The bus is full: no `fetch` begins until `resume`. The session keeps its connection and its leases alive."""
        return

    async def resume(self) -> None:
        """The items that have waited are stored."""
        return

    def report_wait(self, reason: str, /) -> None:
        """The source has waited for room, or for a reply, for over a second; "" when it goes on. A session shows the
        reason in its health, beside its own problems."""
        return

    async def refuse(self, item: Item, error: MessageError, /) -> None:
        """Handles an item that the route will never accept. It is not acknowledged."""
        raise error

    @property
    def lost(self) -> DeliveryError | None:
        """The error that has ended the connection, where the session knows it without a call. No further item is then
        stored, because it could not be acknowledged."""
        return None

    async def rescue(self, waiting: Sequence[Item], store: Callable[[Incoming], Awaitable[bool]], /) -> None:
        """The connection was lost while these items waited for room. Stores those that the broker might not send again:
        `store` waits for room, and returns whether the message was accepted."""
        return
