"""Reads and checks `[alert.NAME]` and `[notify.NAME]`."""

import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any, Final
from urllib.parse import urlsplit

from msgspec.structs import replace

from esb.config.model import Config
from esb.config.person_names import listed_names, without_provider
from esb.config.policies.alerts import CHANNEL_KINDS, CONDITIONS, Alert, AlertSpec, Channel, mail_addresses
from esb.config.route_graph import RouteGraph
from esb.config.sections.access.logins import check_reference
from esb.config.sections.parse_context import ParseContext
from esb.config.sections.section_reader import SectionReader
from esb.config.sections.tables.table_uses import find_table_uses
from esb.config.sections.windows import read_window
from esb.config.specs.components import Place
from esb.config.specs.routes import RouteSpec
from esb.config.toml import structs as values
from esb.config.toml.diagnostics import Diagnostics, message_prefix, suggest_name
from esb.config.ways import OUTSIDE_TO, receivers_of, targets_of

MIN_EVERY_S: Final = 0.1
_NEEDS: Final = {"over": ("errors", "refused_logins"), "minimum": ("errors", "volume"), "window": ("silent", "volume")}
"""Keys of an alert that have an effect only beside one of some conditions."""
_ROUTE_CONDITIONS: Final = ("quarantined", "silent", "lag", "volume", "refused_logins", "review", "drafts")
_KINDS_OF_KEY: Final[Mapping[str, tuple[str, ...]]] = {
    "url": ("pagerduty",),
    "headers": ("webhook",),
    "proxy": ("webhook", "slack", "pagerduty"),
    **dict.fromkeys(("from", "to", "user", "password", "starttls"), ("smtp",)),
}
_HEADER_NAME: Final = re.compile(r"[A-Za-z0-9-]+")
_SECRET_IN_URL: Final = re.compile(r"://[^/]*@|[?&](?:token|password|secret|api_?key|key|sig)=", re.IGNORECASE)

Sections = Iterable[tuple[str, Mapping[str, Any]]]
Mistake = tuple[Place, str, str]
"""The keys below the section, the message and the hint."""


def read_alerts(found: Sections, channels: Collection[str], context: ParseContext) -> dict[str, Alert]:
    """Reads each `[alert.NAME]`, and leaves out those with values of a wrong type. One without `notify` gets all
    channels except the channels of its escalation.
    """
    alerts = {}
    for name, value in found:
        place: Place = ("alert", name)
        values.check_name(name, place, context.diagnostics)
        if (spec := values.convert(value, AlertSpec, place, context.diagnostics)) is not None:
            if "notify" not in value:
                later = () if spec.escalate is None else spec.escalate.notify
                spec = replace(spec, notify=tuple(channel for channel in channels if channel not in later))
            hours = read_window(context, SectionReader(value, place, context.diagnostics), place)
            alerts[name] = Alert(name, spec, hours)
            _report(place, _alert_mistakes(spec, value), context.diagnostics)
    return alerts


def read_channels(found: Sections, secrets: Mapping[str, str], diagnostics: Diagnostics) -> dict[str, Channel]:
    """Reads and checks each `[notify.NAME]`, and leaves out those with values of a wrong type."""
    channels = {}
    for name, value in found:
        place: Place = ("notify", name)
        values.check_name(name, place, diagnostics)
        if place in diagnostics.unresolved:
            continue
        if (channel := values.convert(value, Channel, place, diagnostics)) is not None:
            channels[name] = channel
            _report(place, _channel_mistakes(channel, value), diagnostics)
            for path, reference in _secret_references(channel):
                check_reference(reference, secrets, (*place, *path), diagnostics)
    return channels


def check_alerts(config: Config, diagnostics: Diagnostics, *, is_stored: bool) -> None:
    """Reports conflicts with the rest of the configuration: names, owners, files and the address of the page."""
    for alert in config.alerts.values():
        mistakes = [*_unknown_names(alert.spec, config), *_owners_without_address(alert.spec, config)]
        _report(("alert", alert.name), mistakes, diagnostics)
        _check_called_routes(alert, config, diagnostics)
    owners = {config.defaults.owner, *(item.owner for item in config.routes.values())}
    owners |= {item.owner for item in config.targets.values()}
    uses = () if diagnostics.errors else find_table_uses(config)
    approvers = [name for use in uses for name in use.options.get("approvers", ())]
    owners |= {without_provider(name, config) for name in listed_names(config, approvers)}
    for name, channel in config.channels.items():
        if not is_stored:  # a stored one may name the approver of a template's form
            _report(("notify", name), _unknown(channel.owners, owners, ("owners",), "owner"), diagnostics)
        if channel.ca is not None and not (config.folder / channel.ca).is_file():
            message = f'notify "{name}": file not found: "{channel.ca}"'
            diagnostics.warn(("notify", name, "ca"), "W720", message, "create it, or leave ca out")
    if config.bus.page_url:
        _report(("bus",), _url_mistakes("page_url", config.bus.page_url, ("https", "http")), diagnostics)


