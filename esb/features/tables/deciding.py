"""Endpoints that decide about a deployed file which lacks edits. A decision is a change like any other: it needs the
same rights and approval, and reaches all workers and nodes."""

import asyncio
from functools import partial
from typing import cast

from msgspec.structs import replace

from esb.admin.changes.approvals import ChangeState
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints.declarations import post
from esb.admin.request_parsing import BadRequest
from esb.errors import EsbError
from esb.features.drafts import queries
from esb.features.tables.applying import submit_draft
from esb.features.tables.changes import TableConflict
from esb.features.tables.conflicts import read_version
from esb.features.tables.deployments import identify_deployment, notice_deployments
from esb.features.tables.draft import DraftRows, read_drafts
from esb.features.tables.editing import based_on, new_draft, save_rows
from esb.features.tables.history import Decision
from esb.features.tables.open_edits import read_all_edits, read_disk
from esb.features.tables.requests import DecisionRequest, SubmitRequest
from esb.features.tables.responses import TableOutcome
from esb.features.tables.rights import open_table, require_editor
from esb.features.tables.table import Table


@post("/tables/restore", seen="deployment", role="editor", ask="first")
async def restore_changes(control: ControlBus, request: DecisionRequest) -> TableOutcome:
    """Restores the edits that a deployed file lacks, on top of that file."""
    return await _decide(control, request, "restore")


@post("/tables/accept", seen="deployment", role="editor", ask="first")
async def accept_file(control: ControlBus, request: DecisionRequest) -> TableOutcome:
    """Accepts a deployed file without the edits that it lacks."""
    return await _decide(control, request, "accept")


def _build_rows(table: Table, decision: Decision, seen: str | None) -> tuple[DraftRows, str]:
    """Builds the rows of the draft that resolves a conflict between a deployed table file and the users' edits that it
    lacks.

    By `decision` the rows restore the edits, or accept the file. Returns them with the sentence for the history. Raises
    BadRequest and TableConflict.
    """
    known = read_all_edits(table.config).get(table.name)
    if known is None or not known.undecided:
        raise BadRequest(f"no deployed file of {table.name} waits for a decision")
    if seen and seen != identify_deployment(known):
        raise TableConflict(f"{table.name} was deployed or edited again since you looked. Look at its history again")
    if read_disk(table.config, table.name) != table.content:
        raise TableConflict(f"the file {table.name} has changes on disk that are not applied. Apply them first")
    running = [cells for _, cells in table.rows]
    if decision == "restore":
        return based_on(table, running, known.restore(table).rows), f"restores {known.undecided}"
    deployed = read_version(table, read_disk(table.config, table.name, keeps_edits=False))
    return based_on(table, running, deployed), f"accepts the file without {known.undecided}"


async def _decide(control: ControlBus, request: DecisionRequest, decision: Decision) -> TableOutcome:
    """Resolves the conflict when a deployed table file lacks edits that users have made.

    It creates and submits the draft that restores the lost edits, or that accepts the deployed file.
    """
    await notice_deployments(control)
    async with control.require_bus().parts[ChangeState].files_lock:
        table = await open_table(control, request, request["table"])
        require_editor(request, table)
        content, summary = await asyncio.to_thread(_build_rows, table, decision, request.get("deployment"))
        for other in await read_drafts(control):
            if other.table == table.name and other.decision and other.state != "open":
                raise TableConflict(f"draft {other.id} already restores or accepts this file. Approve or discard it")
        draft = replace(await new_draft(control, table), decision=decision)
        await save_rows(control, request, table, draft, content)
    reason = ": ".join(filter(None, (summary, request.get("reason", "").strip())))
    submission = cast(SubmitRequest, {**request, "draft": draft.id, "revision": 1, "reason": reason})
    try:
        return await submit_draft(control, submission)
    except EsbError:
        await control.access.commit(partial(queries.delete_draft, id=draft.id, revision=1))
        raise
