"""The target `sqs`. It enforces the limits of AWS itself, because other servers accept what AWS refuses."""

import hashlib
import re
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from itertools import islice
from typing import Any, Final

from esb_plugins.adapters.aws.batches import Entry, EntryTarget, Result
from esb_plugins.adapters.aws.options import AwsOptions
from esb_plugins.adapters.aws.service import answered_error
from esb_plugins.adapters.aws.sqs_queue import ID_ATTRIBUTE, Queue, check_queue, is_fifo, open_queue

from esb import (
    Context,
    Delivery,
    Duration,
    HeaderFilter,
    HeaderTemplate,
    MaybeSent,
    OptionError,
    PassedHeader,
    PassedHeaders,
    Receipt,
    Rejected,
    Template,
)

MAX_BYTES: Final = 1_048_576
"""For one message with its attributes, and for all messages of a request."""
MAX_ATTRIBUTES: Final = 10
MAX_HEADERS: Final = 6
"""The other attributes are for the delivery id, the hops, and the marks of a probe and a replay."""
MAX_DELAY_S: Final = 900
_FORBIDDEN: Final = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1f\ud800-\udfff\ufffe\uffff]")
_ATTRIBUTE_NAME: Final = re.compile(r"(?!aws\.|amazon\.)(?=.{1,256}\Z)[\w-]+(\.[\w-]+)*", re.ASCII | re.IGNORECASE)
_NUMBER: Final = re.compile(r"[+-]?(?=[0-9.]{1,38}\Z)[0-9]+(\.[0-9]+)?")
_ID: Final = re.compile(r"[!-~]{1,128}")
_NONE_PASSED: Final = PassedHeaders()
_NAME_HINT: Final = 'use letters, digits, "_", "-" and single dots inside, and do not begin with "AWS." or "Amazon."'


class SqsTargetOptions(AwsOptions, frozen=True, kw_only=True):
    """The options of the target `sqs`."""

    queue: str
    headers: dict[str, HeaderTemplate] = {}
    pass_headers: list[str] = []
    group: Template | None = None
    deduplication_id: Template | None = None
    delay: Duration | None = None


def check_options(options: SqsTargetOptions) -> None:
    """Raises OptionError for an invalid queue or header, and for options that this kind of queue does not take."""
    check_queue("queue", options.queue, options)
    if is_fifo(options.queue) and not options.group:
        raise OptionError("queue", "a FIFO queue needs a group", 'write group = "{body.customer}", or a fixed string')
    if not is_fifo(options.queue) and options.deduplication_id is not None:
        raise OptionError("deduplication_id", "only a FIFO queue takes a deduplication_id", "leave it out")
    if options.delay is not None and is_fifo(options.queue):
        raise OptionError("delay", "a FIFO queue takes no delay for a message", "set the delay of the queue")
    if options.delay is not None and (options.delay > MAX_DELAY_S or options.delay % 1):
        raise OptionError("delay", f"delay is {options.delay}", "SQS takes whole seconds, and 15m at most")
    if len(options.headers) > MAX_HEADERS:
        hint = f"SQS takes {MAX_ATTRIBUTES} attributes, and esb needs some itself. Write {MAX_HEADERS} at most"
        raise OptionError("headers", f"there are {len(options.headers)} headers", hint)
    for name in options.headers:
        _check_attribute_name("headers", name)


def _check_attribute_name(option: str, name: str) -> None:
    if not _ATTRIBUTE_NAME.fullmatch(name):
        raise OptionError(option, f'SQS takes no attribute with the name "{name}"', _NAME_HINT)


