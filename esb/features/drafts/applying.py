"""Applies a draft in three steps: its file is written, the usual apply runs, and the draft is closed or the file is put
back. All checks come before the first step, because a start or a watcher applies a written file."""

import asyncio
from collections.abc import Iterable, Mapping
from functools import partial
from pathlib import Path
from typing import Any, Final, TypedDict

from msgspec.structs import replace

from esb.admin.changes.applying import PlanOutdated
from esb.admin.changes.approvals import BREAK_GLASS, ChangeState, check_approved
from esb.admin.changes.config_versions import RestoredTarget, apply_plan
from esb.admin.changes.home_moves import describe_home_moves
from esb.admin.changes.new_routes import list_folders_to_make
from esb.admin.changes.secret_trial import require_readable_secrets
from esb.admin.changes.target_probe import list_untested_logins, probe_new_targets
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints.declarations import NO_PREVIEW, Post, post
from esb.admin.request_parsing import BadRequest, DraftOutdated
from esb.admin.request_types import ApplyRequest
from esb.admin.serializers import TargetWaiting
from esb.admin.store.config_history import actual_plan, requested_plan, save_intent, stored_moves
from esb.engine.reload import build_config
from esb.engine.store.journal_chain import OperatorAction
from esb.errors import EsbError
from esb.features.drafts.applied_edits import AppliedEdits, add_applied, read_modified_ns
from esb.features.drafts.checking import check_draft, is_writable
from esb.features.drafts.deployments import notice_deployment
from esb.features.drafts.disk_state import DiskState, read_disk_state, restore_files
from esb.features.drafts.draft import actor_of, finish_draft, read_draft, save_draft
from esb.features.drafts.new_files import make_folders, remove_files, replace_text, select_missing, write_with_files
from esb.features.drafts.requests import DraftApplyRequest, DraftRequest

APPLY_PATH: Final = "/drafts/apply"
WRITE_PATH: Final = "/drafts/write"
CLOSE_PATH: Final = "/drafts/close"


class AppliedDraft(TypedDict):
    """The response to applying a draft: whether it runs, the running hash, and the waiting and held deliveries."""

    applied: bool
    hash: str
    waiting: list[TargetWaiting]
    untested_logins: list[str]
    back: list[RestoredTarget]


@post(WRITE_PATH, seen="plan", role="admin", ask="first", has_written_names=True)
async def write_draft(control: ControlBus, request: DraftApplyRequest) -> ApplyRequest:
    """The first step of /drafts/apply: checks the draft and writes its file.

    Checks a draft, writes its file, and returns the request that applies the file.

    Raises the errors of an apply, and DraftOutdated.
    """
    bus = control.require_bus()
    draft = await read_draft(control, request)
    await notice_deployment(bus)
    action = _parse_action(request)
    moved = request.get("moved", {})
    checked = await check_draft(bus, draft)
    config = await bus.adapt_config(checked.require_config())
    plan = requested_plan(bus.config, config, moved)
    if len(request["plan"]) < 8 or not plan.hash.startswith(request["plan"]):
        raise PlanOutdated("the draft or the configuration has changed since this plan. Review the new plan")
    base = checked.disk.texts[draft.file]
    text = config.file_texts[draft.file]
    _require_writable(bus.config.folder, [draft.file, *checked.disk.restored])
    await check_approved(bus, plan, action)
    await asyncio.to_thread(describe_home_moves, bus.config, config)
    await asyncio.to_thread(require_readable_secrets, bus.config, config)
    await build_config(bus, config, bus.registry, stored_moves(bus.config, config, moved), is_from_files=True)
    await asyncio.to_thread(make_folders, list_folders_to_make(bus.config, config))
    if request.get("probe"):
        await probe_new_targets(bus, config, bus.registry)
    reason = "; ".join(filter(None, (f"{draft.title} by {draft.author}", draft.reason, action.why)))
    action = replace(action, why=reason)
    written = replace(draft, base=base, written=text, written_revision=draft.revision + 1)
    created = select_missing(bus.config.folder, draft.files)
    await save_draft(control, replace(written, created=created, action=action))
    # A start or a watcher that applies the file does not know who asked for it.
    await control.record_action(replace(action, what="draft write"), f"{draft.id} {draft.title}")
    await control.access.commit(partial(save_intent, plan=actual_plan(bus.config, config, moved), act=action))
    await _restore(control, checked.disk)
    await asyncio.to_thread(write_with_files, bus.config.folder, draft.file, base, text, draft.files)
    return {
        "plan": plan.hash,
        "moved": moved,
        "actor": action.actor,
        "reason": reason,
        "break_glass": action.what == BREAK_GLASS,
    }


