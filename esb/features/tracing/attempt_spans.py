"""The span of each attempt to deliver. Its context goes to the target with the delivery."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any

from esb.config.policies.retry import classify
from esb.engine.delivery.delivery_builder import NeedsAttention
from esb.engine.delivery.grouping import Batch, Grouping
from esb.engine.delivery.sender import Result
from esb.engine.store.records import StoredDelivery
from esb.features.tracing.spans import Span, Tracer, error_type


class TracedGrouping:
    """A grouping whose attempts are traced. Each delivery of a batch has a span in the trace of its own message, with a
    link to the span of the first delivery, whose context the request carries."""

    def __init__(self, grouping: Grouping, tracer: Tracer) -> None:
        self._grouping = grouping
        self._tracer = tracer
        self.queue, self.sender = grouping.queue, grouping.sender
        self.next, self.regroup = grouping.next, grouping.regroup
        self.open, self.failed, self.close = grouping.open, grouping.failed, grouping.close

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

    def _start(self, row: StoredDelivery, link: Span | None) -> Span:
        attributes: dict[str, str | int] = {
            "esb.route": row.route,
            "esb.target": row.target,
            "messaging.message.id": row.uid,
            "esb.delivery_id": row.id,
            "esb.attempt": row.attempts + 1,
        }
        span = self._tracer.start(f"deliver {row.target}", "producer", row.headers, attributes, link)
        row.trace_headers = span.headers
        return span


def _end(span: Span, row: StoredDelivery, error: BaseException | None) -> None:
    if row.exchange is not None and row.exchange.status is not None:
        span.add({"esb.status": row.exchange.status})
    span.add({"esb.outcome": _outcome(error)})
    span.end("" if error is None else error_type(error))


def _outcome(error: BaseException | None) -> str:
    if error is None:
        return "delivered"
    if isinstance(error, asyncio.CancelledError):
        return "interrupted"
    return "parked" if isinstance(error, NeedsAttention) else classify(error).kind
