"""The counts in the menu of the page. They cost far less than the status."""

from __future__ import annotations

from typing import TypedDict

from esb.admin.control_bus import ControlBus
from esb.admin.request_types import NoParameters
from esb.admin.store import route_figures
from esb.config.sections.table_uses import find_table_uses
from esb.hooks import call_hook, esb_status


class Summary(TypedDict):
    """Things that several workers or nodes have are listed by name, because numbers are added up."""

    named: dict[str, list[str]]
    held: dict[str, int]


async def read_summary(control: ControlBus, request: NoParameters) -> Summary:
    """The names of routes, targets, tables and open incidents, and the number of held items of each kind."""
    config = control.config
    names = sorted({use.name for use in find_table_uses(config)})
    named = {"routes": list(config.routes), "targets": list(config.targets), "tables": names, "alerts": []}
    for part in call_hook(esb_status):
        named.update(await part.names(control))
    return {"named": named, "held": await control.query(route_figures.count_by_queue)}
