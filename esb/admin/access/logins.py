"""Authenticates credentials against the configured users and the identity providers. Each refusal is logged and
counted, and slows down further attempts from its address.
"""

import asyncio
import hmac
import logging
import math
from base64 import b64encode
from collections.abc import Callable, Mapping
from typing import Final

from msgspec import Struct

from esb.admin.access.providers import Accounts, Ask, ProviderAnswer, ProviderQuestion
from esb.clock import Clock
from esb.config.credentials import PasswordHash, ScryptCost, hash_key
from esb.config.specs.access import UserSpec
from esb.errors import Busy, EsbError, Unauthorized
from esb.network.callers.gate import MAX_WAIT_S, REFUSAL_DELAY_S, Slowdown
from esb.plugin.callers import Caller, Credentials
from esb.redaction import one_line

FORM_PATH: Final = "/login"
"""Only the form takes the password of a user, and passes its two fields as Basic."""
_NO_PASSWORD: Final = PasswordHash(ScryptCost(), bytes(16), bytes(32))
"""Checked for a name without a password, so that the time of a refusal does not show which users have one."""

log = logging.getLogger("esb.admin")

PROVIDER_LOGIN_S: Final = 3600
"""The groups of a person are read at the login, and count for so long."""


class LocalUsers:
    """Checks the admin key, and the keys and passwords of `[user.NAME]`. `users` returns the users of the configuration
    that runs now."""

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
        """Returns the caller who owns this key, or None.

        A browser may fill in a name beside the admin key. The key of a user is refused beside another name.
        """
        given = hash_key(key.strip())
        if hmac.compare_digest(hash_key(key), self._admin_hash):
            return Caller("", (), {"hash": self._admin_hash})
        owners = [owner for owner, user in self._users().items() if hmac.compare_digest(given, user.key_hash)]
        return Caller(owners[0], (), {"hash": given}) if owners and name in ("", owners[0]) else None

    async def _check_password(self, name: str, password: str) -> Caller | None:
        """Returns the user as a caller if the password is right, else None.

        One hash is computed at a time, in a thread: messages keep the event loop and the other cores.
        """
        stored = user.password_hash if (user := self._users().get(name)) else ""
        async with self._hashing:
            expected = PasswordHash.parse(stored) if stored else _NO_PASSWORD
            return Caller(name, (), {"hash": stored}) if await asyncio.to_thread(expected.matches, password) else None


class ProviderDown(Busy):
    """The provider of a login cannot be asked."""

    code = "C830"

    def __init__(self, provider: str) -> None:
        super().__init__(f"the provider {provider} cannot be reached or used, so it signs nobody in. See the log")


class NoGroup(EsbError):
    """A provider knows the person, who is in none of the groups of the configuration."""

    code = "C831"
    admin_status = 403

    def __init__(self, user: str, answer: ProviderAnswer) -> None:
        person = f"{user} ({answer.alias})" if answer.alias else user
        lack = "" if answer.groups else ": the provider has named no groups"
        super().__init__(f"{person} is in no group that has rights here{lack}")
        self.user = user


class Login(Struct, frozen=True):
    """An accepted key or password, by its hash. `user` is empty for the admin key, and for a link, which has the
    `account` of the operating system that asked for it. The user of a provider is `NAME@PROVIDER`, and has the hash of
    the provider's settings; `alias` is the name that such a person types, where NAME is an id."""

    user: str
    credential_hash: str
    account: str = ""
    provider: str = ""
    groups: tuple[str, ...] = ()
    ends: float = math.inf
    alias: str = ""


async def _ask_nobody(question: ProviderQuestion) -> ProviderAnswer:
    return ProviderAnswer("not asked")


