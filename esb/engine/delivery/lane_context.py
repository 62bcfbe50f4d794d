"""The dependencies that all lanes of a bus share."""

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, tzinfo
from typing import Any, Protocol

from msgspec import Struct

from esb.clock import Clock
from esb.config.model import Config
from esb.config.policies.retry import RetryPolicy
from esb.config.specs.components import ReplySpec
from esb.engine.delivery.delivery_doubts import DeliveryDoubts
from esb.engine.delivery.hidden_values import HiddenValues
from esb.engine.delivery.hold_back_news import HoldBackPeers
from esb.engine.delivery.target_limits import TargetLimits
from esb.engine.logins.registry import Logins
from esb.engine.peers import Peers
from esb.engine.routing.reply_correlation import PendingReplies, reply_spec_for
from esb.engine.store.records import Settlement, SettlementResult, ShadowAnswer, StoredDelivery
from esb.engine.store.store import Store
from esb.message.caller_rules import LoginOwner
from esb.message.delivery_marks import RESPONSE_ROUTE_KEY, ROWS_KEY
from esb.message.masking import Mask
from esb.plugin.remote_steps import ROUTE_PREFIX
from esb.plugin.targets import Receipt
from esb.plugin.watchdog import Watchdog


class DeliveryCounters(Protocol):
    """Counts deliveries for the metrics. The accounting of the store does not depend on it."""

    def delivered(self, route: str, target: str, seconds: float, waited: float, /) -> None:
        """Counts a success. The attempt took `seconds`, and ended `waited` seconds after the acceptance."""

    def delivered_all(self, route: str, target: str, seconds: float, waited: Sequence[float], /) -> None:
        """Counts a success for each time in `waited`."""

    def failed(self, route: str, target: str, kind: str, is_retried: bool = True, /) -> None:
        """Counts a failed attempt."""

    def ended(self, route: str, target: str, state: str, /) -> None:
        """Counts a dead letter or a parked delivery."""


class Outcomes(Protocol):
    """Stores the outcomes of a lane, and records which deliveries are under way."""

    def settle(self, settlement: Settlement, /) -> asyncio.Future[SettlementResult]:
        """Writes an outcome. The future is done when the outcome is safe."""

    def begin(self, rows: Sequence[StoredDelivery], /) -> Sequence[int]:
        """Records deliveries as under way, and returns a slot for each. Raises StoreError."""

    def end(self, slots: Iterable[int], /) -> None:
        """Frees slots that `begin` has returned. Ignores the slot 0."""


class DeliveryQueue(Protocol):
    """The deliveries of one lane: the due rows of the outbox, or the deliveries from a broker.

    A delivery that was taken must be given back, by `requeue` or `release`.
    """

    async def next(self) -> StoredDelivery:
        """Takes the next delivery, and waits until there is one."""

    def next_ready(self) -> StoredDelivery | None:
        """Takes the next delivery without waiting. Returns None when there is none."""

    def take_ready(self, count: int, /) -> list[StoredDelivery]:
        """Takes up to `count` deliveries without waiting."""

    async def take_followers(self, heads: Sequence[StoredDelivery], count: int, /) -> list[StoredDelivery]:
        """Takes up to `count` deliveries that wait behind these first ones of their order keys, each key in order."""

    async def rest_of_batch(self, delivery: StoredDelivery, /) -> tuple[list[StoredDelivery], bool]:
        """Takes the other members of the row's batch. Also returns whether the batch is complete with them."""

    def arrival(self) -> asyncio.Event:
        """Returns an event that is set when the next delivery is added."""

    def requeue(self, delivery: StoredDelivery, /) -> None:
        """Puts a delivery that was not tried back at the front."""

    def add_local(self, delivery: StoredDelivery, /) -> None:
        """Adds a delivery that comes neither from the store nor from a broker."""

    def remove_local(self, number: int, /) -> object:
        """Removes a delivery of `add_local`, unless a worker has it."""

    def release(self, delivery: StoredDelivery, /) -> None:
        """Frees the slot of a delivery that the lane no longer works on."""

    def release_all(self, rows: Sequence[StoredDelivery], /) -> None:
        """Frees the slots of several deliveries."""

    def reschedule(self) -> None:
        """Notes that a delivery has a new due time."""

    def refresh(self) -> None:
        """Notes that further deliveries are due in the store."""

    async def stop(self) -> None:
        """Stops taking in deliveries, after the lane has drained."""

    async def run(self) -> None:
        """Keeps the queue filled. Runs until cancelled."""

    @property
    def in_memory(self) -> int:
        """The number of deliveries in memory, including those under way."""

    @property
    def idle(self) -> bool:
        """Whether the queue has no work for the lane."""


