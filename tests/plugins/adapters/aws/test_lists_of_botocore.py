"""The adapters know each kind of S3 event and each error of an EventBridge entry that the installed botocore names."""

import json
import re

import botocore.session
from esb_plugins.adapters.aws.batches import is_about_content
from esb_plugins.adapters.aws.s3_notifications import announced_paths
from esb_plugins.adapters.aws.service import answered_error

from esb import Unauthorized


def shape(service, name):
    return botocore.session.get_session().get_service_model(service).shape_for(name)


def test_each_kind_of_s3_event_is_known_and_only_a_creation_announces_an_object():
    events = shape("s3", "Event").enum
    place = {"bucket": {"name": "shop"}, "object": {"key": "a.csv"}}
    records = {event: {"Records": [{"eventName": event.removeprefix("s3:"), "s3": place}]} for event in events}
    announcing = {event for event, record in records.items() if announced_paths(json.dumps(record))}
    assert "s3:ObjectCreated:Put" in announcing
    assert announcing == {event for event in events if event.startswith("s3:ObjectCreated:")}


def test_exactly_the_permanent_errors_of_eventbridge_end_a_delivery_or_ask_for_a_right():
    """The model names them only in its documentation. A missing right pauses the target, and keeps the message."""
    documentation = shape("events", "PutEventsResultEntry").members["ErrorCode"].documentation
    passing, permanent = (
        re.findall(r"<code>\s*(?:<a [^>]*>)?(\w+)", part) for part in documentation.split("Non-retry")
    )
    errors = {name: answered_error("the bus", name, "", 200) for name in (*passing, *permanent)}
    ending = [name for name, error in errors.items() if is_about_content(error) or isinstance(error, Unauthorized)]
    assert ("InternalFailure" in passing, "MalformedDetail" in permanent) == (True, True)
    assert ending == permanent
