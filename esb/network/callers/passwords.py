"""Checks user and password of HTTP Basic (RFC 7617)."""

import hashlib
import hmac
import unicodedata
from collections.abc import Callable, Mapping

from esb.errors import NoCredentials, SecretMissing, Unauthorized
from esb.network.callers.provider import Outage
from esb.plugin.callers import Caller, Credentials


class Passwords:
    """Authenticates callers by the users and passwords that the configuration lists.

    `users` has the reference of each password, and `secret` reads one.
    """

    def __init__(self, users: Mapping[str, str], secret: Callable[[str], str], outage: Outage) -> None:
        self._outage = outage
        self._users = users
        self._secret = secret
        self._unreadable: set[str] = set()

    async def authenticate(self, credentials: Credentials, /) -> Caller:
        """Checks the user and password of HTTP Basic, and returns the caller.

        Raises Unauthorized, and ProviderUnavailable when the password cannot be read. An unknown name is not repeated:
        it may be a misplaced password.
        """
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
            self._unreadable.add(user)
            raise self._outage.begin(f"the password of {user} cannot be read: {error}") from error
        self._unreadable.discard(user)
        if not self._unreadable:
            self._outage.end()
        return password


def _digest(password: str) -> bytes:
    """Hashes a normalised password, so that the time of a comparison does not show the password's length."""
    return hashlib.sha256(unicodedata.normalize("NFC", password).encode("utf-8", "surrogatepass")).digest()
