"""Opens, changes and resolves incidents by findings, and decides which notifications are due. Pure functions."""

import hashlib
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from esb.config.model import Config
from esb.features.alerts.causes import HeldCause
from esb.features.alerts.notification import list_owners
from esb.features.alerts.records import (
    AlertFinding,
    AlertIncident,
    Event,
    FindingKey,
    HeldItems,
    Notified,
    PendingNotification,
)
from esb.groups import group_by

FIRST_RETRY_S = 5.0
"""The first pause before a notification is sent again."""
MAX_RETRY_S = 300.0
FIRST_UPDATE_PAUSE_S: Final = 60.0
"""The pause between the first two notifications of later failures. It doubles up to `MAX_UPDATE_PAUSE_S`."""
MAX_UPDATE_PAUSE_S: Final = 3600.0
GIVE_UP_S: Final = 7 * 86400.0
"""Seconds after the end of an incident for which its notifications are still tried."""


def with_held_items(finding: AlertFinding, causes: Sequence[HeldCause]) -> AlertFinding:
    """Returns a finding with the held items of its own among these causes."""
    own = (HeldItems(it["count"], it["last"], it.get("digest", "")) for it in causes if it["id"] in finding.causes)
    return replace(finding, held=_add_up(own))


def _add_up(items: Iterable[HeldItems]) -> HeldItems:
    ordered = [HeldItems(), *sorted(items, key=lambda item: (item.last, item.digest))]
    return replace(ordered[-1], count=sum(item.count for item in ordered))


def date_findings(
    findings: Iterable[AlertFinding], before: Mapping[FindingKey, AlertFinding], now: float, *, is_partial: bool = False
) -> list[AlertFinding]:
    """Sets on each finding of an alert the time since which its condition holds without a break.

    While a worker or node is missing, the findings keep their causes and items, which would otherwise seem new when it
    returns.
    """
    pairs = [(item, before.get(item.key) or replace(item, since=now)) for item in findings]
    return [replace(_with_earlier(new, old) if is_partial else new, since=old.since) for new, old in pairs]


def _with_earlier(new: AlertFinding, old: AlertFinding) -> AlertFinding:
    held = old.held if old.held.count > new.held.count else new.held
    return replace(new, causes=new.causes | old.causes, held=held)


def update_incidents(
    incidents: Iterable[AlertIncident],
    findings: Iterable[AlertFinding],
    undecided: Collection[FindingKey],
    config: Config,
    now: float,
    *,
    is_partial: bool,
) -> list[AlertIncident]:
    """All incidents after one check, each with its due notifications.

    A finding whose key is `undecided` stays as it is. A check that `is_partial` has not seen all held items, so it does
    not change which of them a channel knows of.
    """
    of_subject = group_by(findings, lambda finding: finding.subject)
    updated = []
    open_subjects = set()
    for incident in incidents:
        if incident.resolved is None:
            open_subjects.add(incident.subject)
            current = _current_findings(incident.findings, of_subject.get(incident.subject, []), undecided, config, now)
            if current:
                incident = _with_findings(incident, current, config, now, is_partial=is_partial)
            else:
                incident = _resolve(incident, now)
        updated.append(_without_hopeless_notices(incident, config, now))
    for subject, found in of_subject.items():
        if subject in open_subjects:
            continue
        current = _current_findings((), found, (), config, now)
        if current:
            name = hashlib.sha256(f"{config.bus.name} {subject} {now}".encode()).hexdigest()[:12]
            opened = AlertIncident(id=name, opened=min(item.since for item in current), revised=0.0, worst=current[0])
            updated.append(_with_findings(opened, current, config, now, is_partial=is_partial))
    return updated


def _current_findings(
    before: Sequence[AlertFinding],
    found: Sequence[AlertFinding],
    undecided: Collection[FindingKey],
    config: Config,
    now: float,
) -> tuple[AlertFinding, ...]:
    """Returns the findings that count for an incident now, the worst first.

    A finding counts when it has held for `for`, and until it has been over for `resolve_after`.
    """
    known = {item.key: item for item in before if item.alert in config.alerts}
    current = []
    for item in found:
        if (earlier := known.pop(item.key, None)) is not None:
            current.append(replace(item, since=earlier.since))
        elif now - item.since >= config.alerts[item.alert].spec.for_:
            current.append(item)
    for item in known.values():
        clear_since = now if item.clear_since is None else item.clear_since
        if item.key in undecided:
            current.append(item)
        elif now - clear_since < config.alerts[item.alert].spec.resolve_after:
            current.append(replace(item, clear_since=clear_since))
    return tuple(sorted(current, key=lambda item: (item.rank, item.alert)))