class LoginCheck:
    """Authenticates the callers of the admin API, and slows down guessing.

    `accounts` returns the accounts of the running configuration. Each refusal delays all later answers to its address,
    so that guessing in parallel is no faster.
    """

    def __init__(
        self,
        admin_key: str | None,
        accounts: Callable[[], Accounts],
        clock: Clock,
        count_refusal: Callable[[], None],
        ask: Ask = _ask_nobody,
    ) -> None:
        self.accounts = accounts
        self.ask = ask
        self._local = LocalUsers(admin_key, lambda: accounts().users)
        self._clock = clock
        self._count_refusal = count_refusal
        self._slowdown = Slowdown(clock, REFUSAL_DELAY_S)

    async def check(self, secret: str, address: str, name: str = "") -> Login | None:
        """Authenticates the name and the password or key of the sign-in form, as `authenticate` does."""
        login = b64encode(f"{name.replace(':', '?')}:{secret}".encode()).decode()
        return await self.authenticate(
            Credentials(headers={"authorization": f"Basic {login}"}, address=address, method="POST", path=FORM_PATH)
        )

    async def authenticate(self, credentials: Credentials) -> Login | None:
        """Returns the login for these credentials, or None if they are wrong.

        Raises ProviderDown and NoGroup. After too many wrong credentials it raises Busy without a check. A password
        counts as wrong until it is proven right.
        """
        address = credentials.address
        is_password = credentials.basic is not None
        if (wait := self._slowdown.wait_of(address)) >= MAX_WAIT_S:
            self._count_refusal()
            raise Busy("too many wrong keys from this address. Try again in a few seconds")
        if is_password:
            self._slowdown.charge(address)
        try:
            login = await self._find(credentials)
        except Unauthorized as error:
            name = (credentials.basic or ("",))[0].lower()
            known = name if name in self.accounts().users else ""  # an unknown name may be a misplaced password
            self.refuse(address, str(error), known)
            if not is_password:
                self._slowdown.charge(address)
            await self._clock.sleep(wait + REFUSAL_DELAY_S)
            return None
        except ProviderDown:
            if not is_password:
                self._slowdown.charge(address)  # it was also a wrong key of the users
            raise
        if is_password:
            self._slowdown.refund(address)
        if wait:
            await self._clock.sleep(wait)
        return login

    def refuse(self, address: str, reason: str, name: str = "") -> None:
        """Logs and counts a refused login."""
        self._count_refusal()
        log.warning("admin login from %s refused%s: %s", address, f" as {name}" if name else "", one_line(reason, 300))

    async def _find(self, credentials: Credentials) -> Login:
        """Tries the credentials against the local users, then at each provider.

        The password of a user of the configuration is sent to no provider. Raises Unauthorized.
        """
        try:
            caller = await self._local.authenticate(credentials)
            return Login(caller.id, caller.claims["hash"])
        except Unauthorized as error:
            reasons = [str(error)]
            accounts = self.accounts()
            login = credentials.basic
        if login is not None and login[0].lower() in ("", *accounts.users):
            raise Unauthorized(reasons[0])
        answers = {}
        for name in accounts.providers:
            answers[name] = await self.ask(ProviderQuestion(name, credentials))
            if answers[name].state == "accepted":
                return self.admit(name, answers[name], credentials.address)
        if down := [name for name, item in answers.items() if item.state == "unavailable"]:
            raise ProviderDown(down[0])
        reasons += [f"{name}: {item.text}" for name, item in answers.items() if item.state == "refused"]
        raise Unauthorized("; ".join(reasons))

    def admit(self, provider: str, answer: ProviderAnswer, address: str) -> Login:
        """The login of a person whom a provider has accepted. Raises NoGroup."""
        accounts = self.accounts()
        user = accounts.name_person(provider, answer.text)
        if provider not in accounts.providers or not accounts.find_groups(provider, answer.groups):
            self.refuse(address, f"none of the person's {len(answer.groups)} groups has a [group.NAME]", user)
            raise NoGroup(user, answer)
        ends = self._clock.now() + PROVIDER_LOGIN_S
        return Login(user, accounts.providers[provider].settings_hash, "", provider, answer.groups, ends, answer.alias)
