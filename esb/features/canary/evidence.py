"""The results of a canary trial, of this process and of the others in the group. They survive a restart."""

from collections import deque
from collections.abc import Mapping, Sequence
from typing import Final, Literal

import msgspec
from msgspec import Struct, field

from esb.config.policies.canary_limits import MIN_MESSAGES, DeliveryCounts, Evidence, merge_evidence
from esb.dry_run.differences import DifferenceKind
from esb.dry_run.impact import ComparedMessage, Impact, ImpactComparison
from esb.dry_run.replan import Replanner
from esb.engine.store.staged.stages import OpenMessage

MAX_COMPARISONS: Final = 1000
"""Newest comparisons that count. Older good results must not hide new errors."""
MICROSECONDS: Final = 1e6

State = Literal["tried", "undone", "over"]


class TrialConfigs(Struct, frozen=True):
    """The running and the tried configuration, and the routes that they plan differently, and the files that differ."""

    running: Replanner
    tried: Replanner
    routes: frozenset[str]
    files: Sequence[str] = ()


class TrialRecord(Struct, frozen=True, kw_only=True):
    """The stored state of a trial: the hashes of both configurations, the seconds left, the last message before the
    trial, and the newest comparisons with their times in microseconds."""

    running: str
    tried: str
    since: float
    left: float
    row: int
    state: State = "tried"
    why: str = ""
    alarm: str = ""
    missed: int = 0
    impact: Impact = field(default_factory=Impact)
    timings: Sequence[tuple[DifferenceKind | None, int, int]] = field(default=(), name="looks")
    others: Mapping[str, Evidence] = field(default_factory=dict, name="heard")
    reached: frozenset[str] = frozenset()
    last_successor: int = 0


pack = msgspec.msgpack.Encoder().encode
unpack = msgspec.msgpack.Decoder(TrialRecord).decode


class CanaryEvidence:
    """Collects how the running and the tried configuration differ on the same messages. `delivery_counts` are the
    outcomes of messages that this process has sent, by configuration. `others` has the evidence of other members by
    their ids.
    """

    def __init__(self, configs: TrialConfigs) -> None:
        self.missed = 0
        self.delivery_counts: Mapping[str, DeliveryCounts] = {}
        self.others: dict[str, Evidence] = {}
        self._running = configs.running.config.hash
        self._tried = configs.tried.config.hash
        self._comparison = ImpactComparison(configs.running, configs.tried, files=configs.files)
        self.successor_routes = self._comparison.successor_routes & configs.routes
        self._comparisons: deque[ComparedMessage] = deque(maxlen=MAX_COMPARISONS)

    @property
    def impact(self) -> Impact:
        """All differences that were found here."""
        return self._comparison.impact

    def compare(self, row: OpenMessage, sent_by: str) -> ComparedMessage | None:
        """Compares what the running and the canary configuration would do with a message.

        Returns None when it cannot be compared. Raises Unanswered when replies are missing.
        """
        return self._comparison.compare(row, sent_by)

    def add(self, comparison: ComparedMessage | None) -> None:
        """Counts a comparison, or with None a message that could not be compared."""
        if comparison is None:
            self.missed += 1
        else:
            self._comparisons.append(comparison)

    @property
    def compared(self) -> int:
        """The number of messages compared in this process, of which only the newest `MAX_COMPARISONS` count."""
        return len(self._comparisons)

    @property
    def reached(self) -> frozenset[str]:
        """The changed parts of the configuration that the messages compared in this process have passed through."""
        return frozenset(self._comparison.reached)

    @property
    def left_out(self) -> list[str]:
        """The changed parts of the configuration whose effect no worker or node has compared, each with the reason."""
        return self._comparison.left_out(self.total.reached)

    @property
    def has_reached_all(self) -> bool:
        """Whether the compared messages have passed through every changed part of the configuration."""
        return not self._comparison.touched.left_out(self.total.reached)

    @property
    def own(self) -> Evidence:
        """The trial's results in this process: the counts of comparisons, the planning times and the outcomes of
        deliveries.
        """
        return Evidence(
            compared=self.compared,
            fails=sum(comparison.kind == "fails" for comparison in self._comparisons),
            differ=sum(comparison.kind is not None for comparison in self._comparisons),
            took=[comparison.planning_s for comparison in self._comparisons],
            own=self.delivery_counts.get(self._tried, DeliveryCounts()),
            others=self.delivery_counts.get(self._running, DeliveryCounts()),
            reached=self.reached,
        )

    @property
    def summary(self) -> Evidence:
        """This process's results for the other workers and nodes, with only as many planning times as a decision
        needs.
        """
        own = self.own
        return msgspec.structs.replace(own, took=own.took[-MIN_MESSAGES:])

    @property
    def total(self) -> Evidence:
        """The trial's results in all workers and nodes together."""
        return merge_evidence([self.own, *self.others.values()]) if self.others else self.own

    @property
    def counts(self) -> Mapping[str, int]:
        """How many messages of this process were the same, failed, differed or were not compared since the trial
        began.
        """
        fails = self.impact.counts.get("fails", 0)
        return {"same": self.impact.same, "fails": fails, "differ": self.impact.changed - fails, "missed": self.missed}

    def restore(self, record: TrialRecord) -> None:
        """Continues from a stored state."""
        self.missed = record.missed
        self.others = dict(record.others)
        self._comparison.resume(record.impact)
        self._comparison.reached = set(record.reached)
        self._comparisons.extend(
            ComparedMessage(kind, (old / MICROSECONDS, new / MICROSECONDS)) for kind, old, new in record.timings
        )

    @property
    def timings(self) -> Sequence[tuple[DifferenceKind | None, int, int]]:
        """The newest comparisons, as a record stores them."""
        return [
            (
                comparison.kind,
                round(comparison.planning_s[0] * MICROSECONDS),
                round(comparison.planning_s[1] * MICROSECONDS),
            )
            for comparison in self._comparisons
        ]
