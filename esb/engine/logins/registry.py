"""The logins of a running bus."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from weakref import WeakValueDictionary

from esb.clock import Clock
from esb.engine.logins.account import Account
from esb.engine.logins.login import Login, LoginClient
from esb.engine.logins.news import MESSAGE_KIND, LoginPeers
from esb.engine.peers import Peers
from esb.errors import SecretMissing, Unauthorized
from esb.redaction import Secrets


class Logins:
    """The registry of a bus's logins, which gives components with equal accounts the same `Login`.

    `listeners` get each state of health that the component with their name reports.
    """

    def __init__(self, clock: Clock) -> None:
        self.listeners: dict[str, Callable[[str], None]] = {}
        self._clock = clock
        self._shared: WeakValueDictionary[object, Login] = WeakValueDictionary()
        self._joined: dict[LoginClient, Login] = {}
        self._peers = LoginPeers()

    def share_with(self, group: Peers) -> None:
        """Counts the refusals of all workers and nodes together."""
        self._peers.group = group
        group.message_handlers[MESSAGE_KIND] = self._on_news

    async def _on_news(self, body: bytes) -> None:
        """Applies a refusal or a success that another worker or node has reported."""
        news = self._peers.read(body)
        if news is None:
            return
        use = next((use for use in self._joined if use.component == news.component), None)
        if use is None:
            return
        if news.reason:
            refusal = Unauthorized(news.reason, code=news.session_code) if news.session_code else None
            self._joined[use].count_refusal(use, news.reason, news.probe_s, of_session=refusal)
        else:
            self._joined[use].accept_proof(use)

    def find(self, account: Account | None, secrets: Secrets) -> Login:
        """Returns the shared login of an account, which is created on first use. Without an account it returns a new
        login that is not shared.
        """
        if account is None:
            return Login(self._clock, self._peers)
        key = (account.servers, account.users, account.is_key, frozenset(map(secrets.location_of, account.secrets)))
        login = Login(self._clock, self._peers, partial(_hash_secrets, account, secrets), is_key=account.is_key)
        return self._shared.setdefault(key, login)

    @contextmanager
    def joined(self, use: LoginClient, login: Login) -> Iterator[None]:
        """Registers a use with its login during the block, so that the login counts its refusals and can hold it."""
        self._joined[use] = login
        login.uses.append(use)
        try:
            yield
        finally:
            login.leave(use)
            del self._joined[use]

    def renew(self, components: Iterable[str]) -> None:
        """Ends the pauses for refused logins of these components, and of all others that share a login with them."""
        names = set(components)
        for login in {login for use, login in self._joined.items() if use.component in names}:
            login.renew()

    async def check_secrets(self) -> None:
        """Renews the refused logins whose secrets have changed."""
        for login in list(self._shared.values()):
            login.check_secrets()


def _hash_secrets(account: Account, secrets: Secrets) -> int:
    try:
        return hash(tuple(map(secrets.read, account.secrets)))
    except SecretMissing:
        return 0
