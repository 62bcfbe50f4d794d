"""The content of a notification, in the form of each channel. It has numbers, error codes and names, such as those of
files and fields, and no value of a message but its masked business key. Pure functions."""

import html
from collections.abc import Sequence
from email.message import EmailMessage
from operator import itemgetter
from typing import Any, Final

from msgspec import UNSET, Struct, UnsetType, convert, to_builtins

from esb.admin.api.addresses import page_address
from esb.admin.api.name_fields import show_subject
from esb.admin.serializers import format_time
from esb.admin.store.held_causes import MAX_CAUSES
from esb.config.model import Config
from esb.config.person_names import without_provider
from esb.config.tools.error_pages import code_title
from esb.features.alerts.causes import HeldCause
from esb.features.alerts.records import AlertFinding, AlertIncident, Event, PendingNotification, list_other_titles
from esb.redaction import one_line

MAX_ROUTES: Final = 10
"""Routes that one notification names."""
_MAX_SUMMARY_CHARS: Final = 500


class RouteContact(Struct, frozen=True):
    """The owner of a route, with contact and runbook."""

    name: str
    owner: str
    contact: str
    runbook: str


class NamedCause(Struct, frozen=True, kw_only=True):
    """A group of held items with one cause, as a notification lists it. `key` and `file` are of the newest item."""

    count: int
    condition: str
    route: str = ""  # a node of an earlier release sends neither
    key: str = ""
    file: str
    field: str
    code: str

    def __str__(self) -> str:
        title = code_title(self.code)
        code = self.code if title == self.code else f"{self.code} {title}"
        file = self.file and f"file {self.file}"
        route = self.route and f"route {self.route}"
        names = (f"{self.count} {self.condition}", route, self.key, file, self.field, code)
        return ", ".join(filter(None, names))


class Notification(Struct, frozen=True, kw_only=True):
    """The content of one notification about an incident, which is also the body of a webhook. `id` is the same in every
    attempt.
    """

    id: str
    event: Event
    bus: str
    environment: str | UnsetType = UNSET
    incident: str
    subject: str
    severity: str
    title: str
    also: Sequence[str] = ()
    causes: Sequence[NamedCause] = ()
    reasons: Sequence[str] = ()
    alerts: Sequence[str] = ()
    since: str
    resolved: str | None = None
    owners: Sequence[str] = ()
    routes: Sequence[RouteContact] = ()
    next: str = ""
    link: str = ""

    @property
    def headline(self) -> str:
        """One line with the bus, the event and the title."""
        return one_line(f"[{self.bus}] {self.event.upper()}: {self.title}", _MAX_SUMMARY_CHARS)


def list_owners(findings: Sequence[AlertFinding], config: Config) -> list[str]:
    """The owners of the affected routes and of the target. For the whole bus: the default owner, or else all.
    The approvers of a draft come first."""
    owners = [config.routes[name].owner for item in findings for name in item.routes if name in config.routes]
    kind, _, name = findings[0].subject.partition(".")
    if kind == "target" and name in config.targets:
        owners.append(config.targets[name].owner)
    elif kind == "connection" and name in config.connections:
        owners += [item.owner for item in config.targets.values() if item.place in config.connections[name].uses]
    if not any(owners):
        owners = [config.defaults.owner] if config.defaults.owner else [item.owner for item in config.routes.values()]
    approvers = [without_provider(name, config) for item in findings for name in item.approvers]
    return list(dict.fromkeys(filter(None, [*approvers, *owners])))


def page_link(config: Config, path: str) -> str:
    """The address of a page for a browser; "" when none is known."""
    base = page_address(config)
    return base and base + path


