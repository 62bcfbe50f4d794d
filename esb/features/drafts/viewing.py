"""Endpoints that show drafts: the list, one draft with its problems, its plan, and a message tried on it."""

from __future__ import annotations

import asyncio
from difflib import unified_diff
from typing import TypedDict, final

from esb.admin.changes.config_view import mask_of, mask_value
from esb.admin.changes.plan_main import PlanErrors
from esb.admin.changes.plan_process import SignedPlan, plan_texts
from esb.admin.control_bus import ControlBus
from esb.admin.messages.playground import PastedExplanation, explain_with
from esb.admin.request_parsing import DraftOutdated, Forbidden
from esb.admin.request_types import ActingUser
from esb.admin.serializers import format_time
from esb.config.toml.writer import format_value
from esb.engine.bus import Bus
from esb.errors import with_hint
from esb.features.drafts.checking import check_draft, find_hidden, is_writable
from esb.features.drafts.disk_state import read_disk_state
from esb.features.drafts.draft import (
    ConfigDraft,
    actor_of,
    is_admin,
    may_apply,
    may_fill_in,
    may_see,
    read_all,
    read_draft,
)
from esb.features.drafts.new_files import select_lookups
from esb.features.drafts.requests import DraftMessage, DraftPlanRequest, DraftRequest
from esb.features.drafts.text.hidden_texts import without_numbers


class FormField(TypedDict):
    """One field of a template's form. Without a `default` the field is required."""

    name: str
    type: str
    about: str
    default: str | None
    choices: list[str]


class TemplateForm(TypedDict):
    """The form through which an editor requests a route from a template."""

    name: str
    about: str
    approvers: list[str]
    fields: list[FormField]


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
    defaults: dict[str, str]
    reason: str
    rejection: str
    may_apply: bool
    is_own: bool


class DraftList(TypedDict):
    """The response of `/drafts`: the drafts, files and forms that the caller may use."""

    drafts: list[DraftSummary]
    files: list[str]
    templates: list[TemplateForm]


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


def summarize(control: ControlBus, draft: ConfigDraft, caller: ActingUser) -> DraftSummary:
    """Describes a draft for a response. `defaults` are the values of the fields that were left empty."""
    has_form = draft.template in control.config.templates
    form = _describe_form(control.require_bus(), draft.template)["fields"] if has_form else []
    defaults = {item["name"]: item["default"] or "" for item in form if not draft.fields.get(item["name"], "").strip()}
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
        "defaults": defaults,
        "reason": draft.reason,
        "rejection": draft.rejection,
        "may_apply": may_apply(control.config, draft, caller),
        "is_own": draft.author == actor_of(caller),
    }


async def list_drafts(control: ControlBus, request: ActingUser) -> DraftList:
    """The drafts, files and forms that the caller has a right to."""
    bus = control.require_bus()
    config = control.config
    return {
        "drafts": [
            summarize(control, item, request) for item in await read_all(control) if may_see(config, item, request)
        ],
        "files": list(config.file_texts) if is_admin(request) else [],
        "templates": [_describe_form(bus, name) for name in config.templates if may_fill_in(config, name, request)],
    }


def _describe_form(bus: Bus, template: str) -> TemplateForm:
    spec = bus.config.templates[template]
    choices = {"target": list(bus.config.written.targets), "boolean": ["true", "false"]}
    fields: list[FormField] = [
        {
            "name": name,
            "type": item.type,
            "about": item.about,
            "choices": choices.get(item.type, []),
            "default": None if item.default is None else format_value(mask_value(name, item.default, mask_of(bus))),
        }
        for name, item in spec.params.items()
    ]
    return {"name": template, "about": spec.about, "approvers": list(spec.approvers), "fields": fields}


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
        if not draft.template or checked.config is None
    ]
    return {
        **summarize(control, draft, request),
        "text": draft.text,
        "changes": own,
        "disk_changes": other,
        "problems": problems,
        "routes": list(checked.config.routes) if checked.config and is_admin(request) else [],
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


async def require_approver(control: ControlBus, draft: ConfigDraft, caller: ActingUser) -> None:
    """Raises Forbidden unless the caller may apply the draft.

    Raises DraftOutdated if an approver who is no admin would also apply other changes on disk.
    """
    if not may_apply(control.config, draft, caller):
        raise Forbidden(f"this needs an admin, or an approver of [template.{draft.template}] other than the author")
    if not is_admin(caller) and (await read_disk_state(control.require_bus())).has_news:
        raise DraftOutdated("a change on disk is not applied yet. An admin must apply it first")


async def plan_draft(control: ControlBus, request: DraftPlanRequest) -> DraftPlan | PlanErrors:
    """The plan of this draft."""
    bus = control.require_bus()
    draft = await read_draft(control, request)
    await require_approver(control, draft, request)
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
        "draft": summarize(control, draft, request),
        "approve": settings.approve,
        "approvers": settings.approvers,
    }


async def explain_on_draft(control: ControlBus, request: DraftMessage) -> PastedExplanation:
    """Runs a pasted message through a draft in the playground. Raises ConfigError if the draft has errors."""
    checked = await check_draft(control.require_bus(), await read_draft(control, request))
    return await explain_with(control, checked.require_config(), request)
