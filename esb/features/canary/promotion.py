"""Makes the configuration on trial the running one: for an operator, or by itself when the trial has passed."""

import asyncio
from functools import partial

from esb.admin.changes.applying import apply_config
from esb.admin.changes.approvals import CANNOT_PROMOTE, PROMOTION_CHECK_S, NoCanary, NotApproved, check_approved
from esb.admin.changes.kept_access import list_access_changes
from esb.admin.changes.superseded_files import select_superseding
from esb.config.locations import differs_from_disk
from esb.engine.bus import Bus
from esb.engine.store.config_changes import PlannedChange, read_history
from esb.engine.store.journal_chain import OperatorAction
from esb.errors import ConfigError, EsbError, Problem, describe
from esb.features.canary.differences import settle_promoted
from esb.features.canary.slot import CanarySlot
from esb.features.canary.trial import CanaryTrial

PROMOTED = "the configuration on disk is not the running one: {} was promoted, and is not written to {} yet"


def running_trial(bus: Bus) -> CanaryTrial:
    """The trial that runs. Raises NoCanary."""
    trial = bus.parts[CanarySlot].trial
    if trial is None or trial.state != "tried":
        was = "" if trial is None else f": the last one was undone ({trial.why})"
        raise NoCanary(f"no configuration is on trial{was}")
    return trial


def _require_trial(bus: Bus, trial: CanaryTrial) -> None:
    if running_trial(bus) is not trial:
        raise NoCanary("another configuration is on trial now")


async def _require_same_access(bus: Bus, trial: CanaryTrial) -> None:
    """Raises ConfigError if promoting the canary would change users, keys or limits of access.

    Its file may be older than a revocation, and a promotion shows no plan.
    """
    if trial.spec.is_config_hash:  # it has got the present access
        return
    if names := await asyncio.to_thread(list_access_changes, bus.config, trial.config, bus.registry):
        message = f"{trial.spec.config} would change users, keys or limits of access: {', '.join(names)}"
        hint = "copy these settings from the running configuration into it, then start the trial again"
        raise ConfigError(Problem("E292", message, hint))


async def promote(bus: Bus, act: OperatorAction, *, dry: bool = False) -> PlannedChange:
    """Runs the tried configuration as it was tried, whatever its file says now. Raises NoCanary when no message was
    compared yet, NotApproved when signatures are missing, and ConfigError when access would change."""
    trial = running_trial(bus)
    if trial.promoted_by is None and not trial.evidence.total.compared:
        raise NoCanary(
            "no message was compared yet, so there are no trial results. "
            "Wait for messages, or apply the configuration without a trial"
        )
    plan = trial.plan
    await _require_same_access(bus, trial)
    await check_approved(bus, trial.requested_plan, act)
    name = f"version {trial.spec.config}" if trial.spec.is_config_hash else trial.spec.config
    notice = PROMOTED.format(name, bus.config.file.name)
    await apply_config(
        bus, trial.config, bus.registry, plan, act, notice=notice, check=partial(_require_trial, bus, trial), dry=dry
    )
    if not dry:
        trial.group.promote(act)
        await settle_promoted(bus)
    return plan


async def is_promotion_unwritten(bus: Bus) -> bool:
    """Whether the running configuration comes from a promotion, and differs from the files on disk."""
    changes = select_superseding(await bus.store.query(read_history, 10_000))
    if not changes or changes[0].what != "promote":
        return False
    return await asyncio.to_thread(differs_from_disk, bus.config, bus.registry)


async def promote_proven(bus: Bus, *, dry: bool = False) -> PlannedChange:
    """Promotes the canary when another member has done so, or when the configuration lets the bus decide and the trial
    was long enough with enough messages. Raises NoCanary otherwise."""
    trial = running_trial(bus)
    if trial.promoted_by is None and (trial.spec.promote != "auto" or not trial.is_proven):
        raise NoCanary("the configuration on trial must not be promoted by itself now")
    why = f"on trial for {trial.spec.duration}, and no limit was exceeded"
    return await promote(bus, trial.promoted_by or OperatorAction(what="promote", actor="bus", why=why), dry=dry)


async def promote_automatically(bus: Bus) -> None:
    """Promotes a canary as soon as it may be. Runs until cancelled."""
    while True:
        await bus.clock.sleep(PROMOTION_CHECK_S)
        trial = bus.parts[CanarySlot].trial
        try:
            await promote_proven(bus)
        except NoCanary, NotApproved:
            continue
        except (EsbError, OSError) as error:
            if trial is None or bus.parts[CanarySlot].trial is not trial:
                continue  # another configuration was applied meanwhile
            await trial.undo(
                OperatorAction(what="canary undo", actor="bus", why=f"{CANNOT_PROMOTE}: {describe(error)}")
            )
