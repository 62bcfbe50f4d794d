"""The endpoints of the workbench in a running bus. They need the role that edits the configuration."""

import asyncio
from functools import partial
from typing import Final

from msgspec.structs import replace

from esb.admin.changes.config_view import mask_of, mask_value
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints.declarations import NO_PREVIEW, post
from esb.admin.request_parsing import BadRequest, NotFound
from esb.engine.bus import Bus
from esb.features.drafts.checking import check_draft, find_hidden
from esb.features.drafts.disk_state import find_companions
from esb.features.drafts.draft import ConfigDraft, actor_of, read_all, read_draft, save_draft
from esb.features.drafts.editing import begin_draft
from esb.features.drafts.requests import RevisionRequest
from esb.features.workbench.desk import Desk, FileText
from esb.features.workbench.excerpt import split_sections
from esb.features.workbench.process import TrialProcess
from esb.features.workbench.requests import (
    OpenedWork,
    OpenRequest,
    Saved,
    SaveRequest,
    Suggested,
    SuggestRequest,
    Tried,
    Varied,
    WorkRequest,
)
from esb.features.workbench.stand_ins import make_stand_in

_UNREACHABLE_KINDS: Final = ("auth", "secrets")
"""No expression reads these sections, and they would not load without their hidden values."""


def _hide(bus: Bus, name: str, text: str) -> FileText:
    hidden = find_hidden(bus, name, text)
    mask = mask_of(bus)
    shown = hidden.hide()
    pairs = zip(split_sections(text), split_sections(shown), strict=True)
    tried = "".join((one if one.kind in _UNREACHABLE_KINDS else other).text for one, other in pairs)
    stand_ins = [
        make_stand_in(name, mark, item, mask_value(item.role[1], str(item.value), mask))
        for mark, item in hidden.list_values()
        if item.keys[0] not in _UNREACHABLE_KINDS
    ]
    return FileText(text, shown, tried, stand_ins)


async def _read_hidden_texts(control: ControlBus) -> dict[str, FileText]:
    """Returns the running texts of the configuration, with their secrets hidden.

    The result is cached, because finding the secrets of a large file takes longer than a trial.
    """

    async def begin() -> dict[str, FileText]:
        return {}

    bus = control.require_bus()
    known = await control.remember("texts of the workbench", begin)
    texts = bus.config.file_texts
    for name, text in texts.items():
        if name not in known or known[name].on_disk != text:
            known[name] = await asyncio.to_thread(_hide, bus, name, text)
    return {name: known[name] for name in texts}


async def _open_desk(control: ControlBus) -> Desk:
    bus = control.require_bus()
    read_texts = partial(_read_hidden_texts, control)
    folder = await find_companions(bus)
    return Desk(bus.config.file, bus.parts[TrialProcess], read_texts, is_in_bus=True, snapshot_folder=folder)


@post(
    "/workbench/open",
    seen=NO_PREVIEW,
    role="admin",
    ask="first",
    has_written_names=True,
    payloads="partly",
    payload_field="samples",
)
async def open_work(control: ControlBus, request: OpenRequest) -> OpenedWork:
    """The sections of a route for the workbench, with the samples of its tests."""
    desk = await _open_desk(control)
    return {**await desk.open(request), "drafts": [draft.id for draft in await read_all(control)]}


@post("/workbench/try", seen=NO_PREVIEW, role="admin", ask="first", has_written_names=True)
async def try_work(control: ControlBus, request: WorkRequest) -> Tried:
    """Tries a text on a sample: its fields, results, differences and errors; nothing is stored or sent."""
    desk = await _open_desk(control)
    return await desk.try_work(request)


@post("/workbench/suggest", seen=NO_PREVIEW, role="admin", ask="first", has_written_names=True)
async def suggest_text(control: ControlBus, request: SuggestRequest) -> Suggested:
    """Suggests maps for samples and their wanted results, or for a schema."""
    desk = await _open_desk(control)
    return await desk.suggest(request)


@post("/workbench/vary", seen=NO_PREVIEW, role="admin", ask="first", has_written_names=True)
async def vary_samples(control: ControlBus, request: WorkRequest) -> Varied:
    """Lists the variants of samples that their schema allows and a text refuses."""
    desk = await _open_desk(control)
    return await desk.vary(request)


@post("/workbench/save", seen="versions", role="admin", ask="first", has_written_names=True)
async def save_work(control: ControlBus, request: SaveRequest) -> Saved:
    """Saves the editor's text, tables and tests as a draft. Raises ConfigError for errors, and DraftOutdated."""
    desk = await _open_desk(control)
    change = await desk.prepare_change(request)
    draft = await _find_earlier(control, request) or await begin_draft(control, request, change.file, change.route)
    draft = replace(draft, base=change.base, text=change.text, files=change.files, author=actor_of(request))
    (await check_draft(control.require_bus(), draft)).require_config()
    tests = await desk.run_tests(request)
    draft = await save_draft(control, draft)
    files = [change.file, *change.files]
    return {"route": change.route, "files": files, "tests": tests, "draft": draft.id, "revision": draft.revision}


async def _find_earlier(control: ControlBus, request: SaveRequest) -> ConfigDraft | None:
    """Returns the configuration draft that the editor's last save made, unless it has been applied or discarded."""
    earlier: RevisionRequest = {"draft": request.get("draft", ""), "revision": request.get("revision", 0)}
    try:
        draft = await read_draft(control, earlier)
    except NotFound:
        return None
    if draft.template or draft.file != request["file"]:
        raise BadRequest("this draft is no edit of this file")
    return draft
