"""Checks keys and passwords. Each refusal is logged and counted, and slows down its address."""

from __future__ import annotations

import asyncio
import hmac
import logging
from collections.abc import Callable, Mapping
from typing import Final

from msgspec import Struct

from esb.clock import Clock
from esb.config.credentials import PasswordHash, ScryptCost, hash_key
from esb.config.model import UserSpec
from esb.errors import Busy
from esb.network.callers.slowdown import MAX_WAIT_S, REFUSAL_DELAY_S, Slowdown

log = logging.getLogger("esb.admin")

_NO_PASSWORD: Final = PasswordHash(ScryptCost(), bytes(16), bytes(32))
"""Checked for a name without a password, so that the time of a refusal does not show which users have one."""

Users = Callable[[], Mapping[str, UserSpec]]
"""Returns the users of the configuration that runs now."""


class Login(Struct, frozen=True):
    """An accepted key or password, by its hash. `user` is empty for the admin key, and for a link, which has the
    `account` of the operating system that asked for it."""

    user: str
    credential_hash: str
    account: str = ""


class LoginCheck:
    """Knows the admin key and the users. Each refusal delays all later answers to its address, so that guessing in
    parallel is no faster."""

    def __init__(self, admin_key: str | None, users: Users, clock: Clock, count_refusal: Callable[[], None]) -> None:
        self._admin_hash = hash_key(admin_key) if admin_key else ""
        self.users = users
        self._clock = clock
        self._count_refusal = count_refusal
        self._slowdown = Slowdown(clock, REFUSAL_DELAY_S)
        self._hashing = asyncio.Lock()

    async def check(self, secret: str, address: str, name: str = "") -> Login | None:
        """The login of a key, or of a name with its password; None for a wrong one. Raises Busy, without checking the
        secret, after too many wrong ones."""
        wait = self._charge(address)
        login = self._find_key(secret, name) or (await self._check_password(name, secret) if name else None)
        if login is None:
            self._count_refusal()
            who = f" as {name}" if name in self.users() else ""  # an unknown name may be a misplaced password
            log.warning("admin login from %s refused%s: wrong %s", address, who, "name or password" if name else "key")
            wait += REFUSAL_DELAY_S
        else:
            self._slowdown.refund(address)
        if wait:
            await self._clock.sleep(wait)
        return login

    def _charge(self, address: str) -> float:
        """Counts an attempt as wrong until it is proven right. Returns the wait for the earlier ones."""
        wait = self._slowdown.wait_of(address)
        if wait >= MAX_WAIT_S:
            self._count_refusal()
            raise Busy("too many wrong keys from this address; try again in a few seconds")
        self._slowdown.charge(address)
        return wait

    def _find_key(self, key: str, name: str) -> Login | None:
        """A browser may fill in a name beside the admin key. The key of a user is refused beside another name."""
        given = hash_key(key.strip())
        if hmac.compare_digest(hash_key(key), self._admin_hash):
            return Login("", self._admin_hash)
        owners = [owner for owner, user in self.users().items() if hmac.compare_digest(given, user.key_hash)]
        return Login(owners[0], given) if owners and name in ("", owners[0]) else None

    async def _check_password(self, name: str, password: str) -> Login | None:
        """One hash is computed at a time, in a thread: messages keep the event loop and the other cores."""
        stored = user.password_hash if (user := self.users().get(name)) else ""
        async with self._hashing:
            expected = PasswordHash.parse(stored) if stored else _NO_PASSWORD
            return Login(name, stored) if await asyncio.to_thread(expected.matches, password) else None
