"""Signs a plan while the bus is stopped. After an upgrade the last configuration may require signatures, and yet be
unable to run, so that no running bus could take them."""

import asyncio
from collections.abc import Collection
from functools import partial

from esb.admin.changes.applying import PlanOutdated
from esb.admin.control_bus import ControlBus
from esb.admin.request_parsing import BusNotRunning
from esb.admin.store import config_history
from esb.clock import SystemClock
from esb.config.with_plugins import load_last_good
from esb.engine.routing.component_services import BusServices
from esb.engine.store.journal_chain import OperatorAction
from esb.remedies import PLAN, START_BUS


async def sign_stopped(control: ControlBus, name: str, key: str, why: str) -> tuple[Collection[str], int]:
    """Signs the plan from the last configuration to the one on disk, with a key of the last one's approvers. Returns
    all signers, and the number that the plan needs. Raises BusNotRunning, PlanOutdated and Unauthorized.
    """
    loaded = await asyncio.to_thread(load_last_good, control.config.file)
    if loaded is None or not loaded[0].needs_signatures_to_start:
        raise BusNotRunning("the bus is not running, and only a running bus signs a plan").with_remedies(START_BUS.of())
    last, registry = loaded
    plan = config_history.requested_plan(last, control.config)
    if len(name) < 8 or not plan.hash.startswith(name):
        raise PlanOutdated("this plan does not match the configuration on disk").with_remedies(PLAN.of())
    async with BusServices(last, registry, SystemClock()) as services:
        signer = services.open_login(last.auth[last.bus.approvers]).caller({"x-api-key": key})
    act = OperatorAction(what="approve", actor=signer, why=why)
    await control.access.commit(partial(config_history.save_plan, plan=plan, act=act))
    found = await control.query(config_history.read_signers, plan.before, plan.after)
    return sorted(found[plan.hash]), last.bus.approve
