"""Endpoints that make, change and discard drafts."""

from __future__ import annotations

import asyncio
import secrets
from difflib import SequenceMatcher
from typing import Final

from msgspec.structs import replace

from esb.admin.control_bus import ControlBus
from esb.admin.request_parsing import BadRequest, DraftOutdated, Forbidden, check_name
from esb.admin.request_types import ActingUser
from esb.engine.bus import Bus
from esb.engine.store.journal_chain import OperatorAction
from esb.errors import ConfigError, Problem
from esb.features.drafts.checking import check_draft, find_hidden, with_line_ends
from esb.features.drafts.disk_state import read_disk_state
from esb.features.drafts.draft import (
    ConfigDraft,
    actor_of,
    delete_draft,
    is_admin,
    may_apply,
    may_fill_in,
    read_all,
    read_draft,
    save_draft,
)
from esb.features.drafts.requests import FormRequest, OpenRequest, RevisionRequest, SaveRequest
from esb.features.drafts.text.template_form import ROUTE_FIELD, choose_stand_in, find_field
from esb.features.drafts.viewing import DraftSummary, summarize

MAX_TEXT_CHARS: Final = 1_000_000
MAX_DRAFTS_OF_PERSON: Final = 50


def merge_lines(base: str, first: str, second: str) -> str:
    """Merges two edited versions of `base` line by line. Raises ValueError if both change the same line."""
    old = base.splitlines(keepends=True)
    edits = {
        (start, stop, "".join(new[low:high]))
        for new in (first.splitlines(keepends=True), second.splitlines(keepends=True))
        for tag, start, stop, low, high in SequenceMatcher(None, old, new).get_opcodes()
        if tag != "equal"
    }
    parts: list[str] = []
    end = 0
    for start, stop, text in sorted(edits):
        if parts and start <= end:
            raise ValueError(f"the draft and the file on disk have both changed the text at line {start + 1}")
        parts += [*old[end:start], text]
        end = stop
    return "".join([*parts, *old[end:]])


async def begin_draft(control: ControlBus, caller: ActingUser, file: str, route: str = "") -> ConfigDraft:
    """Returns a new, unsaved draft of a file, or of a route in it. Raises BadRequest if the caller has too many."""
    others = await read_all(control)
    if sum(item.author == actor_of(caller) for item in others) >= MAX_DRAFTS_OF_PERSON:
        raise BadRequest(f"you have {MAX_DRAFTS_OF_PERSON} drafts, which is the limit. Discard one first")
    numbers = (item.number for item in others if (item.file, item.route, item.template) == (file, route, ""))
    number = max(numbers, default=0) + 1
    return ConfigDraft(id=secrets.token_hex(6), author=actor_of(caller), file=file, route=route, number=number)


async def _record(control: ControlBus, what: str, draft: ConfigDraft, request: FormRequest | RevisionRequest) -> None:
    action = OperatorAction(what=f"draft {what}", actor=actor_of(request), why=request.get("reason", ""))
    await control.record_action(action, f"{draft.id} {draft.title}")


async def open_file(control: ControlBus, request: OpenRequest) -> DraftSummary:
    """Begins a draft with the running text of a file."""
    bus = control.require_bus()
    texts = bus.config.file_texts
    file = check_name("file", request.get("file") or bus.config.file.name, texts)
    hidden = await asyncio.to_thread(find_hidden, bus, file, texts[file])
    draft = replace(await begin_draft(control, request, file), base=texts[file], text=hidden.hide())
    return summarize(control, await save_draft(control, draft), request)


async def _read_edit(control: ControlBus, request: RevisionRequest) -> ConfigDraft:
    draft = await read_draft(control, request)
    if draft.template:
        raise BadRequest("this draft is a form, and has no text")
    return draft


async def save_text(control: ControlBus, request: SaveRequest) -> DraftSummary:
    """Saves the edited text of a draft, even if the text has errors."""
    if len(request["text"]) > MAX_TEXT_CHARS:
        raise BadRequest(f"the text has more than {MAX_TEXT_CHARS:,} characters")
    draft = await _read_edit(control, request)
    text = with_line_ends(request["text"].removeprefix("\ufeff"), draft.base)
    if text != draft.text:
        draft = await save_draft(control, replace(draft, text=text, author=actor_of(request)))
    return summarize(control, draft, request)


