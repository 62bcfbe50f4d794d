"""Everything beside routes and targets: `[bus]` with its canary, listeners, retry policies, `[namespaces]`, `[var]`."""

import re
from collections.abc import Iterable, Mapping
from datetime import date, datetime, time
from decimal import Decimal
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final
from zoneinfo import ZoneInfo

from msgspec import Struct

from esb.config.file_paths import LOCAL_ADMIN
from esb.config.head import is_host_and_port
from esb.config.model import Config
from esb.config.policies.canary_limits import parse_limit
from esb.config.policies.retry import RetryPolicy
from esb.config.sections.access.logins import check_reference
from esb.config.sections.access.users import check_groups, check_rights, check_users
from esb.config.sections.expressions import ExpressionChecker
from esb.config.specs.bus import BusSettings, Canary, Listener
from esb.config.specs.components import Place
from esb.config.toml import structs as values
from esb.config.toml.diagnostics import Diagnostics, message_prefix, suggest_name
from esb.network.egress import EgressRule
from esb.plugin.extras import install_hint
from esb.redaction import is_login_header

_PLACE: Final[Place] = ("bus", "tracing")
_COLLECTOR_URL: Final = re.compile(r"https?://(\[[0-9a-fA-F:.]+\]|[\w.-]+)(:\d{1,5})?(/[^\s?#]*)?")
_MODULES: Final = ("opentelemetry.sdk", "opentelemetry.exporter.otlp.proto.http")

_BROKER: Final = re.compile(r"amqps?://[^/@\s]+(/[^/\s]*)?|amqps?://[^/\s]*@[^/\s]+(/[^/\s]*)?")
_NAMESPACE_PREFIX: Final = re.compile(r"[A-Za-z_][\w.-]*")
_PAUSE_AFTER: Final = re.compile(r"[1-9]\d* in a row|never")
_CANARY: Place = ("bus", "canary")


def check_tracing(config: Config, diagnostics: Diagnostics) -> None:
    """Reports impossible values, logins in the text, and missing packages."""
    tracing = config.bus.tracing
    if tracing is None:
        return
    if not _COLLECTOR_URL.fullmatch(tracing.otlp):
        hint = 'write "http://HOST:4318". Put a login in headers'
        diagnostics.add((*_PLACE, "otlp"), "E112", "otlp is not the address of a receiver of OTLP over HTTP", hint)
    if tracing.sample > 1:
        diagnostics.add((*_PLACE, "sample"), "E112", f"sample is over 100%: {tracing.sample}", "write 100% or less")
    for name, value in tracing.headers.items():
        if value.startswith("secret:") or is_login_header(name):
            check_reference(value, config.secrets, (*_PLACE, "headers", name), diagnostics)
    if not all(map(_is_installed, _MODULES)):
        message = "tracing needs a package that is not installed"
        hint = install_hint("otel")
        diagnostics.add_unavailable(_PLACE, "E204", message, hint, f"{message}: {hint}", key=True)


def _is_installed(module: str) -> bool:
    try:
        return find_spec(module) is not None
    except ModuleNotFoundError:  # a package above it is missing
        return False


def read_variables(value: Mapping[str, Any], diagnostics: Diagnostics, place: Place = ("var",)) -> Mapping[str, Any]:
    """`[var]` as expressions see it: dates and times of day become texts, date-times with a time zone stay."""
    return {name: _convert_variable(item, (*place, name), diagnostics) for name, item in value.items()}


def _convert_variable(value: Any, place: Place, diagnostics: Diagnostics) -> Any:
    if isinstance(value, Mapping):
        return read_variables(value, diagnostics, place)
    if isinstance(value, list):
        return [_convert_variable(item, (*place, index), diagnostics) for index, item in enumerate(value)]
    if isinstance(value, Decimal) and not value.is_finite():
        diagnostics.add(
            place, "E112", f"{value} is not a number that a message can contain", "write a number with digits"
        )
    if isinstance(value, time) or (isinstance(value, date) and not (isinstance(value, datetime) and value.tzinfo)):
        return value.isoformat()
    return value


def read_namespaces(value: Mapping[str, Any], diagnostics: Diagnostics) -> Mapping[str, str]:
    """`[namespaces]`: prefix to URI."""
    result: dict[str, str] = {}
    for prefix, uri in value.items():
        place: Place = ("namespaces", prefix)
        if not isinstance(uri, str) or not uri:
            diagnostics.add(
                place, "E112", f'the namespace of "{prefix}" must be a string', 'write o = "urn:example:order"'
            )
        elif not _NAMESPACE_PREFIX.fullmatch(prefix) or prefix.lower().startswith("xml"):
            hint = "begin the prefix with a letter. The prefixes xml and xmlns are reserved"
            diagnostics.add(place, "E114", f'"{prefix}" cannot be a prefix', hint, key=True)
        else:
            result[prefix] = uri
    return result