class LocalOutcomes:
    """Writes outcomes to the store of this node."""

    def __init__(self, store: Store) -> None:
        self.settle = store.settle
        self.settle_all = store.settle_all
        self._journal = store.inflight
        self._slots_of_parts: dict[int, Sequence[int]] = {}
        """The slots of the other rows of each part, by the slot of the part. It may be divided before a crash."""

    def begin(self, rows: Sequence[StoredDelivery]) -> Sequence[int]:
        others = {at: row.numbers[1:] for at, row in enumerate(rows) if ROWS_KEY in row.values}
        if others:
            self._journal.reserve(len(rows) + sum(map(len, others.values())))
        slots = self._journal.enter_deliveries([row.row for row in rows])
        for at, numbers in others.items():
            self._slots_of_parts[slots[at]] = self._journal.enter_deliveries(numbers)
        return slots

    def end(self, slots: Iterable[int]) -> None:
        if self._slots_of_parts:
            slots = [one for slot in slots for one in (slot, *self._slots_of_parts.pop(slot, ()))]
        self._journal.leave_all(slots)


KeepAnswer = Callable[[StoredDelivery, str, Receipt | None, str], ShadowAnswer | None]
"""Returns the answer to keep for a comparison of targets. Takes a delivery, its new state, its receipt, and the reason
of a failure."""


class HealthReport(Protocol):
    """Sets the health of a component."""

    def __call__(self, component: str, state: str, reason: str, code: str = "", /) -> None: ...


class LaneContext(Struct, frozen=True, kw_only=True):
    """The dependencies of a lane."""

    store: Store
    peers: Peers
    hold_backs: HoldBackPeers
    outcomes: Outcomes
    clock: Clock
    counters: DeliveryCounters
    pending_replies: PendingReplies
    has_waiting_caller: Callable[[str], bool]
    """Returns whether a caller waits at this node for the message with this uid."""
    login_owner: Callable[[str, str], LoginOwner]
    """Returns whose login a delivery uses, by the names of its route and its target."""
    logins: Logins
    replies: Mapping[str, ReplySpec]
    """The reply settings of routes whose senders wait."""
    policies: Mapping[str, RetryPolicy]
    """The retry policies of routes that have their own."""
    enqueue: Callable[[Any], None]
    """Passes on deliveries that became due."""
    on_reply: Callable[[StoredDelivery], None]
    """Continues messages that wait for the outcome of a request."""
    mask: Mask
    hidden_values: HiddenValues
    health: HealthReport
    """Reports the state of a component."""
    watchdog: Watchdog
    limits: TargetLimits
    doubts: DeliveryDoubts
    keep_answer: KeepAnswer
    keeps_sent: Callable[[str], bool]
    """Returns whether a route stores the records of its requests."""
    reads_status: Callable[[str], bool]
    """Returns whether a route looks at the status of the responses that it gets."""
    reads_field: Callable[[str, str], bool]
    """Returns whether a route looks at the field of this name."""
    zone: tzinfo = UTC
    """The time zone of opening hours."""

    def is_awaited(self, delivery: StoredDelivery) -> bool:
        """Whether a step, a route or a sender waits for the outcome of this delivery."""
        is_response_used = (
            delivery.is_request or delivery.on_outcome is not None or RESPONSE_ROUTE_KEY in delivery.values
        )
        return is_response_used or reply_spec_for(self.replies, delivery) is not None


def replies_of(config: Config) -> dict[str, ReplySpec]:
    """The reply settings of each route whose senders wait for an outcome. Requests between routes have the key
    `route:NAME`."""
    replies = {}
    for route in config.routes.values():
        if route.call_reply.kind == "from":
            replies[f"{ROUTE_PREFIX}{route.name}"] = route.call_reply
    for route in config.routes.values():
        for source in route.sources:
            if source.reply.kind != "stored":
                replies[route.name] = source.reply
    return replies


def policies_of(config: Config) -> dict[str, RetryPolicy]:
    """The retry policies of routes that have their own."""
    return {route.name: config.retry[route.retry] for route in config.routes.values() if route.retry is not None}


def keeps_sent(config: Config, route: str) -> bool:
    """Whether the deliveries of a route store the records of their requests."""
    return config.routes.get(route, config.defaults).retain.sent != 0.0


class LaneSource(Struct, frozen=True, kw_only=True):
    """The queue from which a lane takes its deliveries, and the objects to which it reports their outcomes."""

    queue: DeliveryQueue
    outcomes: Outcomes
    pending_replies: PendingReplies
    owns_key: Callable[[str], bool | None]
    """Returns whether this node has the state of an order key; None while that is not known."""
    is_local: bool
    """Whether all deliveries are from this node's store."""
