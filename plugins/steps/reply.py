"""The step `reply`: sends a reply to the caller while the message goes on."""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Annotated, Any

from msgspec import Meta, Struct

from esb import (
    CodecMembers,
    Component,
    ContentType,
    Context,
    HeaderTemplate,
    Message,
    MessageError,
    ReplyHeaders,
    ReplyMark,
    StepEffect,
    Template,
    Text,
    encode_limited,
    hook,
    refuse_misread_numbers,
    write_limit,
)


class ReplyOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the step `reply`.

    `value` is the reply: `{body}` is written in the format of the message if it has one, any other value as JSON. A
    `status` of 404 means "not found".
    """

    value: Template
    status: Annotated[int, Meta(ge=200, le=599)] = 200
    headers: dict[str, HeaderTemplate] = {}


class ReplyStep:
    """Creates a reply. Only the first one of a message counts. With a `key` it is for the sender of another message."""

    def __init__(
        self, value: Text, status: int, headers: Mapping[str, str], context: Context, key: Text | None = None
    ) -> None:
        self._headers = ReplyHeaders(headers, context)
        self._value = value
        self._json = context.codec("json")
        self._context = context
        self._status = status
        self._key = key

    def apply(self, message: Message) -> Sequence[Message]:
        reply_to = None if self._key is None else self._key.key(message)
        headers = self._headers.fill(message) if self._headers else {}
        media = None
        for name in [name for name in headers if name.lower() == "content-type"]:
            media = headers.pop(name)
        reply = self._build_reply(message, ContentType.parse(media) if media else None)
        if media is not None:
            reply = reply.with_(media_type=media)
        return (message, reply.with_(aside=ReplyMark(self._status, reply_to, headers)))

    def explain_result(self, message: Message) -> str:
        """Describes the reply, for `esb explain`."""
        receiver = "the caller" if self._key is None else "the sender of another message"
        return f"{receiver} gets it as the reply, with status {self._status}"

    def _build_reply(self, message: Message, media: ContentType | None) -> Message:
        value = self._value.fill(message)
        has_format = message.codec is not None or type(message.body) is bytes or not message.changed
        if has_format and value is not None and (value is message.body or value is message.tree):
            body = message.raw if message.has_found_form() else message.written()  # a sender knows its own form
            if self._context.lacks_numbers(body, message.media_type):
                text = (
                    "reply: the body has no control number, because counters serve only targets. "
                    "Set the reference in the body"
                )
                raise MessageError(text, code="M389", place="reply")
            return message.with_(body=body, media_type=_media_type_of(body, message))
        if isinstance(value, str) and media is not None and "json" not in media.name:
            try:
                return message.with_(body=value.encode(media.encoding or "utf-8"))
            except UnicodeEncodeError as error:
                text = f"reply: U+{ord(value[error.start]):04X} is not in {media.encoding or 'utf-8'}"
                raise MessageError(text, code="M225", place="reply") from None
        refuse_misread_numbers(value, "reply")
        body = encode_limited(self._json, value, limit=write_limit(message.raw))
        return message.with_(body=body, media_type=self._json.media_type)


def _media_type_of(body: bytes, message: Message) -> str:
    """Returns the media type of a message's bytes, with a charset that they name themselves, as HL7 does."""
    if body is message.body or message.raw_is_json or not hasattr(message.codec, "encoding_of"):
        return message.media_type
    return CodecMembers.of(message.codec).media_type_of(body, message.memory, message.media_type)


def _open(options: ReplyOptions, context: Context) -> AbstractAsyncContextManager[ReplyStep]:
    return nullcontext(ReplyStep(context.template(options.value), options.status, options.headers, context))


@hook
def esb_steps() -> Iterable[Component[Any]]:
    return [
        Component(
            kind="step",
            name="reply",
            about="Sets the reply to the sender of a request.",
            options=ReplyOptions,
            main="value",
            open=_open,
            check=lambda options: ReplyHeaders.check(options.headers),
            trusted=True,
            traits=lambda options: ["pure"],
            effect=lambda options: StepEffect(body="same", replies_to="sender"),
            example="""[route.price]
from = { route = true }
do = [{ read = "json" }, { reply = "{body.price}" }]
to = ["erp"]""",
        )
    ]
