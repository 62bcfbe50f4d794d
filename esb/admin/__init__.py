"""The admin API: operator commands over HTTP, for a running or a stopped bus. `esb_endpoints` names the modules
with handlers. Each handler gets the `ControlBus` of `control_bus.py`."""

from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager

from esb.hooks import hook
lazy from esb.admin.bus_parts import open_parts
lazy from esb.admin.changes import config_versions, config_view, plan_process, setting_places, waiting_update
lazy from esb.admin.endpoints import Endpoint, list_declared
lazy from esb.admin.held import dead_letter_commands
lazy from esb.admin.messages import inject, message_names, message_trace, message_view, playground, search
lazy from esb.admin.monitoring import (
    adapter_certificates,
    audit,
    health,
    journal,
    part_activity,
    recent_log,
    status,
    system_view,
    traffic,
)
lazy from esb.admin.monitoring.traffic_meter import TrafficMeter
lazy from esb.admin.operation import backup, pauses, source_seek, sources, targets, topics
lazy from esb.engine.bus import Bus
lazy from esb.engine.slots import Setup


@hook
def esb_slots(setup: Setup) -> None:
    meter = setup.parts.add(TrafficMeter(setup.slots.counters, setup.clock))
    setup.slots.counters = meter
    setup.slots.on_counted = meter.count_made


@hook
def esb_open(bus: Bus) -> AbstractAsyncContextManager[None]:
    return open_parts(bus)


@hook
def esb_endpoints() -> Sequence[Endpoint]:
    return [
        *list_declared(adapter_certificates, audit, health, journal, part_activity, recent_log),
        *list_declared(status, system_view, traffic),
        *list_declared(inject, message_names, message_trace, message_view, playground, search, dead_letter_commands),
        *list_declared(config_versions, config_view, plan_process, setting_places, waiting_update),
        *list_declared(backup, pauses, source_seek, sources, targets, topics),
    ]
