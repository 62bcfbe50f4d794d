"""Reads the response of a service as the outcome of a delivery of the target `soap`."""

import re
from collections.abc import Collection, Mapping, Sequence
from typing import Final

from esb_plugins.adapters.http.connection import Response
from esb_plugins.adapters.http.outcome import (
    MAX_EVIDENCE_BYTES,
    OutcomeClass,
    OutcomeClassifier,
    classify_response,
    delivery_error,
)
from esb_plugins.adapters.http.rate_limits import seconds_to_wait
from esb_plugins.adapters.soap.attachments import with_attachments
from esb_plugins.adapters.soap.blocks import Carried, application_blocks, is_named, write_block, write_carried
from esb_plugins.adapters.soap.envelope import (
    NO_RESPONSE,
    NOT_DELIVERED,
    WSA,
    WSSE,
    Fault,
    Payload,
    SoapEnvelope,
    detach,
    local_name,
    namespace_of,
    read_fault,
    reparse,
    write_envelope,
)
from esb_plugins.adapters.soap.fault_keys import find_key
from esb_plugins.adapters.soap.options import FaultClass, SoapTarget, secret_blocks
from esb_plugins.adapters.soap.request import RequestWriter, message_id
from esb_plugins.adapters.soap.service import Service
from esb_plugins.adapters.soap.wire import unpack
from esb_plugins.formats.xml.parser import Element
from msgspec.structs import replace

from esb import (
    Context,
    DeliveryError,
    Invalid,
    MaybeSent,
    Receipt,
    Rejected,
    Reply,
    Throttled,
    Unauthorized,
    Unavailable,
    one_line,
)

_CODE_NAMES: Final = frozendict({"Sender": ("Sender", "Client"), "Receiver": ("Receiver", "Server")})
_KNOWN_TAGS: Final[Mapping[str, OutcomeClass]] = {
    NOT_DELIVERED: "permanent",
    NO_RESPONSE: "unknown",
    f"{{{WSSE}}}MessageExpired": "transient",
}
_PROTOCOL_NAMESPACE: Final = re.compile(
    r"http://(?:schemas\.microsoft\.com/(?:net|ws)|schemas\.xmlsoap\.org/ws|docs\.oasis-open\.org|www\.w3\.org/2005/08)/"
)
_PROTOCOL_FAULTS: Final[Mapping[str, OutcomeClass]] = frozendict(
    ServerTooBusy="throttled",
    EndpointUnavailable="transient",
    InternalServiceFault="transient",
    DeserializationFailed="permanent",
    ActionNotSupported="permanent",
    ActionMismatch="permanent",
    DestinationUnreachable="permanent",
    FailedAuthentication="auth",
    InvalidSecurity="auth",
    BadContextToken="auth",
)
"""The subcodes of WCF, WS-Addressing, WS-Trust and WS-SecureConversation. In SOAP 1.1 a subcode replaces the code."""
_EXCEPTION_DETAIL: Final = "{http://schemas.datacontract.org/2004/07/System.ServiceModel}ExceptionDetail"
_BODY_EXCEPTIONS: Final = frozenset({"NetDispatcherFaultException"})
"""The exceptions with which WCF says that it cannot read the request."""
_ADDRESSING_HINT: Final = "compare the WSDL and url with the service, or write addressing = true"
_HINTS: Final = frozendict(
    ActionNotSupported=_ADDRESSING_HINT,
    DestinationUnreachable=_ADDRESSING_HINT,
    MessageAddressingHeaderRequired="write addressing = true",
    ActionMismatch="the block Action differs from the action of HTTP, so write addressing = true",
    InvalidSecurity="check login, its timestamp = true, and the clock",
    BadContextToken="WS-SecureConversation is not supported, so ask for a port without it",
)

MEDIA_TYPE: Final = "application/xml"


def _tags(fault: Fault) -> list[str]:
    """Returns the tags of a fault's details and subcodes, the most specific first."""
    return [*(detail.tag for detail in fault.details), *reversed(fault.subcodes)]


