"""Signatures for configuration changes: with `[bus] approve`, a plan needs the approval of several API keys before it
can be applied."""

import asyncio
import logging
from collections.abc import Collection
from functools import partial

from msgspec import Struct, field

from esb.admin.store import config_history
from esb.config.locations import FilesNotice
from esb.config.model import Config
from esb.engine.bus import Bus
from esb.engine.store.config_changes import PlannedChange
from esb.engine.store.journal_chain import OperatorAction
from esb.errors import EsbError
from esb.remedies import RemedyKind

log = logging.getLogger("esb.config")

BREAK_GLASS = "break-glass"
"""The action of an operator who applies a plan without its signatures."""
CANNOT_PROMOTE = "it cannot be promoted"
PROMOTION_CHECK_S = 5.0
"""Between two checks whether a canary can be promoted."""


class NoCanary(EsbError):
    """No trial runs that could be promoted or undone."""

    code = "S580"
    admin_status = 409


class Trials:
    """The interface by which a canary release takes part in the approval and the rollback of configuration changes.
    This default implementation has no canary.
    """

    def requested_plan(self) -> PlannedChange | None:
        """Returns the configuration change that operators must sign to approve the newest canary release."""
        return None

    def config_hashes(self) -> Collection[str]:
        """The hashes of the newest canary's configuration, also when that canary has ended."""
        return ()

    async def on_signed(self, plan: PlannedChange) -> None:
        """Called when a plan has got another signature."""

    async def on_rolled_back(self, config: Config, plan: PlannedChange, act: OperatorAction) -> None:
        """Called when an operator has rolled back to `config`."""


class ChangeState(Struct):
    """What a running bus remembers about configuration changes: unapplied files, missing approvals and the canary."""

    files_notice: FilesNotice = field(default_factory=FilesNotice)
    """Explains why the configuration on disk does not run."""
    unapplied: tuple[object, list[str]] = (None, [])
    """The hash of a configuration with the versions of the files on disk, and the names of those that differed."""
    approval_warning: str = ""
    """Set when the running configuration lacks approvals."""
    tested_reload: str = ""
    """The plan of the last reload whose dry run found no risk."""
    untested_logins: dict[str, list[str]] = {}
    """The warnings of the last probe of a new configuration, by its hash. The probe may be in an earlier request."""
    undone_promotion: dict[str, str] = {}
    """The warning that the start has undone the promotion of a canary, by the hash of the started configuration."""
    trials: Trials = Trials()
    files_lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    """Held to read the files, and to write and apply one. Files that were read earlier would undo that change."""


class NotApproved(EsbError):
    """Signatures are missing, or the running configuration needs none."""

    code = "S572"
    admin_status = 409


async def sign(bus: Bus, plan: PlannedChange, key: str, why: str) -> Collection[str]:
    """Saves the signature of an API key, and returns all signers of the plan. Raises Unauthorized for an unknown key,
    and NotApproved when the running configuration needs no signatures."""
    keys = bus.services.auths.get(bus.config.bus.approvers)
    if keys is None:
        raise NotApproved("the running configuration requires no signatures, because [bus] approve is not set")
    signer = keys.caller({"x-api-key": key})
    await bus.store.write(
        partial(config_history.save_plan, plan=plan, act=OperatorAction(what="approve", actor=signer, why=why))
    )
    await bus.parts[ChangeState].trials.on_signed(plan)
    return await _signatures(bus, plan)


async def is_signed(bus: Bus, plan: PlannedChange, needed: int) -> bool:
    """Whether a plan has the needed number of signatures."""
    return not needed or len(await _signatures(bus, plan)) >= needed


async def _signatures(bus: Bus, plan: PlannedChange) -> Collection[str]:
    found = await bus.store.query(config_history.read_signers, plan.before, plan.after)
    return sorted(found.get(plan.hash, ()))


async def check_approved(bus: Bus, plan: PlannedChange, act: OperatorAction) -> None:
    """Raises NotApproved unless the plan has its signatures. An operator may apply it without them (`break-glass`),
    which raises an alarm."""
    needed = bus.config.bus.approve
    signed = await _signatures(bus, plan)
    if len(signed) >= needed or act.what == BREAK_GLASS:
        return
    by = f" (by {', '.join(signed)})" if signed else ""
    sign = RemedyKind("Sign it", "approve {plan}", "/ui/config/plan", "POST /approve").of(plan=plan.hash[:12])
    raise NotApproved(f"the plan has {len(signed)} of {needed} signatures{by}").with_remedies(sign)


def set_approval_warning(bus: Bus, plan: PlannedChange, act: OperatorAction) -> None:
    """Shows a problem in status and metrics for as long as a configuration runs that was applied without its
    signatures."""
    bus.parts[ChangeState].approval_warning = ""
    if act.what == BREAK_GLASS:
        bus.parts[
            ChangeState
        ].approval_warning = (
            f"configuration {plan.after[:12]} was applied without the required signatures by {act.actor}: {act.why}"
        )
        log.critical("%s", bus.parts[ChangeState].approval_warning)
