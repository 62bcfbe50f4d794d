"""Checks the admin key, and the keys and passwords of `[user.NAME]`."""

from __future__ import annotations

import asyncio
import hmac
from collections.abc import Callable, Mapping
from typing import Final

from esb.config.credentials import PasswordHash, ScryptCost, hash_key
from esb.config.model import UserSpec
from esb.errors import Unauthorized
from esb.plugin.callers import Caller, Credentials

FORM_PATH: Final = "/login"
"""Only the form takes the password of a user, and passes its two fields as Basic."""
_NO_PASSWORD: Final = PasswordHash(ScryptCost(), bytes(16), bytes(32))
"""Checked for a name without a password, so that the time of a refusal does not show which users have one."""


class LocalUsers:
    """`users` returns those of the configuration that runs now."""

    def __init__(self, admin_key: str | None, users: Callable[[], Mapping[str, UserSpec]]) -> None:
        self._admin_hash = hash_key(admin_key) if admin_key else ""
        self._users = users
        self._hashing = asyncio.Lock()

    async def authenticate(self, credentials: Credentials, /) -> Caller:
        """The user, or "" for the admin key, with the claim `hash` of the key or password. Raises Unauthorized."""
        login = credentials.basic if credentials.path == FORM_PATH else None
        name, secret = login or ("", credentials.headers.get("authorization", "").removeprefix("Bearer "))
        name = name.lower()
        caller = self._find_key(secret, name) or (await self._check_password(name, secret) if name else None)
        if caller is None:
            raise Unauthorized(f"wrong {'name or password' if name else 'key'}")
        return caller

    def _find_key(self, key: str, name: str) -> Caller | None:
        """A browser may fill in a name beside the admin key. The key of a user is refused beside another name."""
        given = hash_key(key.strip())
        if hmac.compare_digest(hash_key(key), self._admin_hash):
            return Caller("", (), {"hash": self._admin_hash})
        owners = [owner for owner, user in self._users().items() if hmac.compare_digest(given, user.key_hash)]
        return Caller(owners[0], (), {"hash": given}) if owners and name in ("", owners[0]) else None

    async def _check_password(self, name: str, password: str) -> Caller | None:
        """One hash is computed at a time, in a thread: messages keep the event loop and the other cores."""
        stored = user.password_hash if (user := self._users().get(name)) else ""
        async with self._hashing:
            expected = PasswordHash.parse(stored) if stored else _NO_PASSWORD
            return Caller(name, (), {"hash": stored}) if await asyncio.to_thread(expected.matches, password) else None