def _require_writable(folder: Path, names: Iterable[str]) -> None:
    for name in names:
        if (folder / name).exists() and not is_writable(folder / name):
            raise DraftOutdated(f"{name} is read-only for the bus. Make this change where the file is deployed from")


async def write_running(control: ControlBus, action: OperatorAction) -> list[str]:
    """Gives the superseded files on disk their running contents, and returns their names. Raises DraftOutdated."""
    bus = control.require_bus()
    async with control.edit_lock:
        disk = await read_disk_state(bus)
        if disk.edited:
            raise DraftOutdated(f"somebody has edited {', '.join(disk.edited)} on disk. Nothing was overwritten")
        _require_writable(bus.config.folder, disk.restored)
        await control.record_action(action, f"configuration {bus.config.hash}")
        await _restore(control, disk)
    return list(disk.restored)


async def _restore(control: ControlBus, checked: DiskState) -> None:
    """Takes a rolled-back change out of the files. Raises DraftOutdated if they have changed since the check."""
    if not checked.restored:
        return
    bus = control.require_bus()
    async with bus.parts[ChangeState].files_lock:
        if await read_disk_state(bus) != checked:
            raise DraftOutdated("the files have changed on disk. Nothing was overwritten")
        await asyncio.to_thread(restore_files, bus.config, checked.restored)
    for name in checked.restored.keys() & bus.config.file_texts.keys():
        await _note_own_write(control, name, bus.config.file_texts[name])


async def _note_own_write(control: ControlBus, file: str, text: str) -> None:
    """Records that the bus itself has written a file's running text, which is no deployment."""
    modified_ns = await asyncio.to_thread(read_modified_ns, control.config, file)
    unchanged = AppliedEdits(file=file, base=text, written=text, authors=[], modified_ns=modified_ns)
    await control.access.commit(partial(add_applied, edits=unchanged))


def _parse_action(request: DraftApplyRequest) -> OperatorAction:
    is_forced = request.get("break_glass")
    reason = request.get("reason", "").strip()
    if is_forced and not reason:
        raise BadRequest("break_glass needs a reason")
    return OperatorAction(what=BREAK_GLASS if is_forced else "apply", actor=actor_of(request), why=reason)


@post(CLOSE_PATH, seen=NO_PREVIEW, role="admin", ask="first", has_written_names=True)
async def close_draft(control: ControlBus, request: DraftRequest) -> AppliedDraft:
    """The last step of /drafts/apply: deletes a draft that runs, or puts its file back.

    Ends an apply: deletes the draft if its written text runs, and otherwise restores the former files.
    """
    draft = await read_draft(control, request)
    config = control.require_bus().config
    if not draft.written:
        raise BadRequest("the draft is not written")
    is_running = config.file_texts.get(draft.file) == draft.written
    if not is_running:
        await asyncio.to_thread(replace_text, config.folder / draft.file, draft.written, draft.base)
        await asyncio.to_thread(remove_files, config.folder, draft.created)
        await _note_own_write(control, draft.file, draft.base)
    else:
        await finish_draft(control, draft)
    untested = list_untested_logins(control.require_bus())
    return {"applied": is_running, "hash": config.hash, "waiting": [], "back": [], "untested_logins": untested}


async def apply_in_workers(to_first: Post, to_all: Post, request: Mapping[str, Any]) -> tuple[int, Any]:
    """Applies a draft in a bus with workers: the first worker writes and closes it, and all apply it."""
    status, change = await to_first(WRITE_PATH, request)
    if status != 200:
        return status, change
    status, response = await to_all("/apply", change)
    closing, closed = await to_first(CLOSE_PATH, {"draft": request["draft"]})
    if status != 200:
        return status, response
    return closing, {**closed, "waiting": response["waiting"], "back": response["back"]}


@post(APPLY_PATH, seen="plan", role="admin", ask="first", has_written_names=True, in_workers=apply_in_workers)
async def apply_draft(control: ControlBus, request: DraftApplyRequest) -> AppliedDraft:
    """Writes and applies a draft, if it has this revision and this plan.

    Writes, applies and closes a draft in a bus without workers. It continues if the caller disconnects.
    """
    return await asyncio.shield(_apply_here(control, request))


async def _apply_here(control: ControlBus, request: DraftApplyRequest) -> AppliedDraft:
    async with control.edit_lock:
        change = await write_draft(control, request)
        try:
            applied = await apply_plan(control, change)
        except EsbError, OSError:
            closed = await close_draft(control, {"draft": request["draft"]})
            if closed["applied"]:  # the watcher of the files was quicker
                return closed
            raise
        closed = await close_draft(control, {"draft": request["draft"]})
        return {**closed, "waiting": applied["waiting"], "back": applied["back"]}
