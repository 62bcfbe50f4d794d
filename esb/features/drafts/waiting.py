"""The drafts of the configuration that wait for an approval, for the status and so for alerts."""

from esb.admin.control_bus import ControlBus
from esb.admin.monitoring.bus_status import WaitingDraft
from esb.errors import EsbError
from esb.features.drafts.disk_state import read_disk_state
from esb.features.drafts.draft import ConfigDraft, read_all, read_draft


async def list_waiting(control: ControlBus) -> list[WaitingDraft]:
    """Lists the drafts that wait for approval: saved edits if changes need signatures, and stored requests."""
    config = control.config
    drafts = [
        draft
        for draft in (await read_all(control) if config.templates or config.bus.approve else ())
        if (not draft.rejection if draft.template else config.bus.approve and draft.revision > 1)
    ]
    return [_describe(draft, is_overtaken=await _is_overtaken(control, draft.id)) for draft in drafts]


async def _is_overtaken(control: ControlBus, name: str) -> bool:
    """Whether a draft's file has changed since the draft began. The disk is read only if the running text differs."""
    try:
        draft = await read_draft(control, {"draft": name})
        if draft.template or control.bus is None or control.config.file_texts.get(draft.file) == draft.base:
            return False
        return (await read_disk_state(control.bus)).texts.get(draft.file) not in (draft.base, draft.written)
    except EsbError:  # the draft is gone, or its page shows this error
        return False


def _describe(draft: ConfigDraft, *, is_overtaken: bool) -> WaitingDraft:
    awaited = "an admin" if draft.template else "its signatures"
    need = "must be combined with a newer change" if is_overtaken else f"waits for {awaited}"
    return {
        "name": draft.id,
        "approvers": [],
        "routes": [],
        "page": f"/ui/drafts/{draft.id}",
        "command": "esb page",
        "title": f"{draft.title} by {draft.author} {need}",
    }
