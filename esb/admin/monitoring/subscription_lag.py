"""The lag of subscriptions behind the published events."""

from typing import TypedDict

from esb.admin.api.merge_rules import Earliest, Identity
from esb.admin.serializers import ProblemJson, format_time
from esb.admin.store_access import Query
from esb.config.model import Config
from esb.config.sections.topics import local_subscriptions, remote_subscriptions, show_subscription
from esb.config.specs.routes import TopicSpec
from esb.engine.bus import Bus
from esb.engine.store.staged import topic_events
from esb.message.topic_names import topic_matches


class SubscriptionLag(TypedDict):
    name: Identity[str]
    topic: str
    route: str
    lag: int | None
    oldest: Earliest[str | None]


async def list_lag(config: Config, query: Query, bus: Bus | None) -> list[SubscriptionLag]:
    """Each subscription with the number of events it has not received yet and the time of the oldest. For a
    subscription to another bus that is the backlog at the broker, or None when it is unknown."""
    positions = {item.name: item for item in await query(topic_events.read_subscriptions)}
    subscriptions: list[SubscriptionLag] = []
    for route, source in local_subscriptions(config):
        item = positions.get(str(source.name))
        oldest = None if item is None or item.oldest is None else format_time(item.oldest)
        lag: int | None = 0 if item is None else item.lag
        name = show_subscription(config, source)
        topic = source.options.topic
        subscriptions.append({"name": name, "topic": topic, "route": route.name, "lag": lag, "oldest": oldest})
    backlogs = {} if bus is None or bus.cluster.remote_topics is None else bus.cluster.remote_topics.waiting
    for route, source in remote_subscriptions(config):
        topic = f"{source.options.topic} of {source.options.bus}"
        name = show_subscription(config, source)
        lag = backlogs.get(str(source.name))
        subscriptions.append({"name": name, "topic": topic, "route": route.name, "lag": lag, "oldest": None})
    return subscriptions


async def overdue_problems(config: Config, query: Query, now: float) -> list[ProblemJson]:
    """Subscriptions with events that are kept beyond their time, as problems: events are never deleted before the
    subscription has received them."""
    problems: list[ProblemJson] = []
    routes = {
        str(source.name): config.names.shown("route", route.name) for route, source in local_subscriptions(config)
    }
    for item in await query(topic_events.read_subscriptions):
        retention = [float(spec.keep) for name, spec in config.topics.items() if topic_matches(item.pattern, name)]
        begin = now - max(retention or [float(TopicSpec().keep)])
        if item.oldest is None or item.oldest > begin or item.name not in routes:
            continue
        why = (
            f"it has not read {item.lag} events, which are kept longer than their topic says. The oldest is from"
            f" {format_time(item.oldest)}. Let route {routes[item.name]} run, or remove it from the configuration"
        )
        problems.append({"component": f"subscription.{item.name}", "state": "degraded", "reason": why})
    return problems
