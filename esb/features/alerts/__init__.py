"""`[alert.*]`: one process of the bus watches its figures, keeps one incident for each cause, and sends notifications.

    figures -> trends -> conditions: findings -> lifecycle: incidents -> notification -> channels

Begin with `watcher.py`.
"""

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

from esb.hooks import hook

if TYPE_CHECKING:
    from prometheus_client import Metric

    from esb.admin.control_bus import ControlBus
    from esb.admin.endpoints import Endpoint
    from esb.admin.monitoring.bus_status import BusStatus
    from esb.admin.monitoring.status_part import StatusPart
    from esb.engine.bus import Bus
    from esb.features.page.page_part import PagePart

NEEDS = ("page",)


@hook
def esb_open(bus: Bus) -> None:
    if not bus.is_test:
        from esb.features.alerts.watcher import run_alerts

        bus.background["alerts"] = lambda: run_alerts(bus)


@hook
def esb_pages() -> PagePart:
    from esb.features.alerts.pages import PAGE_PART

    return PAGE_PART


@hook
def esb_endpoints() -> Sequence[Endpoint]:
    from esb.features.alerts.endpoints import ENDPOINTS

    return ENDPOINTS


@hook
def esb_status() -> StatusPart:
    from esb.admin.monitoring.status_part import StatusPart
    from esb.features.alerts.records import channel_problems, read_open_names, read_status_fields

    return StatusPart(fields=read_status_fields, problems=channel_problems, names=read_open_names, gauges=_read_gauges)


async def _read_gauges(control: ControlBus, status: BusStatus) -> Iterable[Metric]:
    from esb.features.alerts.gauges import alarm_gauges, read_details

    return alarm_gauges(status, await read_details(control))
