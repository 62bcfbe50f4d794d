"""Names the system at the other end of each source, target and lookup: a named connection, or else a server.

The answer comes from the declarations of the components. A name never has a login, a query or a secret.
"""

import os
import re
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final, Literal

from msgspec import Struct
from msgspec.structs import replace

from esb.config.lint.remotes import ContextOf, remotes_of
from esb.config.model import Config
from esb.config.sections.tables.lookups import (
    SQLITE_PREFIX,
    LookupQuery,
    read_queries,
    sqlite_path,
)
from esb.config.specs.components import ComponentSpec, Place
from esb.errors import OptionError
from esb.message.masking import mask
from esb.network.options import PORT_PREFIX
from esb.plugin.declarations.reach import Reach
from esb.plugin.declarations.remote import Remote

SystemKind = Literal["connection", "server", "callers", "local", "bus", "timer", "unknown"]
"""`callers` send to one listener. `local` is a folder, file, device or program of this machine. `bus` is another bus.
A `timer` only begins an arrow, and cannot be down. The server of an `unknown` system is not in the configuration."""

LOCALHOST: Final = "localhost"
_LOOPBACK_HOSTS: Final = ("127.0.0.1", "::1")
_WEB_PORTS: Final = (80, 443)
_URL: Final = re.compile(r"[a-zA-Z][\w+.-]*://\S+")
_HOST_AND_PORT: Final = re.compile(r"[\w.-]+:[0-9]{1,5}")
_ODBC_SERVER: Final = re.compile(r"[:;]\s*(?:server|servername|host|dsn)\s*=\s*([\w.,:\\ -]+)", re.IGNORECASE)
_ODBC_QUOTED: Final = re.compile(r"\{(?:[^}]|\}\})*\}")


class System(Struct, frozen=True):
    """A system outside of the bus."""

    name: str
    kind: SystemKind
    adapter: str
    about: str = ""
    servers: tuple[str, ...] = ()
    """Each as `HOST:PORT`. The default ports of HTTP and HTTPS are left out."""


class _End(Struct, frozen=True):
    """The external system that the address of a source, target, lookup or connection points to, with that address."""

    system: System
    address: str = ""
    """The URL or the absolute path. It may have a login, so it is only compared."""


def name_systems(config: Config, context_of: ContextOf) -> dict[Place, System]:
    """The system of each source, target and SQL lookup, by its place. Groups and parts of the bus itself have none."""
    ends = {spec.place: _read_end(spec, config, context_of) for spec in config.adapters if _leaves_bus(spec)}
    for query in read_queries(config.raw_values):
        ends["lookup", query.name] = _read_lookup(query, config, context_of)
    connections = {name: _read_connection(name, config, ends) for name in config.connections}
    named = {place: connections[name].system for name, spec in config.connections.items() for place in spec.uses}
    clusters = _join_clusters(end.system for place, end in ends.items() if place not in named)
    systems = {}
    for place, end in ends.items():
        unnamed = clusters.get(end.system.name, end.system) if end.system.servers else end.system
        if unnamed.name in connections:
            unnamed = replace(unnamed, name=f"{unnamed.name} ({unnamed.kind})")
        systems[place] = named.get(place) or _find_connection(end, connections.values()) or unnamed
    return systems


def _leaves_bus(spec: ComponentSpec) -> bool:
    if "subscription" in spec.traits:
        return spec.options.bus is not None
    if spec.target_names or "internal" in spec.traits:
        return False
    component = spec.component
    has_address = component.calls or component.reach or component.locations or _parse_servers(str(spec.main_value))
    return bool(has_address) or component.kind == "source" or not component.trusted


def _read_end(spec: ComponentSpec, config: Config, context_of: ContextOf) -> _End:
    """Finds the system at the other end of a source or target, from the first declaration that says where it connects,
    listens or reads.
    """
    adapter = spec.component.name
    if "subscription" in spec.traits:
        return _End(System(f"bus {spec.options.bus}", "bus", adapter))
    address = str(getattr(spec.options, spec.component.address_option, None) or spec.main_value)
    remotes = remotes_of(spec, context_of)
    if remotes:
        own = [remote for remote in remotes if remote.option == remotes[0].option]  # without a proxy
        return _at_servers(adapter, own, address) or _at_unknown_server(adapter, address, spec.place)
    return (
        _at_listener(spec)
        or _at_servers(adapter, _parse_servers(address), address)
        or _on_this_machine(spec, config)
        or _without_address(spec)
    )


def _at_servers(adapter: str, remotes: Iterable[Remote], address: str) -> _End | None:
    servers = tuple(sorted({_spell_server(remote) for remote in remotes if remote.host}))
    if not servers:
        return None
    return _End(System(servers[0], "server", adapter, servers=servers), _find_url(address))


def _spell_server(remote: Remote) -> str:
    host = remote.host.strip().lower().rstrip(".")
    port = 0 if remote.port in _WEB_PORTS else remote.port
    return str(Remote(LOCALHOST if host in _LOOPBACK_HOSTS else host, port))


def _find_url(address: str) -> str:
    url = _URL.search(address)
    return "" if url is None else url[0]


def _parse_servers(address: str) -> list[Remote]:
    """The server of a URL or of `HOST:PORT`, for an address that no component explains."""
    if _HOST_AND_PORT.fullmatch(address):
        return [Remote.of_url(f"//{address}")]
    url = _find_url(address)
    login = url.partition("://")[2].rpartition("@")[0]
    is_ambiguous = any(sign in login for sign in "/?#")  # the part that looks like a host may be a password
    return [Remote.of_url(url)] if url and not is_ambiguous else []


