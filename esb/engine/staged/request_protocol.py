"""The requests of a staged step: one interface for steps that send all requests at once (RemoteStep) and for steps that
send one after the other (SerialStep)."""

import hashlib
from collections.abc import Callable
from typing import Protocol

import msgspec
from msgspec import Struct

from esb.engine.routing.requests import (
    PlannedRequest,
)
from esb.engine.staged.resume import Resumed
from esb.engine.store.records import NewDelivery
from esb.engine.store.staged.step_requests import RequestTurn
from esb.message.delivery_marks import planned_values
from esb.plugin.remote_steps import Answer, Question

ReplySource = Callable[[Question, PlannedRequest], Answer | None]
"""Returns the reply that a request would get; None when that is not known."""
_encode = msgspec.msgpack.Encoder().encode


class UnknownReplies(Struct, frozen=True):
    """The result of a replay that lacks replies. `targets` are those of the requests that were never sent, so that no
    reply is recorded.
    """

    targets: tuple[str, ...]


class StepRequests[State](Protocol):
    """Plans the requests of a step and applies their replies. `State` is the stored state of the requests."""

    def plan_turn(self, waiting: Resumed, state: State, now: float, /) -> RequestTurn | None:
        """Plans the next requests, or continues the message with its replies. Returns None if the message keeps
        waiting. Raises PlanEnded or MessageError when the step fails before its first request.
        """
        ...

    def replay(self, waiting: Resumed, reply_to: ReplySource, /) -> dict[str, Answer] | UnknownReplies | None:
        """Returns the replies that the step would get according to `reply_to`, without sending anything. Returns None
        if the message skips the step. Raises PlanEnded or MessageError.
        """
        ...


def request_fingerprint(request: Question, delivery: NewDelivery) -> bytes:
    """A hash over target, values, body and page of a request. Equal requests have the same one."""
    data = request.message.raw if delivery.body is None else delivery.body.data
    page = (request.page,) if request.page else ()
    return hashlib.sha256(_encode((request.target, planned_values(delivery.values), data, *page))).digest()
