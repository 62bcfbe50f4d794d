"""The target `soap`: calls one operation of a WSDL through the target `http`."""

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Final

from esb_plugins.adapters.http.call_url import with_secrets
from esb_plugins.adapters.http.caller import HttpCaller
from esb_plugins.adapters.http.connection import Response
from esb_plugins.adapters.http.redirects import with_redirects, without_repeat
from esb_plugins.adapters.http.target import open_target as open_http_target
from esb_plugins.adapters.soap.envelope import detach, is_envelope, local_name, write_envelope
from esb_plugins.adapters.soap.fault_keys import check_keys
from esb_plugins.adapters.soap.options import SoapTarget, check_target
from esb_plugins.adapters.soap.request import RequestWriter
from esb_plugins.adapters.soap.response import ResponseReader
from esb_plugins.adapters.soap.service import Service, read_service
from esb_plugins.adapters.soap.wire import compute, parse_xml
from msgspec.structs import replace

from esb import BuiltRequest, Context, DecodeError, Delivery, Receipt, Reply, Unauthorized, one_line

MAX_WARNINGS: Final = 100


class SoapCaller:
    """The target `soap`: wraps each delivery in an envelope, sends it by HTTP, and judges the response."""

    def __init__(
        self, options: SoapTarget, writer: RequestWriter, reader: ResponseReader, http: HttpCaller, context: Context
    ) -> None:
        self.http = http
        http.has_secret_body = bool(options.secrets or options.login)
        http.recognises_result = True  # by its envelope
        http.reads_reply = "reply" in (options.ok or "")
        self._has_secret_url = "secret:" in (options.url or "")
        self._writer = writer
        self._reader = reader
        self._context = context
        self._warned: set[str] = set()

    async def deliver(self, delivery: Delivery) -> Receipt:
        context = self._context
        with delivery.exchange.before_sending():
            body = await delivery.body()
            url = self._writer.url
            if self._has_secret_url:
                url = with_secrets(url, "url", context, delivery.exchange.sent_secrets())
                delivery = replace(delivery, values={**delivery.values, "http": f"POST {url}"})
            request = await compute(context, len(body), self._writer.write, body, delivery, url)
        remark = self._report_left(request.left) if request.left else ""
        sent = replace(delivery, content=request.body, size=len(request.body), media_type=request.media_type)
        response = await self.http.call(sent)
        try:
            with without_repeat(response.redirects, response.is_result, is_verdict=response.status in (200, 500)):
                judge = partial(self._reader.receipt, wants_response=delivery.wants_response)
                receipt = await compute(context, len(response.body), judge, response, delivery.id)
        except Unauthorized:
            if context.auth is not None:
                context.auth.invalidate_token()
            raise
        if response.status < 300 and receipt.reply is not None:
            content = replace(response, headers={}, body=receipt.reply.body)
            self.http.note_unexpected(delivery, content)
        receipt = with_redirects(receipt, response) if response.redirects else receipt
        if delivery.wants_response:
            receipt = self.http.response_headers.add(receipt, response, delivery)
        return replace(receipt, note=f"({remark}) {receipt.note}"[:1000]) if remark else receipt

    def accept_stored(self, status: int, body: bytes) -> Receipt | None:
        """Returns a receipt if `ok` recognises a response that was unexpected when it came."""
        return self._reader.accept_stored(Response(status, {"content-type": "text/xml"}, body))

    def _report_left(self, names: Sequence[str]) -> str:
        """Returns the remark that these header blocks were not sent, for the note of the delivery. Logs it the first
        time.
        """
        remark = f"header blocks of the message that are not sent: {one_line(', '.join(names), 200)}"
        if remark not in self._warned and len(self._warned) < MAX_WARNINGS:
            self._warned.add(remark)
            self._context.logger("soap").warning("%s: %s", self._context.name, remark)
        return remark


def prepare(options: SoapTarget, context: Context) -> tuple[Service, RequestWriter]:
    """Checks the options, reads the WSDL, and returns the service and the writer of its requests.

    Raises OptionError.
    """
    check_target(options)
    service = read_service(options, context)
    check_keys(options.faults, map(local_name, service.operations[0].faults))
    return service, RequestWriter(options, context, service)


def envelope_builder(options: SoapTarget, context: Context) -> Callable[[Delivery], BuiltRequest]:
    """Returns the function that shows the envelope for a delivery without sending it. Raises OptionError."""
    _, writer = prepare(options, context)
    return writer.show


def response_reader(options: SoapTarget, context: Context) -> Callable[[Reply, Delivery], Receipt]:
    """Returns the function that judges the answers in a test of a route, as responses of the service.

    An answer is an envelope, the content of its Body, or the fields of that in JSON. It needs no signature and no
    RelatesTo. Raises OptionError.
    """
    unsigned = replace(options, trust=(), addressing=False)
    service = read_service(options, context)
    writer = RequestWriter(unsigned, replace(context, id_header=None), service)
    reader = ResponseReader(unsigned, context, service, writer)
    version = service.operations[0].version

    def read(reply: Reply, delivery: Delivery) -> Receipt:
        content = reply.body.strip()
        if content.startswith((b"{", b"[")) and reply.status < 300:
            return Receipt(reply=reply)
        body = content and write_envelope(version, (), content)
        with suppress(DecodeError):  # a bare fault may use the prefix of the envelope
            root = parse_xml(content, "")
            body = content if is_envelope(root) else write_envelope(version, (), detach(root).xml)
        delivery.exchange.response(reply.status, body)
        return reader.receipt(Response(reply.status, {"content-type": version.media_type}, body), delivery.id)

    return read


@asynccontextmanager
async def open_target(options: SoapTarget, context: Context) -> AsyncIterator[SoapCaller]:
    service, writer = await context.thread(prepare, options, context)
    await context.thread(writer.wire.check_files)
    reader = ResponseReader(options, context, service, writer)
    http_context = replace(context, id_header=None) if writer.has_id_as_message_id else context
    async with open_http_target(options.http_options(writer.url, writer.http_headers), http_context) as http:
        yield SoapCaller(options, writer, reader, http, context)
