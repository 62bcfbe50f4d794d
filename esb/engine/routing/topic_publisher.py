"""Builds the events that a route publishes.

An event is a message of its topic. It is done at its commit, and stays in the store for the subscribers."""

from collections.abc import Mapping

from msgspec import Struct

from esb.engine.store.records import NewBody, NewMessage
from esb.expressions.key_template import KeyTemplate
from esb.message.delivery_marks import RELEASED_KEY, UNATTENDED_KEY
from esb.message.ids import derived_uid
from esb.message.message import HOPS_HEADER, Headers, Message
from esb.message.topic_names import TOPIC_PREFIX


class CompiledTopic(Struct, frozen=True, kw_only=True):
    """A topic, compiled for planning."""

    name: str
    about: str
    """The text that is stored with each event, and names the subscribers."""
    partition_by: KeyTemplate | None = None
    """Evaluates to the key of an event."""
    is_read_again: bool = False
    """Whether each subscriber of this bus reads the body, and so judges its form itself."""
    converts_xml: bool = False
    """Whether each subscriber of this bus writes another format, so that the losses of XML reach no target."""


def build_event(
    topic: CompiledTopic, message: Message, body: NewBody, number: int, source: Mapping[str, str], config_hash: str
) -> NewMessage:
    """Builds the record of an event that a message publishes to a topic. `number` counts the message's events for that
    topic, and makes the id unique.
    """
    marks = {RELEASED_KEY: message.source[RELEASED_KEY], UNATTENDED_KEY: True} if RELEASED_KEY in message.source else {}
    return NewMessage(
        uid=derived_uid(message.uid, "topic", topic.name, str(number)),
        made="event",
        route=f"{TOPIC_PREFIX}{topic.name}",
        accepted_at=message.accepted_at,
        body=body,
        headers=Headers({**message.headers, HOPS_HEADER: str(message.hops + 1)}),
        source={**source, **marks},
        caller=message.caller,
        state="done",
        reason=topic.about,
        config_hash=config_hash,
    )
