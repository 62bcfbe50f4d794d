"""The graph of a configuration: its sources, routes and targets, with contracts and owners."""

from collections.abc import Iterator, Mapping, Sequence

from msgspec import Struct

from esb.config.hidden_rows import hide_rows
from esb.config.model import Config
from esb.config.sections.topics import publications
from esb.config.specs.components import ComponentSpec, SourceSpec, StepSpec
from esb.config.specs.routes import RouteSpec, TopicSpec
from esb.config.ways import BY_STEPS, BY_TARGETS, links_of_step, steps_of, targets_of, ways_of
from esb.groups import group_pairs
from esb.message.topic_names import TOPIC_PREFIX, topic_matches


class System(Struct, frozen=True):
    """A source, a target or a topic, under the name that scripts know. `systems.py` says which are one system.

    `members` are the targets of a group."""

    name: str
    kind: str
    about: str = ""
    owner: str = ""
    members: Sequence[str] = ()


class RouteLinks(Struct, frozen=True, omit_defaults=True):
    """The connections of a route. `to` has targets, `route:NAME` and `topic:NAME`, each with the cases that lead there
    and the steps that send messages there."""

    name: str
    about: str
    owner: str
    sources: Sequence[str]
    to: Mapping[str, Sequence[str]]
    contracts: Sequence[str]
    contact: str = ""
    runbook: str = ""
    review_by: str = ""


class Graph(Struct, frozen=True):
    """The graph of a configuration's sources, routes, targets and topics. `contracts` and `owners` map each contract
    and each owner to their routes.
    """

    systems: Sequence[System]
    routes: Sequence[RouteLinks]
    contracts: Mapping[str, Sequence[str]]
    owners: Mapping[str, Sequence[str]]


def build_graph(config: Config) -> Graph:
    """The graph of a configuration. The same configuration always gives the same graph."""
    topics = sorted({topic for _, _, topic in publications(config)})
    routes = [_route_links(route, config, topics) for route in config.routes.values()]
    callers = {
        end: source.component.name
        for route in config.routes.values()
        for source in route.sources
        for end in _source_ends(source, topics)
    }
    systems = [System(name, f"from {kind}") for name, kind in callers.items() if not name.startswith(TOPIC_PREFIX)]
    systems += [System(f"{TOPIC_PREFIX}{name}", "topic", *_topic_about(config, name)) for name in topics]
    systems += [
        System(name, f"to {target.component.name}", target.about or describe_end(target), target.owner, target.members)
        for name, target in config.targets.items()
    ]
    return Graph(
        systems,
        routes,
        group_pairs((name, route.name) for route in routes for name in route.contracts),
        group_pairs((route.owner, route.name) for route in routes),
    )


def _route_links(route: RouteSpec, config: Config, topics: Sequence[str]) -> RouteLinks:
    # House rules and data classes read these links. A contract that only a copy passes is none of the route.
    steps = steps_of(route, config.targets, without=BY_STEPS)
    contracts = dict.fromkeys(str(step.effect.contract) for step in steps if step.effect.is_check)
    unlabelled = {to.name: list[str]() for to in route.to}
    return RouteLinks(
        name=route.name,
        about=route.about,
        owner=route.owner,
        sources=[end for source in route.sources for end in _source_ends(source, topics)],
        to=unlabelled | group_pairs(_label_receivers(route, steps, config)),
        contracts=tuple(contracts),
        contact=route.contact,
        runbook=route.runbook,
        review_by=route.review_by,
    )


def _label_receivers(route: RouteSpec, steps: Sequence[StepSpec], config: Config) -> Iterator[tuple[str, str]]:
    """Receivers, each with the case, the target's outcome or the step that leads there."""
    for case in hide_rows(config, route).cases:
        yield from ((to.name, case.name) for to in case.to)
    for way in ways_of(route, config.targets):
        if way.to.response is not None:
            yield f"route:{way.to.response}", f"response of {way.to.name}"
    # Only a delivery becomes a dead letter. A member of a group has its own only as a shadow.
    delivering = targets_of(config, [route], without=("request", *BY_TARGETS))
    shadows = [name for group in delivering if group.component.shadow_targets is not None for name in group.members]
    delivering += [target for target in config.find_targets(dict.fromkeys(shadows)) if target not in delivering]
    for target in delivering:
        if target.dead_letters is not None:
            yield f"route:{target.dead_letters}", f"dead letters of {target.name}"
    for step in steps:
        yield from ((name, step.component.name) for _, name in links_of_step(step))


def describe_end(spec: ComponentSpec) -> str:
    """The remote side of a component as the configuration writes it: `http POST /orders`."""
    return f"{spec.component.name} {spec.main_value}"


def _source_ends(source: SourceSpec, topics: Sequence[str]) -> list[str]:
    """The systems that a source receives from. For a subscription these are all topics that match its pattern."""
    if "subscription" not in source.traits:
        return [describe_end(source)]
    pattern = source.options.topic
    return [f"{TOPIC_PREFIX}{name}" for name in topics if topic_matches(pattern, name)] or [f"{TOPIC_PREFIX}{pattern}"]


def _topic_about(config: Config, topic: str) -> tuple[str, str]:
    spec = config.topics.get(topic, TopicSpec())
    return spec.about, spec.owner
