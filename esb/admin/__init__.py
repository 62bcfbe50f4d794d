"""The admin API: operator commands over HTTP, for a running or a stopped bus. Begin with
`endpoints/`, which lists every endpoint and its handler; `control_bus.py` has most of them."""

from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING

from esb.hooks import hook

if TYPE_CHECKING:
    from esb.admin.endpoints import Endpoint
    from esb.engine.bus import Bus
    from esb.engine.slots import Setup


@hook
def esb_slots(setup: Setup) -> None:
    from esb.admin.monitoring.traffic_meter import TrafficMeter

    meter = setup.parts.add(TrafficMeter(setup.slots.counters, setup.clock))
    setup.slots.counters = meter
    setup.store.listeners.on_counted = meter.count_made


@hook
def esb_open(bus: Bus) -> AbstractAsyncContextManager[None]:
    from esb.admin.bus_parts import open_parts

    return open_parts(bus)


@hook
def esb_endpoints() -> Sequence[Endpoint]:
    from esb.admin.endpoints.configuration import CONFIGURATION_ENDPOINTS
    from esb.admin.endpoints.held import HELD_ENDPOINTS
    from esb.admin.endpoints.messages import MESSAGES_ENDPOINTS
    from esb.admin.endpoints.monitoring import MONITORING_ENDPOINTS
    from esb.admin.endpoints.operation import OPERATION_ENDPOINTS

    return (*MONITORING_ENDPOINTS, *MESSAGES_ENDPOINTS, *HELD_ENDPOINTS, *CONFIGURATION_ENDPOINTS, *OPERATION_ENDPOINTS)
