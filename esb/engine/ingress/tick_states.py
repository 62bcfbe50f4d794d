"""Tells a timer what has become of its last tick, and an export which ID its message gets."""

from collections.abc import Awaitable, Callable
from typing import Literal, Protocol, runtime_checkable

from esb.config.tick_rules import TickRule
from esb.engine.routing.planner import Planner
from esb.engine.store.outbox.engine_queries import is_under_way, message_state
from esb.engine.store.outbox.facts import Stage
from esb.engine.store.staged.passed_work import list_late_successors
from esb.engine.store.store import Store
from esb.message.ids import uid_of_source_id

TickState = Literal["open", "expired", "ended"]
"""A tick is "open" only while the next one would repeat its work."""
ReadTickState = Callable[[str], Awaitable[TickState]]
PlannerOf = Callable[[str], Planner | None]


@runtime_checkable
class TickSource(Protocol):
    """A source that makes the same message again and again, and waits while the last one is open."""

    def follow_ticks(self, read_state: ReadTickState, /) -> None:
        """Gives the source a function with which it reads the state of a tick by its source message ID.

        That function may raise StoreError.
        """
        ...


@runtime_checkable
class AwaitingSource(Protocol):
    """A source that must know the ID of a message before its commit, to ask for its outcome after a crash."""

    def name_messages(self, uid_of: Callable[[str], str], /) -> None:
        """Gives the source the function that returns the message ID for a source message ID."""
        ...


async def read_tick_state(store: Store, planner_of: PlannerOf, route: str, source_id: str) -> TickState:
    """Returns the state of the tick with this source message ID in a route, when the next tick is due.

    A tick in the store of another worker or node counts as ended, so that no run is left out on a guess.
    """
    uid = uid_of_source_id(route, source_id)
    status = await store.read(message_state, uid)
    if status is None:
        return "ended"
    rule = _rule_of(planner_of(route))
    if status.state == "expired" and rule != TickRule():
        return "expired"
    if status.state == "open" and _is_same_at(rule, status.stage) and await store.read(is_under_way, uid):
        return "open"
    # The timer does not wait for the parts of a tick: one device that is off must not delay the readings of the others.
    for later_route, stage, state in await store.read(list_late_successors, uid):
        if _has_missed_read(_rule_of(planner_of(later_route)), Stage.parse(stage), state):
            return "expired"
    return "ended"


def _rule_of(planner: Planner | None) -> TickRule:
    return TickRule() if planner is None else planner.route.tick_rule


def _is_same_at(rule: TickRule, stored_stage: str) -> bool:
    stage = Stage.parse(stored_stage)
    return stage.kind in ("", "remote") and rule.is_same_at(int(stage.detail) if stage.kind == "remote" else None)


def _has_missed_read(rule: TickRule, stage: Stage, state: str) -> bool:
    """Whether a message that was made of a tick has got no present value in time."""
    if state == "expired":
        return bool(rule.present_reads)
    return stage.kind == "remote" and int(stage.detail) in rule.present_reads
