"""`[defaults] retain_by_class`: the longest times for routes and topics that have data of a class."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from functools import cache, partial
from pathlib import Path

from msgspec.structs import asdict, replace

from esb.config.contracts.field_list_parser import read_field_list
from esb.config.contracts.folder import ContractFolder
from esb.config.contracts.sensitive_fields import contract_classes
from esb.config.model import Config
from esb.config.route_graph import RouteGraph, shortest_paths
from esb.config.sections.topics import limit_retention, publications
from esb.config.specs.components import StepSpec
from esb.config.specs.routes import ClassRetention, Retention, RouteSpec
from esb.config.toml.diagnostics import Diagnostics
from esb.config.ways import BY_STEPS, OUTSIDE_TO, receivers_of, steps_of, ways_aside, with_inner_steps
from esb.errors import EsbError
from esb.message.topic_names import TOPIC_PREFIX, topic_matches


def with_class_retention(config: Config, contracts: Path, diagnostics: Diagnostics) -> Config:
    """Returns the configuration with the retention limits that the data classes of each route and topic set. Warns of a
    limit that does not apply.
    """
    by_class = {name: item for name, item in asdict(config.defaults.retain_by_class).items() if item is not None}
    if not by_class:
        return config
    classes = find_classes(config, contracts)
    used = set[str]().union(*classes.values())
    for route, contract, name in _classes_aside(config, contracts):
        used.add(name)
        if name in by_class and name not in classes[route.name] and _is_longer(route.retain, by_class[name]):
            message = (
                f'route "{route.name}": the limit for {name} does not apply, '
                f"because {contract} is checked only for a copy or a request"
            )
            hint = f"add a check with a contract that has the class, or give the route retain with the times of {name}"
            diagnostics.block(route.place, "W810", message, hint, key=True, waive_if="no such data is kept too long")
    for name in sorted(by_class.keys() - used):
        message = f"no route has data of the class {name}, so its limit has no effect"
        hint = "add a check with a contract that has the class"
        diagnostics.block(
            ("defaults", "retain_by_class", name),
            "W810",
            message,
            hint,
            key=True,
            waive_if="no such data is kept too long",
        )
    limits = {name: tuple(by_class[kind] for kind in sorted(own & by_class.keys())) for name, own in classes.items()}
    return replace(config, class_limits={name: found for name, found in limits.items() if found})


def _classes_aside(config: Config, contracts: Path) -> Iterator[tuple[RouteSpec, str, str]]:
    """Yields the route, the contract and the data class, such as `pii`, for each contract check in a target that gets
    copies or requests from a step.
    """
    folder = ContractFolder(contracts, compiled=config.compiled_schemas)
    classes_of = cache(partial(_read_classes, folder))
    for route in config.routes.values():
        for way in ways_aside(route, config.targets):
            for contract in _checked_by(with_inner_steps(config.targets[way.to.name].do)):
                yield from ((route, contract, name) for name in sorted(classes_of(contract)))


def _is_longer(retain: Retention, limit: ClassRetention) -> bool:
    """Whether the retention limit of a data class would shorten one of these retention times."""
    return limit_retention(retain, limit) != limit_retention(retain, ClassRetention())


def find_classes(config: Config, contracts: Path) -> Mapping[str, set[str]]:
    """Returns the data classes, such as `pii`, of each route and topic. They follow the messages to other routes and
    through topics.
    """
    folder = ContractFolder(contracts, compiled=config.compiled_schemas)
    own: dict[str, set[str]] = {}
    for name, topic in config.topics.items():
        own[TOPIC_PREFIX + name] = _read_classes(folder, topic.contract) if topic.contract else set()
    for name, route in config.routes.items():
        own[name] = set[str]().union(*(_read_classes(folder, contract) for contract in contracts_of(config, route)))
    heirs = _find_heirs(config)
    classes = {name: set[str]() for name in shortest_paths(own, heirs.__getitem__)}
    for data_class in set[str]().union(*own.values()):
        owners = [name for name in own if data_class in own[name]]
        for name in shortest_paths(owners, heirs.__getitem__):
            classes[name].add(data_class)
    return classes


def contracts_of(config: Config, route: RouteSpec) -> list[str]:
    """The contracts that the messages of a route must meet.

    Contracts of copies and requests are left out: their classes would shorten the retention of stored messages."""
    return _checked_by(steps_of(route, config.targets, without=BY_STEPS))


def _checked_by(steps: Iterable[StepSpec]) -> list[str]:
    return list(dict.fromkeys(str(step.effect.contract) for step in steps if step.effect.is_check))


def _find_heirs(config: Config) -> defaultdict[str, list[str]]:
    """Returns for each route and topic the routes and topics that inherit its data classes, such as `pii`."""
    # A topic has classes of its own, also for a subscriber to another bus. Only some dead letters pass a class on.
    graph = RouteGraph(config.routes, without=("topic", "dead", "dead copy"))
    heirs: defaultdict[str, list[str]] = defaultdict(list)
    published = set()
    for route, to, topic in publications(config):
        heirs[route.name].append(to.name)
        published.add(topic)
    for name, route in config.routes.items():
        heirs[name] += graph.following(name) + _dead_letter_routes(config, route)
        patterns = [source.options.topic for source in route.sources if "subscription" in source.traits]
        for pattern in patterns:
            topics = [topic for topic in published if topic_matches(pattern, topic)]
            for topic in topics or [pattern]:
                heirs[TOPIC_PREFIX + topic].append(name)
    return heirs


def _dead_letter_routes(config: Config, route: RouteSpec) -> list[str]:
    """Returns the routes that get the dead letters of a route's messages, of the copies that its own steps send, and of
    its shadow targets.

    Further links are not followed: a data class behind them would shorten the retention of stored messages.
    """
    names = receivers_of(config, [route], without=OUTSIDE_TO)
    for step in steps_of(route, config.targets, without=BY_STEPS):
        names += step.target_names
    for target in config.find_targets(names):
        if target.component.shadow_targets is not None:
            names += target.members
    return [target.dead_letters for target in config.find_targets(names) if target.dead_letters is not None]


def _read_classes(folder: ContractFolder, name: str) -> set[str]:
    """The classes of a contract in all its versions. A field list is read without its rules, which may need plugins.
    A contract that cannot be read is reported when its route is built."""
    classes = set[str]()
    for version in [item for item in folder.names() if item.partition("@")[0] == name] or [name]:
        with suppress(EsbError, OSError, ValueError):
            file = folder.folder / f"{version}.toml"
            if version in folder.names() and file.is_file():
                classes |= set(read_field_list(file, None).data_classes().values())
            else:
                classes |= contract_classes(folder.get(version))
    return classes
