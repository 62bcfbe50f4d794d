"""Joins several deliveries into one, for a target that takes batches."""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from hashlib import sha256
from typing import Any, NamedTuple, Protocol

import msgspec

from esb.config.specs.targets import BATCH_FORMS, TargetSpec
from esb.errors import MessageError, Rejected
from esb.message.bodies.batch_envelope import BatchEnvelope, xml_element
from esb.message.bodies.body_lines import BodyLines
from esb.message.bodies.bulk_items import bulk_lines
from esb.message.bodies.content_type import ContentType, with_charset
from esb.message.bodies.joined_lines import JoinedLines
from esb.message.message import HOPS_HEADER, Delivery, hops_of
from esb.plugin.codecs import Codec, Envelope, EnvelopeCodec


class Joined(NamedTuple):
    """The body of a batch. `head` has the same meaning as in `Delivery`."""

    content: bytes
    media_type: str
    head: int = 0


class BodyJoiner(Protocol):
    """Joins bodies in the format that the option `as` names."""

    async def join(self, name: str, deliveries: Sequence[Delivery], bodies: Sequence[bytes], /) -> Joined:
        """Returns the body of the batch with the id `name`.

        Raises Rejected when the bodies cannot be joined; smaller batches of them may work.
        """


def batch_id(delivery_ids: Sequence[str], target: str) -> str:
    """The id of a batch. The same deliveries in the same order give the same id."""
    digest = sha256("\n".join(delivery_ids).encode()).hexdigest()
    return f"{digest[:32]}.{target}"


def joiner_for(form: str, target: TargetSpec, open_codec: Callable[[str, Mapping[str, Any]], Codec]) -> BodyJoiner:
    """Chooses the object that joins the bodies of a batch in the format `form`, which is the batch option `as`.

    A codec gets the options of the target's last `write` of that format.
    """
    if target.batch is not None and target.batch.envelope is not None:
        return _EnvelopeJoiner(BatchEnvelope.parse(target.batch.envelope))
    if form == "bulk":
        return _BulkJoiner()
    if form in BATCH_FORMS:
        return _LineJoiner() if form == "lines" else _JsonJoiner(as_array=form == "json-array")
    writes = [step.options for step in target.do if step.effect.body == "written" and step.main_value == form]
    codec = open_codec(form, writes[-1].codec_options if writes else {})
    return _CodecJoiner(codec, counter=target.batch is not None and bool(target.batch.counter))


async def join_deliveries(name: str, deliveries: Sequence[Delivery], joiner: BodyJoiner) -> Delivery:
    """Makes one delivery with all bodies, and with the headers that all have in common. Raises Rejected."""
    first = deliveries[0]
    bodies = [await delivery.body() for delivery in deliveries]
    joined = await joiner.join(name, deliveries, bodies)
    all_headers = [delivery.headers.items() for delivery in deliveries]
    headers = dict(set(first.headers.items()).intersection(*all_headers))
    if any(HOPS_HEADER in delivery.headers for delivery in deliveries):
        headers[HOPS_HEADER] = str(max(hops_of(delivery.headers) for delivery in deliveries))
    return Delivery(
        id=name,
        message_id=name.partition(".")[0],
        joined=tuple(dict.fromkeys(delivery.message_id for delivery in deliveries)),
        route=first.route,
        target=first.target,
        attempt=max(delivery.attempt for delivery in deliveries),
        maybe_sent=any(delivery.maybe_sent for delivery in deliveries),
        replayed=all(delivery.replayed for delivery in deliveries),
        created=min(delivery.created for delivery in deliveries),
        headers=headers,
        size=len(joined.content),
        media_type=joined.media_type,
        head=joined.head,
        joining=first.joining,
        dialect=first.dialect,
        has_cells=first.has_cells,
        is_derived=len(deliveries) > 1 or first.is_derived,
        values=first.values,
        trace_headers=first.trace_headers,
        content=joined.content,
        wants_response=any(delivery.wants_response for delivery in deliveries),
    )


def _in_utf_8(deliveries: Sequence[Delivery], bodies: Sequence[bytes]) -> list[bytes]:
    """Converts each body from the charset of its media type, because a batch has only one. Raises Rejected."""
    try:
        pairs = zip(deliveries, bodies, strict=True)
        return [ContentType.parse(delivery.media_type).to_utf_8(body) for delivery, body in pairs]
    except MessageError as error:
        raise Rejected(f"a body of the batch cannot be read: {error}", code="D640") from error