class SettingsChecker:
    """Checks settings that have the right type and an impossible value."""

    def __init__(self, config: Config, diagnostics: Diagnostics) -> None:
        self._config = config
        self._diagnostics = diagnostics

    def check(self, listeners: Iterable[str]) -> None:
        """Reports every impossible value. `listeners` are the names that have a section of their own."""
        self._check_bus()
        check_users(self._config.users, self._diagnostics)
        check_groups(self._config, self._diagnostics)
        check_rights(self._config, self._diagnostics)
        self._check_address(self._config.bus.http, ("bus", "http"))
        for name in listeners:
            self._check_listener(self._config.listeners[name], ("listener", name))
        for name, policy in self._config.retry.items():
            self._check_retry(policy, ("retry", name))

    def _check_bus(self) -> None:
        bus = self._config.bus
        if not values.NAME_PATTERN.fullmatch(bus.name):
            hint = "names are a-z 0-9 _ -, at most 48, and begin with a-z or 0-9"
            self._diagnostics.add(("bus", "name"), "E114", f'"{bus.name}" cannot be a name', hint)
        self._check_broker(bus)
        self._check_egress(bus)
        self._check_approvals(bus)
        self._check_unmasking(bus)
        self._check_digests()
        check_tracing(self._config, self._diagnostics)
        self._check_minimum(bus, ("approve",), 0, ("bus",))
        try:
            ZoneInfo("UTC" if bus.time_zone is None else bus.time_zone)
        except KeyError, ValueError, OSError:
            message = f'no time zone "{bus.time_zone}"'
            self._diagnostics.add(("bus", "time_zone"), "E173", message, 'write a name such as "Europe/Berlin"')
        self._check_minimum(bus, ("budget",), 1, ("bus",))
        if bus.planners is not None:
            self._check_minimum(bus, ("planners",), 0, ("bus",))
        self._check_minimum(bus.outbox, ("rows", "size"), 1, ("bus", "outbox"))
        self._check_admin(bus.admin, bus.admin_key)
        for key in ("encrypt", "audit_key", "admin_key"):
            if getattr(bus, key) is not None:
                check_reference(getattr(bus, key), self._config.secrets, ("bus", key), self._diagnostics)

    def _check_egress(self, bus: BusSettings) -> None:
        for index, text in enumerate(bus.egress or ()):
            try:
                EgressRule.parse(text)
            except ValueError:
                hint = 'write "HOST", "HOST:PORT", "*.DOMAIN" or a network such as "192.0.2.0/24"'
                self._diagnostics.add(("bus", "egress", index), "E681", "this entry of egress names no hosts", hint)

    def _check_approvals(self, bus: BusSettings) -> None:
        """Reports `approve` without an api-key login for the approvers, or with `reload = "watch"`, which cannot wait
        for them.
        """
        login = self._config.auth.get(bus.approvers)
        if (bus.approve or bus.approvers) and (login is None or login.kind != "api-key"):
            hint = 'write approvers = "NAME", and [auth.NAME] with api-key = "file:approvers"'
            key = "approvers" if bus.approvers else "approve"
            self._diagnostics.add(("bus", key), "E263", "approve needs the keys of the approvers", hint)
        if bus.approve and bus.reload == "watch":
            message = 'reload = "watch" cannot wait for signatures'
            self._diagnostics.add(("bus", "reload"), "E264", message, 'remove reload = "watch" or approve')

    def _check_digests(self) -> None:
        """Reports E711 if `[defaults] digests` names no route, or is missing although a source has a `sender`. That
        route sends the digests of quarantined messages.
        """
        to = self._config.defaults.digests
        routes = self._config.routes
        if to and to not in routes and to not in self._config.stopped_routes:
            self._diagnostics.add(("defaults", "digests"), "E711", f'no route named "{to}"', suggest_name(to, routes))
        for route in routes.values():
            for source in route.sources:
                if source.sender and not to:
                    message = "sender needs a route for its reports"
                    self._diagnostics.add(
                        (*source.place, "sender"), "E711", message, 'write [defaults] digests = "ROUTE"'
                    )

    def _check_unmasking(self, bus: BusSettings) -> None:
        """Checks that `unmask` names the login with the keys for seeing hidden values."""
        login = self._config.auth.get(bus.unmask)
        if bus.unmask and (login is None or login.kind != "api-key"):
            hint = f'write [auth.{bus.unmask}] with api-key = "file:KEYS"'
            self._diagnostics.add(("bus", "unmask"), "E710", "unmask must name an [auth.NAME] with api-key", hint)

    def _check_broker(self, bus: BusSettings) -> None:
        if bus.broker != "embedded" and not _BROKER.fullmatch(bus.broker):
            message = f'"{bus.broker}" is not the address of a broker'
            self._diagnostics.add(("bus", "broker"), "E151", message, 'write "embedded", or "amqp://HOST:5672/VHOST"')
        if "@" in bus.broker:
            message = "the address of the broker contains a login"
            hint = 'write broker_user = "NAME" and broker_password = "secret:NAME"'
            self._diagnostics.add(("bus", "broker"), "E151", message, hint)
        if bus.broker_password is not None:
            check_reference(bus.broker_password, self._config.secrets, ("bus", "broker_password"), self._diagnostics)

    def _check_admin(self, admin: str, key: str | None) -> None:
        """Checks the address of the admin API. On TCP it needs a key, a user or a group."""
        if admin in ("", LOCAL_ADMIN) or admin.startswith("unix:"):
            return
        self._check_address(admin, ("bus", "admin"))
        if key is None and not self._config.users and not self._config.groups:
            hint = 'write admin_key = "secret:NAME" or a [user.NAME], or admin = "local"'
            self._diagnostics.add(("bus", "admin"), "E118", "the admin API on TCP needs a key", hint)

    def _check_address(self, bind: str, place: Place) -> None:
        if not is_host_and_port(bind):
            message = f'{message_prefix(place)}"{bind}" is not an address to listen on'
            self._diagnostics.add(place, "E117", message, 'write "127.0.0.1:8080", or ":8080" for every interface')

    def _check_listener(self, listener: Listener, place: Place) -> None:
        self._check_address(listener.bind, (*place, "bind"))
        self._check_minimum(listener, ("max_body", "max_header", "max_connections"), 1, place)

    def _check_retry(self, policy: RetryPolicy, place: Place) -> None:
        if policy.transient.attempts != "forever":
            self._check_minimum(policy.transient, ("attempts",), 1, (*place, "transient"))
        self._check_minimum(policy.transient, ("factor",), 1, (*place, "transient"))
        self._check_minimum(policy.permanent, ("attempts",), 1, (*place, "permanent"))
        self._check_minimum(policy.fault, ("attempts",), 1, (*place, "fault"))
        count = policy.permanent.pause_after
        if not _PAUSE_AFTER.fullmatch(count):
            where: Place = (*place, "permanent", "pause_after")
            hint = f'write "{values.suggest_pause_after(count)}" or "never"'
            self._diagnostics.add(
                where, "E112", f'{message_prefix(place)}"{count}" is not a number of deliveries', hint
            )

    def _check_minimum(self, value: Struct, names: tuple[str, ...], minimum: int, place: Place) -> None:
        for name in names:
            found = getattr(value, name)
            if found < minimum:
                message = f'{message_prefix(place)}"{name}" is {found}'
                self._diagnostics.add((*place, name), "E112", message, f"it must be {minimum} or more")


