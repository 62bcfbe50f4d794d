"""Gives a queue one reader when its messages lead to an order. Each of several readers would keep only its own."""

from msgspec.structs import replace

from esb.config.model import Config
from esb.config.route_graph import RouteGraph
from esb.config.sections.part_keys import has_order
from esb.config.specs.components import SourceSpec
from esb.config.specs.routes import RouteSpec, TopicSpec
from esb.config.ways import BY_TARGETS, targets_of


def with_sole_readers(config: Config) -> Config:
    """Returns the configuration in which a queue source is the only consumer (`is_sole_reader`) if its messages must
    stay in order, in its own route or a later one.
    """
    routes = dict(config.routes)
    graph = RouteGraph(config.routes)
    for name, route in config.routes.items():
        if any(map(_competes, route.sources)) and any(_keeps_order(config, one) for one in graph.reached([name])):
            sources = tuple(replace(source, is_sole_reader=_competes(source)) for source in route.sources)
            routes[name] = replace(route, sources=sources)
    return replace(config, routes=routes)


def _competes(source: SourceSpec) -> bool:
    """Whether a source would have competing consumers: a broker deals its messages out, and the configuration leaves
    the number of readers open.
    """
    is_placed = source.placement is not None or "/" in (source.node or "")
    return source.component.lag is not None and "partitions" not in source.traits and not is_placed


def _keeps_order(config: Config, route: RouteSpec) -> bool:
    """Whether the route, one of its targets or one of its topics keeps messages in order. A group has the order for its
    members, and a question is part of its delivery.
    """
    return (
        has_order(route)
        or any(target.keeps_order for target in targets_of(config, [route], without=BY_TARGETS))
        or any(config.topics.get(to.topic or "", TopicSpec()).partition_by for to in route.recipients)
    )
