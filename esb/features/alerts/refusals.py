"""Reads the reasons with which targets have refused messages, for a notification.

They are read when it is sent, so that no incident stores them.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from esb.admin.api.members import Members
from esb.admin.endpoints import find_endpoint
from esb.errors import EsbError
from esb.features.alerts.records import HELD_QUEUES, AlertIncident
from esb.plugin.remote_steps import requested_route
from esb.redaction import one_line

MAX_REASONS: Final = 3
MAX_GROUPS: Final = 10
"""The largest groups of a queue, among which refusals are looked for."""
MAX_REASON_CHARS: Final = 500


async def read_refusals(members: Members, incident: AlertIncident, shown_subject: str) -> list[str]:
    """The masked reasons of the largest groups of refusals that the incident is about. Other reasons of a message may
    quote its payload. A failure to read them does not hold up the notification."""
    scope, _, name = shown_subject.partition(".")
    kinds = {finding.kind for finding in incident.findings}
    groups = []
    for queue in (queue for kind, queue in HELD_QUEUES if kind in kinds):
        with suppress(EsbError):
            _, held = await members.ask_all(find_endpoint("GET", "/held/{kind}"), {"kind": queue, scope: name})
            current = [item for item in held.get("groups", ()) if item["count"] > item.get("outdated", 0)]
            largest = sorted(current, key=lambda item: -item["count"])[:MAX_GROUPS]
            groups += [item for item in largest if item["target"] or await _is_refused(members, queue, item["example"])]
    groups.sort(key=lambda item: -item["count"])
    return [one_line(item["reason"], MAX_REASON_CHARS) for item in groups[:MAX_REASONS]]


async def _is_refused(members: Members, queue: str, uid: str) -> bool:
    """Whether a message is held for the failure of a request to a target."""
    _, shown = await members.ask_all(find_endpoint("GET", "/held/{kind}/show"), {"kind": queue, "ids": [uid]})
    calls = [call for item in shown.get("letters", ()) for call in item.get("failed_calls", ())]
    return any(requested_route(call["target"]) is None for call in calls)