def describe_incident(
    incident: AlertIncident, notice: PendingNotification, config: Config, causes: Sequence[HeldCause] = ()
) -> Notification:
    """Builds the notification for an incident as it is now. It names those of the `causes` that belong to the incident,
    the newest first.
    """
    leading = incident.leading
    findings = (*incident.findings, incident.worst)
    names = dict.fromkeys(name for item in findings for name in item.routes if name in config.routes)
    routes = [config.routes[name] for name in names][:MAX_ROUTES]
    is_end = notice.event == "resolved"
    own = [item for item in causes if any(item["id"] in finding.causes for finding in incident.findings)]
    newest = sorted(own, key=itemgetter("last"), reverse=True)[:MAX_CAUSES]
    return Notification(
        id=f"{incident.id}.{notice.channel}.{notice.event}.{notice.at * 1000:.0f}",
        event=notice.event,
        bus=config.bus.name,
        environment=config.environment or UNSET,
        incident=incident.id,
        subject=show_subject(config.names, incident.subject),
        severity=leading.severity,
        title=leading.title,
        also=list_other_titles(incident),
        causes=convert(newest, list[NamedCause]),
        alerts=sorted({item.alert for item in findings}),
        since=format_time(incident.opened),
        resolved=None if incident.resolved is None else format_time(incident.resolved),
        owners=list_owners(findings, config),
        routes=[RouteContact(config.names.shown("route", it.name), it.owner, it.contact, it.runbook) for it in routes],
        next="" if is_end else leading.command,
        link=page_link(config, leading.page),
    )


def describe_test(channel: str, config: Config, now: float) -> Notification:
    """A notification that only proves the channel."""
    name = f"test-{now * 1000:.0f}"
    owners = list_owners([AlertFinding(alert="", subject="bus", kind="notice", title="", command="")], config)
    return Notification(
        id=f"{name}.{channel}",
        event="test",
        bus=config.bus.name,
        environment=config.environment or UNSET,
        incident=name,
        subject=f"notify.{channel}",
        severity="attention",
        title=f"This is a test of [notify.{channel}]; nothing is wrong",
        since=format_time(now),
        owners=config.channels[channel].owners or owners,
        link=page_link(config, "/"),
    )


def _list_lines(item: Notification) -> list[str]:
    lines = [] if item.environment is UNSET else [f"Environment: {item.environment}"]
    lines += [f"Also: {title}" for title in item.also]
    lines += [f"Cause: {cause}" for cause in item.causes]
    lines += [f"Reason: {reason}" for reason in item.reasons]
    lines.append(f"Since: {item.since}")
    lines += [f"Resolved: {item.resolved}"] if item.resolved else []
    for route in item.routes:
        known = [f"{key} {value}" for key in ("owner", "contact", "runbook") if (value := getattr(route, key))]
        lines.append(f"Route {route.name}: {', '.join(known)}")
    lines += [f"Next: {item.next}"] if item.next else []
    lines += [f"Page: {item.link}"] if item.link else []
    return [*lines, f"Incident: {item.incident}"]


def slack_body(item: Notification) -> dict[str, Any]:
    """The body for an incoming webhook of Slack, Mattermost or Rocket.Chat. Slack reads &, < and > as markup."""
    return {"text": html.escape("\n".join([item.headline, *_list_lines(item)]), quote=False)}


def pagerduty_bodies(item: Notification, routing_key: str) -> list[dict[str, Any]]:
    """The events for PagerDuty's Events API v2. A test is triggered and resolved at once."""
    common = {"routing_key": routing_key, "dedup_key": f"{item.bus}/{item.incident}"}
    resolve = {**common, "event_action": "resolve"}
    if item.event == "resolved":
        return [resolve]
    payload = {
        "summary": one_line(f"[{item.bus}] {item.title}", _MAX_SUMMARY_CHARS),
        "source": item.bus,
        "severity": "info" if item.event == "test" else "critical" if item.severity == "failing" else "warning",
        "timestamp": item.since,
        "component": item.subject,
        "custom_details": to_builtins(item),
    }
    links = [{"href": item.link, "text": "The page of esb"}] if item.link else []
    links += [
        {"href": route.runbook, "text": f"Runbook of {route.name}"}
        for route in item.routes
        if route.runbook.startswith(("https://", "http://"))
    ]
    trigger = {**common, "event_action": "trigger", "client": "esb", "payload": payload, "links": links}
    return [trigger, resolve] if item.event == "test" else [trigger]


def compose_mail(item: Notification, sender: str, recipients: Sequence[str], date: str) -> EmailMessage:
    """A plain text mail. The mails of one incident form a thread."""
    mail = EmailMessage()
    mail["From"] = sender
    mail["To"] = ", ".join(recipients)
    mail["Subject"] = item.headline
    mail["Date"] = date
    mail["Message-ID"] = f"<{item.id}@{item.bus}.invalid>"
    mail["References"] = f"<{item.incident}@{item.bus}.invalid>"
    mail["Auto-Submitted"] = "auto-generated"
    mail.set_content("\n".join([item.title, "", *_list_lines(item)]), cte="quoted-printable")
    return mail
