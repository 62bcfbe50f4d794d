"""Endpoints that make, change and discard drafts."""

import asyncio
import secrets
from difflib import SequenceMatcher
from typing import Final

from msgspec.structs import replace

from esb.admin.control_bus import ControlBus
from esb.admin.endpoints.declarations import NO_PREVIEW, post
from esb.admin.request_parsing import BadRequest, DraftOutdated, check_name
from esb.admin.request_types import ActingUser
from esb.engine.bus import Bus
from esb.engine.store.journal_chain import OperatorAction
from esb.features.drafts.checking import find_hidden, with_line_ends
from esb.features.drafts.disk_state import read_disk_state
from esb.features.drafts.draft import ConfigDraft, actor_of, delete_draft, read_all, read_draft, save_draft
from esb.features.drafts.requests import OpenRequest, RevisionRequest, SaveRequest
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
    numbers = (item.number for item in others if (item.file, item.route) == (file, route))
    number = max(numbers, default=0) + 1
    return ConfigDraft(id=secrets.token_hex(6), author=actor_of(caller), file=file, route=route, number=number)


@post("/drafts/open", seen=NO_PREVIEW, role="admin", ask="first", has_written_names=True)
async def open_file(control: ControlBus, request: OpenRequest) -> DraftSummary:
    """Begins a draft with the running text of a file, and adds the lines of `append` at its end."""
    bus = control.require_bus()
    texts = bus.config.file_texts
    file = check_name("file", request.get("file") or bus.config.file.name, texts)
    hidden = await asyncio.to_thread(find_hidden, bus, file, texts[file])
    text = hidden.hide()
    if appended := request.get("append"):
        _require_short(appended)
        text = with_line_ends(f"{text.rstrip()}\n\n{appended}\n", texts[file])
    draft = replace(await begin_draft(control, request, file), base=texts[file], text=text)
    return summarize(await save_draft(control, draft))


def _require_short(text: str) -> None:
    if len(text) > MAX_TEXT_CHARS:
        raise BadRequest(f"the text has more than {MAX_TEXT_CHARS:,} characters")


async def _read_edit(control: ControlBus, request: RevisionRequest) -> ConfigDraft:
    draft = await read_draft(control, request)
    if draft.template:
        raise BadRequest("this draft is a request for a route, and has no text")
    return draft


@post("/drafts/save", seen="revision", role="admin", ask="first", has_written_names=True)
async def save_text(control: ControlBus, request: SaveRequest) -> DraftSummary:
    """Saves the edited text of a draft, even if the text has errors."""
    _require_short(request["text"])
    draft = await _read_edit(control, request)
    text = with_line_ends(request["text"].removeprefix("\ufeff"), draft.base)
    if text != draft.text:
        draft = await save_draft(control, replace(draft, text=text, author=actor_of(request)))
    return summarize(draft)


@post("/drafts/merge", seen="revision", role="admin", ask="first", has_written_names=True)
async def merge_disk(control: ControlBus, request: RevisionRequest) -> DraftSummary:
    """Takes the other changes of its file into the draft. Raises DraftOutdated if both have changed a line."""
    bus = control.require_bus()
    draft = await _read_edit(control, request)
    disk = await read_disk_state(bus)
    if draft.file in disk.edited_later:
        raise DraftOutdated(disk.superseded.describe_later_edit(draft.file))
    merged = await asyncio.to_thread(_merge, bus, draft, disk.texts.get(draft.file, ""))
    return summarize(await save_draft(control, merged))


def _merge(bus: Bus, draft: ConfigDraft, on_disk: str) -> ConfigDraft:
    old, new = (find_hidden(bus, draft.file, text) for text in (draft.base, on_disk))
    try:
        base, own = (with_line_ends(old.renumber(text, new), on_disk) for text in (old.hide(), draft.text))
        return replace(draft, base=on_disk, text=merge_lines(base, own, new.hide()))
    except ValueError as error:
        raise DraftOutdated(f"{error}. Undo your change there and merge again, or begin a new draft") from None


@post("/drafts/discard", seen="revision", role="admin", ask="first", has_written_names=True)
async def discard_draft(control: ControlBus, request: RevisionRequest) -> DraftSummary:
    """Deletes a draft."""
    draft = await read_draft(control, request)
    await delete_draft(control, draft)
    action = OperatorAction(what="draft discard", actor=actor_of(request), why=request.get("reason", ""))
    await control.record_action(action, f"{draft.id} {draft.title}")
    return summarize(draft)