@dataclass(eq=False, repr=False)
class SendBatches:
    """Implements `Batches` for SQS, with the request SendMessageBatch."""

    max_bytes = MAX_BYTES

    _queue: Queue
    _options: SqsTargetOptions
    _id_attribute: str
    _passing: HeaderFilter

    async def prepare(self) -> None:
        await self._queue.find()

    def to_entry(self, delivery: Delivery, body: bytes, /) -> Entry:
        options = self._options
        attributes = self._attributes(delivery)
        room = MAX_ATTRIBUTES - len(attributes)
        passed = self._passing.select(delivery, attributes, room) if options.pass_headers else _NONE_PASSED
        shown = {**passed.texts, **attributes, **passed.remark} if options.pass_headers else attributes
        delivery.exchange.request(f'{self._queue.service.place} queue "{self._queue.name}"', shown)
        fields: dict[str, Any] = {"MessageBody": _body_text(body), "MessageAttributes": {}}
        size = len(body)
        for name, value in attributes.items():
            _check_characters(f'the header "{name}"', value)
            fields["MessageAttributes"][name] = {"DataType": "String", "StringValue": value}
            size += len(name) + len("String") + len(value.encode())
        for header in passed.headers:
            fields["MessageAttributes"][header.name] = attribute = _typed_attribute(header)
            size += len(header.name) + len(attribute["DataType"]) + len(header.data)
        if options.delay is not None:
            fields["DelaySeconds"] = int(options.delay)
        if options.group:
            fields["MessageGroupId"] = _valid_id("group", delivery.values.get("group", options.group))
        if not is_fifo(options.queue):
            return Entry(fields, size)
        fields["MessageDeduplicationId"] = self._deduplication_id(delivery, body)
        return Entry(fields, size, fields["MessageGroupId"])

    async def send(self, entries: Sequence[Entry], /) -> Sequence[Result]:
        numbered = [{"Id": str(number), **entry.fields} for number, entry in enumerate(entries)]
        response = await self._queue.service.call("send_message_batch", QueueUrl=self._queue.url, Entries=numbered)
        where = f'the queue "{self._queue.name}"'
        results: dict[str, Result] = {
            item.get("Id"): Receipt(note=f"message {item.get('MessageId')}") for item in response.get("Successful", ())
        }
        results.update((item.get("Id"), entry_error(where, item)) for item in response.get("Failed", ()))
        return [
            results.get(entry["Id"]) or MaybeSent(f"{where} has named no result for this message") for entry in numbered
        ]

    def _attributes(self, delivery: Delivery) -> dict[str, str]:
        """The attributes in the order of their importance, as many as SQS takes. It takes none with an empty value."""
        own = {name: delivery.values.get(f"headers.{name}", text) for name, text in self._options.headers.items()}
        attributes = {
            **own,
            self._id_attribute: delivery.id,
            "esb-hops": str(delivery.hops + 1),
            "esb-probe": delivery.probe,
            "esb-replay": "1" if delivery.replayed else "",
        }
        named = {name.lower() for name in attributes}
        optional = {"content-type": delivery.media_type, **delivery.trace_headers}
        attributes.update((name, value) for name, value in optional.items() if name not in named)
        return dict(islice(((name, value) for name, value in attributes.items() if value), MAX_ATTRIBUTES))

    def _deduplication_id(self, delivery: Delivery, body: bytes) -> str:
        """Returns the configured deduplication id, or else a digest of the delivery id and the body.

        The body counts too: an edited dead letter keeps its id, and so does a `once` key that is used again.
        """
        if (given := self._options.deduplication_id) is not None:
            return _valid_id("deduplication_id", delivery.values.get("deduplication_id", given))
        return hashlib.sha256(b"%b\0%b" % (delivery.id.encode(), body)).hexdigest()


def refusal(header: PassedHeader) -> str:
    """Returns why SQS would refuse this header as an attribute, or "" if it takes it."""
    if not _ATTRIBUTE_NAME.fullmatch(header.name):
        return "SQS takes no such name"
    if not header.data:
        return "SQS takes no empty value"
    return (
        "SQS does not take one of its characters"
        if "bytes" not in header.kind and _FORBIDDEN.search(header.text)
        else ""
    )


def _typed_attribute(header: PassedHeader) -> dict[str, Any]:
    """Converts a passed header to an SQS attribute. A header from SQS keeps its whole type, such as `Number.int`."""
    own = header.native.removeprefix("sqs:") if header.native.startswith("sqs:") else ""
    is_number = header.kind == "number" and (own or _NUMBER.fullmatch(header.text))
    if own.startswith("String"):  # a text with a line break has come as bytes
        return {"DataType": own, "StringValue": header.data.decode(errors="backslashreplace")}
    base = "Binary" if "bytes" in header.kind else "Number" if is_number else "String"
    value = {"BinaryValue": header.data} if base == "Binary" else {"StringValue": header.text}
    return {"DataType": own if own.startswith(base) else base, **value}


def entry_error(where: str, failed: Mapping[str, Any]) -> Exception:
    """The error for an item of `Failed` in the answer to a batch."""
    status = 400 if failed.get("SenderFault") else 500
    return answered_error(where, failed.get("Code", ""), failed.get("Message", ""), status)


def _body_text(body: bytes) -> str:
    if not body:
        raise Rejected("the body is empty, and SQS takes no such message", code="D961")
    try:
        text = body.decode()
    except UnicodeDecodeError as error:
        raise Rejected(f"the body is not UTF-8 at byte {error.start}, and SQS takes only text", code="D961") from None
    _check_characters("the body", text)
    return text


def _check_characters(what: str, text: str) -> None:
    if found := _FORBIDDEN.search(text):
        raise Rejected(f"{what} has the character U+{ord(found[0]):04X}, which SQS does not take", code="D961")


def _valid_id(option: str, value: str) -> str:
    if not _ID.fullmatch(value):
        raise Rejected(f"{option} must have 1 to 128 ASCII letters, digits or punctuation marks", code="D961")
    return value


@asynccontextmanager
async def open_target(options: SqsTargetOptions, context: Context) -> AsyncIterator[EntryTarget]:
    id_attribute = context.id_header or ID_ATTRIBUTE
    _check_attribute_name("id_header", id_attribute)
    async with open_queue(options.queue, options, context) as queue:
        passing = HeaderFilter(options.pass_headers, context.logger("sqs"), refusal=refusal)
        yield EntryTarget(SendBatches(queue, options, id_attribute, passing))
