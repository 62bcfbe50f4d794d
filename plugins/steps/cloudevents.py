"""The steps `cloudevent_read` and `cloudevent_write`: CloudEvents 1.0, for any source and any target."""

import hashlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any, Final
from uuid import UUID

import msgspec
from esb_plugins.cloudevents.bindings import receive_event
from esb_plugins.cloudevents.event import (
    CONTENT_TYPE,
    VERSION,
    Event,
    checked_attributes,
    invalid_event,
    is_attribute_name,
    time_text,
)
from esb_plugins.cloudevents.json_format import MEDIA_TYPE, decode_event, encode_event
from esb_plugins.formats.scalars import spell_scalar
from msgspec import Struct

from esb import (
    Codec,
    Component,
    ContentType,
    Context,
    Message,
    MessageError,
    OptionError,
    Sample,
    StepEffect,
    Template,
    Text,
    element_text,
    encode_limited,
    hook,
    refuse_misread_numbers,
    write_limit,
)

SOURCE_KEY: Final = "event"
"""The attributes of a received event are `source.event` in expressions."""


class ReadOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the step `cloudevent_read`. There is no mode to choose, because each message shows its own."""

    read: bool


class WriteOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the step `cloudevent_write`. With `type` and `source` among the attributes, it makes a new event.
    Without both, it passes on the event that was read.
    """

    attributes: dict[str, Template]


