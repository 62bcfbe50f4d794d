"""Checks user and password of HTTP Basic (RFC 7617)."""

from __future__ import annotations

import hashlib
import hmac
import logging
import unicodedata
from collections.abc import Callable, Mapping

from esb.errors import NoCredentials, ProviderUnavailable, SecretMissing, Unauthorized
from esb.plugin.callers import Caller, Credentials

log = logging.getLogger("esb.auth")


class Passwords:
    """`users` has the reference of each password, and `secret` reads one."""

    def __init__(self, users: Mapping[str, str], secret: Callable[[str], str]) -> None:
        self._users = users
        self._secret = secret
        self._unreadable: set[str] = set()

    async def authenticate(self, credentials: Credentials, /) -> Caller:
        """Raises Unauthorized, and ProviderUnavailable when the password cannot be read. An unknown name is not
        repeated: it may be a misplaced password."""
        if (login := credentials.basic) is None:
            raise NoCredentials("no user and password were sent", is_usual="authorization" not in credentials.headers)
        user, password = login
        expected = self._password_of(user) if user in self._users else ""
        if not (hmac.compare_digest(_digest(password), _digest(expected)) and expected):
            raise Unauthorized("the user or the password is wrong")
        return Caller(user)

    def _password_of(self, user: str) -> str:
        try:
            password = self._secret(self._users[user])
        except SecretMissing as error:
            if user not in self._unreadable:
                log.error("%s the password of %s cannot be read: %s", ProviderUnavailable.code, user, error)
            self._unreadable.add(user)
            raise ProviderUnavailable from error
        self._unreadable.discard(user)
        return password


def _digest(password: str) -> bytes:
    """Digests have one length, so that the time of the comparison does not show that of the password."""
    return hashlib.sha256(unicodedata.normalize("NFC", password).encode("utf-8", "surrogatepass")).digest()
