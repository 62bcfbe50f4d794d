"""Finds the sources that other machines can reach."""

from collections.abc import Iterator
from contextlib import suppress
from typing import NamedTuple

from esb.config.model import Config
from esb.config.specs.bus import TlsOptions
from esb.config.specs.components import SourceSpec
from esb.errors import OptionError
from esb.network.addresses import is_loopback
from esb.network.options import LISTENER_PREFIX, PORT_PREFIX
from esb.network.tls import Tls


class OpenPort(NamedTuple):
    """A source that other machines can reach."""

    route: str
    source: SourceSpec
    address: str
    tls: Tls | TlsOptions | None

    @property
    def is_encrypted(self) -> bool:
        return self.tls is not None and self.source.option("require_tls", True)

    @property
    def knows_senders(self) -> bool:
        traits = self.source.traits
        has_login = self.source.auth is not None and "callers" in traits
        has_client_ca = self.is_encrypted and self.tls is not None and self.tls.client_ca is not None
        return has_login or has_client_ca or "guarded" in traits or bool(self.source.option("allow"))


def is_reachable(address: str) -> bool:
    """Whether other machines can connect to an address that the bus listens on."""
    return not address.startswith("unix:") and not is_loopback(address.strip().rpartition(":")[0])


def list_open_ports(config: Config) -> Iterator[OpenPort]:
    """Yields each source that listens beyond loopback, unless its route is off."""
    for route in config.routes.values():
        if route.off is not None:
            continue
        for source in route.sources:
            port = _own_port(source)
            named = port.removeprefix(LISTENER_PREFIX) if port.startswith(LISTENER_PREFIX) else None
            listener = config.listeners.get(named or source.option("listener") or "")
            if listener is not None and is_reachable(listener.bind):
                yield OpenPort(route.name, source, listener.bind, listener.tls)
            elif listener is None and port and named is None and is_reachable(port):
                yield OpenPort(route.name, source, port, source.option("tls"))


def _own_port(source: SourceSpec) -> str:
    """The address or the listener that a source claims for itself alone, or ""."""
    declare = source.component.exclusive_names
    with suppress(OptionError):  # the component's own check reports it
        names = () if declare is None else declare(source.options)
        for name in names:
            if name.startswith(PORT_PREFIX):
                return name.removeprefix(PORT_PREFIX)
    return ""