def _check_called_routes(alert: Alert, config: Config, diagnostics: Diagnostics) -> None:
    """Warns of an alert that waits for the failures of a called route. Only the caller is held for them."""
    specs = (other.spec for other in config.alerts.values())
    watching = [spec for spec in specs if spec.quarantined or spec.held or spec.problems]
    calls = RouteGraph(config.routes, ("call",))
    for caller in (name for name in config.routes if not any(spec.covers_route(name) for spec in watching)):
        for called in calls.following(caller):
            key = _key_for_failures(alert.spec, config.routes[called], config)
            if key:
                place = ("alert", alert.name, key)
                message = (
                    f"{message_prefix(place)}{key} misses a failed call of route {called}, "
                    "because the message is held in the calling route"
                )
                diagnostics.warn(place, "W721", message, f'let an alert with quarantined watch route "{caller}"')
                return


def _key_for_failures(spec: AlertSpec, route: RouteSpec, config: Config) -> str:
    """Returns the key of an alert, such as "held" or "dead", that would fire for a failure of this route; "" for none.

    Only a target in `to` counts, because a call changes nothing for the failures of copies and requests.
    """
    if (spec.held or spec.quarantined) and spec.covers_route(route.name):
        return "held" if spec.held else "quarantined"
    targets = {target.name for target in targets_of(config, [route], without=OUTSIDE_TO)}
    key = "held" if spec.held else "dead" if spec.dead else ""
    return key if targets and (spec.covers_route(route.name) or targets & set(spec.targets)) else ""


def _report(place: Place, mistakes: Iterable[Mistake], diagnostics: Diagnostics) -> None:
    for path, message, hint in mistakes:
        diagnostics.add((*place, *path), "E720", f"{message_prefix(place)}{message}", hint, key=not path)


def _alert_mistakes(spec: AlertSpec, given: Mapping[str, Any]) -> Iterator[Mistake]:
    watched = [key for key in CONDITIONS if given.get(key, False) is not False]
    if not watched:
        yield (), "it watches nothing", f"add one of {' '.join(CONDITIONS)}"
    for key, conditions in _NEEDS.items():
        if key in given and not set(conditions) & set(watched):
            yield (key,), f'"{key}" has no effect', f"add {' or '.join(conditions)}, or leave it out"
    for key in watched:
        if key in _ROUTE_CONDITIONS and spec.targets and not spec.routes:
            yield (key,), f'"{key}" watches routes, and only targets are named', "add routes = [...]"
        if key in ("errors", "volume") and not 0 < getattr(spec, key) < 1:
            yield (key,), f'"{key}" must be above 0% and below 100%', f'write for example {key} = "50%"'
        elif not getattr(spec, key):
            yield (key,), f'"{key}" must be more than 0', "to switch it off, leave it out"
    if spec.every < MIN_EVERY_S:
        yield ("every",), '"every" is too short', 'write every = "100ms" or more'
    if (spec.errors is not None or spec.refused_logins is not None) and spec.over < spec.every:
        yield ("over" if "over" in given else "every",), '"over" is shorter than "every"', "make over longer"
    if spec.escalate is not None and not set(spec.escalate.notify) - set(spec.notify):
        yield ("escalate",), "the escalation adds no channel", "name a channel that notify does not have"


