"""`[secrets]` and `[auth.NAME]`. Both hold references only; a literal secret is an error."""

import importlib.util
import re
from collections.abc import Mapping
from typing import Any, Final

from esb.config.sections.access.caller_logins import CALLER_KEYS, STRUCTURED_KEYS, read_caller_check
from esb.config.sections.access.login_requests import REQUEST_KEYS, with_base, with_request
from esb.config.specs.access import AuthSpec, CallerCheck
from esb.config.specs.components import Place
from esb.config.toml import keys
from esb.config.toml import structs as values
from esb.config.toml.diagnostics import Diagnostics, message_prefix, suggest_name
from esb.plugin.extras import install_hint
from esb.plugin.secret_readers import SecretReader, reference_to

_REFERENCE: Final = re.compile(r"(env|file|credential):.+")
_KINDS: Final = ("bearer", "basic", "oauth2", "header", "ntlm", "login", *CALLER_KEYS)
LOGIN_KEYS: Final = {
    "bearer": {"bearer"},
    "basic": {"basic", "user", "password"},
    "oauth2": {"oauth2", "id", "secret", "scope", "refresh_token", "tls", *REQUEST_KEYS["oauth2"]},
    "login": {"login", "user", "password", "tls", *REQUEST_KEYS["login"]},
    "header": {"header", "secret"},
    "ntlm": {"ntlm", "password"},
    **CALLER_KEYS,
}
_SECRET_KEYS: Final = frozendict(
    bearer=("bearer",),
    basic=("password",),
    oauth2=("secret", "refresh_token", "private_key"),
    login=("password",),
    header=("secret",),
    ntlm=("password",),
    introspection=("secret",),
    ldap=("password",),
    oidc=("secret",),
)
_REQUIRED_KEYS: Final = frozendict(
    bearer=(),
    basic=("password",),
    oauth2=("id", "secret"),
    header=("secret",),
    ntlm=("password",),
    jwks=("issuer", "audience"),
    introspection=("id", "secret"),
    ldap=("base",),
    oidc=("id",),
)


def read_secrets(
    value: Mapping[str, Any], diagnostics: Diagnostics, readers: Mapping[str, SecretReader] = {}
) -> Mapping[str, str]:
    """Reads the secrets: name to reference. `readers` are those of plugins, by scheme."""
    result: dict[str, str] = {}
    for name, reference in value.items():
        scheme, _, location = str(reference).partition(":")
        if scheme in readers and location:
            result[name] = reference_to(reference, readers[scheme])
        elif isinstance(reference, str) and _REFERENCE.fullmatch(reference):
            result[name] = _resolve_file(reference, ("secrets", name), diagnostics)
        else:
            result[name] = ""
            hint = 'write "env:NAME", "file:/path" or "credential:NAME", never the secret itself'
            diagnostics.add(("secrets", name), "E170", f'secret "{name}" is not a reference', hint)
    return result


def _resolve_file(reference: str, place: Place, diagnostics: Diagnostics) -> str:
    """Lets a `file:` reference of an included file start at the main file's folder."""
    folder = diagnostics.source_map.relative_folder(place)
    if not reference.startswith("file:") or folder is None:
        return reference
    return f"file:{folder / reference.removeprefix('file:')}"


def read_auth(value: Mapping[str, Any], secrets: Mapping[str, str], diagnostics: Diagnostics) -> Mapping[str, AuthSpec]:
    """Reads every login by name. `basic` is true beside a `user`, or is the user itself."""
    result: dict[str, AuthSpec] = {}
    for name, content in value.items():
        place: Place = ("auth", name)
        values.check_name(name, place, diagnostics)
        kinds = [kind for kind in _KINDS if isinstance(content, Mapping) and kind in content]
        if len(kinds) == 1:
            _check_login(kinds[0], content, secrets, place, diagnostics)
            spec = _build_auth(name, kinds[0], content, place, diagnostics)
            result[name] = with_request(spec, content, secrets, diagnostics)
        else:
            message = "has no login method" if not kinds else f"has {' and '.join(kinds)}"
            diagnostics.add(
                place, "E171", f'auth "{name}" {message}', f"write exactly one of {', '.join(_KINDS)}", key=True
            )
            result[name] = AuthSpec(name=name, place=place, kind="bearer")
    return {name: with_base(spec, result, diagnostics) for name, spec in result.items()}


