"""Connects a lane to its deliveries, from the local outbox or from the broker."""

from __future__ import annotations

from collections.abc import Callable

from msgspec import Struct

from esb.engine.delivery.lane_context import DeliveryQueue, Outcomes
from esb.engine.routing.reply_correlation import PendingReplies


class LaneSource(Struct, frozen=True, kw_only=True):
    """The queue of a lane, and the parts that receive its outcomes."""

    queue: DeliveryQueue
    outcomes: Outcomes
    pending_replies: PendingReplies
    owns_key: Callable[[str], bool | None]
    """Returns whether this node has the state of an order key; None while that is not known."""
    is_local: bool
    """Whether all deliveries are from this node's store."""
