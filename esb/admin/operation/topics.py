"""Endpoints for topics: the stored events, the subscriptions, and the replay for one of them."""

from typing import TypedDict

from esb.admin.api.merge_rules import Earliest, Identity
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints.declarations import NO_PREVIEW, get, post
from esb.admin.monitoring.subscription_lag import SubscriptionLag, list_lag
from esb.admin.request_parsing import BadRequest, check_name, parse_action, parse_past_time
from esb.admin.request_types import NoParameters, ReplayEventsRequest
from esb.admin.serializers import WithNext, format_time
from esb.config.sections.topics import local_subscriptions, publications, show_subscription
from esb.config.specs.routes import TopicSpec
from esb.engine.store.journal_chain import log_action
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.staged import topic_events


class TopicJson(TypedDict):
    name: Identity[str]
    about: str
    events: int
    oldest: Earliest[str | None]


class TopicList(WithNext):
    topics: list[TopicJson]
    subscriptions: list[SubscriptionLag]


class EventsReplayed(WithNext):
    replayed: str
    events: int


@get("/topics")
async def list_topics(control: ControlBus, request: NoParameters) -> TopicList:
    """Topics with stored events and topics of the configuration, and all subscriptions."""
    stored = {name: (count, oldest) for name, count, oldest in await control.query(topic_events.count_events)}
    names = {*stored, *control.config.topics, *(topic for _, _, topic in publications(control.config))}
    topics: list[TopicJson] = []
    for name in sorted(names):
        count, oldest = stored.get(name, (0, None))
        about = control.config.topics.get(name, TopicSpec()).about
        since = None if oldest is None else format_time(oldest)
        topics.append({"name": name, "about": about, "events": count, "oldest": since})
    subscriptions = await list_lag(control.config, control.query, control.bus)
    behind = next((item for item in subscriptions if item["lag"]), None)
    command = (
        "esb status" if behind is None else f"esb messages --route {control.names.shown('route', behind['route'])}"
    )
    return {"topics": topics, "subscriptions": subscriptions, "next": command}


@post("/topics/replay", seen=NO_PREVIEW)
async def replay_subscription(control: ControlBus, request: ReplayEventsRequest) -> EventsReplayed:
    """Sends the events since a time to a subscription again, as new messages of its route."""
    config = control.config
    stored = {show_subscription(config, source): str(source.name) for _, source in local_subscriptions(config)}
    name = stored[check_name("subscription", request["name"], stored)]
    since = request["since"]
    start = since if since == "earliest" else parse_past_time(since)
    if start is None:
        raise BadRequest('the start is missing: a time, or "earliest"')
    action = parse_action(request, "replay")

    def rewind(transaction: Transaction) -> int:
        log_action(transaction, action, f"subscription {name} since {since}")
        return topic_events.rewind(transaction, name, start)

    count = await control.access.commit(rewind)
    if control.bus is not None:
        control.bus.subscriptions.wake()
    return {"replayed": request["name"], "events": count, "next": "esb topics"}
