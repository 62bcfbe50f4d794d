"""The kinds of `[auth.NAME]` that check callers."""

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final
from urllib.parse import urlsplit

import msgspec
from msgspec.structs import replace

from esb.config.specs.access import AuthSpec, CallerCheck
from esb.config.specs.components import Place
from esb.config.toml.diagnostics import Diagnostics, message_prefix, suggest_name
from esb.network.callers.certificates import NAME_FORM, comparable_name
from esb.network.callers.claims import is_caller_id
from esb.network.callers.jwt_verifier import ALGORITHMS
from esb.plugin.registry import Registry

_TOKEN_KEYS: Final = {"issuer", "audience", "caller_claim", "scope_claim", "ca"}
_OPENID_KEYS: Final = {"groups_claim", "access_token_issuer", *_TOKEN_KEYS - {"issuer"}}
_DIRECTORY_KEYS: Final = {"base", "domain", "filter"}
CALLER_KEYS: Final = {
    "api-key": {"api-key", "scopes"},
    "users": {"users", "scopes"},
    "certificates": {"certificates", "scopes"},
    "jwks": {"jwks", "algorithms", "id_tokens", "tls", *_TOKEN_KEYS},
    "introspection": {"introspection", "id", "secret", "tls", *_TOKEN_KEYS},
    "ldap": {"ldap", "user", "password", "caller_claim", "ca", "scopes", "distribution_groups", *_DIRECTORY_KEYS},
    "oidc": {"oidc", "id", "secret", "scope", "algorithms", "tls", *_OPENID_KEYS},
    "plugin": {"plugin", "options"},
}
STRUCTURED_KEYS: Final[Mapping[str, tuple[Any, str]]] = frozendict(
    users=(dict[str, str], '{ acme = "secret:acme" }'),
    certificates=(dict[str, str], '{ acme = "DNS:erp.acme.example" }'),
    scopes=(dict[str, tuple[str, ...]], '{ acme = ["orders.write"] }'),
    audience=(str | tuple[str, ...], '"orders-api"'),
    issuer=(str | tuple[str, ...], '"https://login.example.org"'),
    access_token_issuer=(str | tuple[str, ...], '"https://sts.windows.net/TENANT/"'),
    scope_claim=(str | tuple[str, ...], '["scp", "roles"]'),
    ldap=(str | tuple[str, ...], '["ldaps://dc1.example.org", "ldaps://dc2.example.org"]'),
    id_tokens=(bool, "true"),
    distribution_groups=(bool, "false"),
    algorithms=(tuple[str, ...], '["RS256"]'),
    options=(dict[str, Any], '{ url = "..." }'),
)
"""The keys whose value is not one text, with their type and an example."""
_FIELDS: Final = frozendict({"users": "callers", "certificates": "callers", "ldap": "servers"})
_DISTINGUISHED_NAME: Final = re.compile(r"[^=]+=.+,.+=.+")


def read_caller_check(kind: str, content: Mapping[str, Any], place: Place, diagnostics: Diagnostics) -> CallerCheck:
    """Reads the keys of an `[auth.NAME]` that checks callers, such as `users`, `issuer` or `scopes`, and reports their
    faults.
    """
    prefix = message_prefix(place)
    texts = {"caller_claim", "groups_claim", "ca", *_DIRECTORY_KEYS}
    fields = {key: content[key] for key in texts if isinstance(content.get(key), str)}
    for key in (key for key in STRUCTURED_KEYS if key in content and key in CALLER_KEYS[kind]):
        shape, example = STRUCTURED_KEYS[key]
        try:
            value = msgspec.convert(content[key], shape)
        except msgspec.ValidationError:
            diagnostics.add((*place, key), "E112", f'{prefix}"{key}" has the wrong type', f"write {key} = {example}")
        else:
            fields[_FIELDS.get(key, key)] = (value,) if isinstance(value, str) else value
    folder = diagnostics.source_map.relative_folder(place) if fields.get("ca") else None
    if folder:
        fields["ca"] = str(folder / fields["ca"])
    check = CallerCheck(**fields)
    for key, fault, hint in _find_faults(kind, content, check):
        diagnostics.add((*place, key), "E610", f"{prefix}{fault}", hint)
    return check


