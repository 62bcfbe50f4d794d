"""The interface to a tracing system. Trace contexts are W3C headers, so that they are stored with a message and reach
other nodes with it."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Final, Literal, Protocol

from esb.errors import EsbError

TRACE_HEADERS: Final[tuple[str, ...]] = ("traceparent", "tracestate")

SpanKind = Literal["consumer", "internal", "producer"]
Attributes = Mapping[str, str | int | bool]
"""Names of the configuration, ids, numbers and codes. Never a text that a sender or a target can influence."""


class Span(Protocol):
    """One stage of one message. `headers` name it as the parent of later spans."""

    @property
    def headers(self) -> Mapping[str, str]: ...

    def add(self, attributes: Attributes, /) -> None: ...

    def end(self, error_type: str = "", /) -> None:
        """Ends the span; as failed when it has an `error_type`."""


class Tracer(Protocol):
    """Starts spans."""

    def start(
        self, name: str, kind: SpanKind, parent: Mapping[str, str], attributes: Attributes, link: Span | None = None
    ) -> Span:
        """A span below the context in the headers `parent`. Without a valid context it begins a trace."""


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
