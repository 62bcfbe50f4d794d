"""The drafts of the configuration that wait for an approval, for the status and so for alerts."""

from esb.admin.control_bus import ControlBus
from esb.admin.monitoring.bus_status import WaitingDraft
from esb.features.drafts.draft import ConfigDraft, read_all


async def list_waiting(control: ControlBus) -> list[WaitingDraft]:
    """Lists the drafts that wait for approval: saved edits if changes need signatures, and stored requests."""
    config = control.config
    return [
        _describe(draft)
        for draft in (await read_all(control) if config.templates or config.bus.approve else ())
        if (not draft.rejection if draft.template else config.bus.approve and draft.revision > 1)
    ]


def _describe(draft: ConfigDraft) -> WaitingDraft:
    awaited = "an admin" if draft.template else "its signatures"
    return {
        "name": draft.id,
        "approvers": [],
        "routes": [],
        "page": f"/ui/drafts/{draft.id}",
        "command": "esb page",
        "title": f"{draft.title} by {draft.author} waits for {awaited}",
    }
