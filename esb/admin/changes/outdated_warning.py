"""Warns of deliveries that wait with old content after a change of the configuration. A change and the end of a pause
can both happen without a person."""

import logging
from typing import Final

from esb.admin.changes.waiting_report import count_updatable, describe_total, update_command
from esb.admin.changes.waiting_update import compare_waiting
from esb.admin.control_bus import ControlBus

log = logging.getLogger("esb.admin")

CHECK_S: Final = 5.0


async def watch_outdated(control: ControlBus) -> None:
    """Logs a warning for each paused target whose waiting deliveries are outdated, after the start and after each
    change. Runs until cancelled.
    """
    bus = control.require_bus()
    seen = ""
    while True:
        await bus.clock.sleep(CHECK_S)
        if bus.config.hash != seen:
            seen = bus.config.hash
            for name in [name for name, lane in bus.outbound.lanes.items() if lane.flow.current_pause is not None]:
                await _warn(control, name)


async def _warn(control: ControlBus, target: str) -> None:
    shown = control.names.shown("target", target)
    try:
        report = await compare_waiting(control, {"target": target})
    except Exception as error:  # a warning must not end the bus
        log.info("the waiting deliveries for %s were not compared with the configuration: %s", shown, error)
        return
    if count_updatable(report):
        advice = f"To update them before the pause ends, run {update_command(shown)}"
        total = describe_total({**report, "target": shown})
        log.warning("%s. %s", total, advice, extra={"component": f"target.{target}"})
