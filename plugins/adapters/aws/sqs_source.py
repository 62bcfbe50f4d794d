"""The source `sqs`: a message is deleted from its queue when it is stored."""

import base64
import hashlib
import re
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from datetime import UTC, datetime
from typing import Final

from esb_plugins.adapters.aws.options import AwsOptions
from esb_plugins.adapters.aws.sqs_leases import Leases, SqsMessage, open_leases
from esb_plugins.adapters.aws.sqs_queue import ID_ATTRIBUTE, is_fifo, queue_name
from esb_plugins.adapters.broker_headers import (
    LINE_BREAKS,
    as_bytes,
    lasting_digest,
    media_type_of_text,
    source_properties,
)
from msgspec.structs import replace

from esb import BrokerSession, Consumer, Context, DeliveryError, HeaderType, Incoming, Problem, Source

BATCH: Final = 100
ID_LIFETIME_S: Final = 15 * 86400.0
"""A queue keeps a message for 14 days at most."""
_POINTER_ATTRIBUTES: Final = ("extendedpayloadsize", "s3messagebodykey", "sqslargepayloadsize")
_POINTER: Final = re.compile(r'\[\s*"(software\.amazon|com\.amazon)\.[\w.]{1,60}S3Pointer"')

Convert = Callable[[str, SqsMessage], Incoming]


class QueueOptions(AwsOptions, frozen=True, kw_only=True):
    """The options of a source that reads an SQS queue, such as `eventbridge`."""

    queue: str


class SqsSourceOptions(QueueOptions, frozen=True, kw_only=True):
    """The options of the source `sqs`.

    With `take_pointers` the route itself deals with the pointers to S3 that the extended client sends.
    """

    take_pointers: bool = False


class SqsSession(BrokerSession[SqsMessage]):
    """Gives the messages of an SQS queue to the `Consumer`, and deletes them when they are stored."""

    expects_items = False  # the lag includes the messages that others hold; each request has a time limit
    counts_returns = True

    def __init__(self, leases: Leases, convert: Convert, context: Context) -> None:
        self.in_order = is_fifo(leases.queue.name)
        self._leases = leases
        self._convert = convert
        self._context = context
        self._wait = ""

    async def fetch(self, limit: int, /) -> Sequence[SqsMessage]:
        lack = await self._leases.lack_of_room()
        self.report_wait(lack or self._leases.problem)
        return () if lack else await self._leases.receive(limit)

    def take_unfetched(self) -> Sequence[SqsMessage]:
        return self._leases.unfetched

    def returns_of(self, item: SqsMessage, /) -> int:
        return self._leases.returns_of(item)

    def report_wait(self, reason: str, /) -> None:
        if reason != self._wait:
            self._wait = reason
            self._context.health(
                "degraded" if reason else "up", reason and f'queue "{self._leases.queue.name}": {reason}'
            )

    def to_incoming(self, item: SqsMessage, /) -> Incoming:
        return self._convert(self._leases.queue.name, item)

    def size_of(self, item: SqsMessage, /) -> int:
        return len(item.get("Body", ""))

    async def acknowledge(self, items: Sequence[SqsMessage], /) -> None:
        await self._leases.delete(items)

    @property
    def lost(self) -> DeliveryError | None:
        return self._leases.lost


def to_incoming(queue: str, message: SqsMessage) -> Incoming:
    """Converts an SQS message to an `Incoming`.

    A message that another esb has sent is known by its delivery id, so that a repeated send is a duplicate too. An
    attribute with a line break is no header, because other protocols could not carry it.
    """
    body = message["Body"].encode(errors="surrogatepass")
    system = message.get("Attributes", {})
    attributes = {name: _text(value) for name, value in message.get("MessageAttributes", {}).items()}
    headers = {name.lower(): value for name, value in attributes.items() if not LINE_BREAKS.search(name + value)}
    digest = hashlib.sha256(body).digest()
    known_as = message["MessageId"]
    if sent_id := attributes.get(ID_ATTRIBUTE):
        known_as = f"{sent_id}/{lasting_digest(attributes.items())}/{digest.hex()}"
    media_type = headers.get("content-type", "")
    sent_ms = system.get("SentTimestamp", "")
    return Incoming(
        body=body,
        headers=headers,
        header_types=_types(message.get("MessageAttributes", {}), headers),
        properties=source_properties("timestamp"),
        about={
            "queue": queue,
            "message_id": message["MessageId"],
            "group": system.get("MessageGroupId", ""),
            "deduplication_id": system.get("MessageDeduplicationId", ""),
            "redelivered": system.get("ApproximateReceiveCount", "1") != "1",
            "timestamp": datetime.fromtimestamp(int(sent_ms) / 1000, UTC)
            if re.fullmatch(r"\d{1,13}", sent_ms)
            else None,
            "attributes": attributes,
        },
        source_id=f"{queue}/{known_as}",
        media_type=media_type_of_text(media_type, body),
        sha256=digest,
    )


def refusing_pointers(queue: str, message: SqsMessage) -> Incoming:
    """Converts an SQS message to an `Incoming`, and marks it as invalid if its body is only a pointer to S3.

    The extended client puts a large content into a bucket, and sends only its key.
    """
    incoming = to_incoming(queue, message)
    if any(name in incoming.headers for name in _POINTER_ATTRIBUTES) or _POINTER.match(message["Body"]):
        return replace(
            incoming,
            problem=Problem(
                "M590",
                "the body is only a pointer to an object in S3. "
                "If the route fetches the object itself, write take_pointers = true",
            ),
        )
    return incoming


def _types(attributes: SqsMessage, headers: Mapping[str, str]) -> dict[str, HeaderType]:
    """Returns the original types of an SQS message's attributes, so that `pass_headers` can send them on unchanged.

    It includes only the attributes whose name, type or value `headers` does not keep exactly.
    """
    types = {}
    for name, attribute in attributes.items():
        own = attribute.get("DataType", "String")
        if name.lower() not in headers:
            types[name] = as_bytes(_text(attribute).encode(errors="surrogatepass"), f"sqs:{own}")
        elif own != "String" or name not in headers:
            is_number = own.startswith("Number")
            is_binary = own.startswith("Binary")
            types[name] = HeaderType("number" if is_number else "bytes" if is_binary else "text", f"sqs:{own}")
    return types


def _text(attribute: SqsMessage) -> str:
    """The value of an attribute; a binary one in Base64."""
    text: str | None = attribute.get("StringValue")
    return base64.b64encode(attribute.get("BinaryValue", b"")).decode() if text is None else text


@asynccontextmanager
async def open_queue_source(options: QueueOptions, context: Context, convert: Convert) -> AsyncIterator[Source]:
    @asynccontextmanager
    async def connect() -> AsyncIterator[SqsSession]:
        async with open_leases(options.queue, options, context) as leases:
            yield SqsSession(leases, convert, context)

    yield Consumer(context, connect, f'queue "{queue_name(options.queue)}"', BATCH)


def open_source(options: SqsSourceOptions, context: Context) -> AbstractAsyncContextManager[Source]:
    return open_queue_source(options, context, to_incoming if options.take_pointers else refusing_pointers)
