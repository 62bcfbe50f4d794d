"""`[alert.*]`: one process of the bus watches its figures, keeps one incident for each cause, and sends notifications.

    figures -> trends -> conditions: findings -> lifecycle: incidents -> notification -> channels

Begin with `watcher.py`.
"""

from collections.abc import Sequence

from esb.hooks import hook
lazy from esb.admin.endpoints import Endpoint, list_declared
lazy from esb.admin.monitoring.status_part import StatusPart
lazy from esb.engine.bus import Bus
lazy from esb.features.alerts import endpoints, figures
lazy from esb.features.alerts.gauges import read_gauges
lazy from esb.features.alerts.pages import PAGE_PART
lazy from esb.features.alerts.records import channel_problems, read_open_names, read_status_fields
lazy from esb.features.alerts.watcher import run_alerts
lazy from esb.features.page.page_part import PagePart

NEEDS = ("page",)


@hook
def esb_open(bus: Bus) -> None:
    if not bus.is_test:
        bus.background["alerts"] = lambda: run_alerts(bus)


@hook
def esb_pages() -> PagePart:
    return PAGE_PART


@hook
def esb_endpoints() -> Sequence[Endpoint]:
    return list_declared(endpoints, figures)


@hook
def esb_status() -> StatusPart:
    return StatusPart(fields=read_status_fields, problems=channel_problems, names=read_open_names, gauges=read_gauges)
