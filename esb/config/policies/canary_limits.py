"""Decides when a canary trial is undone and when it has enough evidence to be promoted. Pure."""

import re
from collections.abc import Iterable, Sequence
from typing import Final, Literal

from msgspec import Struct

from esb.plugin.option_types import Percent

Measure = Literal["errors", "parked", "output differs", "p95"]

MIN_MESSAGES: Final = 100
"""Shares are computed of at least this many messages: one error in the first ten messages is not yet a rate of 10%.
An automatic promotion needs this many messages too."""
_SHARE_LIMIT: Final = re.compile(r"(errors|parked|output differs) > (\d+(?:\.\d+)?%)")
_FACTOR_LIMIT: Final = re.compile(r"(p95) > (\d+(?:\.\d+)?)x")


class CanaryLimit(Struct, frozen=True):
    """A threshold of `undo_if` at which a canary trial is undone: a share from 0 to 1, or a factor for `p95`."""

    measure: Measure
    limit: float
    text: str


class DeliveryCounts(Struct, frozen=True):
    """Counts of the messages that one configuration has sent, and of the failed and parked ones among them."""

    sent: int = 0
    failed: int = 0
    parked: int = 0

    def __add__(self, other: DeliveryCounts) -> DeliveryCounts:
        return DeliveryCounts(self.sent + other.sent, self.failed + other.failed, self.parked + other.parked)


class Evidence(Struct, frozen=True, kw_only=True):
    """The measurements of a canary trial, from which it is undone or promoted."""

    compared: int = 0
    """Messages that both configurations planned."""
    fails: int = 0
    """Compared messages that failed only with the configuration on trial."""
    differ: int = 0
    """Compared messages with different results."""
    took: Sequence[tuple[float, float]] = ()
    """The seconds that planning took, the running configuration first."""
    own: DeliveryCounts = DeliveryCounts()
    """Messages that were sent as the configuration on trial planned them."""
    others: DeliveryCounts = DeliveryCounts()
    """Messages that were sent as the running configuration planned them."""
    reached: frozenset[str] = frozenset()
    """The changed parts of the configuration that compared messages have reached."""


def merge_evidence(parts: Iterable[Evidence]) -> Evidence:
    """Adds up the measurements that several processes have taken in a canary trial."""
    items = list(parts)
    return Evidence(
        compared=sum(item.compared for item in items),
        fails=sum(item.fails for item in items),
        differ=sum(item.differ for item in items),
        took=[pair for item in items for pair in item.took],
        own=sum((item.own for item in items), DeliveryCounts()),
        others=sum((item.others for item in items), DeliveryCounts()),
        reached=frozenset(part for item in items for part in item.reached),
    )


def parse_limit(text: str) -> CanaryLimit:
    """Reads `errors > 1%`, `parked > 0.5%`, `output differs > 0.1%` or `p95 > 2x`. Raises ValueError."""
    match = _SHARE_LIMIT.fullmatch(text) or _FACTOR_LIMIT.fullmatch(text)
    if match is None:
        raise ValueError(f'"{text}" is not a limit')
    measure: Measure = match[1]  # type: ignore[assignment]
    return CanaryLimit(measure, float(match[2]) if measure == "p95" else float(Percent.parse(match[2])), text)


def exceeded_limit(limits: Sequence[CanaryLimit], evidence: Evidence) -> str:
    """The reason to undo the trial, in words; "" while all limits hold."""
    return next(filter(None, (_check_limit(limit, evidence) for limit in limits)), "")


def _check_limit(limit: CanaryLimit, evidence: Evidence) -> str:
    """Returns in words how the evidence exceeds one limit; "" if the limit holds."""
    match limit.measure:
        case "output differs":
            text = f"{evidence.differ} of {evidence.compared} messages have a different result"
            return _report_if_over(limit, _share_of(evidence.differ, evidence.compared), text)
        case "errors":
            text = f"{evidence.fails} of {evidence.compared} messages fail only with the new configuration"
            return _report_if_over(limit, _share_of(evidence.fails, evidence.compared), text) or _compare_rates(
                limit, evidence, "failed"
            )
        case "parked":
            return _compare_rates(limit, evidence, "parked")
        case "p95" if len(evidence.took) >= MIN_MESSAGES:
            before, now = (_p95([pair[index] for pair in evidence.took]) for index in (0, 1))
            return _report_if_over(
                limit, now / max(before, 1e-9), f"planning takes {now * 1000:.1f} ms, was {before * 1000:.1f}"
            )
        case _:
            return ""


def _compare_rates(limit: CanaryLimit, evidence: Evidence, outcome: Literal["failed", "parked"]) -> str:
    """Compares the rate with the rate of the running configuration: failures that both have do not count."""
    bad = getattr(evidence.own, outcome)
    usual = getattr(evidence.others, outcome) / max(evidence.others.sent, 1)
    return _report_if_over(
        limit, _share_of(bad, evidence.own.sent) - usual, f"{bad} of the {evidence.own.sent} messages it sent {outcome}"
    )


def _share_of(count: int, of: int) -> float:
    return count / max(of, MIN_MESSAGES)


def _p95(values: Sequence[float]) -> float:
    return sorted(values)[int(len(values) * 0.95)]


def _report_if_over(limit: CanaryLimit, value: float, text: str) -> str:
    return f"{limit.text}: {text}" if value > limit.limit else ""


def has_enough_evidence(evidence: Evidence, share: float) -> bool:
    """Whether the trial has seen enough messages for a promotion: a hundred compared, and its share of them sent.
    A trial that only compares never has."""
    return share > 0 and evidence.compared >= MIN_MESSAGES and evidence.own.sent >= MIN_MESSAGES * share
