"""Canary trials: another configuration plans a share of the messages, and is compared with the running one.

Begin with `trial.py`. `control.py` starts and resumes a trial, `evidence.py` collects its results, and `promotion.py`
makes the tried configuration the running one. `differences.py` counts what the trials have done to each target.
"""

from collections.abc import Sequence
from functools import partial

from esb.hooks import hook
lazy from esb.admin.changes.approvals import ChangeState
lazy from esb.admin.control_bus import create_control_bus
lazy from esb.admin.endpoints import Endpoint, list_declared
lazy from esb.admin.monitoring.status_part import StatusPart
lazy from esb.engine.bus import Bus
lazy from esb.engine.reload import ChangeSteps, PreparedChange
lazy from esb.engine.slots import Setup
lazy from esb.features.canary import endpoints
lazy from esb.features.canary.control import CanaryTrials, change_steps, start_configured
lazy from esb.features.canary.differences import Tallies, continue_counting
lazy from esb.features.canary.pages import PAGE_PART
lazy from esb.features.canary.promotion import promote_automatically
lazy from esb.features.canary.slot import CanarySlot
lazy from esb.features.canary.status import list_alarms, list_owed, read_figures
lazy from esb.features.page.page_part import PagePart

NEEDS = ("page", "replay", "drafts")


@hook
def esb_slots(setup: Setup) -> None:
    setup.slots.planner_choice = setup.parts.add(CanarySlot(setup.running, setup.planners))


@hook
def esb_open(bus: Bus) -> None:
    bus.parts[ChangeState].trials = CanaryTrials(bus)
    bus.maintenance.add("canary results", bus.parts[CanarySlot].update)
    bus.parts.add(Tallies())
    bus.maintenance.add("differences of ended canaries", lambda: continue_counting(create_control_bus(bus)))
    if not bus.is_test:
        bus.on_start.append(partial(start_configured, bus))
        if bus.cluster.workers.own_folder is None:  # the supervisor promotes in all workers or in none
            bus.background["canary promotion"] = partial(promote_automatically, bus)


@hook
def esb_change(bus: Bus, change: PreparedChange) -> ChangeSteps:
    return change_steps(bus, change)


@hook
def esb_endpoints() -> Sequence[Endpoint]:
    return list_declared(endpoints)


@hook
def esb_pages() -> PagePart:
    return PAGE_PART


@hook
def esb_status() -> StatusPart:
    return StatusPart(fields=read_figures, faults=list_alarms, problems=list_owed)
