"""Finds the tokens and passwords that would go to another machine over HTTP without TLS."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from esb.config.lint.order_gaps import written_keys
from esb.config.model import Config
from esb.config.passed_logins import listed_headers
from esb.config.sections.option_values import leaves
from esb.config.specs.components import ComponentSpec, Place
from esb.config.specs.targets import TargetSpec
from esb.config.toml.answers import waiver_answer
from esb.config.toml.diagnostics import Diagnostics, message_prefix
from esb.config.toml.writer import format_value
from esb.errors import format_answers
from esb.expressions.secret_references import BRACED_REFERENCE, REFERENCE
from esb.network.addresses import is_loopback
from esb.plugin.declarations.remote import Remote
from esb.plugin.option_types import Secret
from esb.redaction import mask_login

_PLAIN_URL: Final = re.compile(r"(?:\S+ +)?(http://.+)", re.IGNORECASE)
"""A URL without TLS, which may follow a method."""
_VARIABLE_PORT: Final = re.compile(r":\{[^{}]*\}(?=/|$)")
_ADDRESS_OPTIONS: Final = ("url", "registry", "endpoint")
"""The options that have the address of a component, beside its main option."""
_UNSENT_SECRETS: Final = frozenset({"sign", "verify", "tls", "proxy_login", "access_key", "secret_key"})
"""The options whose secrets only sign a request, name its signer, or open the connection."""
_LOGIN_HEADERS: Final = frozenset({"authorization", "x-api-key", "cookie"})


def check_plain_logins(config: Config, diagnostics: Diagnostics, components: Sequence[ComponentSpec]) -> None:
    """Reports W615 for each address with `http://` on another machine that gets a token or a password. `components`
    has the formats, which may ask a registry.
    """
    codecs = [spec for spec in components if spec.component.kind == "codec"]
    addresses = list(_addresses_of_sections(config))
    for spec in (*config.adapters, *codecs):
        plain = [(place, text) for place, text in _addresses_of(spec) if _is_plain(text)]
        if plain and _sends_login(config, spec):
            addresses += plain
    for place, text in addresses:
        if _is_plain(text):
            _report(place, text, diagnostics)


def _is_plain(text: Any) -> bool:
    """Whether a value is a URL of another machine, without TLS."""
    found = _PLAIN_URL.fullmatch(text.strip()) if isinstance(text, str) else None
    return found is not None and not is_loopback(Remote.of_url(_VARIABLE_PORT.sub("", found[1])).host)


def _addresses_of(spec: ComponentSpec) -> Iterator[tuple[Place, Any]]:
    options = dict(leaves(spec.options, all_fields=True))
    if not options.get(("url",)):  # which replaces the address in a WSDL
        yield (*spec.place, spec.component.name), spec.main_value
    for name in _ADDRESS_OPTIONS:
        yield spec.option_place((name,)), options.get((name,))


def _sends_login(config: Config, spec: ComponentSpec) -> bool:
    """Whether the requests of a component have a token or a password. NTLM proves its password without sending it."""
    of_format = dict(leaves(spec.options, all_fields=True)).get(("auth",))
    auth = config.auth.get(getattr(spec, "auth", of_format) or "")
    if auth is not None and auth.kind != "ntlm":
        return True
    if isinstance(spec, TargetSpec) and listed_headers(spec) & _LOGIN_HEADERS:
        return True
    unsent = _UNSENT_SECRETS.union(spec.component.private_keys)
    sent = (value for path, value in leaves(spec.options) if path[0] not in unsent)
    return any(isinstance(value, Secret) or BRACED_REFERENCE.search(str(value)) for value in sent)


def _addresses_of_sections(config: Config) -> Iterator[tuple[Place, Any]]:
    """Yields the addresses to which the bus's own sections send a secret: for a login, an alert or a trace."""
    for name, auth in config.auth.items():
        if auth.kind in ("oauth2", "login"):
            place = ("auth", name)
            yield (*place, auth.kind), written_keys(config, place).get(auth.kind)
    for place in (("bus", "tracing"), *(("notify", name) for name in config.channels)):
        section = written_keys(config, place)
        if _has_sent_secret(section):
            yield from (((*place, key), section.get(key)) for key in ("otlp", "webhook", "url"))


def _has_sent_secret(section: Mapping[str, Any]) -> bool:
    return any(REFERENCE.search(str(value)) for path, value in leaves(section) if path[0] != "proxy")


def _report(place: Place, address: str, diagnostics: Diagnostics) -> None:
    message = f"{message_prefix(place)}a token or password goes to another machine without TLS, so others can read it"
    secure = re.sub("http://", "https://", mask_login(address), count=1, flags=re.IGNORECASE)
    answers = [
        (f"{place[-1]} = {format_value(secure)}", "in place of that line"),
        waiver_answer("W615", place, "if nobody else can read this network"),
    ]
    diagnostics.block(place, "W615", message, format_answers("write one of these", answers))
