"""Gives up the request of a timer's tick for a present value when the next tick is due.

A later reply would be the value of another moment, and the route would store it with the time of this tick.
"""

from datetime import datetime
from typing import Final

from msgspec.structs import replace

from esb.config.tick_rules import NEXT_TICK
from esb.engine.routing.step_runner import PlanEnded
from esb.engine.staged.resume import Resumed
from esb.engine.store.records import NewDelivery
from esb.engine.store.staged.step_requests import RequestTurn
from esb.message.delivery_marks import RELEASED_KEY

MIN_LIFETIME_S: Final = 1.0
"""The time that a request has even if the next tick is due sooner, so that a busy bus still sends it."""


def find_lifetime_s(waiting: Resumed) -> float | None:
    """Returns how long the requests of a message's step may wait, if the step reads a present value for a tick.

    The message is the tick, one of its parts, or the tick in a later route.
    It returns None if the step says what happens without a reply, or an operator has sent the message again.
    """
    row = waiting.row
    if waiting.stop not in waiting.planner.route.tick_rule.present_reads or _has_own_limit(waiting):
        return None
    next_tick = row.source.get(NEXT_TICK)
    if not isinstance(next_tick, datetime) or row.made not in ("source", "part", "route") or RELEASED_KEY in row.source:
        return None
    return max(next_tick.timestamp() - row.accepted_at, MIN_LIFETIME_S)


def _has_own_limit(waiting: Resumed) -> bool:
    """Whether the step has a `timeout`, or goes on without the reply when its request expires."""
    step = waiting.step
    lifetimes = [waiting.planner.spec.expires, *(target.expires for target in step.request_targets.values())]
    return step.step.timeout is not None or (step.effect.expects_misses and any(lifetimes))


def limit_request(waiting: Resumed, request: NewDelivery, now: float) -> NewDelivery:
    """Returns a request that is not begun any more once it is too late for its tick. Other requests stay as they are.

    Behind an earlier request the time counts from `now`, so that a slow first reply does not end each tick.
    """
    lifetime_s = find_lifetime_s(waiting)
    if lifetime_s is None:
        return request
    is_first = waiting.stop == min(waiting.planner.route.tick_rule.present_reads)
    deadline = (waiting.row.accepted_at if is_first else now) + lifetime_s
    return replace(request, expires=min(deadline, request.expires or deadline))


def give_up(waiting: Resumed, target: str) -> RequestTurn:
    """Ends a tick whose request has expired. It is not held, because the next tick asks the same."""
    name = waiting.planner.route.names.shown("target", target)
    return RequestTurn(waiting.end(PlanEnded("expired", f"{name} gave no reply in time for this tick")).progress)
