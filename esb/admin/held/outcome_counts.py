"""Counts how many released or replayed items have arrived, wait, or are held again."""

from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from typing import TypedDict

from esb.admin.api.merge_rules import Identity
from esb.admin.api.name_fields import TargetName
from esb.admin.store.released_items import OPEN_STATES, Outcome, OutcomeState, state_of
from esb.groups import group_by


class Counts(TypedDict):
    """The numbers that have arrived, that wait for their outcome, and that are held again."""

    arrived: int
    waiting: int
    held: int


class TargetCounts(Counts):
    """The outcomes of the deliveries to one target."""

    target: Identity[TargetName]


class OutcomeCounts(Counts):
    """The outcomes of released or replayed items. An item has arrived when all its targets have it."""

    by_target: list[TargetCounts]


def count_outcomes(items: Collection[Sequence[Outcome]]) -> OutcomeCounts:
    """Counts these items, each given by its outcomes."""
    deliveries = {outcome.row: outcome for outcomes in items for outcome in outcomes if outcome.target}
    by_target: list[TargetCounts] = [
        {"target": target, **_count_states(outcome.state for outcome in outcomes)}
        for target, outcomes in sorted(group_by(deliveries.values(), lambda outcome: outcome.target).items())
    ]
    return {**_count_states(map(state_of, items)), "by_target": by_target}


def add_counts(parts: Collection[Counts]) -> Counts:
    return {
        "arrived": sum(part["arrived"] for part in parts),
        "waiting": sum(part["waiting"] for part in parts),
        "held": sum(part["held"] for part in parts),
    }


def _count_states(states: Iterable[OutcomeState]) -> Counts:
    counts = Counter(states)
    waiting = sum(counts[state] for state in OPEN_STATES)
    return {"arrived": counts["arrived"], "waiting": waiting, "held": counts["held"]}