def _with_findings(
    incident: AlertIncident, findings: tuple[AlertFinding, ...], config: Config, now: float, *, is_partial: bool
) -> AlertIncident:
    """Returns the incident with these findings, and with the notifications that are due for them."""
    rank = findings[0].rank
    notified = {}
    for name, item in incident.notified.items():
        known = item.held if is_partial else _still_held(item.held, _count_held(findings, name, config))
        notified[name] = replace(item, rank=rank, held=known)
    unsent = list(incident.unsent)
    waiting = {notice.channel for notice in incident.unsent}
    # An earlier version has stored its findings without causes, and has told of their items already.
    unnamed = {item.key for item in incident.findings if not item.causes}
    comparable = [item for item in findings if item.key not in unnamed]
    for channel, first_event, repeat in _list_recipients(findings, config, now):
        event = _due_event(incident.notified.get(channel), first_event, rank, repeat, now)
        has_new_cause = _list_causes(comparable, channel, config) - _list_causes(incident.findings, channel, config)
        held = _count_held(findings, channel, config)
        before = notified.get(channel, Notified(now, rank, held))
        is_update = _is_update_due(before, held, _count_held(incident.findings, channel, config), now)
        event = "worsened" if (has_new_cause or is_update) and event in (None, "reminder") else event
        if event is not None and channel not in waiting:  # a notification that waits gets the newest text
            waiting.add(channel)
            known = before.held if is_partial and event == "reminder" else held
            notified[channel] = Notified(now, rank, known, before.updates + is_update)
            unsent.append(PendingNotification(channel, event, now))
    worst = findings[0] if rank <= incident.worst.rank else incident.worst
    return replace(incident, findings=findings, worst=worst, notified=notified, unsent=tuple(unsent))


def _list_recipients(
    findings: Sequence[AlertFinding], config: Config, now: float
) -> Iterator[tuple[str, Event, float]]:
    """Each channel with the event of its first notification and the time between reminders."""
    for finding in findings:
        if finding.clear_since is not None:
            continue
        spec = config.alerts[finding.alert].spec
        owners = list_owners([finding], config)
        events: dict[str, Event] = dict.fromkeys(spec.notify, "opened")
        if spec.escalate is not None and now - finding.since >= spec.escalate.after:
            events = {**dict.fromkeys(spec.escalate.notify, "escalated"), **events}
        for name, event in events.items():
            wanted = config.channels[name].owners
            if not wanted or set(wanted) & set(owners):
                yield name, event, spec.repeat


def _list_causes(findings: Iterable[AlertFinding], channel: str, config: Config) -> set[str]:
    """Returns the ids of the causes of held items, from the findings whose alerts notify this channel."""
    return {cause for item in _of_channel(findings, channel, config) for cause in item.causes}


def _of_channel(findings: Iterable[AlertFinding], channel: str, config: Config) -> list[AlertFinding]:
    return [it for it in findings if it.alert in config.alerts and channel in config.alerts[it.alert].spec.channels]


def _count_held(findings: Iterable[AlertFinding], channel: str, config: Config) -> HeldItems:
    """Returns the held items of the findings whose alerts notify this channel. Two alerts may find the same."""
    by_kind = {item.kind: item.held for item in _of_channel(findings, channel, config) if item.clear_since is None}
    return _add_up(by_kind.values())


def _still_held(known: HeldItems | None, held: HeldItems) -> HeldItems:
    """Returns the items that a channel knows of, without those that have ended since then."""
    return held if known is None else replace(known, count=min(known.count, held.count))


def _is_update_due(notified: Notified, held: HeldItems, at_last_check: HeldItems, now: float) -> bool:
    """Whether an item has failed since a channel's last notification, and the pause for such updates is over.

    A larger number must last for two checks, because a row that comes again is held twice for a moment.
    """
    known = notified.held or held
    has_other_newest = held.last > known.last and held.digest != known.digest
    has_more = min(held.count, at_last_check.count) > known.count
    pause_s = min(FIRST_UPDATE_PAUSE_S * 2 ** min(notified.updates - 1, 10), MAX_UPDATE_PAUSE_S)
    return (has_other_newest or has_more) and (not notified.updates or now - notified.at >= pause_s)


def _due_event(notified: Notified | None, first_event: Event, rank: int, repeat: float, now: float) -> Event | None:
    if notified is None:
        return first_event
    if rank < notified.rank:
        return "worsened"
    return "reminder" if repeat and now - notified.at >= repeat else None


def _resolve(incident: AlertIncident, now: float) -> AlertIncident:
    notices = [PendingNotification(channel, "resolved", now) for channel in incident.notified]
    return replace(incident, findings=(), resolved=now, unsent=(*incident.unsent, *notices))


def _without_hopeless_notices(incident: AlertIncident, config: Config, now: float) -> AlertIncident:
    """Drops the unsent notifications whose channel was removed, or whose incident was resolved over a week ago."""
    is_late = incident.resolved is not None and now - incident.resolved > GIVE_UP_S
    dropped = {item.channel for item in incident.unsent if is_late or item.channel not in config.channels}
    return replace(
        incident,
        unsent=tuple(item for item in incident.unsent if item.channel not in dropped),
        notified={name: item for name, item in incident.notified.items() if name not in dropped},
    )


def after_attempt(incident: AlertIncident, notice: PendingNotification, error: str, now: float) -> AlertIncident:
    """The incident after one of its notifications was sent; `error` is "" when the channel has accepted it."""
    delay = min(FIRST_RETRY_S * 2 ** min(notice.attempts, 10), MAX_RETRY_S)
    again = replace(notice, attempts=notice.attempts + 1, due=now + delay, error=error)
    unsent = (again if item == notice else item for item in incident.unsent if error or item != notice)
    return replace(incident, unsent=tuple(unsent))
