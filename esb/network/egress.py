"""`[bus] egress`: the hosts that this process may call.

The list belongs to the process, not to a `Context`: it cannot change while the bus runs, and it must also hold in the
threads of libraries and in code that has no context.
"""

import ipaddress
import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Final

from msgspec import Struct

from esb.errors import Unavailable
from esb.plugin.declarations.remote import Remote
from esb.redaction import one_line

_NAME: Final = re.compile(r"[a-z0-9_-]{1,63}(?:\.[a-z0-9_-]{1,63})*")
_WITH_PORT: Final = re.compile(r"(\[[^\]]+\]|[^:]+):([0-9]{1,5})")
_NUMBER: Final = re.compile(r"[0-9]+|0x[0-9a-f]*")
"""The last part of a name that a resolver reads as an address, such as `127.1`."""


class EgressRule(Struct, frozen=True):
    """One entry of `[bus] egress`: a host name, which may begin with `*.`, or a network. The port 0 stands for all."""

    hosts: str | ipaddress.IPv4Network | ipaddress.IPv6Network
    port: int = 0

    @classmethod
    def parse(cls, text: str) -> EgressRule:
        """Parses a host name or a network, with an optional `:PORT`. Raises ValueError if it is invalid."""
        found = _WITH_PORT.fullmatch(text)
        host, port = (_normalised(found[1]), int(found[2])) if found else (_normalised(text), 0)
        if found and not 0 < port < 65_536:
            raise ValueError(text)
        return cls(host if _is_name(host.removeprefix("*.")) else ipaddress.ip_network(host), port)

    def allows(self, host: str, port: int) -> bool:
        """Whether this entry permits a connection to the host and port.

        A name is never resolved: it fits only a name, and an address only a network.
        """
        if self.port not in (0, port):
            return False
        host = _normalised(host)
        if isinstance(self.hosts, str):
            return _is_name(host) and (host.endswith(self.hosts[1:]) if self.hosts[0] == "*" else host == self.hosts)
        with suppress(ValueError):
            address = ipaddress.ip_address(host)
            return (getattr(address, "ipv4_mapped", None) or address) in self.hosts
        return False


def _normalised(host: str) -> str:
    return (host[1:-1] if host[:1] + host[-1:] == "[]" else host.removesuffix(".")).lower()


def _is_name(host: str) -> bool:
    return _NAME.fullmatch(host) is not None and _NUMBER.fullmatch(host.rpartition(".")[2]) is None


class Egress:
    """The allow list of `[bus] egress` for outgoing connections. None allows every host; an invalid entry allows
    nothing.
    """

    def __init__(self, entries: Sequence[str] | None) -> None:
        self._is_open = entries is None
        self._rules: list[EgressRule] = []
        for text in entries or ():
            with suppress(ValueError):
                self._rules.append(EgressRule.parse(text))

    def allows(self, host: str, port: int) -> bool:
        return self._is_open or any(rule.allows(host, port) for rule in self._rules)


_in_force: Final[list[Egress]] = []


@contextmanager
def enforce_egress(entries: Sequence[str] | None, *, overrides: bool = False) -> Iterator[None]:
    """Applies the list to the whole process while the block runs. An earlier list stays in force, unless this one
    `overrides` it: a draft that a running bus tries must not change what that bus may call."""
    egress = Egress(entries)
    _in_force.insert(0 if overrides else len(_in_force), egress)
    try:
        yield
    finally:
        _in_force.remove(egress)


def check_egress(host: str, port: int) -> None:
    """Raises Unavailable unless `[bus] egress` allows a connection to this host and port. Call it before each
    connection, also to a proxy and after a redirect. It does not block, and works in any thread."""
    for egress in _in_force[:1]:
        if not egress.allows(host, port):
            raise Unavailable(f"{one_line(str(Remote(host, port)), 300)} is not in [bus] egress", code="D680")


def check_url_egress(*urls: str | None) -> None:
    """Raises Unavailable unless `[bus] egress` allows the host and port of each URL."""
    for url in filter(None, urls):
        remote = Remote.of_url(url)
        check_egress(remote.host, remote.port)
