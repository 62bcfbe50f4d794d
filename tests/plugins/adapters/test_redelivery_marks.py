"""Each source whose broker marks redeliveries lets esb recognise a returned message that its sender gave no id (R2)."""

import re
from pathlib import Path
from types import SimpleNamespace

import pytest
from esb_plugins.adapters.amqp import incoming as amqp
from esb_plugins.adapters.amqp.client import ReceivedMessage
from esb_plugins.adapters.amqp.properties import Properties
from esb_plugins.adapters.aws import sqs_source
from esb_plugins.adapters.mqtt import source as mqtt
from esb_plugins.adapters.mqtt.packets import Received
from esb_plugins.adapters.stomp import source as stomp
from esb_plugins.adapters.stomp.frames import Frame

from esb.network.sighter import label_of

SOURCE_FIELDS = Path(__file__).parents[3] / "docs" / "reference" / "source-fields.md"


def from_amqp(returns):
    properties = Properties(headers={"x-delivery-count": returns})
    return amqp.to_incoming("q", ReceivedMessage(returns + 1, bool(returns), "", "q", properties, b"order"))


def from_mqtt(returns):
    message = Received(topic="q", body=b"order", packet_id=7, is_redelivered=bool(returns))
    return mqtt.to_incoming(message, f"series {returns}")


def from_sqs(returns):
    attributes = {"ApproximateReceiveCount": str(returns + 1)}
    return sqs_source.to_incoming("q", {"MessageId": "1", "Body": "order", "Attributes": attributes})


def from_stomp(returns):
    """The protocol demands a `message-id`, so this broker is a careless one."""
    session = object.__new__(stomp.StompSession)
    session._client = SimpleNamespace(server="")
    session._is_converted = False
    headers = {"redelivered": "true" if returns else "false", "JMSXDeliveryCount": str(returns + 1)}
    return session.to_incoming(Frame("MESSAGE", headers, b"order"))


ARRIVALS = {"amqp": from_amqp, "mqtt": from_mqtt, "sqs": from_sqs, "stomp": from_stomp}


def test_each_source_that_shows_the_mark_is_listed():
    marking = re.findall(r"^\| `(\w+)` \| `[^`]*\bredelivered\b", SOURCE_FIELDS.read_text(), re.MULTILINE)
    assert sorted(marking) == sorted(ARRIVALS)


@pytest.mark.parametrize("source", ARRIVALS)
def test_a_returned_message_has_its_first_id_or_its_first_label_and_the_mark(source):
    first = ARRIVALS[source](0)
    returned = ARRIVALS[source](1)
    has_same_id = first.source_id is not None and first.source_id == returned.source_id
    has_same_label = label_of(first) is not None and label_of(first) == label_of(returned)
    assert has_same_id or (has_same_label and returned.redelivered and not first.redelivered)
