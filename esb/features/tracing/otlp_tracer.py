"""Sends spans to an OpenTelemetry receiver by OTLP over HTTP. Only a bus with `[bus.tracing]` imports this module; it
needs the extra `otel`."""

import asyncio
import logging
import os
import re
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Any, Final, Literal

from opentelemetry import trace
from opentelemetry.context import Context
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, SpanExporter, SpanExportResult
from opentelemetry.sdk.trace.sampling import ParentBasedTraceIdRatio
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator
from requests import PreparedRequest, RequestException, Response, Session
from requests.adapters import HTTPAdapter
from requests.utils import select_proxy
from urllib3.util import create_urllib3_context

from esb.config.model import Config
from esb.config.specs.bus import Tracing
from esb.engine.peers import read_node_name
from esb.engine.running_config import RunningConfig
from esb.errors import Unavailable
from esb.message.part_names import Names
from esb.network.egress import check_url_egress
from esb.network.tls import VERIFY_FLAGS
from esb.redaction import Secrets

log = logging.getLogger("esb.tracing")

EXPORT_TIMEOUT_S: Final = 5.0
"""The time limit of one request with its retries. A stop waits so long for a receiver that does not answer."""
TRACES_PATH: Final = "/v1/traces"
MAX_CONTEXT_CHARS: Final = 512
"""A longer `traceparent` or `tracestate` is ignored."""
TRACE_HEADERS: Final[tuple[str, ...]] = ("traceparent", "tracestate")

SpanKind = Literal["consumer", "internal", "producer"]
Attributes = Mapping[str, str | int | bool]
"""Names of the configuration, ids, numbers and codes. Never a text that a sender or a target can influence."""

_PROPAGATOR: Final = TraceContextTextMapPropagator()
_UNSAMPLED: Final = re.compile(r"00-[0-9a-f]{32}-[0-9a-f]{16}-0[02]")
_KINDS: Final = frozendict(
    consumer=trace.SpanKind.CONSUMER,
    internal=trace.SpanKind.INTERNAL,
    producer=trace.SpanKind.PRODUCER,
)


class Span:
    """A tracing span: one operation on one message. `headers` name it as the parent of later spans."""

    def __init__(self, span: trace.Span) -> None:
        self._span = span

    @property
    def headers(self) -> Mapping[str, str]:
        headers: dict[str, str] = {}
        _PROPAGATOR.inject(headers, trace.set_span_in_context(self._span, Context()))
        return headers

    def add(self, attributes: Attributes, /) -> None:
        self._span.set_attributes(attributes)

    def end(self, error_type: str = "", /) -> None:
        """Ends the span; as failed when it has an `error_type`."""
        if error_type:
            self._span.set_attribute("error.type", error_type)
            self._span.set_status(trace.StatusCode.ERROR, error_type)
        self._span.end()


class Tracer:
    """Starts spans of the SDK. It uses no current span: one task works for many messages."""

    def __init__(self, provider: TracerProvider, running: RunningConfig) -> None:
        self._tracer = provider.get_tracer("esb")
        self._running = running

    @property
    def names(self) -> Names:
        """The map from stored to written names. Spans have the written names of routes and targets."""
        return self._running.config.names

    def start(
        self, name: str, kind: SpanKind, parent: Mapping[str, str], attributes: Attributes, link: Span | None = None
    ) -> Span:
        """A span below the context in the headers `parent`. Without a valid context it begins a trace."""
        if kind == "internal" and _UNSAMPLED.fullmatch(parent.get("traceparent", "")):
            return Span(trace.INVALID_SPAN)  # its context is never passed on, so that the SDK need not make one
        links = [] if link is None else [trace.Link(trace.get_current_span(_extract(link.headers)).get_span_context())]
        return Span(self._tracer.start_span(name, _extract(parent), _KINDS[kind], attributes, links))


def _extract(headers: Mapping[str, str]) -> Context:
    carrier = {name: headers[name] for name in TRACE_HEADERS if 0 < len(headers.get(name, "")) <= MAX_CONTEXT_CHARS}
    return _PROPAGATOR.extract(carrier, Context())