async def merge_disk(control: ControlBus, request: RevisionRequest) -> DraftSummary:
    """Takes the other changes of its file into the draft. Raises DraftOutdated if both have changed a line."""
    bus = control.require_bus()
    draft = await _read_edit(control, request)
    disk = await read_disk_state(bus)
    if draft.file in disk.edited_later:
        raise DraftOutdated(disk.superseded.describe_later_edit(draft.file))
    merged = await asyncio.to_thread(_merge, bus, draft, disk.texts.get(draft.file, ""))
    return summarize(control, await save_draft(control, merged), request)


def _merge(bus: Bus, draft: ConfigDraft, on_disk: str) -> ConfigDraft:
    old, new = (find_hidden(bus, draft.file, text) for text in (draft.base, on_disk))
    try:
        base, own = (with_line_ends(old.renumber(text, new), on_disk) for text in (old.hide(), draft.text))
        return replace(draft, base=on_disk, text=merge_lines(base, own, new.hide()))
    except ValueError as error:
        raise DraftOutdated(f"{error}. Undo your change there and merge again, or begin a new draft") from None


async def submit_form(control: ControlBus, request: FormRequest) -> DraftSummary:
    """Saves a filled form for approval. Raises ConfigError when it gives no valid route."""
    bus = control.require_bus()
    template = request["template"]
    if not may_fill_in(bus.config, template, request):
        raise Forbidden(f"you may not use this form. It needs a [template.{template}] with your name in editors")
    if request.get("draft"):
        earlier: RevisionRequest = {"draft": request["draft"], "revision": request.get("revision", 0)}
        draft = await read_draft(control, earlier)
        if (draft.author, draft.template) != (actor_of(request), template):
            raise Forbidden("only its author may change a submission")
    else:
        draft = await begin_draft(control, request, bus.config.file.name)
    draft = replace(
        draft,
        template=template,
        route=request["route"].strip(),
        fields=request.get("fields", {}),
        reason=request.get("reason", ""),
        rejection="",
    )
    if problems := await _check_form(bus, draft):
        raise ConfigError(problems)
    draft = await save_draft(control, draft)
    await _record(control, "submit", draft, request)
    return summarize(control, draft, request)


async def _check_form(bus: Bus, draft: ConfigDraft) -> list[Problem]:
    """Checks a submitted form, and returns its problems, each placed at its field.

    One wrong field hides the faults that later checks find, so the form is checked again with stand-ins for wrong
    fields.
    """
    spec = bus.config.templates[draft.template]
    found = list[Problem]()
    while (checked := await check_draft(bus, draft)).config is None:
        problems = [
            replace(item, file=None, line=None, column=None, place=find_field(spec, item.place))
            for item in checked.problems
        ]
        wrong = ({item.place for item in problems} & {*spec.params, ROUTE_FIELD}) - {item.place for item in found}
        found += [item for item in problems if item.place in wrong] if found else problems
        if not wrong:
            break
        fields = {name: choose_stand_in(spec.params[name], bus.config.written) for name in wrong - {ROUTE_FIELD}}
        route = f"route-{draft.id}" if ROUTE_FIELD in wrong else draft.route
        draft = replace(draft, route=route, fields=draft.fields | fields)
    return found


async def reject_draft(control: ControlBus, request: RevisionRequest) -> DraftSummary:
    """Returns a submission to its author, with a reason."""
    draft = await read_draft(control, request)
    reason = request.get("reason", "").strip()
    if not may_apply(control.config, draft, request):
        raise Forbidden("only a person who may approve a submission may reject it")
    if not draft.template:
        raise BadRequest("this draft is an edit of a file. Only a submitted form can be rejected")
    if not reason:
        raise BadRequest("a submission can only be rejected with a reason")
    draft = await save_draft(control, replace(draft, rejection=f"{actor_of(request)}: {reason}"))
    await _record(control, "reject", draft, request)
    return summarize(control, draft, request)


async def discard_draft(control: ControlBus, request: RevisionRequest) -> DraftSummary:
    """Deletes a draft."""
    draft = await read_draft(control, request)
    if not is_admin(request) and draft.author != actor_of(request):
        raise Forbidden("only its author or an admin may discard a draft")
    await delete_draft(control, draft)
    await _record(control, "discard", draft, request)
    return summarize(control, draft, request)
