"""Waits for the outcomes of each step of a replay, and decides whether the replay goes on."""

import sqlite3
from collections.abc import Mapping, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from esb.admin.control_bus import ControlBus
from esb.admin.held.halted_targets import RejectionPauses
from esb.admin.held.outcome_counts import OutcomeCounts, count_outcomes
from esb.admin.messages.waiting_reasons import last_error_text
from esb.admin.store.released_items import Outcome, Watched, read_named_outcomes, state_of
from esb.engine.store.journeys import read_attempts
from esb.features.replay.defaults import MAX_HELD_IN_A_ROW
from esb.features.replay.records import FailedReplayItem, Phase

POLL_S: Final = 0.1


class StepResult(Struct, frozen=True, kw_only=True):
    """The outcomes of one step. `end` is set if the replay must not go on."""

    counts: OutcomeCounts
    failed: Sequence[FailedReplayItem]
    late: Sequence[FailedReplayItem]
    end: Phase | None


class StepOutcomes:
    """Follows the items of one replay. An item that is held again has a fault of its own, so the others go on. Several
    in a row, a failed attempt or a missing outcome point to the target, and end the replay.
    """

    def __init__(self, control: ControlBus) -> None:
        self._control = control
        self._held_in_a_row = 0
        self.has_failures = False
        self.dropped: list[str] = []
        self.outdated: set[tuple[str, str]] = set()
        """Released messages, each with a target at which the preview has skipped it. Being held there is no failure."""
        self.looking_up: set[str] = set()
        """Released messages whose lookup may miss again. That says nothing about the other items."""
        self.updated: set[str] = set()
        """Deliveries that have only got other content. They keep their place, so the replay does not wait for them."""

    def limit_step(self, size: int) -> int:
        """Returns the size of the next step, which is small while the last items were held again."""
        return min(size, MAX_HELD_IN_A_ROW - self._held_in_a_row) if self._held_in_a_row else size

    async def wait(self, start: Watched, sent: Sequence[str], wait_s: float, pauses: RejectionPauses) -> StepResult:
        """Waits until each item that was sent after `start` has its first outcome, or the time is over."""
        clock = self._control.require_bus().clock
        deadline = clock.now() + wait_s
        found: dict[str, list[Outcome]] = {}
        pending = list(sent)
        while pending:
            is_over = clock.now() > deadline
            read = await self._control.query(read_named_outcomes, start, pending)
            found |= {item: self._without_expected(outcomes) for item, outcomes in read.items()}
            pending = [item for item in pending if _is_pending(found[item])]
            if is_over or not pending:
                break
            await pauses.resume(one.target for item in pending for one in found[item] if one.state == "sending")
            await clock.sleep(POLL_S)
        return await self._judge(sent, found, pending)

    def _without_expected(self, outcomes: Sequence[Outcome]) -> list[Outcome]:
        return [
            replace(outcome, state="waiting") if outcome.id in self.updated and outcome.state != "arrived" else outcome
            for outcome in outcomes
            if (outcome.uid, outcome.target) not in self.outdated or outcome.state == "arrived"
        ]

    async def _judge(
        self, sent: Sequence[str], found: Mapping[str, Sequence[Outcome]], pending: Sequence[str]
    ) -> StepResult:
        for item in sent:
            self._count(item, found[item])
        failures = [one for item in sent for one in found[item] if one.state in ("held", "retried")]
        self.has_failures |= bool(failures)
        late = [_name_pending(found[item]) for item in pending]
        end: Phase | None = "slow" if late else None
        if self._held_in_a_row >= MAX_HELD_IN_A_ROW or any(outcome.state == "retried" for outcome in failures):
            end = "failed"
        failed = await self._control.query(_describe_failures, failures)
        return StepResult(counts=count_outcomes([found[item] for item in sent]), failed=failed, late=late, end=end)

    def _count(self, item: str, outcomes: Sequence[Outcome]) -> None:
        state = state_of(outcomes)
        has_missed = item in self.looking_up and not any(outcome.target for outcome in outcomes)
        if state == "dropped":
            self.dropped.append(item.split()[0])
        elif state == "arrived":
            self._held_in_a_row = 0
        elif state == "held" and not has_missed:
            self._held_in_a_row += 1


def _is_pending(outcomes: Sequence[Outcome]) -> bool:
    states = {outcome.state for outcome in outcomes}
    return "sending" in states and "retried" not in states


def _name_pending(outcomes: Sequence[Outcome]) -> FailedReplayItem:
    """Names what an item waits for: a delivery if it has one, else its message."""
    sending = max((one for one in outcomes if one.state == "sending"), key=lambda one: bool(one.target))
    return FailedReplayItem(sending.id, sending.target)


def _describe_failures(db: sqlite3.Connection, failures: Sequence[Outcome]) -> list[FailedReplayItem]:
    described = []
    for outcome in failures:
        is_retried = outcome.state == "retried"
        attempts = read_attempts(db, outcome.row) if is_retried else ()  # the row of a retry has only the code
        reason = last_error_text(attempts[-1]) if attempts else outcome.reason
        described.append(FailedReplayItem(outcome.id, outcome.target, reason, is_retried))
    return described
