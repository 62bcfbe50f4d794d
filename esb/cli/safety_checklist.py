"""The checklist for a safe installation. docs/tasks/security.md explains each item."""

import os
import stat
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from esb.clock import SystemClock
from esb.config.file_paths import LOCAL_ADMIN
from esb.config.lint.plain_logins import list_links
from esb.config.lint.remotes import escapes_egress
from esb.config.model import Config
from esb.config.open_ports import is_reachable, list_open_ports
from esb.config.rules import find_rules
from esb.config.sections.tables.lookups import list_lookup_databases
from esb.config.specs.bus import TlsOptions
from esb.config.specs.components import SourceSpec
from esb.config.specs.targets import TargetSpec
from esb.engine.routing.component_services import BusServices
from esb.engine.store.encryption.key_records import NO_KEY, read_keys
from esb.engine.store.reader import open_reader
from esb.engine.store.sqlite.locations import find_stores
from esb.errors import EsbError
from esb.network.tls import Tls
from esb.plugin.registry import Registry

RULES: Final[Mapping[str, str]] = {
    "own account": "run the bus as a user of its own, not as root",
    "data folder": "only the user of the bus may open the data folder: chmod 700",
    "configuration files": "keep other users from writing the configuration and its plugins: chmod o-w",
    "secret files": "keep secrets and private keys out of the data folder, and from other users: chmod o-r",
    "store encryption": "set [bus] encrypt, and let the bus convert its store",
    "TLS for senders": "set tls on each port that other machines can reach",
    "known senders": "admit only known senders on each open port: auth, a signature, client_ca or allow",
    "limits": "give each source that other machines can reach a limit or a quota",
    "TLS for people": "set [bus] admin_tls, or keep [bus] admin on 127.0.0.1",
    "personal logins": "give each person a [user] or a [group], and remove [bus] admin_key",
    "TLS to other systems": "call the broker, sources and targets on other machines with TLS",
    "egress": "list the hosts that the bus may call in [bus] egress",
    "signed journal": "set [bus] audit_key, and save a head every day with esb audit verify --save-head",
    "alert for refused logins": "add an [alert] with refused_logins and notify",
}
"""The name of each item, with what it asks for."""
_NOT_SET: Final = ("not set",)


def find_gaps(config: Config, registry: Registry) -> dict[str, list[str] | None]:
    """Returns the places that break each item of the security checklist, `RULES`. An item about ports has None if other
    machines can reach no port.
    """
    bus = config.bus
    ports = list(list_open_ports(config))
    has_admin_port = bus.admin not in ("", LOCAL_ADMIN) and not bus.admin.startswith("unix:")
    is_admin_plain = has_admin_port and is_reachable(bus.admin) and bus.admin_tls is None
    has_alert = any(alert.spec.refused_logins and alert.spec.notify for alert in config.alerts.values())
    data = config.data_folder
    gaps: dict[str, Iterable[str] | None] = {
        "own account": ["root"] if (data.stat().st_uid if data.exists() else os.geteuid()) == 0 else [],
        "data folder": _with_mode([data], stat.S_IRWXG | stat.S_IRWXO),
        "configuration files": _with_mode(_configuration_files(config), stat.S_IWOTH),
        "secret files": _exposed_secrets(config),
        "store encryption": _readable_stores(data) if bus.encrypt else _NOT_SET,
        "TLS for senders": (f"route.{port.route}" for port in ports if not port.is_encrypted) if ports else None,
        "known senders": (f"route.{port.route}" for port in ports if not port.knows_senders) if ports else None,
        "limits": (f"route.{port.route}" for port in ports if not port.source.limit_policies) if ports else None,
        "TLS for people": [bus.admin] if is_admin_plain else [],
        "personal logins": ["admin_key does not show who acts"] if has_admin_port and bus.admin_key else [],
        "TLS to other systems": _plain_remotes(config, registry),
        "egress": _NOT_SET if bus.egress is None else _beyond_egress(config),
        "signed journal": () if bus.audit_key else _NOT_SET,
        "alert for refused logins": () if has_alert else _NOT_SET if ports or has_admin_port else None,
    }
    return {name: None if (found := gaps[name]) is None else list(dict.fromkeys(found)) for name in RULES}


def _readable_stores(data: Path) -> Iterator[str]:
    """Yields a text for each store that still has unencrypted values. A store that cannot be opened is skipped, because
    another check reports it.
    """
    for folder in find_stores(data).values():
        with suppress(EsbError), open_reader(folder) as reader:
            keys = reader.query(read_keys)
            if NO_KEY in (keys.current, *keys.earlier):
                yield f"{folder} is not converted yet"


def _plain_remotes(config: Config, registry: Registry) -> Iterator[str]:
    """Yields the places of the configuration that call another machine without TLS, also in a trusted network."""
    for link in list_links(config, registry, BusServices(config, registry, SystemClock()).context):
        if link.exposes_messages:
            yield f"[bus] {link.place[1]}" if link.place[0] == "bus" else ".".join(map(str, link.place[:2]))


def _beyond_egress(config: Config) -> Iterator[str]:
    for spec in filter(escapes_egress, [*_adapters(config), *list_lookup_databases(config)]):
        yield f"only a firewall limits the adapter {spec.component.name}"


def _configuration_files(config: Config) -> Iterator[Path]:
    yield from (config.folder, *(config.folder / rules.file_name for rules in find_rules(config)))
    yield from (config.folder / name for name in config.file_texts)
    if config.bus.plugins is not None:
        yield (folder := config.folder / config.bus.plugins)
        yield from sorted(folder.rglob("*.py"))


def _exposed_secrets(config: Config) -> Iterator[str]:
    """Yields the names of secret files that are in the data folder, or that every user may read."""
    for name, path in _secret_files(config):
        file = (config.folder / path).resolve()
        is_visible = all(_mode(folder) & stat.S_IXOTH for folder in file.parents)
        if file.is_relative_to(config.data_folder.resolve()) or (is_visible and _mode(file) & stat.S_IROTH):
            yield name


def _secret_files(config: Config) -> Iterator[tuple[str, str]]:
    """Name and path of each secret and of each private key of TLS."""
    for name, place in config.secrets.items():
        if place.startswith("file:"):
            yield f"secret:{name}", place.removeprefix("file:")
    of_adapters = (spec.option("tls") for spec in _adapters(config))
    for tls in (config.bus.admin_tls, *(item.tls for item in config.listeners.values()), *of_adapters):
        if isinstance(tls, (Tls, TlsOptions)) and tls.key:
            yield tls.key, tls.key


def _adapters(config: Config) -> list[SourceSpec | TargetSpec]:
    return [*config.sources, *config.targets.values()]


def _with_mode(paths: Iterable[Path], bits: int) -> Iterator[str]:
    return (str(path) for path in paths if _mode(path) & bits)


def _mode(path: Path) -> int:
    """Returns the mode bits of a file, or 0 if it is missing or this account cannot reach it."""
    try:
        return path.stat().st_mode
    except OSError:
        return 0