def _at_unknown_server(adapter: str, address: str, place: Place) -> _End:
    """Names the system behind an address that no component explains: a bucket, or the server or data source of ODBC.

    Any other address may be a login, so its system is named after the section that has it.
    """
    odbc = _ODBC_SERVER.search(_ODBC_QUOTED.sub("", address)) if address.startswith("odbc:") else None
    known = odbc[1].strip().lower() if odbc else Remote.of_url(address).host
    name = known or f"of {place[0]} {place[1]}"
    return _End(System(f"{adapter} {name}", "unknown", adapter), address)


def _at_listener(spec: ComponentSpec) -> _End | None:
    """Returns the system "callers" that stands for the clients of a listening source; None for any other component."""
    component = spec.component
    if component.kind != "source":
        return None
    claimed = component.exclusive_names(spec.options) if component.exclusive_names else ()
    ports = [name.rpartition(":")[2] for name in claimed if name.startswith(PORT_PREFIX)]
    if ports:
        return _End(System(f"callers of port {ports[0]}", "callers", component.name))
    listener = spec.option("listener")
    if listener is None and "callers" not in spec.traits:
        return None
    name = "callers" if listener in (None, "default") else f"callers of {listener}"
    return _End(System(name, "callers", component.name))


def _on_this_machine(spec: ComponentSpec, config: Config) -> _End | None:
    """The folder, file, device or program that the main option names."""
    adapter = spec.component.name
    reach = Reach()
    with suppress(OptionError):  # the component's own check reports it
        reach = spec.component.reach(spec.options) if spec.component.reach else reach
    for written in filter(None, (*reach.writes, *reach.reads)):
        path = _absolute(config.folder_of(spec) / written)
        if "folder" in spec.traits or spec.component.main == "folder":
            return _End(System(f"folder {_top_folder(path, config)}", "local", adapter), str(path))
        if written in str(spec.main_value):
            return _at_file(adapter, path, config)
    if reach.programs:
        return _End(System(f"program {Path(reach.programs[0]).name}", "local", adapter))
    return None


def _at_file(adapter: str, path: Path, config: Config) -> _End:
    return _End(System(f"{adapter} {_shorten(path, config)}", "local", adapter), str(path))


def _absolute(path: Path) -> Path:
    """The path without `..`. It does not follow links, since a mount may hang."""
    return Path(os.path.normpath(path.absolute()))


def _shorten(path: Path, config: Config) -> Path:
    home = _absolute(config.folder)
    return path.relative_to(home) if path.is_relative_to(home) else path


def _top_folder(path: Path, config: Config) -> Path:
    """Returns the top folder of a path, which names the system of all folders below it: `out` for `out/orders`, and
    `/mnt/erp` for `/mnt/erp/in`.
    """
    short = _shorten(path, config)
    return Path(*short.parts[: 3 if short.is_absolute() else 1])


def _without_address(spec: ComponentSpec) -> _End:
    """Returns the system of a timer, or of an adapter that declares no address. It is named only after the adapter,
    since the options may be secret.
    """
    is_timer = spec.component.trusted and hasattr(spec.options, "cron")
    return _End(System(spec.component.name, "timer" if is_timer else "unknown", spec.component.name))


def _read_lookup(query: LookupQuery, config: Config, context_of: ContextOf) -> _End:
    if query.url.startswith(SQLITE_PREFIX):
        return _at_file("sql", _absolute(config.folder / sqlite_path(query.url)), config)
    remotes = remotes_of(query.database, context_of)
    return _at_servers("sql", remotes, query.url) or _at_unknown_server("sql", query.url, ("lookup", query.name))


def _read_connection(name: str, config: Config, ends: dict[Place, _End]) -> _End:
    """Returns the system of a `[connection.NAME]`. It has the servers of its uses, since their adapters know the
    default ports.
    """
    spec = config.connections[name]
    uses = [ends[place] for place in spec.uses if place in ends]
    servers = {server for end in uses for server in end.system.servers}
    if not uses:
        url = _find_url(spec.address)
        servers = {server for end in ends.values() if _is_within(end.address, url) for server in end.system.servers}
        servers = servers or {_spell_server(remote) for remote in _parse_servers(spec.address) if remote.host}
    system = System(name, "connection", spec.adapter, mask(spec.about), tuple(sorted(servers)))
    if servers or any(end.system.kind != "local" for end in uses):
        return _End(system, _find_url(spec.address) or spec.address)
    folder = config.source_map.folder(("connection", name))
    path = spec.address.removeprefix(f"{SQLITE_PREFIX}///").removeprefix(SQLITE_PREFIX)
    return _End(system, str(_absolute(folder / path)))


def _find_connection(end: _End, connections: Iterable[_End]) -> System | None:
    """The connection with the longest beginning of this address, or else the only one with its server."""
    above = []
    beside = []
    for connection in connections:
        shares_server = not set(end.system.servers).isdisjoint(connection.system.servers)
        if _is_within(end.address, connection.address) and (shares_server or not end.system.servers):
            above.append(connection)
        elif shares_server:
            beside.append(connection)
    if above:
        return max(above, key=lambda connection: len(connection.address)).system
    return beside[0].system if len(beside) == 1 else None


def _is_within(address: str, base: str) -> bool:
    return bool(address and base) and f"{address}/".startswith(f"{base.rstrip('/')}/")


def _join_clusters(systems: Iterable[System]) -> dict[str, System]:
    """The system of each server. Lists of servers that overlap, such as the brokers of Kafka, are one system."""
    clusters: dict[str, System] = {}
    for system in systems:
        known = [server for name in system.servers if name in clusters for server in clusters[name].servers]
        servers = tuple(sorted({*system.servers, *known}))
        for server in servers:
            clusters[server] = replace(system, name=servers[0], servers=servers)
    return clusters
