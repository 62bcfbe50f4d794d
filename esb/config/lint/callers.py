"""Finds sources whose `auth` admits nobody, or everybody."""

from __future__ import annotations

import re
from typing import Final

from esb.config.model import Config, SourceSpec
from esb.config.toml.diagnostics import Diagnostics, message_prefix

_SCOPE: Final = re.compile(r"[!#-\[\]-~]+")
"""RFC 6749, 3.3."""


def check_callers(config: Config, source: SourceSpec, diagnostics: Diagnostics) -> None:
    """A source of another author may use `auth` without declaring that. API keys at a source that ignores them are
    only a warning, because such configurations are in use."""
    prefix, auth = message_prefix(source.place), config.auth.get(source.auth or "")
    if "callers" not in source.traits:
        is_inbound = {"http", "login"}.isdisjoint(source.traits)
        if auth is not None and auth.checks_callers and is_inbound and source.component.trusted:
            message = f"{prefix}the source {source.component.name} does not check senders, so auth has no effect"
            if auth.kind == "api-key":
                diagnostics.warn((*source.place, "auth"), "W611", message, "remove auth")
            else:
                diagnostics.add((*source.place, "auth"), "E610", message, "remove auth")
        return
    scopes, place = source.option("scopes") or (), (*source.place, "scopes")
    if scopes and source.auth is None:
        diagnostics.add(place, "E610", f"{prefix}only a caller that logs in has scopes", 'add auth = "NAME"')
    for scope in (scope for scope in scopes if not _SCOPE.fullmatch(scope)):
        diagnostics.add(place, "E610", f"{prefix}{scope!r} is no scope", 'write each on its own: ["a", "b"]')
    if auth is None:
        return
    if scopes and auth.kind in ("api-key", "users", "certificates") and not auth.check.scopes:
        message = f"{prefix}no caller of [auth.{auth.name}] has scopes"
        diagnostics.add(place, "E610", message, 'add them there: scopes = { CALLER = ["..."] }')
    listener = config.listeners.get(source.option("listener") or "")
    if auth.kind == "certificates" and listener is not None and (listener.tls is None or not listener.tls.client_ca):
        message = f"{prefix}its listener does not ask for client certificates"
        diagnostics.add((*source.place, "auth"), "E610", message, "add client_ca to tls of [listener.NAME]")
