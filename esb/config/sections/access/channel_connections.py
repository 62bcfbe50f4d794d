"""The keys of a connection as a `[notify.NAME]` writes them."""

from collections.abc import Mapping
from typing import Any, Final

from esb.config.sections.access.connection_paths import join_address
from esb.config.toml.keys import CONNECTION
from esb.errors import OptionError

CHANNEL_KIND_OF_ADAPTER: Final = frozendict({"smtp": "smtp", "http": "webhook"})
_USED: Final = frozenset({"user", "password", "starttls", "from", "to", "headers", "proxy", "ca", "timeout"})
_REFUSED: Final = ("auth", "cert", "key", "server_name", "proxy_login")
"""Keys of a login that a channel cannot follow. To ignore one would show only when an alert is not sent."""
CHANNEL_KEYS: Final = frozenset({*_USED, *_REFUSED, "tls"})


def channel_values(section: Mapping[str, Any], own: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the keys that a `[notify.NAME]` takes from its `[connection.NAME]`, without the address. Raises
    OptionError.
    """
    tls = section.get("tls")
    flat = {**tls, **section} if isinstance(tls, Mapping) else section
    for key in _REFUSED:
        if key in flat and own.get(key) is not False:
            hint = f"write {key} = false to send without it, or name another connection"
            raise OptionError(CONNECTION, f"a channel cannot use {key} of its connection", hint)
    given = {key: item for key, item in flat.items() if key in CHANNEL_KEYS and (key != "tls" or item is False)}
    if isinstance(given.get("to"), str):
        given["to"] = [given["to"]]
    return given


def channel_address(base: Any, added: Mapping[str, Any]) -> str:
    """The URL of a connection with the path that a channel adds. A channel always posts. Raises OptionError."""
    address = join_address(base, added, is_local=False) if added else str(base)
    if "{" in address:
        raise OptionError(CONNECTION, "a channel cannot fill a placeholder in an address", "write a fixed address")
    return address.removeprefix("POST ")