def _exceptions(fault: Fault) -> list[tuple[str, str]]:
    """The type and the message of each exception in an ExceptionDetail of WCF, from the outer to the inner one."""
    roots = [reparse(detail.xml) for detail in fault.details if detail.tag == _EXCEPTION_DETAIL]
    found = [item for root in roots for item in root.iter(_EXCEPTION_DETAIL, "{*}InnerException") if len(item)]
    return [(item.findtext("{*}Type", "").strip(), item.findtext("{*}Message", "").strip()) for item in found]


def _protocol_names(fault: Fault) -> list[str]:
    """Returns the names of those subcodes of a fault that WCF or a standard defines, the most specific first."""
    return [local_name(tag) for tag in reversed(fault.subcodes) if _PROTOCOL_NAMESPACE.match(namespace_of(tag))]


def classify_fault(fault: Fault, response: Response, declared: Collection[str], options: SoapTarget) -> FaultClass:
    """Classifies a fault by the option `faults`, then by a specific HTTP status, then by the fault itself. `declared`
    are the details that the WSDL has for the operation: they are answers of the application, and final."""
    tags = _tags(fault)
    exceptions = _exceptions(fault)
    types = [kind for kind, _ in reversed(exceptions)]
    short_types = [kind.rpartition(".")[2] for kind in types]
    texts = [fault.reason, *(message for _, message in exceptions)]
    names = (*types, *short_types, *map(local_name, tags), fault.written_code, *_CODE_NAMES.get(fault.code, ()))
    if (key := find_key(options.faults, texts, names)) is not None:
        return options.faults[key]
    if response.status >= 300 and str(response.status) in options.classes:
        return options.classes[str(response.status)]
    if (by_status := classify_response(response, options.auth_status)) in ("throttled", "auth", "unknown"):
        return by_status
    for tag in tags:
        if tag in _KNOWN_TAGS:
            return _KNOWN_TAGS[tag]
        if tag.startswith(f"{{{WSSE}}}"):
            return "auth"
    if any(tag in declared for tag in tags) or _BODY_EXCEPTIONS & set(short_types):
        return "permanent"
    known = (_PROTOCOL_FAULTS[name] for name in _protocol_names(fault) if name in _PROTOCOL_FAULTS)
    return next(known, "transient" if fault.code == "Receiver" else "permanent")


def name_fault(fault: Fault) -> str:
    """Describes a fault by its codes as the service has written them, and without its texts."""
    in_code = (fault.written_code, *fault.written_code.split("."))
    others = [name for name in map(local_name, reversed(_tags(fault))) if name not in in_code]
    names = " ".join(filter(None, [fault.written_code, *others]))
    text = f"answered the fault {one_line(names, 120)}"
    if hint := next((_HINTS[name] for name in _protocol_names(fault) if name in _HINTS), ""):
        text += f" ({hint})"
    return text


def read_fault_text(fault: Fault) -> str:
    """Returns the text of a fault, with the innermost exception of its detail."""
    causes = "".join(f"; {one_line(f'{kind}: {message}', 200)}" for kind, message in _exceptions(fault)[-1:])
    return f"{one_line(fault.reason, 300)}{causes}"


def fault_error(fault: Fault, outcome: OutcomeClass, response: Response, now: float) -> DeliveryError:
    """Returns the delivery error for a fault with this outcome, without the fault's text. A rejection has the whole
    answer, for a sender that waits.
    """
    reason = name_fault(fault)
    evidence = response.body[:MAX_EVIDENCE_BYTES]
    match outcome:
        case "throttled":
            return Throttled(reason, after=seconds_to_wait(response, now), evidence=evidence)
        case "auth":
            return Unauthorized(reason, evidence=evidence)
        case "transient":
            return Unavailable(reason, evidence=evidence)
        case "unknown" | "delivered":
            return MaybeSent(reason, evidence=evidence)
        case "permanent":
            return Rejected(
                reason, evidence=response.body, answer_type=response.headers.get("content-type", "text/xml")
            )


