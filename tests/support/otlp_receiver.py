"""A receiver of OTLP over HTTP on the loopback, which keeps the spans that it gets."""

import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from msgspec import Struct
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest


class Request(Struct, frozen=True):
    path: str
    headers: dict[str, str]
    body: bytes


class Span(Struct, frozen=True):
    """`attributes` include those of the resource."""

    name: str
    trace: str
    id: str
    parent: str
    attributes: dict[str, Any]
    failed: bool
    links: list[str]

    @property
    def traceparent(self) -> str:
        """Without the flags."""
        return f"00-{self.trace}-{self.id}-"


class Receiver(ThreadingHTTPServer):
    """Keeps each POST that it answers with 200. `status` is its answer."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.requests: list[Request] = []
        self.status = 200
        self.refused = 0

    def spans(self, name: str = "") -> list[Span]:
        """The spans whose name begins so, in the order in which they came."""
        return [span for request in list(self.requests) for span in decode(request.body) if span.name.startswith(name)]


class Handler(BaseHTTPRequestHandler):
    server: Receiver

    def do_POST(self) -> None:
        body, status = self.rfile.read(int(self.headers["Content-Length"])), self.server.status
        if status == 200:
            headers = {name.lower(): value for name, value in self.headers.items()}
            self.server.requests.append(Request(self.path, headers, body))
        else:
            self.server.refused += 1
        self.send_response(status)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *arguments: Any) -> None:
        """Prints nothing."""


def decode(body: bytes) -> Iterator[Span]:
    for group in ExportTraceServiceRequest.FromString(body).resource_spans:
        for span in (span for scope in group.scope_spans for span in scope.spans):
            pairs = [*group.resource.attributes, *span.attributes]
            attributes = {item.key: getattr(item.value, item.value.WhichOneof("value")) for item in pairs}
            ids = span.trace_id.hex(), span.span_id.hex(), span.parent_span_id.hex()
            yield Span(span.name, *ids, attributes, span.status.code == 2, [link.span_id.hex() for link in span.links])


@contextmanager
def receiving(tls: ssl.SSLContext | None = None) -> Iterator[Receiver]:
    with Receiver() as receiver:
        if tls is not None:
            receiver.socket = tls.wrap_socket(receiver.socket, server_side=True)
        thread = threading.Thread(target=receiver.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield receiver
        finally:
            receiver.shutdown()
            thread.join()
