"""The part of a broker's source that an adapter writes. `consumer.py` runs it."""

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Sequence

from esb.errors import DeliveryError, MessageError
from esb.plugin.sources import Incoming


class BrokerSession[Item](ABC):
    """One connection to a broker. An item is a message in the form of the broker's library.

    A method raises a `DeliveryError` or an `OSError` when the connection has failed; the `Consumer` then opens a new
    session. `fetch` runs in a task of its own, at the same time as the other methods."""

    in_order: bool = False
    """An item is acknowledged only after all items before it, as offsets and MQTT need it."""
    can_refuse: bool = False
    """`refuse` takes the items that the route rejects. Otherwise they are quarantined and acknowledged."""
    can_unsubscribe: bool = False
    """A stop may `unsubscribe`, and store all received items, so that the broker marks none of them as returned."""
    expects_items: bool = True
    """With a lag, a session that gets no item is stalled. False while the waiting messages may be for others."""
    counts_returns: bool = False
    """The broker may delete an item that was returned to it too often. The session then takes no item before `start`,
    and is not ended by a fault of the bus."""

    async def start(self) -> None:
        """Lets the broker send items. With `counts_returns` it is called only when the route has room."""
        return

    def returns_of(self, item: Item, /) -> int:
        """Returns how often the broker has taken this item back unacknowledged, by the broker's own count.

        An item with a return does not wait for room in a backlog, and is stored before its session ends.
        """
        return 0

    def may_have_returned(self, item: Item, times: int, /) -> bool:
        """Whether the item may have gone back to the broker at least `times` times.

        Override it if `returns_of` may count too few.
        """
        return self.returns_of(item) >= times

    @property
    def has_unread_bytes(self) -> bool:
        """Whether the connection has ended within an item. The broker counts a return that no `fetch` has seen."""
        return False

    @property
    def has_failed_to_read(self) -> bool:
        """Whether the session itself has ended the connection, at bytes that it could not read."""
        return False

    async def unsubscribe(self) -> None:
        """Lets the broker send no further items, and returns when those on their way have arrived. Raises nothing.

        It is called at the end of a started session that `can_unsubscribe`, unless all its messages have had ids.
        """
        return

    def take_unfetched(self) -> Sequence[Item]:
        """Hands over, when the session ends, the items that it has received and that no `fetch` has returned."""
        return ()

    @abstractmethod
    async def fetch(self, limit: int, /) -> Sequence[Item]:
        """Waits for the next items, and returns about `limit` at most. May return none. Is cancelled at a stop."""

    @abstractmethod
    def to_incoming(self, item: Item, /) -> Incoming:
        """Converts an item to the message for the bus. It is called again for each attempt to store the item."""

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
        """Fetches the next items that an earlier session has left unacknowledged, if the broker does not resend them.

        It is called before the first `fetch`, until it returns none, and each time after the items before are settled.
        """
        return ()

    async def pause(self) -> None:
        """Tells the session of backpressure: the bus is full, and no `fetch` begins until `resume`.

        The session keeps its connection and its leases alive.
        """
        return

    async def resume(self) -> None:
        """Tells the session that the waiting items are stored, and that fetching goes on."""
        return

    def report_wait(self, reason: str, /) -> None:
        """Tells the session why the source has waited for over a second, for room or for a reply, or "" when it goes
        on.

        A session shows the reason in its health, beside its own problems.
        """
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
        """Stores those items that the broker might not send again, after the connection was lost while they waited for
        room.

        `store` waits for room, and returns whether the message was accepted.
        """
        return