class ResponseReader:
    """Reads the responses of one operation. It does not wait, and may run in a thread."""

    def __init__(self, options: SoapTarget, context: Context, service: Service, writer: RequestWriter) -> None:
        self._options = options
        self._context = context
        self._bodies = service.bodies
        self._operation = service.operations[0]
        self._writer = writer
        self._classifier = OutcomeClassifier(options, context)
        self._judges_reply = any("reply" in test for test in (options.ok, options.later) if test)
        self._secret_blocks = secret_blocks(options)

    def receipt(self, response: Response, delivery_id: str, *, wants_response: bool = False) -> Receipt:
        """Judges a service's response: returns a receipt if it means "delivered", and else raises its DeliveryError."""
        is_success = 200 <= response.status < 300
        try:
            envelope = self._envelope(response, delivery_id)
        except Fault as error:
            is_empty = response.is_complete and not response.body.strip()
            is_expected = is_empty and self._operation.response is None and not response.is_result
            if is_success and not is_expected and self._classifier.of_status(response.status) == "delivered":
                raise _unreadable(response, "the response is empty" if is_empty else error.reason) from error
            self._judge(response, response)
            return Receipt(note=str(response.status))
        if (fault := read_fault(envelope)) is not None:
            return self._of_fault(fault, envelope, response)
        if not is_success:
            self._judge(response, _as_xml(response, detach(envelope.content).xml))
            self._verify(envelope, response)
            return Receipt(note=str(response.status))
        if envelope.wrong_byte:
            return self._of_wrong_encoding(envelope, response, wants_response=wants_response)
        return self._of_success(envelope, response)

    def accept_stored(self, response: Response) -> Receipt | None:
        """Returns a receipt if `ok` recognises the content of a stored response, else None."""
        try:
            envelope = unpack(response.body, "text/xml", int(self._options.max_reply), is_response=True)
            payload, _ = self._payload(envelope, response)
        except Fault, DeliveryError:
            return None
        return self._classifier.accept_stored(response.status, payload.xml)

    def _envelope(self, response: Response, delivery_id: str) -> SoapEnvelope:
        if not response.is_complete:
            raise Fault("Receiver", "the response broke off or is longer than max_reply")
        content_type = response.headers.get("content-type", "")
        limit = int(self._options.max_reply)
        envelope = unpack(response.body, content_type, limit, is_response=True)
        related = envelope.addressing("RelatesTo")
        if self._writer.is_addressed and related not in ("", f"{WSA}/unspecified", message_id(delivery_id)):
            raise _unreadable(response, "the response relates to another message")
        return envelope

    def _judge(self, response: Response, shown: Response) -> None:
        """Judges a response by its status and by expressions such as `ok`, and raises its DeliveryError if they refuse
        it.

        The expressions read `shown` in place of the response.
        """
        try:
            outcome = self._classifier.outcome_of(shown)
            if outcome != "delivered":
                raise self._status_error(response, delivery_error(response, outcome, self._context.clock.now()))
        except DeliveryError as error:
            error.words = self._classifier.read_reason(shown)
            raise

    def _status_error(self, response: Response, error: DeliveryError) -> DeliveryError:
        if response.status != 415 or not isinstance(error, Rejected):
            return error
        hint = "Choose another port or version, or change mtom"
        reason = f"answered 415: it does not take this message of SOAP {self._operation.version.name}. {hint}"
        return Rejected(reason, evidence=error.evidence)

    def _verify(self, envelope: SoapEnvelope, response: Response) -> Sequence[Element]:
        try:
            return self._writer.wire.verify(envelope)[1]
        except (Fault, Unavailable) as error:
            raise _unreadable(response, str(error)) from error

    def _of_fault(self, fault: Fault, envelope: SoapEnvelope, response: Response) -> Receipt:
        """Turns a SOAP fault into the outcome of the delivery.

        Returns a receipt if the fault counts as "delivered" or "not found", and else raises the delivery error.
        """
        outcome = classify_fault(fault, response, self._operation.faults, self._options)
        if outcome != "delivered" and outcome != "not found":
            error = fault_error(fault, outcome, response, self._context.clock.now())
            raise error.quoting(read_fault_text(fault))
        self._verify(envelope, response)
        note = f"{name_fault(fault)}: {read_fault_text(fault)}"
        return Receipt(note=note, reply=Reply(status=404) if outcome == "not found" else None)

    def _of_wrong_encoding(self, envelope: SoapEnvelope, response: Response, *, wants_response: bool) -> Receipt:
        """Returns a receipt without a reply for a success whose letters are not known. Raises MaybeSent if a step, a
        sender or an expression would read them."""
        if wants_response or self._judges_reply:
            raise _unreadable(response, envelope.wrong_byte)
        self._verify(envelope, response)
        payload, _ = self._payload(envelope, response)
        self._judge(response, _as_xml(response, payload.xml))
        return Receipt(note=f"{response.status} ({envelope.wrong_byte})")

    def _of_success(self, envelope: SoapEnvelope, response: Response) -> Receipt:
        """Verifies and judges a successful response, and returns its receipt with the reply.

        A response that only breaks its schema still counts as delivered: the service has done the work.
        """
        trusted = self._verify(envelope, response)
        payload, finding = self._payload(envelope, response)
        note = finding or payload.xml[:MAX_EVIDENCE_BYTES].decode("utf-8", "replace")
        reply = self._reply(envelope, with_attachments(payload, envelope.attachments), trusted)
        self._judge(response, _as_xml(response, reply.body))
        if envelope.repair:
            self._context.logger("soap").warning("%s: in a response %s", self._context.name, envelope.repair)
            note = f"(in the response {envelope.repair}) {note}"
        return Receipt(note=f"{response.status} {note}".rstrip()[:1000], reply=reply)

    def _payload(self, envelope: SoapEnvelope, response: Response) -> tuple[Payload, str]:
        """Returns the payload of a response, and a note if it breaks its schema or cannot be checked."""
        if (shape := self._operation.response) is None:
            return detach(envelope.content), ""
        try:
            payload = self._bodies.read(envelope, shape)
        except Fault as error:
            raise _unreadable(response, error.reason) from error
        try:
            self._bodies.check(payload, shape)
        except Invalid as error:
            if shape.parts is None and payload.tag != shape.tag:
                raise _unreadable(response, str(error)) from error
            return payload, f"in the response {error}"
        obstacle = self._bodies.obstacle(shape)
        return payload, obstacle and f"the response is not checked: {obstacle}"

    def _reply(self, envelope: SoapEnvelope, payload: Payload, trusted: Sequence[Element]) -> Reply:
        """Builds the reply from the payload of a response and those of its header blocks that are passed on.

        A block that repeats one of ours with a secret is never passed on.
        """
        names = self._options.pass_blocks
        blocks = [
            block
            for block in application_blocks(envelope)
            if block.tag not in self._secret_blocks and (names is None or is_named(block, names))
        ]
        passed = [block for block in blocks if block in trusted]
        if self._options.envelope:
            written = [write_block(block, envelope.version) for block in passed]
            return Reply(body=write_envelope(envelope.version, written, payload.xml), media_type=MEDIA_TYPE)
        left = [local_name(block.tag) for block in blocks if block not in passed]
        return Reply(body=payload.xml, headers=write_carried(Carried("", passed, left)), media_type=MEDIA_TYPE)


def _as_xml(response: Response, xml: bytes) -> Response:
    return replace(response, headers={**response.headers, "content-type": MEDIA_TYPE}, body=xml)


def _unreadable(response: Response, reason: str) -> MaybeSent:
    """The error for an answer that does not prove the delivery. After a success the request is not repeated."""
    evidence = response.body[:MAX_EVIDENCE_BYTES]
    is_success = 200 <= response.status < 300
    return MaybeSent(
        f"answered {response.status}, but {reason}", evidence=evidence, code="D455", is_answered=is_success
    )
