"""The spans of accepting a message: `accept`, with `plan` and `commit` below it, and those of its staged work."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from typing import TypeVar

from msgspec.structs import replace

from esb.engine.ingress.ingress_context import AcceptStages, ClosableAccept, Entrance
from esb.engine.staged.resume import OWNED_FOLD
from esb.engine.store.outbox.rows import HELD_STATES
from esb.engine.store.records import Acceptance, OpenMessage
from esb.engine.store.stages import Stage
from esb.features.tracing.spans import TRACE_HEADERS, Span, Tracer, ending, error_type
from esb.plugin.interfaces import Accepted, Incoming

T = TypeVar("T")
Results = Sequence[Accepted | Exception]

_SPAN_NAMES = {"split": "split", "fold": "aggregate", OWNED_FOLD: "aggregate", "remote": "request"}


class TracedAccept:
    """Traces the messages of one source."""

    def __init__(self, tracer: Tracer, accept: ClosableAccept, entrance: Entrance) -> None:
        self._tracer = tracer
        self._accept = accept
        self._route, self._source = entrance.route, entrance.name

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
        """Plans nothing ahead, so that no span includes the wait for the batch before."""
        await earlier()
        return await self.many(messages)

    def _start(self, message: Incoming) -> tuple[Span, Incoming]:
        """The span, and the message with its context in place of the sender's."""
        headers = {name.lower(): value for name, value in message.headers.items()}
        parent = {name: headers.pop(name) for name in TRACE_HEADERS if name in headers}
        attributes = {"esb.route": self._route, "esb.source": self._source}
        span = self._tracer.start(f"accept {self._route}", "consumer", parent, attributes)
        return span, replace(message, headers={**headers, **span.headers})


class TracedStages(AcceptStages):
    """Gives each stage a span below that of `TracedAccept`."""

    are_separate = True

    def __init__(self, tracer: Tracer, route: str) -> None:
        self._tracer = tracer
        self._route = route

    async def plan(self, message: Incoming, planning: Awaitable[Acceptance]) -> Acceptance:
        """Awaits the plan of a message. The span fails when the message needs attention."""
        span = self._start_stage("plan", message)
        try:
            acceptance = await planning
        except BaseException as error:
            span.end(error_type(error))
            raise
        planned = acceptance.message
        span.add({"esb.state": planned.state, "esb.deliveries": len(planned.deliveries)})
        span.end(planned.state if planned.state in HELD_STATES else "")
        return acceptance

    async def stage(self, stage: str, message: Incoming, work: Awaitable[T]) -> T:
        """Awaits another stage of accepting a message."""
        with ending(self._start_stage(stage, message)):
            return await work

    def _start_stage(self, stage: str, message: Incoming) -> Span:
        return self._tracer.start(f"{stage} {self._route}", "internal", message.headers, {"esb.route": self._route})


@contextmanager
def trace_stage(tracer: Tracer, block: AbstractContextManager[None], row: OpenMessage) -> Iterator[None]:
    """Runs one step of the staged work on a message in a span."""
    name = _SPAN_NAMES.get(Stage.parse(row.stage).kind, "plan")
    attributes = {"esb.route": row.route, "messaging.message.id": row.uid}
    with ending(tracer.start(f"{name} {row.route}", "internal", row.headers, attributes)), block:
        yield


def _add_result(span: Span, accepted: Accepted) -> None:
    span.add({"messaging.message.id": accepted.id, "esb.duplicate": accepted.duplicate})
