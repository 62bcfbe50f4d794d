"""The spans of a message: `accept` with `plan` and `commit` below it, its staged work, and each attempt to deliver.

Trace contexts are W3C headers, so that they are stored with a message, and reach other nodes and the target with it."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from typing import Any

from msgspec.structs import replace

from esb.config.policies.retry import classify
from esb.engine.delivery.delivery_builder import NeedsAttention
from esb.engine.delivery.grouping import Batch, Grouping
from esb.engine.delivery.sender import Result
from esb.engine.ingress.ingress_context import AcceptWrapper, ClosableAccept
from esb.engine.store.outbox.facts import Stage
from esb.engine.store.outbox.rows import HELD_STATES
from esb.engine.store.records import Acceptance, StoredDelivery
from esb.engine.store.staged.stages import OpenMessage
from esb.errors import EsbError
from esb.features.tracing.otlp_tracer import TRACE_HEADERS, Span, Tracer
from esb.plugin.sources import Accepted, Incoming

Results = Sequence[Accepted | Exception]

_SPAN_NAMES = frozendict({"split": "split", "fold": "aggregate", "fold-here": "aggregate", "remote": "request"})


def error_type(error: BaseException) -> str:
    """The code or the class of an error. Its text may quote the message."""
    return error.code if isinstance(error, EsbError) else type(error).__name__


@contextmanager
def ending(span: Span) -> Iterator[Span]:
    """Ends the span with the block, as failed when that raises."""
    try:
        yield span
    except BaseException as error:
        span.end(error_type(error))
        raise
    span.end()


class TracedGrouping:
    """Wraps a lane's `Grouping`, which sends deliveries singly or in batches, so that each attempt is traced.

    Each delivery of a batch has a span in the trace of its own message, with a link to the span of the first delivery,
    whose context the request carries.
    """

    def __init__(self, grouping: Grouping, tracer: Tracer) -> None:
        self._grouping = grouping
        self._tracer = tracer
        self.queue = grouping.queue
        self.sender = grouping.sender
        self.next = grouping.next
        self.regroup = grouping.regroup
        self.open = grouping.open
        self.failed = grouping.failed
        self.close = grouping.close

    @property
    def waiting(self) -> int:
        return self._grouping.waiting

    async def send(self, batch: Batch, task: asyncio.Task[Any]) -> Sequence[Result]:
        first = self._start(batch.rows[0], None)
        spans = [first, *(self._start(row, first) for row in batch.rows[1:])]
        try:
            results = await self._grouping.send(batch, task)
        except BaseException as error:
            for span, row in zip(spans, batch.rows, strict=True):
                _end(span, row, error)
            raise
        for span, row, result in zip(spans, batch.rows, results, strict=True):
            _end(span, row, result if isinstance(result, Exception) else None)
        return results

    def _start(self, delivery: StoredDelivery, link: Span | None) -> Span:
        names = self._tracer.names
        target = names.shown("target", delivery.target)
        attributes: dict[str, str | int] = {
            "esb.route": names.shown("route", delivery.route),
            "esb.target": target,
            "messaging.message.id": delivery.uid,
            "esb.delivery_id": delivery.id,
            "esb.attempt": delivery.attempts + 1,
        }
        span = self._tracer.start(f"deliver {target}", "producer", delivery.headers, attributes, link)
        delivery.trace_headers = span.headers
        return span


def _end(span: Span, delivery: StoredDelivery, error: BaseException | None) -> None:
    if delivery.exchange is not None and delivery.exchange.status is not None:
        span.add({"esb.status": delivery.exchange.status})
    span.add({"esb.outcome": _outcome(error)})
    span.end("" if error is None else error_type(error))


def _outcome(error: BaseException | None) -> str:
    if error is None:
        return "delivered"
    if isinstance(error, asyncio.CancelledError):
        return "interrupted"
    return "parked" if isinstance(error, NeedsAttention) else classify(error).kind


@dataclass(eq=False, repr=False)
class TracedAccept:
    """Traces the messages of one source."""

    _tracer: Tracer
    _accept: ClosableAccept
    _route: str
    _source: str

    def close(self) -> None:
        self._accept.close()

    async def __call__(self, message: Incoming, /) -> Accepted:
        """Accepts a message in its span."""
        span, traced = self._start(message)
        with ending(span):
            accepted = await self._accept(traced)
            _add_result(span, accepted)
            return accepted

    async def many(self, messages: Sequence[Incoming], /) -> Results:
        """Accepts messages together, each in a span of its own."""
        started = [self._start(message) for message in messages]
        try:
            results = await self._accept.many([traced for _, traced in started])
        except BaseException as error:
            for span, _ in started:
                span.end(error_type(error))
            raise
        for (span, _), result in zip(started, results, strict=True):
            if isinstance(result, Exception):
                span.end(error_type(result))
            else:
                _add_result(span, result)
                span.end()
        return results

    async def many_after(self, messages: Sequence[Incoming], earlier: Callable[[], Awaitable[object]], /) -> Results:
        """Accepts a batch with tracing, but begins only when the batch before it is committed, so that no span includes
        that wait.
        """
        await earlier()
        return await self.many(messages)

    def _start(self, message: Incoming) -> tuple[Span, Incoming]:
        """Starts the `accept` span of a message. Returns it, and the message with the span's trace headers in place of
        the sender's.
        """
        headers = {name.lower(): value for name, value in message.headers.items()}
        parent = {name: headers.pop(name) for name in TRACE_HEADERS if name in headers}
        route = self._tracer.names.shown("route", self._route)
        attributes = {"esb.route": route, "esb.source": self._tracer.names.shown_part(self._source)}
        span = self._tracer.start(f"accept {route}", "consumer", parent, attributes)
        return span, replace(message, headers={**headers, **span.headers})


class TracingWrapper(AcceptWrapper, frozen=True, kw_only=True):
    """Gives each operation a span below that of `TracedAccept`."""

    tracer: Tracer

    async def wrap_plan(self, message: Incoming, planning: Awaitable[Acceptance]) -> Acceptance:
        """Awaits the plan of a message. The span fails when the message needs attention."""
        span = self._start_span("plan", message)
        try:
            acceptance = await planning
        except BaseException as error:
            span.end(error_type(error))
            raise
        planned = acceptance.message
        span.add({"esb.state": planned.state, "esb.deliveries": len(planned.deliveries)})
        span.end(planned.state if planned.state in HELD_STATES else "")
        return acceptance

    async def wrap[T](self, operation: str, message: Incoming, work: Awaitable[T]) -> T:
        """Awaits another operation of accepting a message."""
        with ending(self._start_span(operation, message)):
            return await work

    def _start_span(self, operation: str, message: Incoming) -> Span:
        route = self.tracer.names.shown("route", self.route)
        return self.tracer.start(f"{operation} {route}", "internal", message.headers, {"esb.route": route})


@contextmanager
def trace_stage(tracer: Tracer, block: AbstractContextManager[None], row: OpenMessage) -> Iterator[None]:
    """Wraps one background step in the processing of a stored message in a tracing span."""
    name = _SPAN_NAMES.get(Stage.parse(row.stage).kind, "plan")
    route = tracer.names.shown("route", row.route)
    attributes = {"esb.route": route, "messaging.message.id": row.uid}
    with ending(tracer.start(f"{name} {route}", "internal", row.headers, attributes)), block:
        yield


def _add_result(span: Span, accepted: Accepted) -> None:
    span.add({"messaging.message.id": accepted.id, "esb.duplicate": accepted.duplicate})
