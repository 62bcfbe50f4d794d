"""Checks the alerts of a running bus, in one worker of one node, and sends the notifications.

Every member keeps a copy of the incidents in its store, so that another one can take over. The watcher reads all copies
at each check, and sends out the incidents that a member lacks. A notification is stored before it is sent."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import batched
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from esb.admin.api.members import Members
from esb.admin.api.name_fields import show_subject
from esb.admin.control_bus import create_control_bus
from esb.admin.endpoints import endpoint_of
from esb.admin.held.dead_letter_commands import list_held, show_held
from esb.clock import sleep_or_event
from esb.config.model import Config
from esb.engine.bus import Bus
from esb.engine.peers import Disconnected
from esb.errors import EsbError, describe
from esb.features.alerts.causes import HeldCause
from esb.features.alerts.channels import NotSent, send_notification
from esb.features.alerts.conditions import Observation, check_conditions
from esb.features.alerts.lifecycle import after_attempt, date_findings, update_incidents, with_held_items
from esb.features.alerts.notification import describe_incident
from esb.features.alerts.records import (
    HELD_QUEUES,
    AlertFinding,
    AlertIncident,
    FindingKey,
    PendingNotification,
    delete_incidents,
    list_forgotten,
    read_incidents,
    save_incidents,
)
from esb.features.alerts.trends import Trends
from esb.message.part_names import Names
from esb.plugin.remote_steps import requested_route
from esb.redaction import one_line

log = logging.getLogger("esb.alerts")

IDLE_S: Final = 5.0
"""Seconds until the first alert of a new configuration is noticed."""
BLIND_AFTER_S: Final = 300.0
"""Seconds for which checks must fail until that is an incident. They fail while workers start, too."""
MAX_SHARED: Final = 10
"""Incidents in one message to the other members."""
_MESSAGE_KIND: Final = "incidents"
_JOB: Final = "alerts"

ReadGroup = Callable[[str], Awaitable[Any]]
"""Returns the merged response of all workers and nodes to a GET request."""
MAX_REASONS: Final = 3
MAX_GROUPS: Final = 10
"""The largest groups of a queue, among which refusals are looked for."""
MAX_REASON_CHARS: Final = 500


async def run_alerts(bus: Bus) -> None:
    """Runs until cancelled. It watches while there are alerts or incidents, and no other worker or node does."""
    bus.cluster.membership.message_handlers[_MESSAGE_KIND] = partial(_receive, bus)
    while True:
        released = asyncio.Event()
        try:
            if bus.config.alerts or any(map(_is_active, await read_incidents(bus.store.query))):
                async with bus.cluster.placement.exclusive(_JOB, released.set):
                    await AlertWatcher(bus, group_reader(bus)).run(released)
        except EsbError as error:
            log.info("alerts: %s", error)
        await bus.clock.sleep(IDLE_S)


def group_reader(bus: Bus) -> ReadGroup:
    """Returns a function that sends a GET request to all workers and nodes, and merges their responses. That function
    raises Busy and QueryRefused.
    """
    return Members(create_control_bus(bus)).read


class AlertWatcher:
    """Checks the alerts. It keeps the incidents in memory too, so that it can notify while the store cannot be
    written."""

    def __init__(self, bus: Bus, read: ReadGroup) -> None:
        self._bus = bus
        self._read = read
        self._names = bus.config.names
        self._trends = Trends()
        self._findings: dict[FindingKey, AlertFinding] = {}
        self._incidents: dict[str, AlertIncident] = {}
        # No incident stores keys or the names of files, so none needs an erasure.
        self._causes: Sequence[HeldCause] = ()
        self._failing_since: float | None = None

    async def run(self, released: asyncio.Event) -> None:
        """Checks until another worker takes over, or nothing is left to watch. A failed check is a problem in the
        status."""
        errors = self._bus.maintenance.errors
        try:
            while not released.is_set():
                await self._check_reporting(errors)
                alerts = self._bus.config.alerts.values()
                if not alerts and not any(map(_is_active, self._incidents.values())):
                    return
                every = min((alert.spec.every for alert in alerts), default=IDLE_S)
                await sleep_or_event(self._bus.clock, every, released)
        finally:
            errors.pop(_JOB, None)

    async def _check_reporting(self, errors: dict[str, str]) -> None:
        try:
            await self.check()
        except Exception as error:
            if errors.get(_JOB) != describe(error):
                log.warning("alerts: %s", describe(error), exc_info=None if isinstance(error, EsbError) else error)
            errors[_JOB] = describe(error)
        else:
            errors.pop(_JOB, None)

    async def check(self) -> None:
        """Checks all alerts once, and sends the notifications that are due. Raises EsbError."""
        try:
            await self._check_figures()
        except Exception:
            await self._report_failure()
            raise
        self._failing_since = None

    async def _report_failure(self) -> None:
        """Notifies the channels of every alert that the checks fail. The other incidents stay as they are."""
        config = self._bus.config
        now = self._bus.clock.now()
        since = self._failing_since = now if self._failing_since is None else self._failing_since
        if now - since < BLIND_AFTER_S:
            return
        with suppress(EsbError):
            self._incidents = {item.id: item for item in await read_incidents(self._bus.store.query)} | self._incidents
        title = "The alerts cannot be checked"
        found = [
            AlertFinding(alert=name, subject=_JOB, kind="problem", title=title, command="esb status", since=since)
            for name in config.alerts
        ]
        undecided = {finding.key for item in self._incidents.values() for finding in item.findings}
        updated = update_incidents(self._incidents.values(), found, undecided, config, now, is_partial=True)
        await self._notify(updated, (), config)

    async def _check_figures(self) -> None:
        status = await self._read("/status")
        figures = await self._read("/alerts/figures")
        config = self._bus.config
        now = self._bus.clock.now()
        if config.names != self._names:  # the trends have the earlier names, and these responses may have them too
            self._names = config.names
            self._trends = Trends()
            await self._check_figures()
            return
        lacking = self._adopt_copies(figures["copies"])
        self._trends.add(status, figures, now, max((item.spec.over for item in config.alerts.values()), default=0.0))
        seen = Observation(config.written, status, figures, self._trends, now)
        self._causes = figures["causes"]
        found, undecided = _check_with_stored_names(seen, config.names)
        found = [with_held_items(item, self._causes) for item in found]
        dated = date_findings(found, self._findings, now, is_partial=seen.is_partial)
        self._findings = {item.key: item for item in dated}
        updated = update_incidents(
            self._incidents.values(), self._findings.values(), undecided, config, now, is_partial=seen.is_partial
        )
        await self._notify(updated, lacking, config)

    async def _notify(self, updated: Sequence[AlertIncident], lacking: Collection[str], config: Config) -> None:
        await self._save(updated, lacking)
        async with asyncio.TaskGroup() as tasks:
            for channel in {notice.channel for item in updated for notice in item.unsent}:
                tasks.create_task(self._send_due(channel, config))

    def _adopt_copies(self, copies: Sequence[Mapping[str, str]]) -> set[str]:
        """Merges the incidents that all workers and nodes have stored, and keeps the newest copy of each.

        Returns the ids of the incidents of which a worker or node has no copy, or an older one.
        """
        of_members = [{item.id: item for item in _decode(copy["incidents"])} for copy in copies]
        for item in (item for incidents in of_members for item in incidents.values()):
            if item.id not in self._incidents or item.revised > self._incidents[item.id].revised:
                self._incidents[item.id] = item
        lacking = {
            name
            for name, item in self._incidents.items()
            if any(name not in known or known[name].revised < item.revised for known in of_members)
        }
        for name in list_forgotten(self._incidents.values()):
            if not any(name in known and _is_active(known[name]) for known in of_members):
                del self._incidents[name]
        return lacking

    async def _save(self, incidents: Iterable[AlertIncident], lacking: Collection[str] = ()) -> None:
        """Stores the changed incidents, and sends them to the other members. The next check makes up for a failure."""
        changed = []
        for item in incidents:
            if (before := self._incidents.get(item.id)) != item:
                _log_change(before, item)
                item = self._incidents[item.id] = replace(item, revised=max(self._bus.clock.now(), item.revised + 1e-3))
            elif item.id not in lacking:
                continue
            changed.append(item)
        await _store(self._bus, changed)
        with suppress(Disconnected):
            for shared in batched(changed, MAX_SHARED, strict=False):
                await self._bus.cluster.membership.broadcast(_MESSAGE_KIND, msgspec.json.encode(shared))

    async def _send_due(self, channel: str, config: Config) -> None:
        """Sends the notifications of each incident in their order. A failure ends the round, so that a dead channel
        costs one timeout. Incidents with failed attempts come last, so that they hold up no others."""
        queues = {
            name: notices
            for name, item in self._incidents.items()
            if (notices := [notice for notice in item.unsent if notice.channel == channel])
        }
        for name in sorted(queues, key=lambda name: (queues[name][0].attempts, queues[name][0].at)):
            if queues[name][0].due > self._bus.clock.now():
                continue
            for notice in queues[name]:
                error = ""
                try:
                    await self._send(self._incidents[name], notice, config)
                except NotSent as refusal:
                    error = describe(refusal)
                    log.warning("%s notify.%s: incident %s was not sent: %s", NotSent.code, channel, name, error)
                await self._save([after_attempt(self._incidents[name], notice, error, self._bus.clock.now())])
                if error:
                    return

    async def _send(self, incident: AlertIncident, notice: PendingNotification, config: Config) -> None:
        notification = describe_incident(incident, notice, config, self._causes)
        channel = config.channels[notice.channel]
        if channel.reasons and notice.event != "resolved":
            reasons = await read_refusals(Members(create_control_bus(self._bus)), incident, notification.subject)
            notification = replace(notification, reasons=reasons)
        await send_notification(notification, channel, self._bus.services.secrets, config.folder, self._bus.clock.now())


def _check_with_stored_names(seen: Observation, names: Names) -> tuple[list[AlertFinding], set[FindingKey]]:
    """Checks the conditions, and gives subjects and routes their stored names, so that an incident outlasts a
    rename.
    """
    found, undecided = check_conditions(seen)
    subject_of = partial(show_subject, names.inverse)
    route_of = partial(names.stored, "route")
    stored = [replace(it, subject=subject_of(it.subject), routes=tuple(map(route_of, it.routes))) for it in found]
    return stored, {(alert, subject_of(subject), kind) for alert, subject, kind in undecided}


def _is_active(incident: AlertIncident) -> bool:
    return incident.resolved is None or bool(incident.unsent)


def _decode(data: str | bytes) -> list[AlertIncident]:
    return msgspec.json.decode(data, type=list[AlertIncident])


def _log_change(before: AlertIncident | None, after: AlertIncident) -> None:
    if before is None:
        log.warning("incident %s is open: %s; next: %s", after.id, after.leading.title, after.leading.command)
    elif before.resolved is None and after.resolved is not None:
        log.info("incident %s is resolved: %s", after.id, after.leading.title)


async def _receive(bus: Bus, body: bytes) -> None:
    with suppress(msgspec.DecodeError):
        await _store(bus, _decode(body))


async def _store(bus: Bus, incidents: Sequence[AlertIncident]) -> None:
    """Saves incidents in this store, and deletes old resolved ones. Errors are ignored: a store that cannot be written
    is a problem of its own in the status.
    """
    if not incidents:
        return
    with suppress(EsbError):
        rows = {item.id: msgspec.json.encode(item) for item in incidents}
        await bus.store.write(partial(save_incidents, incidents=rows))
        if forgotten := list_forgotten(await read_incidents(bus.store.query)):
            await bus.store.write(partial(delete_incidents, ids=forgotten))


async def read_refusals(members: Members, incident: AlertIncident, shown_subject: str) -> list[str]:
    """Reads the masked reasons of the largest groups of refusals that an incident is about.

    They are read when the notification is sent, so that no incident stores them. Other reasons of a message may quote
    its payload. A failure to read them does not hold up the notification.
    """
    scope, _, name = shown_subject.partition(".")
    kinds = {finding.kind for finding in incident.findings}
    groups = []
    for queue in (queue for kind, queue in HELD_QUEUES if kind in kinds):
        with suppress(EsbError):
            _, held = await members.ask_all(endpoint_of(list_held), {"kind": queue, scope: name})
            current = [item for item in held.get("groups", ()) if item["count"] > item.get("outdated", 0)]
            largest = sorted(current, key=lambda item: -item["count"])[:MAX_GROUPS]
            groups += [item for item in largest if item["target"] or await _is_refused(members, queue, item["example"])]
    groups.sort(key=lambda item: -item["count"])
    return [one_line(item["reason"], MAX_REASON_CHARS) for item in groups[:MAX_REASONS]]


async def _is_refused(members: Members, queue: str, uid: str) -> bool:
    """Whether a message is held for the failure of a request to a target."""
    _, shown = await members.ask_all(endpoint_of(show_held), {"kind": queue, "ids": [uid]})
    calls = [call for item in shown.get("letters", ()) for call in item.get("failed_calls", ())]
    return any(requested_route(call["target"]) is None for call in calls)
