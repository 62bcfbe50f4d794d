"""Follows a changed event to the routes that subscribe to it.

A comparison finds the subscribers that would fail. It does not compare their deliveries, and says so."""

import re
from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from typing import Final

from msgspec.structs import replace

from esb.config.model import Config
from esb.config.route_graph import RouteGraph
from esb.dry_run.destinations import Destination
from esb.dry_run.differences import FAILED_STATES, PlanDifference, TargetChange
from esb.dry_run.replan import Replanner, ReplanResult
from esb.engine.routing.purpose import previewing
from esb.engine.staged.topic_subscriptions import event_fields
from esb.engine.store.staged.stages import OpenMessage
from esb.errors import NotReady
from esb.message.topic_names import TOPIC_PREFIX

_NOT_COMPARED: Final = "route {route}: it subscribes to {topic}, whose events change"
NAMED_SUBSCRIBER: Final = re.compile(r"route ([^\s:]+)(?=: it subscribes | behind a topic)")
"""Matches a route in the texts of this module, to hide it from a person without the right to see it."""

Failures = Counter[tuple[str, Destination]]
"""The number of failed messages for each route and end."""


def find_changed_topics(changes: Mapping[str, TargetChange]) -> set[str]:
    """The topics (`topic:NAME`) among these receivers that would get other events."""
    return {name for name, change in changes.items() if name.startswith(TOPIC_PREFIX) and _differs(change)}


def _differs(change: TargetChange) -> bool:
    if change.added or change.removed or change.is_reordered:
        return True
    return any(old != new for old, new in change.pairs)


def describe_subscribers(config: Config, parts: Collection[str]) -> Iterator[str]:
    """Names each subscriber of the topics among these changed parts, with the reason why it is left out."""
    graph = RouteGraph(config.routes)
    for topic in sorted(part for part in parts if part.startswith(TOPIC_PREFIX)):
        for route in graph.subscribers(topic.removeprefix(TOPIC_PREFIX)):
            yield _NOT_COMPARED.format(route=route, topic=topic)


def count_failures(replanner: Replanner, published: ReplanResult) -> Failures:
    """Counts the failures in the routes that subscribe to the events which a plan publishes, also behind further
    topics.
    """
    failures: Failures = Counter()
    with previewing():
        for plan in _plan_subscribers(replanner, published, passed=()):
            if plan.state in FAILED_STATES:
                failures[plan.route, Destination(state=plan.state, why=plan.code)] += 1
    return failures


def describe_failures(failures: Failures) -> Iterator[PlanDifference]:
    """Yields a difference for each failure of a subscriber. It shows no values, because the reader may have no right to
    see that route.
    """
    for route, end in failures:
        where = f"in route {route} behind a topic"
        yield PlanDifference("fails", f"{end} {where}", f"fail {where} and {end.describe()}")


def _plan_subscribers(replanner: Replanner, published: ReplanResult, passed: Collection[str]) -> Iterator[ReplanResult]:
    """Yields the plans of the routes that subscribe to the events of a plan, also through further topics.

    Routes that were `passed` already are skipped, so that a circle ends.
    """
    for message in _list_messages(replanner.config, published):
        if message.route in passed:
            continue
        try:
            plan = replanner.plan(message, to_compare=True)
        except KeyError, NotReady:  # the route does not run here, and is named as not compared
            continue
        yield from plan.with_inner()
        yield from _plan_subscribers(replanner, plan, passed=(*passed, message.route))


def _list_messages(config: Config, published: ReplanResult) -> Iterator[OpenMessage]:
    """The message that each subscriber would make of each event of a plan."""
    if published.unread is not None:  # its events lack the large body
        return
    graph = RouteGraph(config.routes)
    for event in (plan.event for plan in published.with_inner()):
        if event is None:
            continue
        topic = event.route.removeprefix(TOPIC_PREFIX)
        source = {**event.source, **event_fields(topic, event.uid, event.accepted_at)}
        for route in graph.subscribers(topic):
            if config.routes[route].off is None:  # a disabled route reads no event, and must hold no change back
                yield replace(event, made="source", route=route, source=source, trace=b"")
