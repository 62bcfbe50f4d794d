"""Gives the targets and topics behind a step such as `resequence` the key by which that step has sorted."""

from collections.abc import Sequence

from msgspec.structs import replace

from esb.config.lint.key_tracing import find_key_behind
from esb.config.lint.order_gaps import OrderedPath, list_ways, sorts_messages
from esb.config.model import Config
from esb.config.route_graph import RouteGraph
from esb.config.sections.target_references import slip_stops
from esb.config.sections.targets import DEFAULT_PARTITIONS
from esb.config.specs.components import StepSpec
from esb.config.specs.routes import TopicSpec
from esb.config.specs.targets import TargetSpec
from esb.groups import group_pairs
from esb.message.topic_names import TOPIC_PREFIX
from esb.plugin.option_types import Template


def with_sorted_orders(config: Config) -> Config:
    """Returns the configuration with an `order_by` or a `partition_by` for each recipient that says nothing of its
    order, and gets only sorted messages that still have their key.
    """
    if not any(sorts_messages(step) for route in config.routes.values() for step in route.do):
        return config
    graph = RouteGraph(config.routes, ("handover", "call"))
    entered = {name for route in config.routes for name in graph.following(route)}
    starts = (route for route in config.routes.values() if route.sources or route.name not in entered)
    targets = dict(config.targets)
    topics = dict(config.topics)
    for name, ways in group_pairs(found for route in starts for found in list_ways(config, route)).items():
        if name.startswith(TOPIC_PREFIX):
            topic = topics.get(name.removeprefix(TOPIC_PREFIX), TopicSpec())
            key = topic.partition_by or _find_common_key(config, ways, ())
            if key is not None:
                topics[name.removeprefix(TOPIC_PREFIX)] = replace(topic, partition_by=key)
        elif name in targets and _may_get_order(config, targets[name]):
            target = targets[name]
            key = _find_common_key(config, ways, target.do)
            if key is not None:
                targets[name] = replace(target, order_by=key, partitions=target.partitions or DEFAULT_PARTITIONS)
    return replace(config, targets=targets, topics=topics)


def _may_get_order(config: Config, target: TargetSpec) -> bool:
    """Whether a target has no order, and may have one. A group or a routing slip keeps that of its members."""
    if target.keeps_order or target.is_unordered or "ordered" in target.traits:
        return False
    is_member = any(target.name in group.members for group in config.targets.values())
    return not is_member and target.name not in slip_stops(list(config.routes.values()))


def _find_common_key(config: Config, ways: Sequence[OrderedPath], last_steps: Sequence[StepSpec]) -> Template | None:
    """Returns the key by which the messages on all these ways are sorted, as it is spelled after their last steps."""
    keys = {_find_key(config, [*way.steps, *last_steps]) if not (way.guard or way.is_aside) else None for way in ways}
    key = keys.pop() if len(keys) == 1 else None
    return None if key is None else Template(key)


def _find_key(config: Config, steps: Sequence[StepSpec]) -> str | None:
    sorters = [at for at, step in enumerate(steps) if sorts_messages(step)]
    if not sorters or any(step.effect.timing == "delays" for step in steps):
        return None
    key = getattr(steps[sorters[-1]].options, "key", "")
    later = steps[sorters[-1] + 1 :]
    is_split = any(step.effect.body == "parts" for step in later)
    if not isinstance(key, Template) or "{" not in key or is_split:
        return None
    return find_key_behind(config, key, later)
