"""The drafts of the configuration that wait for an approval, for the status and so for alerts."""

from __future__ import annotations

from collections.abc import Sequence

from esb.admin.control_bus import ControlBus
from esb.admin.monitoring.bus_status import WaitingDraft
from esb.config.model import Config
from esb.config.person_names import is_among, listed_names
from esb.features.drafts.draft import ConfigDraft, read_all


def describe_wait(subject: str, authors: Sequence[str], approvers: Sequence[str]) -> str:
    return f"{subject} by {', '.join(authors)} waits for the approval of {' or '.join(approvers) or 'an admin'}"


async def list_waiting(control: ControlBus) -> list[WaitingDraft]:
    """Lists the drafts that wait for approval: submitted forms, and saved edits if changes need signatures."""
    config = control.config
    return [
        _describe(draft, config)
        for draft in (await read_all(control) if config.templates or config.bus.approve else ())
        if (not draft.rejection if draft.template else config.bus.approve and draft.revision > 1)
    ]


def _describe(draft: ConfigDraft, config: Config) -> WaitingDraft:
    named = config.templates[draft.template].approvers if draft.template in config.templates else ()
    approvers = [name for name in sorted(listed_names(config, named)) if not is_among(name, [draft.author])]
    title = describe_wait(draft.title, [draft.author], approvers)
    return {
        "name": draft.id,
        "approvers": approvers,
        "routes": [],
        "page": f"/ui/drafts/{draft.id}",
        "command": "esb page",
        "title": title if draft.template else f"{draft.title} by {draft.author} waits for its signatures",
    }
