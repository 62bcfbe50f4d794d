"""Warns before the routes fill `retain.space`. Begin with `forecast.py`."""

from typing import TYPE_CHECKING

from esb.hooks import hook

if TYPE_CHECKING:
    from esb.admin.monitoring.status_part import StatusPart
    from esb.engine.bus import Bus


@hook
def esb_open(bus: Bus) -> None:
    from esb.features.space_forecast.forecast import SpaceForecast

    forecast = bus.parts.add(SpaceForecast(bus))
    bus.maintenance.add("the forecast of retain.space", forecast.update)


@hook
def esb_status() -> StatusPart:
    from esb.admin.monitoring.status_part import StatusPart
    from esb.features.space_forecast.forecast import list_problems

    return StatusPart(problems=list_problems)
