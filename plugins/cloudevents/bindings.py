"""The binary mode of CloudEvents: the body is the data, and the attributes are headers named by the protocol."""

import re
from collections.abc import Callable, Iterator, Mapping
from datetime import UTC, datetime, timedelta
from typing import Final
from urllib.parse import quote, unquote

from esb_plugins.cloudevents.event import (
    CONTENT_TYPE,
    Event,
    checked_attributes,
    invalid_event,
    is_attribute_name,
    time_text,
)
from esb_plugins.cloudevents.json_format import decode_event
from msgspec import Struct
from msgspec.structs import replace

from esb import BuiltRequest, ContentType, Context, Delivery, MessageError, Rejected, quoted


class Binding(Struct, frozen=True):
    """How one protocol carries the attributes of a CloudEvent in its headers. `escapes`: values are percent-encoded."""

    prefix: str
    escapes: bool = False


HTTP: Final = Binding("ce-", escapes=True)
KAFKA: Final = Binding("ce_")
AMQP: Final = Binding("cloudEvents_")
KNATIVE: Final = Binding("ce-")
"""Knative's binding for RabbitMQ."""
MQTT: Final = Binding("")

_AMQP_PREFIXES: Final = ("cloudevents_", "cloudevents:")
_PREFIXES: Final = (HTTP.prefix, KAFKA.prefix, *_AMQP_PREFIXES)
_TIMESTAMP: Final = re.compile(r"[0-9]{9,14}")
_UNESCAPED: Final = "".join(chr(code) for code in range(0x21, 0x7F) if chr(code) not in '"%')
_QUOTED_STRING: Final = re.compile(r'"((?:[^"\\]|\\.)*)"')
_QUOTED_PAIR: Final = re.compile(r"\\(.)")


def receive_event(headers: Mapping[str, str], media_type: str, body: bytes, *, escapes: bool) -> Event:
    """The event of a message in either mode. A message without signs of a mode is structured, as in MQTT 3.1.1.
    `escapes`: headers with the prefix of HTTP are percent-encoded. Raises MessageError."""
    media = ContentType.parse(media_type)
    if media.name.startswith("application/cloudevents"):
        if not media.name.endswith("+json"):
            raise invalid_event(f"its format is {quoted(media.name)}, but only JSON can be read")
        return decode_event(media.to_utf_8(body))
    prefix = _prefix_of(headers)
    if prefix is None:
        return decode_event(media.to_utf_8(body))
    pairs = list(_attributes(headers, Binding(prefix, escapes and prefix == HTTP.prefix)))
    if media_type:
        pairs = [*(pair for pair in pairs if pair[0] != CONTENT_TYPE), (CONTENT_TYPE, media_type)]
    return Event(checked_attributes(pairs), body)


def to_binary(delivery: Delivery, body: bytes, binding: Binding) -> tuple[Delivery, dict[str, str]]:
    """The delivery of a structured event with only its data as `content`, and the headers for its attributes. Raises
    Rejected when the body is no event."""
    try:
        event = decode_event(body)
    except MessageError as error:
        raise Rejected(
            f"{error}. A target with cloudevents can send only events. Add the step cloudevent_write before it",
            code="D970",
        ) from error
    headers = {
        binding.prefix + name: quote(value, _UNESCAPED) if binding.escapes else value
        for name, value in event.attributes.items()
        if name != CONTENT_TYPE
    }
    data = event.data
    return replace(delivery, content=data, size=len(data), media_type=event.media_type, load=None, stream=None), headers


def data_builder(options: object, context: Context) -> Callable[[Delivery], BuiltRequest]:
    """Returns the `builds_request` function of a target in the binary mode, whose body is only the event's data."""

    def build(delivery: Delivery) -> BuiltRequest:
        if delivery.content is None:
            return BuiltRequest(fields={"(body)": "only the data of this large event is sent"})
        binary, _ = to_binary(delivery, delivery.content, HTTP)
        return BuiltRequest(body=binary.content, media_type=binary.media_type)

    return build


def _prefix_of(headers: Mapping[str, str]) -> str | None:
    """The prefix of the attributes; None for a message that is not in the binary mode. Headers with an id and a type
    count too, so that the error names the missing specversion."""
    for prefix in (*_PREFIXES, MQTT.prefix):
        if f"{prefix}specversion" in headers:
            return prefix
    return next((prefix for prefix in _PREFIXES if f"{prefix}id" in headers and f"{prefix}type" in headers), None)


def _attributes(headers: Mapping[str, str], binding: Binding) -> Iterator[tuple[str, str]]:
    """Yields the name and value of each attribute in the headers. Without a prefix, only its name tells an attribute
    from another header.
    """
    for header, value in headers.items():
        name = header.removeprefix(binding.prefix)
        if header.startswith(binding.prefix) and (binding.prefix or is_attribute_name(name)):
            is_amqp_time = name == "time" and binding.prefix in _AMQP_PREFIXES
            yield name, _unescape(name, value) if binding.escapes else _amqp_time(value) if is_amqp_time else value


def _amqp_time(value: str) -> str:
    """Converts a numeric `time` attribute to RFC 3339.

    AMQP may carry `time` as a number: milliseconds in version 1.0, and seconds in 0-9-1.
    """
    if not _TIMESTAMP.fullmatch(value):
        return value
    milliseconds = int(value) if len(value) > 11 else int(value) * 1000
    return time_text(datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=milliseconds))


def _unescape(name: str, value: str) -> str:
    """Decodes a quoted or percent-encoded header value.

    A percent sign without two digits stays: the SDKs for Go and Java do not encode.
    """
    if found := _QUOTED_STRING.fullmatch(value):
        value = _QUOTED_PAIR.sub(r"\1", found[1])
    try:
        return unquote(value, errors="strict")
    except UnicodeDecodeError:
        raise invalid_event(f"the attribute {quoted(name)} is not percent-encoded UTF-8") from None