def with_plugin(spec: AuthSpec, registry: Registry, diagnostics: Diagnostics) -> AuthSpec:
    """Adds the hash of the plugin that checks the callers, so that a change of its code is a change of the login."""
    if spec.kind != "plugin":
        return spec
    offering = [item for item in registry.plugins if f"authenticator {spec.value}" in item.components]
    if spec.value not in registry.authenticators and registry.refused_plugin(spec.value) is None:
        message = f'{message_prefix(spec.place)}no plugin has an authenticator named "{spec.value}"'
        hint = suggest_name(spec.value, registry.authenticators) or "esb plugin list shows the plugins"
        diagnostics.add((*spec.place, "plugin"), "E610", message, hint)
    return replace(spec, check=replace(spec.check, plugin_hash="".join(item.hash for item in offering)))


def _find_faults(kind: str, content: Mapping[str, Any], check: CallerCheck) -> Iterator[tuple[str, str, str]]:
    """Yields the key, the message and the hint for each invalid value of an `[auth.NAME]` that checks callers."""
    for key in sorted(CALLER_KEYS[kind] - {"scopes", "options"}):
        value = content.get(key)
        if value in ("", [], {}) or (isinstance(value, list) and "" in value):
            yield key, f'"{key}" is empty', "give it a value"
    if kind in ("jwks", "introspection", "oidc") and content[kind] and not _is_address(kind, str(content[kind])):
        yield kind, f"{kind} is no URL", f'write {kind} = "https://..."'
    if kind == "ldap":
        yield from _find_directory_faults(content, check)
    for name in (name for name in check.algorithms if name not in ALGORITHMS):
        yield "algorithms", f'tokens cannot be checked with "{name}"', f"algorithms are {', '.join(ALGORITHMS)}"
    for caller, name in check.callers.items():
        if not is_caller_id(caller) or (kind == "users" and ":" in caller):
            yield kind, f"{caller!r} cannot be the name of a caller", "use letters, digits, . _ - or @"
        elif kind == "certificates" and not NAME_FORM.fullmatch(name):
            hint = 'write "DNS:HOST", "URI:...", "email:...", or the whole subject: "CN=erp,O=Acme"'
            yield kind, f'"{name}" is not a valid name of a certificate', hint
    if kind == "certificates" and len(set(map(comparable_name, check.callers.values()))) < len(check.callers):
        yield kind, "two callers have the same certificate", "keep one of them"
    if check.callers:
        for caller in check.scopes.keys() - check.callers.keys():
            yield "scopes", f'"{caller}" has scopes, but is not among the {kind}', "correct the name"


def _find_directory_faults(content: Mapping[str, Any], check: CallerCheck) -> Iterator[tuple[str, str, str]]:
    if not all(map(_is_directory_address, check.servers)):
        yield "ldap", "ldap is not the address of a directory", 'write "ldaps://HOST", or "ldap://HOST" for StartTLS'
    for group in (group for group in check.scopes if not is_distinguished_name(group)):
        hint = 'write scopes = { "CN=Senders,OU=Groups,DC=example,DC=org" = ["orders.write"] }'
        yield "scopes", f'"{group}" is not the distinguished name of a group', hint
    if ("user" in content) != ("password" in content):
        yield "ldap", "the account for searches needs both user and password", "add the other one"
    if "user" in content and check.domain:
        yield (
            "domain",
            "domain cannot be combined with user and password: people then search under their own name",
            "leave out domain, or user and password",
        )
    if check.filter and not re.fullmatch(r"\(.*\{user\}.*\)", check.filter):
        yield (
            "filter",
            "filter must be in parentheses and contain {user}, to find an entry by the typed name",
            'write filter = "(uid={user})"',
        )


def is_distinguished_name(text: str) -> bool:
    return _DISTINGUISHED_NAME.fullmatch(text) is not None


def _is_directory_address(text: str) -> bool:
    found = re.fullmatch(r"ldaps?://([\w.-]+|\[[0-9a-fA-F:]+\])(?::([0-9]{1,5}))?/?", text)
    return found is not None and 0 < int(found[2] or 1) < 65_536


def _is_address(kind: str, text: str) -> bool:
    try:
        url = urlsplit(text)
    except ValueError:
        return False
    return (url.scheme in ("http", "https") and bool(url.hostname)) or (kind == "jwks" and text.startswith("file:"))
