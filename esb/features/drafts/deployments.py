"""Notices a start or a reload whose files lack applied drafts, and saves the lost edits as a new draft.

The status shows that draft as a problem until somebody applies or discards it.
"""

import asyncio
import logging
import secrets
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec.structs import replace

from esb.admin.control_bus import ControlBus
from esb.admin.serializers import ProblemJson
from esb.admin.store.config_history import read_last_change, read_planned_by
from esb.engine.bus import Bus
from esb.errors import EsbError
from esb.features.drafts import queries
from esb.features.drafts.applied_edits import AppliedEdits, read_applied, read_modified_ns, save_applied
from esb.features.drafts.checking import find_hidden, with_line_ends
from esb.features.drafts.disk_state import read_disk_state
from esb.features.drafts.draft import ConfigDraft, read_all, read_unclosed, save_draft
from esb.features.drafts.editing import merge_lines
from esb.remedies import RemedyKind

log = logging.getLogger("esb.config")

_OPEN_DRAFT: Final = RemedyKind("Open the draft", "page", "/ui/drafts/{id}", "POST /drafts/apply")


class DeploymentWatch:
    """Checks whether a newly running configuration has lost edits that were applied on the page.

    Each configuration is checked once: when the status is read, or by the maintenance.
    """

    def __init__(self, control: ControlBus) -> None:
        self._control = control
        self._examined: tuple[float, str] | None = None
        self._lock = asyncio.Lock()

    async def examine(self) -> None:
        control = self._control
        async with self._lock:
            changed_at, *_ = await control.query(read_last_change)  # a rollback repeats an earlier hash
            running = changed_at, control.config.hash
            if running == self._examined or await read_unclosed(control):
                return
            for edits in await control.query(read_applied):
                await _examine(control, edits)
            self._examined = running


async def notice_deployment(bus: Bus) -> None:
    """Checks whether a deployment has overwritten edits that were applied through drafts.

    Each running configuration is checked once. Ignores errors.
    """
    watch = bus.parts.find(DeploymentWatch)
    if watch is not None:
        with suppress(EsbError, OSError):  # the maintenance tries again, and reports it
            await watch.examine()


async def _examine(control: ControlBus, edits: AppliedEdits) -> None:
    """Checks whether a deployment has overwritten the edits that were applied to a file on the web page.

    Saves a draft that restores applied edits if their rewritten file lacks them. Forgets settled edits.
    """
    config = control.config
    modified_ns = await asyncio.to_thread(read_modified_ns, config, edits.file)
    if modified_ns == edits.modified_ns:
        running = config.file_texts.get(edits.file, edits.base)
        if not edits.draft and running != edits.written:  # a rollback has ended edits, which nothing must restore
            await control.access.commit(partial(save_applied, edits=replace(edits, written=running)))
        return
    has_edits = await asyncio.to_thread(edits.are_in, config)
    if has_edits and not await _runs_as_on_disk(control):
        return
    if edits.draft:
        if has_edits:
            await control.access.commit(partial(queries.delete_draft, id=edits.draft, revision=1))
        elif await control.query(queries.read_draft, "config", edits.draft):
            return
    elif not has_edits and not await control.query(read_planned_by):
        draft = await save_draft(control, await asyncio.to_thread(_build_draft, control.require_bus(), edits))
        await control.access.commit(partial(save_applied, edits=replace(edits, draft=draft.id)))
        log.warning("the deployed %s took back %s", edits.file, edits.title)
    await control.access.commit(partial(queries.delete_draft, id=edits.id, revision=1))


async def _runs_as_on_disk(control: ControlBus) -> bool:
    disk = await read_disk_state(control.require_bus())
    return not disk.restored and disk.texts == control.config.file_texts


def _build_draft(bus: Bus, edits: AppliedEdits) -> ConfigDraft:
    """Builds a draft that repeats the lost edits on top of the deployed file.

    If the two cannot be merged, the draft is outdated like any other.
    """
    base = bus.config.file_texts.get(edits.file, "")
    try:
        merged = merge_lines(with_line_ends(edits.base, base), with_line_ends(edits.written, base), base)
        hidden = find_hidden(bus, edits.file, merged)
    except ValueError, EsbError:
        base = edits.base
        hidden = find_hidden(bus, edits.file, edits.written)
    return ConfigDraft(
        id=secrets.token_hex(6),
        author="a deployment",
        file=edits.file,
        base=base,
        text=hidden.renumber(hidden.hide(), find_hidden(bus, edits.file, base)),
        reason=f"restores {edits.title}",
        restores=edits.authors,
    )


async def list_problems(control: ControlBus) -> list[ProblemJson]:
    """Returns a problem for the status for each draft that would restore edits lost by a deployment."""
    if control.bus is None:
        return []
    await notice_deployment(control.bus)
    return [
        {
            "component": f"draft.{draft.id}",
            "state": "degraded",
            "title": f"A deployment lacks edits of {draft.file}",
            "reason": f"a draft {draft.reason}. Apply it, or discard it to accept the deployed file",
            "remedies": [_OPEN_DRAFT.of(id=draft.id)],
        }
        for draft in await read_all(control)
        if draft.restores
    ]
