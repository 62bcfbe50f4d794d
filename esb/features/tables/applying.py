"""Endpoints that take a draft to its end: apply, approve, reject and discard."""

import asyncio
from random import uniform

import msgspec
from msgspec.structs import replace

from esb.admin.changes.approvals import ChangeState
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints.declarations import post
from esb.admin.messages.past_configs import running_replanner
from esb.admin.request_parsing import BadRequest, Forbidden, parse_time
from esb.admin.request_types import ActingUser
from esb.config.model import Config
from esb.config.stored_tables import version_of
from esb.engine.store.journal_chain import OperatorAction
from esb.errors import Busy
from esb.features.drafts import queries
from esb.features.drafts.draft import actor_of
from esb.features.tables import history, rights
from esb.features.tables.aftermath import finish_change
from esb.features.tables.cell_checks import check_cells
from esb.features.tables.changes import TableConflict, apply_change, report_trouble
from esb.features.tables.conflicts import describe_overtaken, find_blocking, is_superseded, read_version
from esb.features.tables.deployments import notice_deployments
from esb.features.tables.differences import compare_rows
from esb.features.tables.draft import DraftRows, TableDraft, draft_json, open_draft, read_rows, save_draft
from esb.features.tables.exchange import MAX_OFFER_BYTES, exchange, make_offers
from esb.features.tables.history import MAX_RECORDED_ROWS, TableChange, pack_contents
from esb.features.tables.open_edits import read_disk
from esb.features.tables.requests import DraftAction, SubmitRequest
from esb.features.tables.responses import TableOutcome
from esb.features.tables.table import Table
from esb.features.tables.trial import open_version


def _action(request: DraftAction, what: str) -> OperatorAction:
    return OperatorAction(what=f"{what} draft", actor=actor_of(request), why=request.get("reason", ""))


def _outcome(caller: ActingUser, table: Table, draft: TableDraft) -> TableOutcome:
    shown = draft_json(caller, table, draft)
    return {"state": draft.state, "table": table.name, "draft": shown, "change": "", "notes": [], "warnings": []}


async def _save_state(
    control: ControlBus, request: DraftAction, table: Table, draft: TableDraft, what: str
) -> TableOutcome:
    async with control.require_bus().parts[ChangeState].files_lock:
        return _outcome(request, table, await save_draft(control, draft, action=_action(request, what)))


def _write_checked(table: Table, draft: TableDraft, content: DraftRows) -> bytes:
    """Checks that a draft can be applied, and returns the new content of the table's file.

    Raises TableConflict, BadRequest and DecodeError.
    """
    for conflict in find_blocking(table, draft, content):
        raise TableConflict(f"{conflict['text']}. Review the draft, and merge the two changes")
    for error in check_cells(table, content.rows):
        raise BadRequest(f"row {error['number']}, {error['column']}: {error['text']}")
    if not any(draft.counts.values()) and not draft.replaces_file:
        raise BadRequest("the draft changes nothing")
    if draft.decision == "accept":
        deployed = read_disk(table.config, table.name, keeps_edits=False)
        if read_version(table, deployed) == [cells for _, cells in content.rows]:
            return deployed  # byte for byte, as version control has it
    return table.write(content.rows)


@post("/tables/apply", seen="revision", role="editor", ask="first")
async def submit_draft(control: ControlBus, request: SubmitRequest) -> TableOutcome:
    """Applies a draft, unless it must wait for an approver or for its time."""
    table, draft = await open_draft(control, request, request["draft"], request["revision"] or 0)
    rights.require_editor(request, table)
    at = parse_time(request.get("at"))
    reason = request.get("reason", "").strip()
    if not reason:
        raise BadRequest("a change of a table needs a reason")
    if at is not None and at <= control.current_time:
        raise BadRequest("that time is in the past. Leave it out to apply the change now")
    draft = draft.reopened().with_author(actor_of(request))
    draft = replace(
        draft,
        reason=reason,
        at=at,
        update=bool(request.get("update")),
        submitter=request.get("user", ""),
        submitter_role=request.get("user_role", ""),
    )
    if at is None and not table.approvers:
        return await apply_draft(control, draft)
    if table.approvers and set(table.approvers) <= set(draft.authors):
        raise BadRequest(f"every approver of {table.name} has edited this draft, but a second person must approve it")
    data = await asyncio.to_thread(_write_checked, table, draft, await read_rows(control, table, draft))
    async with open_version(control.require_bus(), table, data, is_draft=True):
        draft = replace(draft, state="submitted" if table.approvers else "scheduled")
    return await _save_state(control, request, table, draft, "submit")


@post("/tables/approve", seen="revision", role="editor", ask="first")
async def approve_draft(control: ControlBus, request: DraftAction) -> TableOutcome:
    """Approves the revision that the approver has seen, and applies it unless its time is still to come."""
    table, draft = await open_draft(control, request, request["draft"], request["revision"] or 0)
    if not rights.may_approve(request, table, draft.authors):
        raise Forbidden(f"this needs an approver of {table.name} who has signed in and has not edited the draft")
    if draft.state != "submitted":
        raise TableConflict(f"the draft does not wait for an approval: it is {draft.state}")
    draft = replace(draft, approver=actor_of(request), state="scheduled")
    if draft.at is None or draft.at <= control.current_time:
        return await apply_draft(control, draft)
    return await _save_state(control, request, table, draft, "approve")