class ReportingExporter(SpanExporter):
    """Exports spans, and logs when the receiver begins to fail and when it works again. After `is_closing` a failing
    receiver is not tried.
    """

    def __init__(self, exporter: SpanExporter, address: str) -> None:
        self._exporter = exporter
        self._address = address
        self._dropped = 0
        self.is_closing = False

    def is_news(self, record: logging.LogRecord) -> bool:
        """A log filter: passes the library's line about the first failure, and drops the later ones."""
        return not self._dropped

    def export(self, spans: Sequence[ReadableSpan]) -> SpanExportResult:
        if self._try_export(spans):
            if self._dropped:
                log.warning("%s takes spans again; %d were dropped", self._address, self._dropped)
            self._dropped = 0
            return SpanExportResult.SUCCESS
        if not self._dropped:
            log.warning("%s takes no spans, so they are dropped. Messages are not affected", self._address)
        self._dropped += len(spans)
        return SpanExportResult.FAILURE

    def _try_export(self, spans: Sequence[ReadableSpan]) -> bool:
        return not (self.is_closing and self._dropped) and self._exporter.export(spans) is SpanExportResult.SUCCESS

    def shutdown(self) -> None:
        self._exporter.shutdown()


@asynccontextmanager
async def open_tracer(running: RunningConfig, settings: Tracing) -> AsyncIterator[Tracer]:
    """A tracer whose spans a thread sends. The remaining ones are sent at the end. Raises SecretMissing."""
    config = running.config
    exporter = _make_exporter(config, settings)
    resource = Resource.create(
        {"service.name": config.bus.name, "process.pid": os.getpid(), "host.name": read_node_name()}
    )
    provider = TracerProvider(ParentBasedTraceIdRatio(float(settings.sample)), resource, shutdown_on_exit=False)
    provider.add_span_processor(BatchSpanProcessor(exporter))
    library_log = logging.getLogger(OTLPSpanExporter.__module__)
    library_log.addFilter(exporter.is_news)
    # The library would log each invalid `tracestate` of a sender with its text.
    logging.getLogger("opentelemetry.trace.span").setLevel(logging.ERROR)
    try:
        yield Tracer(provider, running)
    finally:
        exporter.is_closing = True
        await asyncio.to_thread(provider.shutdown)
        library_log.removeFilter(exporter.is_news)


class _TlsAdapter(HTTPAdapter):
    """Checks certificates by `ca` and `VERIFY_FLAGS`. requests prefers the variable REQUESTS_CA_BUNDLE to the file of
    its session, and the flags of urllib3 depend on the version of Python."""

    def __init__(self, ca: str | None) -> None:
        super().__init__()
        self._ca = ca
        self._context = create_urllib3_context()
        self._context.verify_flags = VERIFY_FLAGS

    def build_connection_pool_key_attributes(self, *arguments: Any, **more: Any) -> Any:
        host, pool = super().build_connection_pool_key_attributes(*arguments, **more)
        return host, {**pool, "ssl_context": self._context}

    def send(self, *arguments: Any, **more: Any) -> Response:
        return super().send(*arguments, **(more if self._ca is None else {**more, "verify": self._ca}))


class _EgressSession(Session):
    """Checks each request by `[bus] egress`, also one that follows a redirect."""

    def send(self, request: PreparedRequest, **more: Any) -> Response:
        try:
            check_url_egress(request.url, select_proxy(request.url or "", more.get("proxies")))
        except Unavailable as error:
            raise RequestException(str(error)) from error
        return super().send(request, **more)


def _make_exporter(config: Config, settings: Tracing) -> ReportingExporter:
    secrets = Secrets(config.secrets, config.folder)
    headers = {
        name: secrets.read(text) if text.startswith("secret:") else text for name, text in settings.headers.items()
    }
    address = settings.otlp.rstrip("/").removesuffix(TRACES_PATH) + TRACES_PATH
    ca = None if settings.ca is None else str(config.folder / settings.ca)
    session = _EgressSession()
    session.mount("https://", _TlsAdapter(ca))
    exporter = OTLPSpanExporter(address, headers=headers, timeout=EXPORT_TIMEOUT_S, session=session)
    return ReportingExporter(exporter, address)
