"""The steps `read_key` and `write_key`, for keys of records that have a format, as a body has."""

from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Any

from esb_plugins.adapters.kafka.records import BINARY, KEY, key_bytes, to_text
from msgspec import Struct

from esb import (
    Codec,
    Component,
    Context,
    Expression,
    Message,
    MessageError,
    Program,
    StepEffect,
    encode_limited,
    tree_for,
)


class ReadKeyOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the step `read_key`. `codec_options` are the step's other keys: the options of the codec."""

    format: str
    codec_options: dict[str, Any] = {}


class WriteKeyOptions(ReadKeyOptions, frozen=True, forbid_unknown_fields=True):
    value: Expression = Expression("source.key_fields")


class ReadKey:
    """Decodes `source.key` into `source.key_fields`, which is null for a record without a key."""

    def __init__(self, codec: Codec) -> None:
        self._codec = codec

    def apply(self, message: Message) -> Sequence[Message]:
        key = message.source.get("key")
        if not isinstance(key, str):
            raise MessageError("read_key: the source of this message gives no key", code="M550", place="source.key")
        data = key_bytes(key)
        try:
            fields = None if data is None else self._codec.decode(data).tree
        except MessageError as error:
            raise _about_the_key("read_key", error) from error
        return (message.with_(source={**message.source, "key_fields": fields}),)


class WriteKey:
    """Encodes a value as `source.key`. Null is no key. The message is then a record, whatever its source is."""

    def __init__(self, codec: Codec, value: Program) -> None:
        self._codec = codec
        self._value = value

    def apply(self, message: Message) -> Sequence[Message]:
        fields = tree_for(self._codec, self._value.evaluate(message))
        try:
            key = "" if fields is None else to_text(encode_limited(self._codec, fields)) or BINARY
        except MessageError as error:
            raise _about_the_key("write_key", error) from error
        return (message.with_(source={"tombstone": False, **message.source, "key": key, "key_fields": fields}),)


def _about_the_key(step: str, error: MessageError) -> MessageError:
    """Returns a codec's error with its place in `source.key_fields`, because the codec names places in a body."""
    field = error.place.removeprefix("body")
    return MessageError(f"{step}: {error} ({error.code})", code="M550", place=f"source.key_fields{field}")


def _open_read(options: ReadKeyOptions, context: Context) -> AbstractAsyncContextManager[ReadKey]:
    return nullcontext(ReadKey(context.codec(options.format, options.codec_options)))


def _open_write(options: WriteKeyOptions, context: Context) -> AbstractAsyncContextManager[WriteKey]:
    codec = context.codec(options.format, options.codec_options)
    return nullcontext(WriteKey(codec, context.expression(options.value)))


READ_KEY = Component(
    kind="step",
    name="read_key",
    about="Reads the key of a Kafka record in a format, as source.key_fields. Other keys are options of the format.",
    options=ReadKeyOptions,
    main="format",
    open=_open_read,
    trusted=True,
    effect=lambda options: StepEffect(body="same", reads_only_options=True),
    source_fields=lambda options: ["key_fields"],
    example='do = [{ read_key = "json" }]',
)
WRITE_KEY = Component(
    kind="step",
    name="write_key",
    about="Writes a value in a format, as the key for a Kafka record. Other keys are options of the format.",
    options=WriteKeyOptions,
    main="format",
    open=_open_write,
    trusted=True,
    effect=lambda options: StepEffect(body="same", reads_only_options=True),
    source_fields=lambda options: ["key", "key_fields", "tombstone"],
    key=lambda options: KEY,
    example="""do = [{ read = "json" }, { write_key = "json", value = '{"id": body.id}' }]""",
)
