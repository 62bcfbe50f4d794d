"""Finds the sources that two nodes may both read during a network partition, and whose targets must never get a message
twice.

A node that loses the broker goes on reading, while another node takes the source over. Only a home node prevents that.
"""

from collections.abc import Iterator

from msgspec import Struct
from msgspec.structs import replace

from esb.config.model import Config
from esb.config.route_graph import RouteGraph
from esb.config.specs.components import SourceSpec
from esb.config.specs.routes import RouteSpec
from esb.config.specs.targets import TargetSpec
from esb.config.ways import receivers_of, requests_of, with_linked_targets
from esb.config.writes import target_may_change


class DoubleReading(Struct, frozen=True):
    """A source that two nodes may read at once, with the targets behind it that must not get duplicates."""

    route: str
    source: SourceSpec
    targets: tuple[str, ...]


def find_double_readings(config: Config) -> Iterator[DoubleReading]:
    """Yields each source that two cluster nodes may read at once and that leads to a target which forbids duplicates.
    It does not matter whether its route is bound to one node.
    """
    graph = RouteGraph(config.routes)
    for name, route in config.routes.items():
        for source in filter(_may_run_twice, route.sources):
            targets = {target for sender in graph.reached([name]) for target in _guarded_targets(config, sender)}
            if targets:
                yield DoubleReading(name, source, tuple(sorted(targets)))


def _may_run_twice(source: SourceSpec) -> bool:
    """Whether two nodes could read the same message from this source. A queue, a line or a caller gives a message to
    only one node, and a local folder has its lock file.
    """
    if source.node is not None or not source.runs_on_one_node:
        return False
    is_shielded = source.component.lag is not None or not source.traits.isdisjoint(("folder", "line"))
    fetches = replace(source, placement=None).runs_on_one_node
    return source.may_reread or (fetches and not is_shielded)


def _guarded_targets(config: Config, route: RouteSpec) -> list[str]:
    """Returns the targets that must not get a message of this route twice. A request does not count if its step
    declares it harmless, as with `only_reads`.
    """
    asked = [name for step, name in requests_of(route) if not step.promises.get(name)]
    names = receivers_of(config, [route], without=("request", "question"))  # a question only reads
    names += with_linked_targets(asked, config.targets, without=("question",))
    return [target.name for target in config.find_targets(names) if _forbids_repeats(config, route, target)]


def _forbids_repeats(config: Config, route: RouteSpec, target: TargetSpec) -> bool:
    """Whether a target that writes is configured against duplicates: it parks after an unknown outcome, has
    `ask_first`, or has `share_ids = false`.
    """
    if target.safe_to_repeat or not target_may_change(config, target.name):
        return False
    policy = config.retry.get(route.retry or target.retry)
    parks = target.parks == "all" or (policy is not None and policy.unknown.as_ == "park")
    return parks or target.ask_first is not None or target.option("share_ids") is False
