"""The time since which each component fails. It is saved, so that a restart does not make an old outage new."""

import sqlite3
from typing import Final, TypedDict

import msgspec

from esb.admin.api.merge_rules import Earliest, Identity
from esb.admin.api.name_fields import PartName
from esb.admin.control_bus import ControlBus
from esb.admin.monitoring.traffic_meter import TrafficMeter
from esb.admin.serializers import format_time
from esb.engine.bus import Bus
from esb.engine.store.sqlite import cursor_table

_OWNER: Final = "outages"
_NAME: Final = "starts"


class FailingPart(TypedDict):
    """A component that fails, with the time of its first failure."""

    name: Identity[PartName]
    first: Earliest[str]


def read_saved_starts(db: sqlite3.Connection) -> dict[str, float]:
    """The saved start of each outage, by component."""
    saved = cursor_table.read(db, _OWNER, _NAME)
    return {} if saved is None else msgspec.json.decode(saved, type=dict[str, float])


class OutageStarts:
    """Joins the failures that a running bus sees with the saved outages, which may be those of the last run.

    An outage goes on while its component fails, for whatever reason, or a target has deliveries and has taken none.
    """

    def __init__(self, bus: Bus, saved: dict[str, float]) -> None:
        self._bus = bus
        self._saved = saved

    def find(self) -> dict[str, float]:
        """The start of each present outage, by component."""
        meter = self._bus.parts[TrafficMeter]
        paused = {source.name for source in self._bus.inbound.sources if source.pause_reason is not None}
        healths = self._bus.services.healths
        starts = {name: item.since for name, item in healths.items() if item.state != "up" and name not in paused}
        for target, at in meter.failing_since.items():
            starts[f"target.{target}"] = min(at, starts.get(f"target.{target}", at))
        for component, at in self._saved.items():
            kind, _, name = component.partition(".")
            has_worked = kind == "target" and name in meter.succeeded
            awaits_retry = kind == "target" and self._bus.store.backlog.has_waiting(name)
            if not has_worked and (component in starts or awaits_retry):
                starts[component] = at
        return starts

    async def save(self) -> None:
        """Saves the starts if they have changed."""
        starts = self.find()
        if starts != self._saved:
            value = msgspec.json.encode(starts)
            await self._bus.store.write(lambda transaction: cursor_table.save(transaction.db, _OWNER, _NAME, value))
            self._saved = starts


async def list_failing(control: ControlBus) -> list[FailingPart]:
    """The components that fail. A stopped bus gives those that failed at its end."""
    starts = await control.query(read_saved_starts) if control.bus is None else control.bus.parts[OutageStarts].find()
    return [{"name": name, "first": format_time(at)} for name, at in starts.items()]
