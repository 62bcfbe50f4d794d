"""The counts in the menu of the page. They cost far less than the status."""

from __future__ import annotations

from typing import TypedDict

from esb.admin.control_bus import ControlBus
from esb.admin.request_types import NoParameters
from esb.admin.store import route_figures
from esb.config.sections.table_uses import find_table_uses
from esb.features.alerts.records import read_incidents


class Summary(TypedDict):
    """Things that several workers or nodes have are listed by name, because numbers are added up."""

    named: dict[str, list[str]]
    held: dict[str, int]


async def read_summary(control: ControlBus, request: NoParameters) -> Summary:
    """The names of routes, targets, tables and open incidents, and the number of held items of each kind."""
    config = control.config
    alerts = [item.id for item in await read_incidents(control.query) if item.resolved is None]
    names = sorted({use.name for use in find_table_uses(config)})
    return {
        "named": {"routes": list(config.routes), "targets": list(config.targets), "tables": names, "alerts": alerts},
        "held": await control.query(route_figures.count_by_queue),
    }
