"""The admin API: operator commands over HTTP, for a running or a stopped bus. Begin with
`endpoints/`, which lists every endpoint and its handler; `control_bus.py` has most of them."""

from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager

from esb.hooks import hook
lazy from esb.admin.bus_parts import open_parts
lazy from esb.admin.endpoints import Endpoint
lazy from esb.admin.endpoints.configuration import CONFIGURATION_ENDPOINTS
lazy from esb.admin.endpoints.held import HELD_ENDPOINTS
lazy from esb.admin.endpoints.messages import MESSAGES_ENDPOINTS
lazy from esb.admin.endpoints.monitoring import MONITORING_ENDPOINTS
lazy from esb.admin.endpoints.operation import OPERATION_ENDPOINTS
lazy from esb.admin.monitoring.traffic_meter import TrafficMeter
lazy from esb.engine.bus import Bus
lazy from esb.engine.slots import Setup


@hook
def esb_slots(setup: Setup) -> None:
    meter = setup.parts.add(TrafficMeter(setup.slots.counters, setup.clock))
    setup.slots.counters = meter
    setup.store.listeners.on_counted = meter.count_made


@hook
def esb_open(bus: Bus) -> AbstractAsyncContextManager[None]:
    return open_parts(bus)


@hook
def esb_endpoints() -> Sequence[Endpoint]:
    return (*MONITORING_ENDPOINTS, *MESSAGES_ENDPOINTS, *HELD_ENDPOINTS, *CONFIGURATION_ENDPOINTS, *OPERATION_ENDPOINTS)
