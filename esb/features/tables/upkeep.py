"""The regular work for tables: interrupted changes, changes of other members, and drafts whose time has come."""

import logging
from contextlib import suppress
from itertools import count
from typing import Final

from msgspec.structs import replace

from esb.admin.changes.approvals import ChangeState
from esb.admin.control_bus import ControlBus, create_control_bus
from esb.config.sections.tables.table_uses import find_table_uses
from esb.engine.bus import Bus
from esb.errors import EsbError, Refusal, describe
from esb.features.tables.aftermath import finish_change
from esb.features.tables.applying import apply_draft
from esb.features.tables.changes import check_stored, recover, report_trouble
from esb.features.tables.conflicts import describe_overtaken
from esb.features.tables.deployments import notice_deployments
from esb.features.tables.draft import TableDraft, forget_old_rows, read_drafts, save_draft
from esb.features.tables.exchange import exchange

log = logging.getLogger("esb.config")

CHECK_INTERVAL_S: Final = 1.0
EXCHANGE_EVERY: Final = 10
"""Checks between two exchanges with the other members."""


async def check_start(bus: Bus) -> None:
    """Checks at the start whether a deployment has lost edits, so that the first status shows it."""
    with suppress(EsbError, OSError):  # `keep_tables` tries again, and reports it
        await notice_deployments(create_control_bus(bus))


async def keep_tables(bus: Bus) -> None:
    """Runs the regular work for tables every second, until cancelled. A failure is only shown in the status."""
    control = create_control_bus(bus)
    searched = None
    has_tables = False
    for number in count():
        try:
            if bus.config is not searched:
                has_tables = any(use.file for use in find_table_uses(bus.config))
                searched = bus.config
            if bus.accepting and has_tables:
                await check_tables(control, is_thorough=number % EXCHANGE_EVERY == 0)
            report_trouble(bus, "changes", "")
        except Exception as error:
            report_trouble(bus, "changes", f"changes of tables are held up: {describe(error)}")
        await bus.clock.sleep(CHECK_INTERVAL_S)


async def check_tables(control: ControlBus, *, is_thorough: bool = True) -> None:
    """Completes interrupted changes, checks deployed files, and applies the drafts that are due.

    With `is_thorough` it also checks stored tables, and exchanges changes with the other workers and nodes.
    """
    bus = control.require_bus()
    async with bus.parts[ChangeState].files_lock:
        completed = await recover(bus)
    for change in completed:
        _log_outcome(change.name, *await finish_change(control, change, change))
    await notice_deployments(control)
    if is_thorough:
        async with bus.parts[ChangeState].files_lock:
            await check_stored(bus)
        await exchange(control)
    if bus.cluster.workers.own_folder is None or bus.cluster.workers.number == 1:  # it has taken over all drafts
        await _check_drafts(control)


async def _check_drafts(control: ControlBus) -> None:
    bus = control.require_bus()
    drafts = await read_drafts(control)
    forget_old_rows(drafts, bus.clock.now())
    for draft in sorted(drafts, key=lambda draft: draft.at or 0):
        if draft.state == "scheduled" and (draft.at or 0) <= bus.clock.now():
            await _apply_due(control, draft)
    late = [
        f"draft {draft.id} of {draft.table} {draft.note if draft.has_failed else 'was not approved before its time'}"
        for draft in (await read_drafts(control) if drafts else ())
        if draft.has_failed or (draft.state == "submitted" and draft.at is not None and draft.at <= bus.clock.now())
        if any(use.name == draft.table for use in find_table_uses(bus.config))
    ]
    report_trouble(bus, "drafts", "; ".join([*late, *(await describe_overtaken(control) if drafts else ())]))


async def _apply_due(control: ControlBus, draft: TableDraft) -> None:
    try:
        outcome = await apply_draft(control, draft)
    except Refusal:
        raise  # it is tried again
    except EsbError as error:
        log.error("draft %s of %s was not applied at its time: %s", draft.id, draft.table, error.code)
        await save_draft(control, replace(draft.reopened(f"was not applied at its time: {error}"), has_failed=True))
    else:
        _log_outcome(draft.table, outcome["notes"], outcome["warnings"])


def _log_outcome(table: str, notes: list[str], warnings: list[str]) -> None:
    log.log(logging.WARNING if warnings else logging.INFO, "%s", "; ".join([f"{table} is applied", *notes, *warnings]))
