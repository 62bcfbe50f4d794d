"""The target `soap`: calls one operation of a WSDL through the target `http`."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final
from urllib.parse import quote

from esb_plugins.adapters.http.connection import Response
from esb_plugins.adapters.http.outcome import MAX_EVIDENCE_BYTES, classify, delivery_error
from esb_plugins.adapters.http.target import HttpCaller
from esb_plugins.adapters.http.target import open_target as open_http_target
from esb_plugins.adapters.soap.envelope import (
    SOAP_1_1,
    WSA,
    Envelope,
    Fault,
    Payload,
    addressing_blocks,
    detach,
    is_envelope,
    read_envelope,
    read_fault,
)
from esb_plugins.adapters.soap.options import SoapTarget, check_target, check_url
from esb_plugins.adapters.soap.outcome import classify_fault, describe_fault, fault_error
from esb_plugins.adapters.soap.security import SECURITY, write_token
from esb_plugins.adapters.soap.service import Service, read_service
from esb_plugins.adapters.soap.wire import Wire, compute, parse_xml, unpack
from msgspec.structs import replace

from esb import (
    Context,
    DecodeError,
    Delivery,
    HeaderTemplate,
    Invalid,
    MaybeSent,
    Receipt,
    Rejected,
    Reply,
    Unauthorized,
    Unavailable,
)

MESSAGE_ID: Final = "messageid"
"""The `id_header` that stands for the MessageID of WS-Addressing, and not for a header of HTTP."""


def message_id(delivery_id: str) -> str:
    return f"urn:esb:{quote(delivery_id)}"


class Call:
    """Makes the request of an operation, and reads its response. It does not wait, and may run in a thread."""

    def __init__(self, options: SoapTarget, context: Context, service: Service) -> None:
        self._options = options
        self._context = context
        self._schemas = service.schemas
        self._operation = operation = service.operations[0]
        self.wire = Wire(options, context)
        self.url = options.url or operation.address
        check_url(self.url)
        self.has_id_as_message_id = (context.id_header or "").lower() == MESSAGE_ID
        wanted = operation.wants_addressing if options.addressing is None else options.addressing
        self._is_addressed = wanted or self.has_id_as_message_id
        self._action = operation.request.action if self._is_addressed else operation.action

    @property
    def http_headers(self) -> dict[str, HeaderTemplate]:
        return {"SOAPAction": HeaderTemplate(f'"{self._action}"')} if self._operation.version is SOAP_1_1 else {}

    def request(self, body: bytes, delivery: Delivery) -> tuple[bytes, str]:
        """The body and the Content-Type of the request. Raises Rejected for a body that does not fit the WSDL."""
        token = ""
        if (login := self._options.login) is not None:
            password = self._context.secret(login.password)
            token = write_token(login.user, password, self._context.clock.now(), digest=login.digest)
        try:
            payload, blocks = self._read_body(body, delivery.media_type)
            self._schemas.check(payload, self._operation.request)
            if self._is_addressed:
                blocks += addressing_blocks(Action=self._action, MessageID=message_id(delivery.id), To=self.url)
            return self.wire.pack(self._operation.version, payload.xml, blocks, token=token, action=self._action)
        except (DecodeError, Invalid, Fault) as error:
            raise Rejected(f"{self._operation.name} was not called: {error}", code="D447") from error

    def _read_body(self, body: bytes, media_type: str) -> tuple[Payload, list[bytes]]:
        """The body is the element of the request, or an envelope that adds header blocks to it."""
        if not body.strip():
            return Payload(), []
        root = parse_xml(body, media_type)
        if not is_envelope(root):
            return detach(root), []
        envelope = read_envelope(root)
        if envelope.version is not self._operation.version:
            raise Invalid(f"the body is an envelope of SOAP {envelope.version.name}, and the port has another version")
        own = (SECURITY, f"{{{WSA}}}") if self._is_addressed else (SECURITY,)
        blocks = root[0] if len(root) > 1 else ()
        return detach(envelope.content), [detach(block).xml for block in blocks if not block.tag.startswith(own)]

    def receipt(self, response: Response, delivery_id: str) -> Receipt:
        """Returns when the response means "delivered". Raises the DeliveryError of any other outcome."""
        outcome, now = classify(response.status), self._context.clock.now()
        is_empty = response.is_complete and not response.body.strip()
        expected = self._operation.response
        if outcome == "delivered" and is_empty and expected is None:
            return Receipt(note=str(response.status))
        try:
            envelope = self._envelope(response, delivery_id)
        except Fault as error:
            if outcome == "delivered":
                raise _unknown(response, "the response is empty" if is_empty else error.reason) from error
            raise delivery_error(response, outcome, now) from error
        if (fault := read_fault(envelope)) is not None:
            outcome = classify_fault(fault, response.status, self._operation.faults, self._options.faults)
            if outcome != "delivered":
                raise fault_error(fault, outcome, response, now)
        elif outcome != "delivered":
            raise delivery_error(response, outcome, now)
        try:
            self.wire.verify(envelope)
        except (Fault, Unavailable) as error:
            raise _unknown(response, str(error)) from error
        return self._accepted(envelope, response) if fault is None else Receipt(note=describe_fault(fault))

    def _envelope(self, response: Response, delivery_id: str) -> Envelope:
        if not response.is_complete:
            raise Fault("Receiver", "the response broke off or is longer than max_reply")
        envelope = unpack(response.body, response.headers.get("content-type", ""), int(self._options.max_reply))
        related = envelope.addressing("RelatesTo")
        if self._is_addressed and related not in ("", f"{WSA}/unspecified", message_id(delivery_id)):
            raise _unknown(response, "the response relates to another message")
        return envelope

    def _accepted(self, envelope: Envelope, response: Response) -> Receipt:
        """A response that only breaks its schema counts: the service has done the work."""
        payload, shape = detach(envelope.content), self._operation.response
        note = payload.xml[:MAX_EVIDENCE_BYTES].decode("utf-8", "replace")
        try:
            if shape is not None:
                self._schemas.check(payload, shape)
        except Invalid as error:
            if shape is not None and shape.parts is None and payload.tag != shape.tag:
                raise _unknown(response, str(error)) from error
            note = f"in the response {error}"
        reply = Reply(body=payload.xml, media_type="application/xml")
        return Receipt(note=f"{response.status} {note}".rstrip()[:1000], reply=reply)


def _unknown(response: Response, reason: str) -> MaybeSent:
    evidence = response.body[:MAX_EVIDENCE_BYTES]
    return MaybeSent(f"answered {response.status}, but {reason}", evidence=evidence, code="D455")


class SoapCaller:
    def __init__(self, call: Call, http: HttpCaller, context: Context) -> None:
        self.http = http
        self._call = call
        self._context = context

    async def deliver(self, delivery: Delivery) -> Receipt:
        context = self._context
        with delivery.exchange.before_sending():
            body = await delivery.body()
            body, media_type = await compute(context, len(body), self._call.request, body, delivery)
        response = await self.http.call(replace(delivery, content=body, size=len(body), media_type=media_type))
        try:
            return await compute(context, len(response.body), self._call.receipt, response, delivery.id)
        except Unauthorized:
            if context.auth is not None:
                context.auth.invalidate_token()
            raise


def prepare(options: SoapTarget, context: Context) -> Call:
    """Reads the WSDL. Raises OptionError."""
    check_target(options)
    return Call(options, context, read_service(options, context))


@asynccontextmanager
async def open_target(options: SoapTarget, context: Context) -> AsyncIterator[SoapCaller]:
    call: Call = await context.thread(prepare, options, context)
    await context.thread(call.wire.check_files)
    http_context = replace(context, id_header=None) if call.has_id_as_message_id else context
    async with open_http_target(options.http_options(call.url, call.http_headers), http_context) as http:
        yield SoapCaller(call, http, context)
