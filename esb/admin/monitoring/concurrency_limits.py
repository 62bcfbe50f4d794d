"""Finds the targets whose `concurrency` or `connections` lets their backlog grow, for the information of the status."""

import time
from collections import Counter, deque
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import takewhile
from pathlib import Path
from typing import Final

from msgspec import Struct

from esb.admin.monitoring.backlog_trend import MAX_SAMPLES
from esb.admin.monitoring.traffic_meter import TrafficMeter
from esb.admin.serializers import InformationJson
from esb.config.specs.targets import TargetSpec
from esb.engine.bus import Bus
from esb.engine.delivery.lane import Lane
from esb.message.part_names import Names
from esb.remedies import READ_MANUAL, change_setting

MIN_SAMPLES: Final = 3
MAX_BUSY_SHARE: Final = 0.8
"""A process that is busy for more of its time would gain little by more attempts at once."""
MAX_FAILED_SHARE: Final = 0.05
_SCHEDULER_TIMES: Final = Path("/proc/thread-self/schedstat")


class BacklogSample(Struct, frozen=True):
    """The backlogs and the busy time of this process at one moment.

    `backlogs` has only the targets that were at their limit.
    """

    at: float
    busy_s: float
    backlogs: Mapping[str, int]


def read_busy_s() -> float:
    """The time in which this process has run. On Linux it includes the waits of this thread for a processor."""
    with suppress(OSError, ValueError, IndexError):
        return time.process_time() + int(_SCHEDULER_TIMES.read_text().split()[1]) / 1e9
    return time.process_time()


class ConcurrencyLimits:
    """Finds the targets whose backlog grows because of `concurrency` or `connections`, as a job of the maintenance.
    Each worker judges its own backlog, and the status joins equal entries.
    """

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self._samples: deque[BacklogSample] = deque(maxlen=MAX_SAMPLES)

    async def sample(self) -> None:
        """Remembers the backlogs of the targets that are at their limit now."""
        waiting = self._bus.store.backlog.count_waiting()
        limits = self._find_limits(waiting)
        backlogs = {name: count for name, count in waiting.items() if limits.get(name)}
        self._samples.append(BacklogSample(self._bus.clock.now(), read_busy_s() if backlogs else 0.0, backlogs))

    def list_information(self) -> list[InformationJson]:
        lanes = self._bus.outbound.lanes
        growing = [name for name in lanes if self._grows_at_limit(name) and self._succeeds(name)]
        limits = self._find_limits(growing)
        return [_describe(lanes[name].spec, keys, self._bus.config.names) for name, keys in limits.items() if keys]

    def _find_limits(self, targets: Iterable[str]) -> dict[str, Sequence[str]]:
        """The keys that limit each of these targets now."""
        lanes = self._bus.outbound.lanes
        pools = self._bus.services.pools.figures()
        full_uses = {use for pool in pools for use in pool.full_uses}
        sharing_uses = {use for pool in pools for use in pool.sharing_uses}
        return {name: _limiting_keys(lanes[name], full_uses, sharing_uses) for name in targets if name in lanes}

    def _grows_at_limit(self, target: str) -> bool:
        """Whether the backlog has grown lately and in the last minute, while the process had time to spare."""
        samples = list(takewhile(lambda sample: target in sample.backlogs, reversed(self._samples)))
        if len(samples) < MIN_SAMPLES:
            return False
        newest = samples[0]
        recent = samples[MIN_SAMPLES - 1]
        has_grown = newest.backlogs[target] > max(recent.backlogs[target], samples[-1].backlogs[target])
        return has_grown and newest.busy_s - recent.busy_s < MAX_BUSY_SHARE * (newest.at - recent.at)

    def _succeeds(self, target: str) -> bool:
        counts: Counter[str] = Counter()
        for (event, _, name), count in self._bus.parts[TrafficMeter].last_minute().items():
            if name == target:
                counts[event] += count
        return counts["failed"] < MAX_FAILED_SHARE * counts["delivered"]


def _limiting_keys(lane: Lane, full_uses: Collection[str], sharing_uses: Collection[str]) -> Sequence[str]:
    spec = lane.spec
    load = lane.load
    if lane.flow.current_pause is not None or load.waits_for_rate or _may_queue_inside(spec):
        return ()
    if f"target.{spec.name}" in full_uses and hasattr(spec.options, "connections"):
        return ("connections",)
    # Other workers may hold all slots, and wait for the rate or for a connection.
    is_unclear = not load.in_flight and (spec.limit is not None or spec.component.pooled)
    if is_unclear or not load.is_saturated():
        return ()
    connections = getattr(spec.options, "connections", None)
    if not isinstance(connections, int) or connections > spec.concurrency or f"target.{spec.name}" in sharing_uses:
        return ("concurrency",)
    if connections == spec.concurrency:
        return ("connections", "concurrency")
    return ("connections",) if load.in_flight > connections else ()


def _may_queue_inside(spec: TargetSpec) -> bool:
    """Whether a higher `concurrency` might only make attempts queue inside the target, unseen by the lane: for a member
    of a group, a file, or a single connection.
    """
    has_one_line = "line" in spec.traits or spec.component.exclusive_names is not None
    return bool(spec.members) or spec.sends_all_ready or has_one_line


def _describe(spec: TargetSpec, keys: Sequence[str], names: Names) -> InformationJson:
    name = names.shown("target", spec.name)
    limit = f"concurrency = {spec.concurrency}" if "concurrency" in keys else "the number of its connections"
    advice = f"raise {' and '.join(keys)} in [target.{name}]"
    raising = [change_setting(f"Raise {key}", "target", name, key) for key in keys]
    return {
        "component": f"target.{spec.name}",
        "title": f"The backlog of target {name} grows",
        "reason": f"{limit} limits it. If the partner takes more at once, {advice}",
        "remedies": [READ_MANUAL.of(topic="throttler"), *raising],
    }