@post("/tables/reject", seen="revision", role="editor", ask="first")
async def reject_draft(control: ControlBus, request: DraftAction) -> TableOutcome:
    """Opens a submitted or scheduled draft again."""
    table, draft = await open_draft(control, request, request["draft"], request["revision"] or 0)
    rights.require_responsible(request, table)
    actor = actor_of(request)
    is_own = actor in draft.authors
    note = f"{'withdrawn' if is_own else 'rejected'} by {actor}: {request.get('reason', '')}"
    reopened = draft.reopened(note.removesuffix(": "))
    return await _save_state(control, request, table, reopened, "withdraw" if is_own else "reject")


@post("/tables/discard", seen="revision", role="editor", ask="first")
async def discard_draft(control: ControlBus, request: DraftAction) -> TableOutcome:
    """Deletes a draft."""
    async with control.require_bus().parts[ChangeState].files_lock:
        table, draft = await open_draft(control, request, request["draft"], request["revision"] or 0)
        (rights.require_responsible if table.read_only else rights.require_editor)(request, table)
        await control.access.commit(lambda transaction: queries.delete_draft(transaction, draft.id, draft.revision))
    if draft.revision > 1 or any(draft.counts.values()):  # the page itself discards an upload without changes
        await control.record_action(_action(request, "discard"), f"table {table.name}")
    return {**_outcome(request, table, draft), "state": "discarded", "draft": None}


def _submitter_role(config: Config, draft: TableDraft) -> str:
    """Returns the present role of the person who submitted a draft, or "" if that person has none any more.

    A login provider reports a person's groups only at a login. The role of that login stays valid while a group of the
    provider still gives it.
    """
    if draft.submitter in config.users:
        return config.users[draft.submitter].role
    provider = draft.submitter.rpartition("@")[2] if "@" in draft.submitter else None
    roles = {group.role for group in config.groups.values() if group.auth == provider}
    return draft.submitter_role if draft.submitter_role in roles else ""


def _check_rights(table: Table, draft: TableDraft) -> None:
    """Raises Forbidden if the submitter or the approver of a draft has lost the right since its submission."""
    rights.require_editor({"user": draft.submitter, "user_role": _submitter_role(table.config, draft)}, table)
    if table.approvers and draft.approver not in table.approvers:
        raise Forbidden(f"a change of {table.name} needs the approval of {' or '.join(table.approvers)}")


def _build_change(table: Table, draft: TableDraft, content: DraftRows, at: float) -> tuple[TableChange, bytes]:
    data = _write_checked(table, draft, content)
    rows = compare_rows(table, content.base, content.rows)[:MAX_RECORDED_ROWS]
    disk = read_disk(table.config, table.name)
    change = TableChange(
        id=draft.id,
        name=table.name,
        at=at,
        before=table.version,
        after=version_of(data),
        disk=version_of(disk) if is_superseded(table, disk) else draft.disk,
        authors=draft.authors,
        approver=draft.approver,
        reason=draft.reason,
        undoes=draft.undoes,
        decision=draft.decision,
        update=draft.update,
        summary=msgspec.json.encode((draft.counts, table.columns, rows)),
    )
    return change, pack_contents(table.content, data)


async def apply_draft(control: ControlBus, draft: TableDraft) -> TableOutcome:
    """Applies the draft of a table here, and then on the other workers and nodes.

    Raises Busy while they cannot be reached.
    """
    bus = control.require_bus()
    if (asked := await exchange(control)).alone:
        raise Busy("the broker is down, so the other nodes cannot get the change. Try again later")
    await notice_deployments(control)
    async with bus.parts[ChangeState].files_lock:
        table, _ = await open_draft(control, {}, draft.id, draft.revision)
        _check_rights(table, draft)
        last = max((item.at for item in await control.query(history.read_changes, table.name, 1)), default=0.0)
        content = await read_rows(control, table, draft)
        before = running_replanner(bus)
        # Two members whose clocks are behind the last change must not choose the same time.
        change, contents = await asyncio.to_thread(
            _build_change, table, draft, content, max(bus.clock.now(), last + uniform(0.001, 0.01))
        )
        if bus.cluster.node.is_clustered and len(contents) > MAX_OFFER_BYTES:
            raise BadRequest(f"{table.name} is too large to be sent to other nodes. Change its file on each of them")
        untested = await apply_change(bus, change, contents, is_first=True)
        report_trouble(bus, table.name, "")
    known = [answer["newest"].get(table.name, 0.0) for answer in asked.answers.values() if "newest" in answer]
    offers = await make_offers(control, {table.name: min([last, *known])})
    (notes, warnings), others = await asyncio.gather(finish_change(control, change, before), exchange(control, offers))
    for name, response in others.answers.items():
        notes += [f"{name}: {text}" for text in response["notes"]]
        warnings += [f"{name}: {text}" for text in response["warnings"]]
    warnings += [
        f"{name} has not confirmed the change. It gets the change when it responds again" for name in others.missing
    ]
    warnings += [health.reason for name, health in bus.services.healths.items() if name == f"table.{table.name}"]
    warnings += [*untested, *await describe_overtaken(control, table.name)]
    if (await control.query(history.read_newest))[table.name].replaces:
        notes.append("the folder is read-only, so the change is only in the store until an admin exports the table")
    return {
        "state": "applied",
        "table": table.name,
        "draft": None,
        "change": change.id,
        "notes": notes,
        "warnings": warnings,
    }