def check_canary(config: Config, diagnostics: Diagnostics, expressions: ExpressionChecker) -> None:
    """Checks the limits, the expression and the values of `[bus] canary`."""
    canary = config.bus.canary
    if canary is None:
        return
    for index, text in enumerate(canary.undo_if):
        try:
            parse_limit(text)
        except ValueError as error:
            hint = 'write "errors > 1%", "parked > 1%", "output differs > 0.1%" or "p95 > 2x"'
            diagnostics.add((*_CANARY, "undo_if", index), "E290", str(error), hint)
    if canary.sticky_by is not None:
        expressions.check(canary.sticky_by, (*_CANARY, "sticky_by"), template=True)
    _check_canary_values(config, canary, diagnostics)


def _check_canary_values(config: Config, canary: Canary, diagnostics: Diagnostics) -> None:
    name = canary.config
    if not name or Path(name).name != name or name == config.file.name:
        hint = 'write config = "routes.next.toml", or a hash of esb history'
        diagnostics.add((*_CANARY, "config"), "E291", "config must name another configuration", hint)
    if canary.share > 1:
        diagnostics.add((*_CANARY, "share"), "E291", f"share is over 100%: {canary.share}", "write 100% or less")
    if canary.promote == "auto" and not canary.share:
        message = "a configuration without a share cannot be promoted automatically"
        diagnostics.add((*_CANARY, "promote"), "E291", message, 'write share = "5%", or promote = "manual"')