class _JsonJoiner:
    """Joins JSON bodies into an array or into JSON Lines, with each document on its own line.

    A body that is not JSON is refused, because it could change the number of documents.
    """

    def __init__(self, *, as_array: bool) -> None:
        self._as_array = as_array

    async def join(self, name: str, deliveries: Sequence[Delivery], bodies: Sequence[bytes], /) -> Joined:
        try:
            documents = [msgspec.json.format(body, indent=-1) for body in _in_utf_8(deliveries, bodies)]
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise Rejected(f"a body of the batch is not JSON: {error}", code="D640") from error
        if self._as_array:
            return Joined(b"[" + b",\n".join(documents) + b"]", "application/json")
        return Joined(b"\n".join(documents) + b"\n", "application/x-ndjson")


class _BulkJoiner:
    """Joins bodies for a bulk API, in which an action line comes before each document."""

    async def join(self, name: str, deliveries: Sequence[Delivery], bodies: Sequence[bytes], /) -> Joined:
        ids = [delivery.id for delivery in deliveries]
        return Joined(b"".join(map(bulk_lines, ids, _in_utf_8(deliveries, bodies))), "application/x-ndjson")


class _EnvelopeJoiner:
    """Writes the bodies into the `envelope` of the configuration."""

    def __init__(self, envelope: BatchEnvelope) -> None:
        self._envelope = envelope

    async def join(self, name: str, deliveries: Sequence[Delivery], bodies: Sequence[bytes], /) -> Joined:
        envelope = self._envelope
        if not envelope.is_xml:
            array = await _JsonJoiner(as_array=True).join(name, deliveries, bodies)
            content = array.content[1:-1]  # without the brackets
        else:
            try:
                content = b"\n".join(map(xml_element, bodies, (delivery.media_type for delivery in deliveries)))
            except ValueError as error:
                raise Rejected(f"a body of the batch does not fit into the envelope: {error}", code="D640") from error
        media_type = "application/xml" if envelope.is_xml else "application/json"
        return Joined(envelope.head + content + envelope.foot, media_type)


class _LineJoiner:
    """Writes the bodies one after the other. The rows of CSV go under the header with the most columns."""

    async def join(self, name: str, deliveries: Sequence[Delivery], bodies: Sequence[bytes], /) -> Joined:
        filled = [(delivery, body) for delivery, body in zip(deliveries, bodies, strict=True) if body]
        if not filled:
            return Joined(b"", deliveries[0].media_type)
        texts = [BodyLines.of(delivery, body) for delivery, body in filled]
        kinds = {(text.has_header, bool(delivery.head)) for text, (delivery, _) in zip(texts, filled, strict=True)}
        if len(kinds) > 1:
            raise Rejected("the bodies of the batch begin with different headers", code="D640")
        leader = max(range(len(texts)), key=lambda at: _count_columns(texts[at]))
        delivery = filled[leader][0]
        csv = texts[leader].csv
        header = texts[leader].data[: csv.rows_at] if csv is not None and csv.has_header else b""
        batch = JoinedLines("the batch", begin=header, end=header)
        try:
            content = header + b"".join(map(batch.add, texts))
        except Rejected as error:
            raise Rejected(str(error), code="D640") from error
        return Joined(content, _with_common_charset(delivery.media_type, filled), delivery.head)


def _count_columns(lines: BodyLines) -> int:
    return len(lines.csv.header.names) if lines.csv is not None and lines.csv.has_header else 0


def _with_common_charset(media_type: str, bodies: Sequence[tuple[Delivery, bytes]]) -> str:
    """Returns the media type of a batch with the charset of its bodies. Raises Rejected if they have several."""
    media_types = {delivery.media_type for delivery, body in bodies if not body.isascii()}
    encodings = {ContentType.parse(media).encoding or "utf-8" for media in media_types}
    if len(encodings) > 1:
        raise Rejected("the bodies of the batch have different encodings", code="D640")
    return with_charset(media_type, encodings.pop()) if encodings else media_type


class _CodecJoiner:
    """Lets a codec write the bodies between a head and a foot."""

    def __init__(self, codec: Codec, counter: bool) -> None:
        self._codec = codec
        self._counter = counter

    async def join(self, name: str, deliveries: Sequence[Delivery], bodies: Sequence[bytes], /) -> Joined:
        if not isinstance(self._codec, EnvelopeCodec):
            raise TypeError("the codec declares joins=True, but has no method join")
        envelope = Envelope(id=name, created=min(delivery.created for delivery in deliveries), counter=self._counter)
        try:
            content = await asyncio.to_thread(self._codec.join, bodies, envelope)
            return Joined(content, self._codec.media_type)
        except MessageError as error:
            raise Rejected(f"the bodies of the batch do not fit into one envelope: {error}", code="D640") from error
