"""Checks user and password at a directory (LDAP, RFC 4511), and finds the groups of the person."""

from __future__ import annotations

import asyncio
import re
import warnings
from collections.abc import Callable
from pathlib import Path
from typing import Final

from msgspec import Struct

from esb.errors import EsbError, NoCredentials, Unauthorized
from esb.network.callers.claims import is_caller_id
from esb.network.callers.provider import Outage, Report
from esb.network.tls import Tls
from esb.plugin.callers import Caller, Credentials

TIMEOUT_S: Final = 15.0
"""For all requests of one login."""
MAX_LOGINS: Final = 4
"""Logins at a time. Each takes a thread of the pool that all components share."""
MAX_PASSWORD_CHARS: Final = 1000
DEFAULT_FILTER: Final = "(|(uid={user})(sAMAccountName={user})(userPrincipalName={user}))"
_NAME_ATTRIBUTES: Final = ("sAMAccountName", "uid")
_DN_TOKEN: Final = re.compile(rb"\\[0-9a-fA-F]{2}|\\.| *[,+=] *", re.DOTALL)
WRONG_LOGIN: Final = "the user or the password is wrong"


class DirectorySettings(Struct, frozen=True, kw_only=True):
    """The keys of an `[auth.NAME]` with `ldap`. Secrets stay references."""

    name: str
    url: str
    base: str
    user: str | None
    password: str | None
    domain: str
    filter: str
    caller_claim: str | None
    ca: str | None


class Directory:
    """Each login has a connection of its own, and nothing is cached."""

    def __init__(
        self, settings: DirectorySettings, secret: Callable[[str], str], folder: Path, report: Report | None
    ) -> None:
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # ldap3 uses old names of pyasn1
            from esb.network.callers.ldap_session import open_session

        self._open_session = open_session
        self._settings = settings
        self._secret = secret
        self._folder = folder
        self._outage = Outage(f"ldap of [auth.{settings.name}]", report)
        self._turns = asyncio.Semaphore(MAX_LOGINS)

    async def authenticate(self, credentials: Credentials, /) -> Caller:
        """The claims are `dn` and `groups`. Raises Unauthorized and ProviderUnavailable."""
        if (login := credentials.basic) is None:
            raise NoCredentials("no user and password were sent", is_usual="authorization" not in credentials.headers)
        name, password = login[0].rpartition("\\")[2].strip(), login[1]
        # A server takes a bind without a password as an anonymous one, and reports success (RFC 4513, 5.1.2).
        if not is_caller_id(name) or not password.strip() or "\0" in password or len(password) > MAX_PASSWORD_CHARS:
            raise Unauthorized(WRONG_LOGIN)
        try:
            async with asyncio.timeout(TIMEOUT_S), self._turns:
                caller = await asyncio.to_thread(self._log_in, name, password, self._read_account())
        except TimeoutError:
            raise self._outage.begin(f"no response within {TIMEOUT_S:.0f} s") from None
        except EsbError as error:
            raise self._outage.begin(str(error)) from None
        self._outage.end()
        if caller is None:
            raise Unauthorized(WRONG_LOGIN)
        return caller

    def _read_account(self) -> tuple[str, str] | None:
        user, password = self._settings.user, self._settings.password
        if user is None or password is None:
            return None
        return self._secret(user) if user.startswith("secret:") else user, self._secret(password)

    def _log_in(self, name: str, password: str, account: tuple[str, str] | None) -> Caller | None:
        """Blocks. The password is always proven for the entry that was found: a name may fit another one than the
        bind by `user@domain` has meant. Raises Unavailable."""
        settings = self._settings
        attributes = _NAME_ATTRIBUTES if settings.caller_claim is None else (settings.caller_claim,)
        with self._open_session(settings.url, Tls(ca=settings.ca).client(self._folder), settings.base) as session:
            if account is not None:
                session.bind_account(*account)
            elif settings.domain and not session.bind(name if "@" in name else f"{name}@{settings.domain}", password):
                return None
            person = session.find_person(settings.filter or DEFAULT_FILTER, name, attributes)
            if person is None or not session.bind(person.dn, password):
                return None
            if account is not None:
                session.bind_account(*account)
            return Caller(person.name(attributes), (), {"dn": person.dn, "groups": session.list_groups(person)})


def comparable_dn(name: str) -> str:
    """One spelling of a distinguished name: case, spaces around separators, and the form of an escape do not count."""

    def respell(found: re.Match[bytes]) -> bytes:
        token = found[0]
        if not token.startswith(b"\\"):
            return token.strip()
        byte = bytes.fromhex(token[1:].decode()) if len(token) == 3 else token[1:]
        return b"\\" + byte if byte in b",+=\\" else byte

    return _DN_TOKEN.sub(respell, name.strip().encode(errors="replace")).decode(errors="replace").lower()
