"""Endpoints that show drafts: the list, one draft with its problems, its plan, and a message tried on it."""

import asyncio
from difflib import unified_diff
from typing import TypedDict, final

from esb.admin.changes.plan_main import PlanErrors
from esb.admin.changes.plan_process import SignedPlan, plan_texts
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints.declarations import NO_PREVIEW, get, post
from esb.admin.messages.playground import PastedExplanation, explain_with
from esb.admin.request_types import ActingUser
from esb.admin.serializers import format_time
from esb.engine.bus import Bus
from esb.errors import with_hint
from esb.features.drafts.checking import check_draft, find_hidden, is_writable
from esb.features.drafts.draft import ConfigDraft, read_all, read_draft
from esb.features.drafts.new_files import select_lookups
from esb.features.drafts.requests import DraftMessage, DraftPlanRequest, DraftRequest
from esb.features.drafts.text.hidden_texts import without_numbers


class DraftSummary(TypedDict):
    """A draft without its text, as responses list it."""

    draft: str
    revision: int
    title: str
    author: str
    at: str
    file: str
    template: str
    route: str
    fields: dict[str, str]
    reason: str
    rejection: str


class DraftList(TypedDict):
    """The response of `/drafts`: the drafts, and the files that can be edited."""

    drafts: list[DraftSummary]
    files: list[str]


class DraftProblem(TypedDict):
    """An error or a warning of a draft, with its position."""

    code: str
    severity: str
    text: str
    file: str | None
    line: int | None
    column: int | None


class DraftDetails(DraftSummary):
    """A draft with its text and its problems.

    `changes` and `disk_changes` are unified differences from the text that the draft began with.
    """

    text: str
    changes: list[str]
    disk_changes: list[str]
    new_files: list[str]
    problems: list[DraftProblem]
    routes: list[str]
    is_valid: bool
    is_writable: bool


@final
class DraftPlan(SignedPlan):
    """The plan of a draft, with the number of signatures that it needs."""

    draft: DraftSummary
    approve: int
    approvers: str


def summarize(draft: ConfigDraft) -> DraftSummary:
    return {
        "draft": draft.id,
        "revision": draft.revision,
        "title": draft.title,
        "author": draft.author,
        "at": format_time(draft.at),
        "file": draft.file,
        "template": draft.template,
        "route": draft.route,
        "fields": draft.fields,
        "reason": draft.reason,
        "rejection": draft.rejection,
    }


@get("/drafts", role="admin", ask="first", has_written_names=True)
async def list_drafts(control: ControlBus, request: ActingUser) -> DraftList:
    """The open drafts, and the files that can be edited."""
    files = list(control.require_bus().config.file_texts)
    return {"drafts": [summarize(item) for item in await read_all(control)], "files": files}


@get("/drafts/show", role="admin", ask="first", has_written_names=True)
async def show_draft(control: ControlBus, request: DraftRequest) -> DraftDetails:
    """One draft, checked against the files on disk as they are now."""
    bus = control.require_bus()
    draft = await read_draft(control, request)
    checked = await check_draft(bus, draft)
    can_merge = draft.file in checked.disk.texts and draft.file not in checked.disk.edited_later
    present = checked.disk.texts[draft.file] if can_merge else draft.base
    own, other = ([], []) if draft.template else await asyncio.to_thread(_compare, bus, draft, present)
    problems: list[DraftProblem] = [
        {
            "code": item.code,
            "severity": item.severity,
            "text": with_hint(item.message, item.hint),
            "file": item.file,
            "line": item.line,
            "column": item.column,
        }
        for item in checked.problems
    ]
    return {
        **summarize(draft),
        "text": draft.text,
        "changes": own,
        "disk_changes": other,
        "problems": problems,
        "routes": list(checked.config.routes) if checked.config else [],
        "is_valid": checked.config is not None,
        "is_writable": is_writable(bus.config.folder / draft.file),
        "new_files": sorted(draft.files),
    }


def _compare(bus: Bus, draft: ConfigDraft, on_disk: str) -> tuple[list[str], list[str]]:
    """Returns two unified differences from the draft's base: to the draft's text, and to the file on disk."""
    base, disk = (find_hidden(bus, draft.file, text).hide() for text in (draft.base, on_disk))
    old = without_numbers(base).splitlines()
    own, other = (
        list(unified_diff(old, without_numbers(text).splitlines(), lineterm="", n=2))[2:] for text in (draft.text, disk)
    )
    return own, other or ([] if on_disk == draft.base else ["Only hidden values or line ends differ."])


@get("/drafts/plan", role="admin", ask="first", has_written_names=True, payloads="partly", payload_field="details")
async def plan_draft(control: ControlBus, request: DraftPlanRequest) -> DraftPlan | PlanErrors:
    """The plan of a draft."""
    bus = control.require_bus()
    draft = await read_draft(control, request)
    checked = await check_draft(bus, draft)
    if checked.config is None:
        return {"errors": [str(item) for item in checked.problems]}
    config = checked.config
    plan = await plan_texts(bus, request, config.file_texts, select_lookups(draft.files), config.snapshot_folder)
    settings = bus.config.bus
    if "wanted" not in plan:
        return plan
    if warning := checked.disk.describe_restored():
        plan["notes"].append({"route": "", "text": warning, "is_serious": True})
    return {
        **plan,
        "draft": summarize(draft),
        "approve": settings.approve,
        "approvers": settings.approvers,
    }


@post(
    "/drafts/playground",
    seen=NO_PREVIEW,
    role="admin",
    ask="first",
    has_written_names=True,
    payloads="partly",
    payload_field="protected",
)
async def explain_on_draft(control: ControlBus, request: DraftMessage) -> PastedExplanation:
    """Runs a pasted message through a draft in the playground. Raises ConfigError if the draft has errors."""
    checked = await check_draft(control.require_bus(), await read_draft(control, request))
    return await explain_with(control, checked.require_config(), request)
