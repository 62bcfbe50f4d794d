"""`[user.NAME]`: checks that each user has a hash to sign in with. No message repeats a value, which may be a
password."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final, TypeVar

from msgspec.structs import replace

from esb.config.credentials import KEY_HASH, PasswordHash
from esb.config.model import Config, UserSpec
from esb.config.toml.diagnostics import Diagnostics, suggest_name

S = TypeVar("S", bound=UserSpec)
_ROUTE_PATTERN: Final = re.compile(r"[a-z0-9_*-]+")


def without_default_role(specs: Mapping[str, S], sections: Mapping[str, Any]) -> dict[str, S]:
    """A section with `rights` and no `role` gets the lowest role: a viewer would see every route."""
    return {
        name: replace(spec, role="editor") if "rights" in sections[name] and "role" not in sections[name] else spec
        for name, spec in specs.items()
    }


def check_rights(config: Config, diagnostics: Diagnostics) -> None:
    """Reports rights for routes that do not exist. A pattern may stand for routes that come later."""
    routes = config.raw_values.get("route", {})
    for kind, specs in (("user", config.users),):
        for name, spec in specs.items():
            for pattern, rights in spec.rights.items():
                if not _ROUTE_PATTERN.fullmatch(pattern):
                    fault, hint = f'"{pattern}" is no name of a route', 'write "orders", or "shop-*" for several'
                elif "*" not in pattern and pattern not in routes:
                    fault, hint = f'there is no route "{pattern}"', suggest_name(pattern, routes)
                elif not rights:
                    fault, hint = f'the list for "{pattern}" is empty', 'write ["see"], or leave the route out'
                else:
                    continue
                diagnostics.add((kind, name, "rights", pattern), "E830", f'{kind} "{name}": {fault}', hint, key=True)


def check_users(users: Mapping[str, UserSpec], diagnostics: Diagnostics) -> None:
    """Reports users who could not sign in, and keys that two users share."""
    owners: dict[str, str] = {}
    for name, user in users.items():
        for key, fault in _find_faults(user, owners.setdefault(user.key_hash, name), name).items():
            hint = f"esb user {'password' if key == 'password_hash' else 'key'} {name} prints the line"
            diagnostics.add(("user", name, key), "E730", f'user "{name}": {key} {fault}', hint)
        if not user.key_hash and not user.password_hash:
            message = f'user "{name}" has neither key_hash nor password_hash'
            hint = f"esb user password {name} or esb user key {name} prints the line"
            diagnostics.add(("user", name), "E730", message, hint, key=True)


def _find_faults(user: UserSpec, key_owner: str, name: str) -> dict[str, str]:
    faults = {}
    if user.key_hash and not KEY_HASH.fullmatch(user.key_hash):
        faults["key_hash"] = "is not the hash of a key"
    elif user.key_hash and key_owner != name:
        faults["key_hash"] = f'is also the key of user "{key_owner}"'
    if user.password_hash:
        try:
            PasswordHash.parse(user.password_hash)
        except ValueError as error:
            faults["password_hash"] = str(error)
    return faults
