"""`[defaults] retain_by_class`: the longest times for routes and topics that have data of a class."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from msgspec.structs import asdict, replace

from esb.config.contracts.field_list_parser import read_field_list
from esb.config.contracts.folder import ContractFolder
from esb.config.contracts.sensitive_fields import contract_classes
from esb.config.model import Config
from esb.config.toml.diagnostics import Diagnostics
from esb.config.tools.graph import build_graph
from esb.errors import EsbError
from esb.message.topic_names import TOPIC_PREFIX


def with_class_retention(config: Config, contracts: Path, diagnostics: Diagnostics) -> Config:
    """The configuration with the limits of each route and topic. Warns of a class that none has."""
    by_class = {name: item for name, item in asdict(config.defaults.retain_by_class).items() if item is not None}
    if not by_class:
        return config
    classes = find_classes(config, contracts)
    for name in sorted(by_class.keys() - set[str]().union(*classes.values())):
        message, hint = f"no route has data of the class {name}", "add a check with a contract that has the class"
        diagnostics.warn(("defaults", "retain_by_class", name), "W810", message, hint, key=True)
    limits = {name: tuple(by_class[kind] for kind in sorted(own & by_class.keys())) for name, own in classes.items()}
    return replace(config, class_limits={name: found for name, found in limits.items() if found})


def find_classes(config: Config, contracts: Path) -> Mapping[str, set[str]]:
    """The classes by route and by topic. They follow the messages to other routes and through topics."""
    receivers: dict[str, list[str]] = {}
    folder = ContractFolder(contracts, compiled=config.compiled_schemas)
    classes = {
        TOPIC_PREFIX + name: _read_classes(folder, topic.contract) if topic.contract else set()
        for name, topic in config.topics.items()
    }
    for route in build_graph(config).routes:
        classes[route.name] = set[str]().union(*(_read_classes(folder, name) for name in route.contracts))
        ends = [end.removeprefix("route:") for end in route.to if end.startswith(("route:", TOPIC_PREFIX))]
        receivers[route.name] = ends
        for source in (end for end in route.sources if end.startswith(TOPIC_PREFIX)):
            receivers.setdefault(source, []).append(route.name)
    changed = list(classes)
    while changed:
        sender = changed.pop()
        for name in receivers.get(sender, ()):
            if not classes[sender] <= classes.setdefault(name, set()):
                classes[name] |= classes[sender]
                changed.append(name)
    return classes


def _read_classes(folder: ContractFolder, name: str) -> set[str]:
    """The classes of a contract in all its versions. A field list is read without its rules, which may need plugins.
    A contract that cannot be read is reported when its route is built."""
    classes = set[str]()
    for version in [item for item in folder.names() if item.partition("@")[0] == name] or [name]:
        with suppress(EsbError, OSError, ValueError):
            if version in folder.names() and (file := folder.folder / f"{version}.toml").is_file():
                classes |= set(read_field_list(file, None).data_classes().values())
            else:
                classes |= contract_classes(folder.get(version))
    return classes
