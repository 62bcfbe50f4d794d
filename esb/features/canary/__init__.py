"""Canary trials: another configuration plans a share of the messages, and is compared with the running one.

Begin with `trial.py`. `control.py` starts and resumes a trial, `evidence.py` collects its results, and `promotion.py`
makes the tried configuration the running one.
"""

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING

from esb.hooks import hook

if TYPE_CHECKING:
    from esb.admin.endpoints import Endpoint
    from esb.admin.monitoring.status_part import StatusPart
    from esb.engine.bus import Bus
    from esb.engine.reload import ChangeSteps, PreparedChange
    from esb.engine.slots import Setup


@hook
def esb_slots(setup: Setup) -> None:
    from esb.features.canary.slot import CanarySlot

    setup.slots.planner_choice = setup.parts.add(CanarySlot(setup.running, setup.planners))


@hook
def esb_open(bus: Bus) -> None:
    from esb.admin.changes.approvals import ChangeState
    from esb.features.canary.control import CanaryTrials, start_configured
    from esb.features.canary.promotion import promote_automatically
    from esb.features.canary.slot import CanarySlot

    bus.parts[ChangeState].trials = CanaryTrials(bus)
    bus.maintenance.add("canary results", bus.parts[CanarySlot].update)
    if not bus.is_test:
        bus.on_start.append(partial(start_configured, bus))
        if bus.cluster.workers.own_folder is None:  # the supervisor promotes in all workers or in none
            bus.background["canary promotion"] = partial(promote_automatically, bus)


@hook
def esb_change(bus: Bus, change: PreparedChange) -> ChangeSteps:
    from esb.features.canary.control import change_steps

    return change_steps(bus, change)


@hook
def esb_endpoints() -> Sequence[Endpoint]:
    from esb.features.canary.endpoints import CANARY_ENDPOINTS

    return CANARY_ENDPOINTS


@hook
def esb_status() -> StatusPart:
    from esb.admin.monitoring.status_part import StatusPart
    from esb.features.canary.endpoints import list_alarms, read_figures

    return StatusPart(fields=read_figures, faults=list_alarms)
