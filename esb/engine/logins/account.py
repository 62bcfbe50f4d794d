"""Finds the server and the credentials in the settings of a source, a target or a lookup."""

import re
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from esb.config.lint.remotes import list_secret_names
from esb.config.model import Config
from esb.config.sections.option_values import leaves
from esb.config.specs.access import AuthSpec
from esb.config.specs.components import SourceSpec
from esb.config.specs.targets import TargetSpec
from esb.plugin.context import Context
from esb.plugin.declarations.remote import Remote

_USER_IN_URL: Final = re.compile(r"://([^/:\s]+)[^/\s]*@")
_USER_KEYS: Final = ("user", "username")


class Account(Struct, frozen=True):
    """Identifies a login by its servers, users and secrets. Sources, targets and lookups with equal accounts share one
    count of refusals. `secrets` are names of `[secrets]`.
    """

    servers: frozenset[str]
    users: frozenset[str]
    secrets: frozenset[str]
    is_key: bool = False
    """Requests carry a key or a token, and no user whose account could be locked."""

    @classmethod
    def of(cls, address: str, remotes: Iterable[Remote], *settings: object) -> Account:
        """Builds the account from the servers, user names and secret references in a component's settings. If no server
        is known, the whole address stands for it.
        """
        servers = [str(remote) for remote in remotes if remote.host and remote.option != "proxy"]
        users = [getattr(item, key, None) for item in settings for key in _USER_KEYS]
        users += _USER_IN_URL.findall(address)
        return cls(
            servers=frozenset(servers or [address]),
            users=frozenset(str(user) for user in users if user),
            secrets=frozenset(list_secret_names(settings)),
        )


def find_account(spec: SourceSpec | TargetSpec, config: Config, context: Context) -> Account | None:
    """Returns the account with which a source or target logs in, or None if it logs in nowhere or uses no secret."""
    component = spec.component
    auth = config.auth.get(spec.auth or "")
    if (component.trusted and component.calls is None) or (auth is not None and auth.checks_callers):
        return None
    address = str(getattr(spec.options, component.address_option or component.main, ""))
    remotes = [Remote.of_url(address)]
    if component.calls is not None:
        with suppress(Exception):  # the adapter reports a fault of its options when it is opened
            remotes = list(component.calls(spec.options, context))
    account = Account.of(address, remotes, spec.options, auth)
    if not account.secrets:
        return None
    return replace(account, is_key=_sends_only_keys(account, address, spec.options, auth))


def _sends_only_keys(account: Account, address: str, options: object, auth: AuthSpec | None) -> bool:
    """Whether a component logs in only with keys or tokens, and with no user's password: each secret is sent in a
    header or in the address, or only serves to get a token.
    """
    if auth is not None and (auth.kind in ("basic", "ntlm") or auth.base is not None):
        return False
    headers = getattr(options, "headers", None)
    if account.users or any(str(text).lower().startswith("basic ") for _, text in leaves([headers], all_fields=True)):
        return False
    return account.secrets <= list_secret_names([address, headers, auth])