class ReadEvent:
    """Makes the data of an event the body, and its attributes `source.event`."""

    def apply(self, message: Message) -> Sequence[Message]:
        media_type = message.media_type or message.headers["content-type"]
        is_from_amqp = "routing_key" in message.source  # Knative uses the names of HTTP there, without their encoding
        event = receive_event(message.headers, media_type, message.written(), escapes=not is_from_amqp)
        source = {**message.source, SOURCE_KEY: event.attributes}
        data = _with_bytes(message, event.data, event.media_type).with_(source=source, tree=None)
        is_claimed = data.is_tombstone and not message.is_tombstone  # the sender of an event must not delete a key
        return (data.with_(media_type="application/octet-stream") if is_claimed else data,)

    def unwrap(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        """Yields the data of the event in a stored body, so that the bus can look for hidden values in it."""
        body = b"".join(chunks)
        try:
            yield decode_event(body).data or body
        except MessageError:
            yield body  # the binary mode


class WriteEvent:
    """Makes the body the data of a structured event. Cases and templates still see the fields of the data."""

    def __init__(self, attributes: Mapping[str, Text], json: Codec) -> None:
        self._attributes = attributes
        self._json = json

    def apply(self, message: Message) -> Sequence[Message]:
        data, media_type = self._data(message)
        given = {
            name: _attribute_text(name, element_text(text.fill(message))) for name, text in self._attributes.items()
        }
        base = _new_attributes(message, given, data) if "type" in given else _received_attributes(message, given)
        changes = {CONTENT_TYPE: media_type, **given}
        pairs = ((name, value) for name, value in {**base, **changes}.items() if value or name not in changes)
        event = Event(checked_attributes(pairs), data)
        tree = message.tree if type(message.body) is bytes else message.body
        return (_with_bytes(message, encode_event(event), MEDIA_TYPE).with_(tree=tree),)

    def _data(self, message: Message) -> tuple[bytes, str]:
        """The bytes of the body with their media type. A tree without a format is written as JSON."""
        if type(message.body) is bytes:
            return message.body, message.media_type
        if message.codec is None:
            refuse_misread_numbers(message.body)
            return encode_limited(self._json, message.body, limit=write_limit(message.raw)), self._json.media_type
        declared = ContentType.parse(message.media_type)
        own = ContentType.parse(message.codec.media_type)
        if declared.format != own.format:  # clients often send JSON with the media type of a form
            return message.written(), message.codec.media_type
        is_rewritten = message.changed and not own.charset
        return message.written(), declared.without_charset if is_rewritten else message.media_type


def _with_bytes(message: Message, body: bytes, media_type: str) -> Message:
    return message.with_(body=body, media_type=media_type, changed=True, format="", codec=None, memory=None)


def _attribute_text(name: str, value: Any) -> str:
    if isinstance(value, datetime):
        return time_text(value)
    if isinstance(value, list | dict | bytes):
        raise invalid_event(f"{name} is a list, a map or bytes", name)
    if isinstance(value, bool | Decimal):
        try:
            return spell_scalar(value)
        except ValueError as error:
            raise invalid_event(f"{name}: {error}", name) from None
    return "" if value is None else str(value)


def _new_attributes(message: Message, given: Mapping[str, str], data: bytes) -> dict[str, str]:
    """Returns `specversion`, `id` and `time` for a new event.

    The id is derived from the message and also from the content. Otherwise a receiver would drop the second of two
    events that one message makes.
    """
    digest = hashlib.sha256(msgspec.json.encode([message.uid, given], order="sorted") + data).digest()
    time = time_text(datetime.fromtimestamp(message.accepted_at, UTC))
    return {"specversion": VERSION, "id": str(UUID(bytes=digest[:16], version=5)), "time": time}


def _received_attributes(message: Message, given: Mapping[str, str]) -> Mapping[str, str]:
    """Returns the attributes that `cloudevent_read` has read. Raises MessageError if there are none, or if the parts of
    a split would share an id.
    """
    attributes = message.source.get(SOURCE_KEY)
    if not isinstance(attributes, dict):
        raise invalid_event("it lacks source, type. Set them in cloudevent_write, or put cloudevent_read before it")
    if message.part is not None and "id" not in given:
        raise invalid_event(
            "the parts of a split would share one id. In cloudevent_write, set id, or set both type and source", "id"
        )
    return attributes


def _check_read(options: ReadOptions) -> None:
    if not options.read:
        raise OptionError("read", "is false", "write true, or remove the step")


def _check_write(options: WriteOptions) -> None:
    for name in options.attributes:
        if name == "specversion" or not is_attribute_name(name):
            hint = "use only a to z and digits. Leave out specversion and data, which esb sets"
            raise OptionError("attributes", f'"{name}" is not an attribute that can be set', hint)
    if ("type" in options.attributes) != ("source" in options.attributes):
        hint = "name both for a new event, or neither to send on the event that was read"
        raise OptionError("attributes", "has only one of type and source", hint)


def _open_write(options: WriteOptions, context: Context) -> AbstractAsyncContextManager[WriteEvent]:
    attributes = {name: context.template(text) for name, text in options.attributes.items()}
    return nullcontext(WriteEvent(attributes, context.codec("json", {})))


@hook
def esb_steps() -> Iterable[Component[Any]]:
    return [
        Component(
            kind="step",
            name="cloudevent_read",
            about="Reads a CloudEvent in either mode: its data becomes the body, its attributes source.event",
            options=ReadOptions,
            main="read",
            source_fields=lambda options: [SOURCE_KEY],
            open=lambda options, context: nullcontext(ReadEvent()),
            trusted=True,
            traits=lambda options: ["pure"],
            check=_check_read,
            effect=lambda options: StepEffect(body="unwrapped", needs_headers=True),
            sample=Sample(body=b'{"specversion":"1.0","id":"1","source":"/shop","type":"order","data":{"id":7}}'),
            example='do = [{ cloudevent_read = true }, { read = "json" }]',
        ),
        Component(
            kind="step",
            name="cloudevent_write",
            about="Makes the body the data of a CloudEvent",
            options=WriteOptions,
            main="attributes",
            open=_open_write,
            trusted=True,
            traits=lambda options: ["pure"],
            check=_check_write,
            effect=lambda options: StepEffect(varies_by_id=True),
            sample=Sample(body=b"order 7"),
            example='do = [{ cloudevent_write = { type = "org.example.order", source = "/shop" } }]',
        ),
    ]
