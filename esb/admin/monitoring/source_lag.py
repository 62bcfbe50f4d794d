"""The lag of sources behind their brokers."""

from collections.abc import Sequence
from itertools import chain
from math import ceil
from typing import NotRequired, TypedDict

from esb.admin.api.name_fields import SourceName
from esb.admin.control_bus import ControlBus
from esb.admin.monitoring.lag_meter import LagReading, SourceLags
from esb.engine.ingress.source_runner import sources_of
from esb.groups import group_by


class SourceLag(TypedDict):
    """The number of messages that wait for a source at its broker.

    `lag` is None when it is unknown; `error` has the reason when the broker was asked in vain. `catch_up_s` is None
    while the lag does not shrink. `partitions` has the lag of each partition, `offsets` its next offset.
    """

    name: SourceName
    route: str
    lag: int | None
    catch_up_s: int | None
    error: str
    partitions: NotRequired[dict[str, int]]
    offsets: NotRequired[dict[str, int]]


def list_source_lags(control: ControlBus, *, by_partition: bool = False) -> list[SourceLag]:
    """Returns the last measured lag of each source that can know it, unless its route is off."""
    lags: list[SourceLag] = []
    for name, route, spec in sources_of(control.config):
        if not spec.has_lag or route.off is not None:
            continue
        reading = LagReading() if control.bus is None else control.bus.parts[SourceLags].reading(name)
        item: SourceLag = {
            "name": name.removeprefix("route."),
            "route": route.name,
            "lag": None if reading.lag is None else reading.lag.messages,
            "catch_up_s": None if reading.catch_up_s is None else ceil(reading.catch_up_s),
            "error": reading.error,
        }
        if by_partition and reading.lag is not None:
            item["partitions"] = dict(reading.lag.partitions)
            item["offsets"] = dict(reading.lag.offsets)
        lags.append(item)
    return lags


def merge_lags(lists: Sequence[Sequence[SourceLag]]) -> list[SourceLag]:
    """Merges the lags of several nodes. Each node asks the same broker, so one entry counts for a source: the largest
    lag, or else an error.
    """
    by_name = group_by(chain(*lists), lambda item: item["name"])
    return [
        max(items, key=lambda item: (-1 if item["lag"] is None else item["lag"], item["error"]))
        for items in by_name.values()
    ]
