"""Makes the responses of one route of the source `soap`, from its replies or from fixed responses."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

import msgspec
from esb_plugins.adapters.soap.attachments import with_attachments, without_attachments
from esb_plugins.adapters.soap.blocks import (
    application_blocks,
    read_carried,
    write_block,
)
from esb_plugins.adapters.soap.envelope import (
    NO_RESPONSE,
    NOT_DELIVERED,
    SOAP_1_2,
    WSA,
    Fault,
    MimePart,
    Payload,
    SoapEnvelope,
    SoapVersion,
    addressing_blocks,
    detach,
    is_envelope,
    local_name,
    read_fault,
    write_fault,
    xml_text,
)
from esb_plugins.adapters.soap.mtom import MULTIPART
from esb_plugins.adapters.soap.operations import Operation
from esb_plugins.adapters.soap.options import SoapSource
from esb_plugins.adapters.soap.security import SECURITY, TIMESTAMP, Security
from esb_plugins.adapters.soap.service import Bodies, Service
from esb_plugins.adapters.soap.values import ValueReader, write_value
from esb_plugins.adapters.soap.wire import Wire, parse_outgoing, parse_xml, unpack
from esb_plugins.formats.xml.parser import Element, root_name
from lxml import etree

from esb import Accepted, ContentType, Context, EsbError, Invalid, MessageError, OptionError, Reply

_FAULT_ACTION: Final = f"{WSA}/soap/fault"


class Responder:
    """Builds the SOAP responses of one route, from its replies or from fixed responses.

    Its methods do not wait, and may run in a thread. Raises OptionError when the options do not fit the WSDL.
    """

    def __init__(self, options: SoapSource, context: Context, service: Service, wire: Wire) -> None:
        self._options = options
        self._context = context
        self._service = service
        self._wire = wire
        self._waits_for_target = context.accepted_format().answered
        self._fixed = self._fixed_responses()

    def _fixed_responses(self) -> dict[str, Payload]:
        """The responses that need no reply, by their tags: the option `responses`, and elements that may be empty."""
        shapes = {item.response.tag: item.response for item in self._service.operations if item.response is not None}
        bodies = self._service.bodies
        fixed = {}
        if not self._options.check:  # only the schema tells whether a response may be empty
            bodies = Bodies(self._service.documents, list(shapes.values()), checks=True)
        for tag, shape in shapes.items():
            if bodies.obstacle(shape):
                continue
            with suppress(Invalid):
                empty = detach(etree.Element(tag) if tag else None)
                bodies.check(empty, shape)
                fixed[tag] = empty
        for name in self._options.responses:
            try:
                payload = detach(parse_xml(self._context.resource(name).read_bytes(), ""))
                if payload.tag not in shapes:
                    raise Invalid(f"{payload.tag} is not the response of an operation of this route")
                self._service.bodies.check(without_attachments(payload)[0], shapes[payload.tag])
            except (MessageError, OSError) as error:
                raise OptionError("responses", f"{name}: {error}") from error
            fixed[payload.tag] = payload
        if self._options.operation is not None and not self._waits_for_target and shapes.keys() - fixed.keys():
            raise OptionError("operation", *self._lack_of_response(self._options.operation))
        return fixed

    @staticmethod
    def _lack_of_response(name: str) -> tuple[str, str]:
        hint = 'write reply = "from:TARGET", or name a file with a fixed response in responses'
        return f'operation "{name}" has a response, and the route has none for it', hint

    def check_has_response(self, operation: Operation) -> None:
        """Raises Fault when the route could not answer a request of this operation."""
        if not (operation.response is None or self._waits_for_target or operation.response.tag in self._fixed):
            reason, hint = self._lack_of_response(operation.name)
            self._context.logger("soap").error("%s: %s; %s", self._context.name, reason, hint)
            raise Fault("Receiver", reason)

    def answer(self, operation: Operation, accepted: Accepted, request: SoapEnvelope) -> tuple[int, bytes, str]:
        """The status, body and Content-Type for a stored request. Raises Fault when they cannot be written."""
        version = operation.version
        shape = operation.response
        related = request.addressing("MessageID")
        blocks: Sequence[Element] = ()
        attachments: Sequence[MimePart] = ()
        try:
            try:
                given, blocks = self._read_reply(accepted, operation)
                payload = self._response(given, accepted, operation)
            except MessageError as error:
                raise stored_fault(NO_RESPONSE, accepted.id, f"the reply is not valid: {error}") from error
            if payload is None or shape is None:
                return 202, b"", version.media_type
            payload, attachments = without_attachments(payload)
            status = 200
            content = self._service.bodies.write(payload, shape, version)
            action = shape.action
        except Fault as fault:
            status = fault_status(fault, version)
            content = write_fault(version, fault)
            action = _FAULT_ACTION
        declared = () if shape is None else shape.headers
        written = [write_block(block, version, may_be_mandatory=block.tag in declared) for block in blocks]
        written += addressing_blocks(Action=action, RelatesTo=related) if related else []
        # A client of WCF that sends a Timestamp refuses a response without one.
        is_timed = any(block.tag == SECURITY and block.find(TIMESTAMP) is not None for block in request.blocks)
        security = Security(has_timestamp=is_timed, is_mandatory=False)
        try:
            return status, *self._wire.pack(version, content, written, security=security, attachments=attachments)
        except EsbError as error:
            self._log("the response to %s cannot be written: %s", accepted, error)
            raise stored_fault(NO_RESPONSE, accepted.id, "the response cannot be written") from error

    def _log(self, text: str, accepted: Accepted, cause: object) -> None:
        self._context.logger("soap").error(text, accepted.id, cause, extra={"message_id": accepted.id})

    def _read_reply(self, accepted: Accepted, operation: Operation) -> tuple[Payload | Fault | None, Sequence[Element]]:
        """The element or the fault of a reply in XML, which may be in an envelope, and its header blocks. Raises
        MessageError."""
        reply = accepted.reply
        if reply is None or not reply.body.strip():
            return None, () if reply is None else read_carried(reply.headers).blocks
        media = ContentType.parse(reply.media_type)
        carried = read_carried(reply.headers)
        if carried.left:
            self._log(
                "the response to %s lacks header blocks that are too large or not signed: %s", accepted, carried.left
            )
        if media.format != "xml" and media.name != MULTIPART:
            return None, ()
        if media.name != MULTIPART and root_name(reply.body) != "Envelope":
            root = parse_outgoing(reply.body, reply.media_type)
            if not is_envelope(root):
                return detach(root), carried.blocks
        try:
            envelope = unpack(reply.body, reply.media_type, len(reply.body), is_response=True)
            if (fault := read_fault(envelope)) is not None:
                return _with_references(fault, envelope), application_blocks(envelope)
            if envelope.wrong_byte:
                raise Invalid(envelope.wrong_byte)
            shape = operation.response
            is_other = shape is None or envelope.tag in operation.faults or envelope.content is None
            payload = (
                detach(envelope.content) if shape is None or is_other else self._service.bodies.read(envelope, shape)
            )
        except Fault as error:
            raise Invalid(error.reason) from error
        return with_attachments(payload, envelope.attachments), application_blocks(envelope)

    def _response(self, payload: Payload | Fault | None, accepted: Accepted, operation: Operation) -> Payload | None:
        """Returns the payload of the response, from the reply or a fixed response, or None for a one-way operation.

        Raises Fault if the reply is a fault or a refusal, or is missing or invalid.
        """
        reply = accepted.reply
        shape = operation.response
        if isinstance(payload, Fault):
            raise payload
        if reply is not None and payload is not None and payload.tag in operation.faults:
            raise Fault("Sender" if 400 <= reply.status < 500 else "Receiver", local_name(payload.tag), (), [payload])
        if reply is not None and reply.status >= 300:
            raise _refusal(reply, accepted.id)
        if shape is None:
            return None
        if payload is None or not self._waits_for_target:
            is_open = reply is not None and _fields(reply).get("state") == "open"
            if is_open or shape.tag not in self._fixed:
                reason = "there is no answer yet" if is_open else "the route has given no answer in XML"
                raise stored_fault(NO_RESPONSE, accepted.id, reason)
            return self._fixed[shape.tag]
        try:
            bare = without_attachments(payload)[0]
            is_in_order = self._service.bodies.checked_in_order(bare, shape) is bare
        except Invalid as error:
            self._log(f"the reply of %s is not the response of {operation.name}: %s", accepted, error)
            raise stored_fault(NO_RESPONSE, accepted.id, f"in the reply {error}") from error
        return payload if is_in_order else self._service.bodies.in_order(payload, shape)


def _with_references(fault: Fault, envelope: SoapEnvelope) -> Fault:
    """Returns the fault with the references in its details resolved. In rpc/encoded they may lead elsewhere in the
    Body.
    """
    if envelope.content is None or len(envelope.body) == 1:
        return fault
    reader = ValueReader(envelope.root)
    items = envelope.content.findall("{*}Detail/*") or envelope.content.findall("{*}detail/*")
    return Fault(
        fault.code, fault.reason, fault.subcodes, [Payload(item.tag, write_value(reader.read(item))) for item in items]
    )


def fault_status(fault: Fault, version: SoapVersion) -> int:
    """Returns the HTTP status for a fault: 400 for a sender's fault in SOAP 1.2, and else 500."""
    return 400 if version is SOAP_1_2 and fault.code == "Sender" else 500


def _fields(reply: Reply) -> Mapping[str, Any]:
    """Returns the JSON fields of a reply that the bus has made itself, or {} if the reply is no JSON object."""
    try:
        return msgspec.json.decode(reply.body, type=dict[str, Any])
    except ValueError:
        return {}


def _refusal(reply: Reply, uid: str) -> Fault:
    reason = str(_fields(reply).get("detail") or f"status {reply.status}")
    code = "Sender" if 400 <= reply.status < 500 else "Receiver"
    return stored_fault(NOT_DELIVERED, uid, f"it is not delivered: {reason}", code)


def stored_fault(tag: str, uid: str, reason: str, code: str = "Receiver") -> Fault:
    """Builds the fault for a request that was stored, but has no proper response. Its detail has the message id."""
    name = local_name(tag)
    detail = Payload(tag, f'<{name} xmlns="urn:esb"><id>{xml_text(uid)}</id></{name}>'.encode())
    return Fault(code, f"the request is stored as {uid}, but {reason}", (), [detail])
