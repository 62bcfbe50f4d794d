"""Incidents as they are stored, and as the status shows them."""

import json
import sqlite3
from collections.abc import Iterable, Mapping
from typing import Final, Literal, get_args

import msgspec
from msgspec import Struct

from esb.admin.control_bus import ControlBus
from esb.admin.monitoring.bus_status import IncidentJson
from esb.admin.serializers import ProblemJson, format_time
from esb.admin.store.message_queries import HeldQueue
from esb.admin.store_access import Query
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.sqlite import cursor_table
from esb.remedies import TEST_CHANNEL

_SOURCE = "alert incidents"

Event = Literal["opened", "escalated", "worsened", "reminder", "resolved", "test"]
Kind = Literal[
    "down",
    "problem",
    "errors",
    "age",
    "silent",
    "lag",
    "disk",
    "few",
    "many",
    "dead",
    "parked",
    "quarantined",
    "refused_logins",
    "certificate",
    "notice",
    "review",
    "draft",
]
"""The kind of a finding. "few" and "many" are the two sides of `volume`; "problem" and "notice" belong to
`problems`."""
WORST_FIRST: Final[tuple[Kind, ...]] = get_args(Kind)
_FAILING: Final = frozenset(WORST_FIRST[: WORST_FIRST.index("few")])
HELD_QUEUES: Final[tuple[tuple[Kind, HeldQueue], ...]] = (
    ("dead", "dead"),
    ("parked", "parked"),
    ("quarantined", "quarantine"),
)
"""Each condition, with its name in the status and in commands."""
MAX_RESOLVED: Final = 100
"""Resolved incidents that are kept."""

FindingKey = tuple[str, str, Kind]


def read_stored(db: sqlite3.Connection) -> list[bytes]:
    """This store's copy of all incidents, open and resolved. Each is a JSON object with `id` and `revised`."""
    return list(cursor_table.read_all(db, _SOURCE).values())


def save_incidents(transaction: Transaction, incidents: Mapping[str, bytes]) -> None:
    """Saves incidents by their ids, unless the stored one was revised later."""
    for name, value in incidents.items():
        stored = cursor_table.read(transaction.db, _SOURCE, name)
        if stored is None or json.loads(value)["revised"] > json.loads(stored)["revised"]:
            cursor_table.save(transaction.db, _SOURCE, name, value)


def delete_incidents(transaction: Transaction, ids: Iterable[str]) -> None:
    """Deletes these incidents."""
    cursor_table.delete(transaction.db, _SOURCE, *ids)


class HeldItems(Struct, frozen=True):
    """The held items of a finding or an incident: their number, and the time and the digest of the newest."""

    count: int = 0
    last: str = ""
    digest: str = ""


class AlertFinding(Struct, frozen=True, kw_only=True):
    """One condition of one alert that holds for a subject such as `target.erp`. Its texts are esb's own words, names
    and numbers: they leave the machine. `clear_since` is set while it no longer holds and waits for `resolve_after`.
    `causes` are the ids of the causes of its held items."""

    alert: str
    subject: str
    kind: Kind
    title: str
    command: str
    page: str = "/"
    routes: tuple[str, ...] = ()
    approvers: tuple[str, ...] = ()
    causes: frozenset[str] = frozenset()
    held: HeldItems = HeldItems()
    since: float = 0.0
    clear_since: float | None = None

    @property
    def key(self) -> FindingKey:
        return self.alert, self.subject, self.kind

    @property
    def rank(self) -> int:
        """The severity of the finding as a sort key. 0 is the worst."""
        return WORST_FIRST.index(self.kind)

    @property
    def severity(self) -> Literal["failing", "attention"]:
        return "failing" if self.kind in _FAILING else "attention"


class PendingNotification(Struct, frozen=True):
    """A notification that its channel has not accepted yet. `error` is from the last attempt."""

    channel: str
    event: Event
    at: float
    attempts: int = 0
    due: float = 0.0
    error: str = ""


class Notified(Struct, frozen=True):
    """The time of a channel's last notification of an incident, and the incident's rank at the last check.

    `held` are the items that the channel knows of, and None in the record of an earlier version. `updates` counts its
    notifications of later failures.
    """

    at: float
    rank: int
    held: HeldItems | None = None
    updates: int = 0


class AlertIncident(Struct, frozen=True, kw_only=True):
    """The findings about one subject, from the first one until the last one is over. `findings` has the worst first.
    `worst` is the worst that it ever had. The copy that was `revised` last wins."""

    id: str
    opened: float
    revised: float
    worst: AlertFinding
    findings: tuple[AlertFinding, ...] = ()
    resolved: float | None = None
    notified: Mapping[str, Notified] = {}
    unsent: tuple[PendingNotification, ...] = ()

    @property
    def subject(self) -> str:
        return self.worst.subject

    @property
    def leading(self) -> AlertFinding:
        """The finding that names the incident now."""
        return self.findings[0] if self.findings else self.worst


async def read_incidents(query: Query) -> list[AlertIncident]:
    """The incidents in a store, the newest first."""
    found = (msgspec.json.decode(data, type=AlertIncident) for data in await query(read_stored))
    return sorted(found, key=lambda item: (item.opened, item.id), reverse=True)


def list_forgotten(incidents: Iterable[AlertIncident]) -> list[str]:
    """The ids of resolved incidents that are no longer kept."""
    over = [(item.resolved, item.id) for item in incidents if item.resolved is not None and not item.unsent]
    return [name for _, name in sorted(over, reverse=True)[MAX_RESOLVED:]]


def incident_json(incident: AlertIncident) -> IncidentJson:
    """An incident in a response. It has no numbers, which would be added up over workers and nodes."""
    leading = incident.leading
    waiting = {notice.channel for notice in incident.unsent}
    return {
        "name": incident.id,
        "subject": incident.subject,
        "condition": leading.kind,
        "severity": leading.severity,
        "summary": leading.title,
        "over": all(item.clear_since is not None for item in incident.findings if item.severity == leading.severity),
        "also": list_other_titles(incident),
        "alerts": sorted({item.alert for item in incident.findings or (leading,)}),
        "since": format_time(incident.opened),
        "resolved": None if incident.resolved is None else format_time(incident.resolved),
        "command": leading.command,
        "page": leading.page,
        "notified": sorted(set(incident.notified) - waiting),
        "unsent": sorted(waiting),
    }


def list_other_titles(incident: AlertIncident) -> list[str]:
    """Returns the titles of an incident's findings, except those that the title of its leading finding contains."""
    return list(dict.fromkeys(item.title for item in incident.findings if item.title not in incident.leading.title))


async def read_status_fields(control: ControlBus) -> dict[str, list[IncidentJson]]:
    """The open incidents for the status."""
    return {"alerts": [incident_json(item) for item in await read_incidents(control.query) if item.resolved is None]}


async def read_open_names(control: ControlBus) -> dict[str, list[str]]:
    """The ids of the open incidents for the summary."""
    return {"alerts": [item.id for item in await read_incidents(control.query) if item.resolved is None]}


async def channel_problems(control: ControlBus) -> list[ProblemJson]:
    """A problem of the status for each channel that does not accept a notification."""
    incidents = await read_incidents(control.query)
    errors = {notice.channel: notice.error for item in incidents for notice in item.unsent if notice.error}
    return [
        {
            "component": f"notify.{name}",
            "state": "down",
            "reason": f"a notification was not sent and is tried again: {error}",
            "remedies": [TEST_CHANNEL.of(name=name)],
        }
        for name, error in sorted(errors.items())
    ]