def _check_login(
    kind: str, content: Mapping[str, Any], secrets: Mapping[str, str], place: Place, diagnostics: Diagnostics
) -> None:
    """Reports unknown and missing keys, values that are no texts, and literal secrets."""
    prefix = message_prefix(place)
    for key, item in content.items():
        if key not in LOGIN_KEYS[kind]:
            keys.add_unknown_key(diagnostics, place, key, suggest_name(key, LOGIN_KEYS[kind]), prefix)
        elif key in REQUEST_KEYS.get(kind, ()) and not (key == "private_key" and isinstance(item, str)):
            continue
        elif key == "tls":
            if item is not False:
                diagnostics.add((*place, key), "E112", f'{prefix}"tls" can only be false', "for TLS write https://")
        elif key in STRUCTURED_KEYS:
            if not isinstance(item, Mapping):
                continue
            for name, text in item.items():
                if isinstance(text, str) and (key == "users" or text.startswith("secret:")):
                    check_reference(text, secrets, (*place, key, name), diagnostics)
        elif not isinstance(item, str) and not (key == "basic" and item is True):
            diagnostics.add((*place, key), "E112", f'{prefix}"{key}" must be a string', f'write {key} = "..."')
        elif isinstance(item, str) and (key in _SECRET_KEYS.get(kind, ()) or item.startswith("secret:")):
            check_reference(item, secrets, (*place, key), diagnostics)
    for key in missing_login_keys(kind, content):
        right = f'{key} = "secret:NAME"' if key in _SECRET_KEYS.get(kind, ()) else f'{key} = "..."'
        diagnostics.add(place, "E111", f'{prefix}"{key}" is missing', f"add {right}", key=True)
    if kind == "ntlm" and importlib.util.find_spec("spnego") is None:
        diagnostics.add((*place, kind), "E204", f"{prefix}ntlm needs the package pyspnego", install_hint("ntlm"))
    if kind == "ldap" and importlib.util.find_spec("ldap3") is None:
        diagnostics.add((*place, kind), "E204", f"{prefix}ldap needs the package ldap3", install_hint("ldap"))
    if kind == "api-key" and not str(content[kind]).startswith("file:"):
        hint = 'write api-key = "file:/etc/esb/partners.keys". `esb key new` prints a line for that file'
        diagnostics.add((*place, kind), "E170", f"{prefix}api-key needs a file with the keys", hint)


def missing_login_keys(kind: str, content: Mapping[str, Any]) -> list[str]:
    needed = set(_REQUIRED_KEYS.get(kind, ()))
    if kind == "oauth2":
        has_own_grant = isinstance(content.get("form"), Mapping) and "grant_type" in content["form"]
        if has_own_grant or not content.keys().isdisjoint(("refresh_token", "authorize", "private_key", "grant")):
            needed.discard("secret")
        if "grant" in content:  # the key of a service account has the id
            needed.discard("id")
    if kind == "basic" and content["basic"] is True:
        needed.add("user")
    return sorted(needed - content.keys())


def check_reference(value: str, secrets: Mapping[str, str], place: Place, diagnostics: Diagnostics) -> None:
    """Reports a secret that is not given as `secret:NAME`, or whose NAME is not declared."""
    name = value.removeprefix("secret:")
    if name == value:
        hint = f'write {place[-1]} = "secret:NAME" and declare NAME under [secrets]'
        diagnostics.add(place, "E172", f"{message_prefix(place)}the configuration contains a secret", hint)
    else:
        diagnostics.check_defined(name, secrets, place, "secret", "E213", offset=7)


def _build_auth(name: str, kind: Any, content: Mapping[str, Any], place: Place, diagnostics: Diagnostics) -> AuthSpec:
    def text(key: str) -> str | None:
        found = content.get(key)
        return None if found is None else str(found)

    value = "" if kind in STRUCTURED_KEYS else str(content[kind])
    return AuthSpec(
        name=name,
        place=place,
        kind=kind,
        value=_resolve_file(value, place, diagnostics) if kind in ("api-key", "jwks") else value,
        user=text("user") or (value if kind == "basic" else None),
        password=text("password"),
        id=text("id"),
        secret=text("secret"),
        scope=text("scope"),
        refresh_token=text("refresh_token"),
        check=read_caller_check(kind, content, place, diagnostics) if kind in CALLER_KEYS else CallerCheck(),
    )
