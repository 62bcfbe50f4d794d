"""Plans the items of a replay again, in the bus. The dry run and the replay itself use the same functions."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from itertools import groupby

from msgspec import Struct

from esb.admin.changes.applying import PlanOutdated, load_planned
from esb.admin.control_bus import ControlBus
from esb.admin.dry_run.failed_deliveries import DeliveryTrial, read_stored, try_stored
from esb.admin.messages.past_configs import ConfigUnavailable
from esb.admin.store import config_history
from esb.config.model import Config
from esb.config.pseudonyms import build_mask
from esb.features.replay.replay_trials import Selected, check_runs, check_through
from esb.plugin.registry import Registry


class Planning(Struct, frozen=True):
    """The configuration that plans a replay. With `as_sent` deliveries keep their stored content."""

    config: Config
    registry: Registry
    as_sent: bool = False


@asynccontextmanager
async def open_planning(control: ControlBus, through: str) -> AsyncIterator[Planning]:
    """The configuration that `through` names: the running one, the one on disk, or one that a plan has applied. Raises
    BadRequest, PlanOutdated and ConfigUnavailable."""
    bus, past, plan = control.require_bus(), control.past_configs, check_through(through).removeprefix("plan:")
    if plan == through:
        yield Planning(bus.config, bus.registry, through == "sent")
    elif applied := await control.query(config_history.find_applied, plan):
        async with past.open_config(applied) as config:
            yield Planning(config, bus.registry)
    elif len(plan) < 8:
        raise PlanOutdated(f"there is no plan {plan}: esb plan")
    else:
        yield Planning(*await load_planned(bus, plan, {}))


async def try_items(control: ControlBus, planning: Planning, items: Sequence[Selected]) -> list[DeliveryTrial]:
    """The trial of each item that still exists, in the same order."""
    bus, mask = control.require_bus(), build_mask(planning.config)
    stored = await control.query(read_stored, bus.store.folder, [(item.row, item.is_message) for item in items])
    trials: list[DeliveryTrial] = []
    for route, group in groupby(stored, lambda item: item.message.route):
        some = list(group)
        try:
            async with control.past_configs.open_rerun(planning.config, route, planning.registry) as replanner:
                trials += await asyncio.to_thread(list, try_stored(some, replanner, mask, as_sent=planning.as_sent))
        except ConfigUnavailable:
            trials += await asyncio.to_thread(list, try_stored(some, None, mask, as_sent=planning.as_sent))
    return [check_runs(trial, planning.config, bus.config) for trial in trials]
