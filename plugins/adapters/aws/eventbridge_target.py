"""The target `eventbridge`: the body of a delivery is the `detail` of an event."""

import json
import re
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Any, Final

from esb_plugins.adapters.aws.batches import Entry, EntryTarget, Result
from esb_plugins.adapters.aws.opening import open_service
from esb_plugins.adapters.aws.options import AwsOptions, check_access, place_of
from esb_plugins.adapters.aws.service import Service, answered_error

from esb import Context, Delivery, MaybeSent, OptionError, Receipt, Rejected, Template

MAX_BYTES: Final = 999_999
"""For one entry, and for all entries of a request: "less than 1 MB"."""
MAX_CHARS: Final = frozendict({"source": 256, "detail_type": 128})
MAX_DEPTH: Final = 1000
BUS_CHECK_INTERVAL_S: Final = 60.0

# An event has no headers, so these values are among its `resources`.
ID_RESOURCE = "esb:delivery:"
HOPS_RESOURCE = "esb:hops:"
PROBE_RESOURCE = "esb:probe:"

_TOO_DEEP: Final = "the body is nested too deep for EventBridge"
_BUS: Final = re.compile(r"(arn:aws[\w-]*:events:[\w-]+:\d{12}:event-bus/)?[\w./-]{1,256}", re.ASCII)
_TRACEPARENT: Final = re.compile(r"00-([0-9a-f]{8})([0-9a-f]{24})-([0-9a-f]{16})-([0-9a-f]{2})")


class EventBridgeOptions(AwsOptions, frozen=True, kw_only=True):
    """The options of the target `eventbridge`.

    With `check_bus` the target checks that the bus exists, because AWS confirms the events for a missing bus, and drops
    them.
    """

    bus: str
    source: Template
    detail_type: Template
    check_bus: bool = True


def check_options(options: EventBridgeOptions) -> None:
    """Raises OptionError for an invalid bus, login, region, `source` or `detail_type`."""
    if not _BUS.fullmatch(options.bus):
        raise OptionError("bus", "this is not the name or ARN of an event bus", 'write for example "default"')
    check_access(options)
    place_of("events", options)
    for option, text in (("source", options.source), ("detail_type", options.detail_type)):
        if "{" in text:
            continue
        fault = _fault(option, text)
        if fault:
            raise OptionError(option, fault, "correct it, because EventBridge would take no such event")


def _fault(option: str, text: str) -> str:
    """Returns why EventBridge would refuse this `source` or `detail_type`, or "" if it is valid."""
    if not 0 < len(text) <= MAX_CHARS[option] or not text.isprintable():
        return f"{option} must have 1 to {MAX_CHARS[option]} printable characters"
    return 'source must not begin with "aws."' if option == "source" and text.startswith("aws.") else ""


class PutBatches:
    """Implements `Batches` for EventBridge, with the request PutEvents."""

    max_bytes = MAX_BYTES

    def __init__(self, service: Service, options: EventBridgeOptions, context: Context) -> None:
        self._service = service
        self._options = options
        self._clock = context.clock
        self._checked_at: float | None = None

    async def prepare(self) -> None:
        now = self._clock.now()
        if self._options.check_bus and (self._checked_at is None or abs(now - self._checked_at) > BUS_CHECK_INTERVAL_S):
            await self._service.call("describe_event_bus", Name=self._options.bus)
            self._checked_at = now

    def to_entry(self, delivery: Delivery, body: bytes, /) -> Entry:
        options = self._options
        texts = {option: delivery.values.get(option, getattr(options, option)) for option in MAX_CHARS}
        delivery.exchange.request(f'{self._service.place} event bus "{options.bus}"', texts)
        for option, text in texts.items():
            if fault := _fault(option, text):
                raise Rejected(fault, code="D961")
        resources = [ID_RESOURCE + delivery.id, f"{HOPS_RESOURCE}{delivery.hops + 1}"]
        resources += [PROBE_RESOURCE + delivery.probe] if delivery.probe else []
        fields: dict[str, Any] = {
            "EventBusName": options.bus,
            "Source": texts["source"],
            "DetailType": texts["detail_type"],
            "Detail": _detail(body),
            "Resources": resources,
        }
        if trace := _TRACEPARENT.fullmatch(delivery.trace_headers.get("traceparent", "")):
            fields["TraceHeader"] = f"Root=1-{trace[1]}-{trace[2]};Parent={trace[3]};Sampled={int(trace[4], 16) & 1}"
        return Entry(fields, len(body) + sum(len(text.encode()) for text in (*texts.values(), *resources)))

    async def send(self, entries: Sequence[Entry], /) -> Sequence[Result]:
        """Sends the entries with PutEvents, and returns the result of each.

        The answer has no ids of entries, so the results are matched by their order.
        """
        response = await self._service.call("put_events", Entries=[entry.fields for entry in entries])
        results = response.get("Entries", ())
        where = f'the event bus "{self._options.bus}"'
        failures = sum(bool(result.get("ErrorCode")) for result in results)
        if len(results) != len(entries) or response.get("FailedEntryCount", 0) > failures:
            raise MaybeSent(f"{where} has not named the result of each event")
        return [_result(where, result) for result in results]


def _result(where: str, result: Any) -> Result:
    if result.get("ErrorCode"):
        return answered_error(where, result["ErrorCode"], result.get("ErrorMessage", ""), 200)
    if not result.get("EventId"):
        return MaybeSent(f"{where} has named no result for this event")
    return Receipt(note=f"event {result['EventId']}")


def _detail(body: bytes) -> str:
    """Returns the body as the `detail` of an event. Raises Rejected unless it is a JSON object that EventBridge can
    hold.
    """
    try:
        text = body.decode()
        detail = json.loads(text, parse_int=_long, parse_constant=_long)
    except OverflowError:
        raise Rejected("the body has an integer of more than 64 bits", code="D961") from None
    except RecursionError:
        raise Rejected(_TOO_DEEP, code="D961") from None
    except ValueError:
        detail = None
    if not isinstance(detail, dict):
        raise Rejected("the body is not a JSON object in UTF-8, which EventBridge needs", code="D961")
    if text.count("{") + text.count("[") > MAX_DEPTH and _depth(detail) > MAX_DEPTH:
        raise Rejected(_TOO_DEEP, code="D961")
    return text


def _depth(tree: Any) -> int:
    depth = 0
    level = [tree]
    while level := [node for node in level if isinstance(node, dict | list)]:
        depth += 1
        level = [child for node in level for child in (node.values() if isinstance(node, dict) else node)]
    return depth


def _long(text: str) -> int:
    """Parses an integer. Raises OverflowError if it does not fit into 64 bits."""
    if not -(2**63) <= (number := int(text)) < 2**63:
        raise OverflowError
    return number


@asynccontextmanager
async def open_target(options: EventBridgeOptions, context: Context) -> AsyncIterator[EntryTarget]:
    async with open_service(place_of("events", options), options, context) as service:
        yield EntryTarget(PutBatches(service, options, context))


async def probe(options: EventBridgeOptions, context: Context) -> str:
    async with open_service(place_of("events", options), options, context) as service:
        await service.call("describe_event_bus", Name=options.bus)
    return f'the event bus "{options.bus}" is there'
