"""Warns before the routes fill `retain.space`. Begin with `forecast.py`."""

from esb.hooks import hook
lazy from esb.admin.monitoring.status_part import StatusPart
lazy from esb.engine.bus import Bus
lazy from esb.features.space_forecast.forecast import SpaceForecast, list_problems


@hook
def esb_open(bus: Bus) -> None:
    forecast = bus.parts.add(SpaceForecast(bus))
    bus.maintenance.add("the forecast of retain.space", forecast.update)


@hook
def esb_status() -> StatusPart:
    return StatusPart(problems=list_problems)
