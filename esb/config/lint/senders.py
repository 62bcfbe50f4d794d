"""Checks how sources recognise their senders, and finds those that accept messages from anybody."""

import re
from typing import Final

from esb.config.model import Config
from esb.config.open_ports import list_open_ports
from esb.config.specs.components import SourceSpec
from esb.config.toml.answers import Answer, offer_answers, offer_replacements, waiver_answer
from esb.config.toml.diagnostics import Diagnostics, message_prefix
from esb.config.toml.keys import struct_keys
from esb.errors import format_answers

_SCOPE: Final = re.compile(r"[!#-\[\]-~]+")
"""RFC 6749, 3.3."""

_AUTH: Final = ('auth = "partners"', "if senders log in as [auth.partners] says (esb docs check-callers)")
_VERIFY: Final = (
    'verify = { hmac = "secret:hook", header = "X-Signature", id = "body.id" }',
    "if the sender signs its requests",
)
_ALLOW: Final = ('allow = ["192.0.2.0/24"]', "with the addresses or networks of your senders")
_OPEN: Final = ("open = true", "if everybody may send, or a firewall or a proxy admits only your senders")
_GROUP_FILTER: Final = 'filter = "(&(sAMAccountName={user})(memberOf=CN=Senders,DC=example,DC=org))"'
_GUARDS: Final = frozendict({"verify": _VERIFY, "allow": _ALLOW})
"""The options by which a source recognises its senders without `auth`."""


def check_open_ports(config: Config, diagnostics: Diagnostics) -> None:
    """Reports W614 for each source that listens beyond loopback, and neither knows its senders nor has `open`."""
    for port in list_open_ports(config):
        source = port.source
        if port.knows_senders or source.is_open:
            continue
        message = f'route "{port.route}": everybody who can reach {port.address} can send messages, without a login'
        logins = [_AUTH] if "callers" in source.traits else []
        hint = offer_answers([*logins, *_list_guards(source), _OPEN], "from")
        diagnostics.block((*source.place, source.component.name), "W614", message, hint)


def check_callers(config: Config, source: SourceSpec, diagnostics: Diagnostics) -> None:
    """Checks how a source authenticates its callers: whether its `auth` has an effect, and whether its scopes and
    client certificates can work.

    A source of another author may use `auth` without declaring that.
    """
    prefix = message_prefix(source.place)
    auth = config.auth.get(source.auth or "")
    if "callers" not in source.traits:
        is_inbound = {"http", "login"}.isdisjoint(source.traits)
        if auth is not None and auth.checks_callers and is_inbound and source.component.trusted:
            _report_idle_auth(source, auth.kind, diagnostics)
        return
    scopes = source.option("scopes") or ()
    place = (*source.place, "scopes")
    if scopes and source.auth is None:
        diagnostics.add(place, "E610", f"{prefix}only a caller that logs in has scopes", 'add auth = "NAME"')
    for scope in (scope for scope in scopes if not _SCOPE.fullmatch(scope)):
        diagnostics.add(place, "E610", f"{prefix}{scope!r} is not a valid scope", 'write each on its own: ["a", "b"]')
    if auth is None:
        return
    if scopes and auth.kind in ("api-key", "users", "certificates", "ldap") and not auth.check.scopes:
        message = f"{prefix}no caller of [auth.{auth.name}] has scopes"
        owner = "GROUP" if auth.kind == "ldap" else "CALLER"
        diagnostics.add(place, "E610", message, f'add them there: scopes = {{ {owner} = ["..."] }}')
    if auth.kind == "ldap" and not scopes and not auth.check.filter:
        answers = [
            (_GROUP_FILTER, f"to [auth.{auth.name}], with the group of your senders"),
            waiver_answer("W652", source.place, "if every account may send"),
        ]
        hint = format_answers("require scopes in this source, or add one of these", answers)
        diagnostics.block((*source.place, "auth"), "W652", f"{prefix}each account of the directory may send", hint)
    listener = config.listeners.get(source.option("listener") or "")
    if auth.kind == "certificates" and listener is not None and (listener.tls is None or not listener.tls.client_ca):
        message = f"{prefix}its listener does not ask for client certificates"
        diagnostics.add((*source.place, "auth"), "E610", message, "add client_ca to tls of [listener.NAME]")


def _report_idle_auth(source: SourceSpec, kind: str, diagnostics: Diagnostics) -> None:
    """Reports an `auth` of this kind at a source that does not check its senders.

    With API keys it is no error, because stored configurations have them there.
    """
    place = (*source.place, "auth")
    message = f"{message_prefix(place)}the source {source.component.name} does not check senders, so auth has no effect"
    guards = _list_guards(source)
    hint = offer_replacements(guards, "auth") if guards else "remove auth"
    if kind == "api-key":
        diagnostics.block(place, "W611", message, hint)
    else:
        diagnostics.add(place, "E610", message, "remove auth")


def _list_guards(source: SourceSpec) -> list[Answer]:
    keys = struct_keys(source.component.options)
    return [answer for key, answer in _GUARDS.items() if key in keys]
