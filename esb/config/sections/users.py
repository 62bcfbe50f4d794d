"""`[user.NAME]`: checks that each user has a hash to sign in with. No message repeats a value, which may be a
password."""

from __future__ import annotations

from collections.abc import Mapping

from esb.config.credentials import KEY_HASH, PasswordHash
from esb.config.model import UserSpec
from esb.config.toml.diagnostics import Diagnostics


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
