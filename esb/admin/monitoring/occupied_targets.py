"""The entries of the status for targets that wait for their receiver."""

from __future__ import annotations

from collections.abc import Iterator

from esb.admin.control_bus import ControlBus
from esb.admin.serializers import InformationJson, ProblemJson
from esb.plugin.targets import Occupied


def occupancy_information(control: ControlBus) -> list[InformationJson]:
    return [
        {
            "component": f"target.{name}",
            "title": f"Target {control.names.shown('target', name)} waits for its receiver",
            "reason": reason,
            "command": f"esb waiting --target {control.names.shown('target', name)}",
        }
        for name, reason in _list_reasons(control, is_overdue=False)
    ]


def occupancy_problems(control: ControlBus) -> list[ProblemJson]:
    return [
        {
            "component": f"target.{name}",
            "state": "degraded",
            "code": Occupied.code,
            "title": f"Target {control.names.shown('target', name)} has waited too long for its receiver",
            "reason": reason,
            "command": f"esb waiting --target {control.names.shown('target', name)}",
        }
        for name, reason in _list_reasons(control, is_overdue=True)
    ]


def _list_reasons(control: ControlBus, *, is_overdue: bool) -> Iterator[tuple[str, str]]:
    lanes = {} if control.bus is None else control.bus.outbound.lanes
    for name, lane in lanes.items():
        wait = lane.outcomes.failures.occupancy.wait_at(control.current_time)
        if wait is not None and wait.is_overdue == is_overdue:
            yield name, wait.reason
