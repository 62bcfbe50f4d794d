"""Reads the address, login and certificates of the broker from the configuration."""

from __future__ import annotations

import ssl
from pathlib import Path
from urllib.parse import unquote

from esb.config.model import BusSettings
from esb.engine.routing.component_services import BusServices
from esb.errors import ConfigError, Problem, describe
from esb.features.cluster.rabbitmq.connect import Server
from esb.network.tls import client_context

HEARTBEAT_S = 10
"""Seconds between two heartbeats. A connection without any for twice as long is lost."""


def parse_server(bus: BusSettings, services: BusServices, folder: Path) -> Server:
    """Reads `amqp[s]://[USER[:PASSWORD]@]HOST[:PORT][,HOST[:PORT]...][/VHOST][?heartbeat=SECONDS]` and the other broker
    settings of the configuration. Raises ConfigError, SecretMissing."""
    scheme, _, rest = bus.broker.partition("://")
    authority, _, vhost = rest.partition("/")
    vhost, _, query = vhost.partition("?")
    login, _, addresses = authority.rpartition("@")
    addresses, _, early_query = addresses.partition("?")
    heartbeat = (query or early_query).removeprefix("heartbeat=")
    user, _, password = login.partition(":")
    secure = scheme == "amqps"
    try:
        hosts = [_parse_host(address, 5671 if secure else 5672) for address in addresses.split(",")]
    except ValueError as error:
        problem = Problem("E151", f"[bus] broker is not an address: {error}", 'write "amqp://HOST:5672/VHOST"')
        raise ConfigError([problem]) from error
    password = unquote(password) if bus.broker_password is None else services.secrets.read(bus.broker_password)
    return Server(
        hosts=hosts,
        vhost=unquote(vhost) or "/",
        user=bus.broker_user or unquote(user) or "guest",
        password=password or "guest",
        tls=_tls_context(bus, folder) if secure else None,
        heartbeat=int(heartbeat) if heartbeat.isdigit() else HEARTBEAT_S,
    )


def _parse_host(address: str, port: int) -> tuple[str, int]:
    name, colon, number = address.rpartition(":")
    if not colon or address.endswith("]"):
        name, number = address, str(port)
    if not name or not number.isdecimal() or int(number) > 65_535:
        raise ValueError(f"{address!r} is not a host and port")
    return name.strip("[]"), int(number)


def _tls_context(bus: BusSettings, folder: Path) -> ssl.SSLContext:
    files = [None if name is None else folder / name for name in (bus.broker_ca, bus.broker_cert, bus.broker_key)]
    try:
        return client_context(*files)
    except OSError as error:
        message = f"the broker's certificates cannot be read: {describe(error)}"
        raise ConfigError([Problem("E151", message, "check broker_ca, broker_cert and broker_key")]) from error