def _channel_mistakes(channel: Channel, given: Mapping[str, Any]) -> Iterator[Mistake]:
    if len(channel.kinds) != 1:
        yield (), f"it needs exactly one of {' '.join(CHANNEL_KINDS)}", "write one [notify.NAME] for each of them"
        return
    kind = channel.kinds[0]
    for key, kinds in _KINDS_OF_KEY.items():
        if key in given and kind not in kinds:
            yield (key,), f'"{key}" has no effect with {kind}', f"it is for {' and '.join(kinds)}"
    for key in ("webhook", "url", "proxy"):
        if key in given and not given[key].startswith("secret:"):
            yield from _url_mistakes(key, given[key], ("https", "http"))
    for name in channel.headers:
        if not _HEADER_NAME.fullmatch(name):
            yield ("headers", name), f'"{name}" is not the name of a header', "write letters, digits and -"
    if channel.smtp is not None:
        yield from _url_mistakes("smtp", channel.smtp, ("smtp", "smtps"))
        yield from _mail_mistakes(channel)


def _mail_mistakes(channel: Channel) -> Iterator[Mistake]:
    if len(mail_addresses([channel.from_ or ""])) != 1:
        yield ("from",) if channel.from_ else (), "a mail needs one sender", 'write from = "esb@example.org"'
    for number, text in enumerate(channel.to):
        if not mail_addresses([text]):
            yield ("to", number), f'"{text}" is not a mail address', 'write for example "ops@example.org"'
    if (channel.user is None) != (channel.password is None):
        yield (), "user and password go together", 'write user = "NAME" and password = "secret:NAME"'


def _url_mistakes(key: str, url: str, schemes: tuple[str, str]) -> Iterator[Mistake]:
    try:
        parts = urlsplit(url)
        is_valid = parts.scheme in schemes and bool(parts.hostname) and parts.port != 0 and " " not in url
    except ValueError:
        is_valid = False
    if not is_valid:
        yield (key,), f'"{key}" is not a URL', f'write "{schemes[0]}://HOST" or "{schemes[1]}://HOST:PORT"'
    elif _SECRET_IN_URL.search(url):
        hints = {"smtp": 'write user = "NAME" and password = "secret:NAME"', "page_url": "leave it out"}
        yield (key,), f'the URL of "{key}" contains a secret', hints.get(key, f'write {key} = "secret:NAME"')


def _secret_references(channel: Channel) -> Iterator[tuple[Place, str]]:
    for key in ("webhook", "slack", "pagerduty", "url", "proxy", "password"):
        if (getattr(channel, key) or "").startswith("secret:"):
            yield (key,), getattr(channel, key)
    yield from ((("headers", name), reference) for name, reference in channel.headers.items())


def _unknown_names(spec: AlertSpec, config: Config) -> Iterator[Mistake]:
    """Yields each route, target or channel that an alert names and that does not exist. A section with an error of its
    own still counts as defined.
    """

    def defined(key: str) -> set[str]:
        section = config.raw_values.get(key)
        return set(section) if isinstance(section, dict) else set()

    yield from _unknown(spec.routes, defined("route"), ("routes",), "route")
    yield from _unknown(spec.targets, defined("target"), ("targets",), "target")
    yield from _unknown(spec.notify, defined("notify"), ("notify",), "[notify.NAME]")
    if spec.escalate is not None:
        yield from _unknown(spec.escalate.notify, defined("notify"), ("escalate", "notify"), "[notify.NAME]")


def _unknown(names: Iterable[str], known: set[str], path: Place, what: str) -> Iterator[Mistake]:
    for number, name in enumerate(names):
        if name not in known:
            yield (*path, number), f'no {what} named "{name}"', suggest_name(name, sorted(filter(None, known)))


def _owners_without_address(spec: AlertSpec, config: Config) -> Iterator[Mistake]:
    """Yields a mistake for each mail channel without `to` that would write to a route's owner who has no address.

    This is an error, so a watched target demands the address only of the routes that have it in `to`.
    """
    routes = [
        route
        for route in config.routes.values()
        if spec.covers_route(route.name)
        or any(name in spec.targets for name in receivers_of(config, [route], without=OUTSIDE_TO))
    ]
    for name in spec.channels:
        channel = config.channels.get(name)
        if channel is None or channel.smtp is None or channel.to:
            continue
        reached = (route for route in routes if not channel.owners or route.owner in channel.owners)
        if (route := next((item for item in reached if not mail_addresses([item.owner])), None)) is not None:
            message = f'the mail of "{name}" goes to the owner, and the owner of route "{route.name}" has no address'
            yield ("notify",), message, f'write owner = "NAME <ADDRESS>" in the route, or to = [...] in [notify.{name}]'
