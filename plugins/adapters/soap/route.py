"""One route of the source `soap`: checks a request and makes a message of it, and makes the response of its reply."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

import msgspec
from esb_plugins.adapters.soap.envelope import (
    NO_RESPONSE,
    NOT_DELIVERED,
    WSA,
    Envelope,
    Fault,
    Payload,
    detach,
    is_envelope,
    local_name,
    read_envelope,
    read_fault,
    xml_text,
)
from esb_plugins.adapters.soap.mtom import MULTIPART
from esb_plugins.adapters.soap.operations import Operation, Shape
from esb_plugins.adapters.soap.options import SoapSource, check_source
from esb_plugins.adapters.soap.security import SECURITY, TokenChecker, read_security
from esb_plugins.adapters.soap.service import read_service
from esb_plugins.adapters.soap.wire import Wire, parse_xml, unpack
from esb_plugins.formats.xml.parser import Element
from lxml import etree

from esb import Accepted, Busy, ContentType, Context, EsbError, Incoming, Invalid, MessageError, OptionError, Reply

MEDIA_TYPE: Final = "application/xml"
MAX_MESSAGE_ID_CHARS: Final = 255
MAX_HEADER_BYTES: Final = 65_536
_DIRECT_REPLIES: Final = ("", f"{WSA}/anonymous", f"{WSA}/none")


class SoapRoute:
    """One route of the source `soap`. Its methods do not wait, and may run in a thread. Raises OptionError when the
    options do not fit the WSDL."""

    def __init__(self, options: SoapSource, context: Context) -> None:
        check_source(options)
        self.options = options
        self.context = context
        self.service = read_service(options, context)
        self.wire = Wire(options, context)
        self._tokens = TokenChecker(self._password_of, float(options.tolerance))
        self._xml = context.codec("xml")
        self._waits_for_target = context.accepted_format().answered
        self._fixed = self._fixed_responses()

    def _password_of(self, user: str) -> str | None:
        reference = self.options.users.get(user)
        return None if reference is None else self.context.secret(reference)

    def _fixed_responses(self) -> dict[str, Payload]:
        """The responses that need no reply, by their tags: the option `responses`, and elements that may be empty."""
        shapes = {item.response.tag: item.response for item in self.service.operations if item.response is not None}
        fixed = {}
        for tag, shape in shapes.items():
            with suppress(Invalid):
                self.service.schemas.check(empty := detach(etree.Element(tag) if tag else None), shape)
                fixed[tag] = empty
        for name in self.options.responses:
            try:
                payload = detach(parse_xml(self.context.resource(name).read_bytes(), ""))
                if payload.tag not in shapes:
                    raise Invalid(f"{payload.tag} is not the response of an operation of this route")
                self.service.schemas.check(payload, shapes[payload.tag])
            except (MessageError, OSError) as error:
                raise OptionError("responses", f"{name}: {error}") from error
            fixed[payload.tag] = payload
        if self.options.operation is not None and not self._waits_for_target and shapes.keys() - fixed.keys():
            raise OptionError("operation", *self._lack_of_response(self.options.operation))
        return fixed

    @staticmethod
    def _lack_of_response(name: str) -> tuple[str, str]:
        hint = 'write reply = "from:TARGET", or name a file with a fixed response in responses'
        return f'operation "{name}" has a response, and the route has none for it', hint

    # --- requests -------------------------------------------------------------------------------------------------

    def incoming(self, envelope: Envelope, operation: Operation, request: Incoming) -> Incoming:
        """Adds the content of the envelope to the message that HTTP has made of the request. Raises Fault, and Busy
        when a password or a certificate cannot be read."""
        self._check_understood(envelope, operation.request)
        caller, trusted = self._authenticate(envelope)
        if not (operation.response is None or self._waits_for_target or operation.response.tag in self._fixed):
            self.context.logger("soap").error("%s: %s; %s", self.context.name, *self._lack_of_response(operation.name))
            raise Fault("Receiver", self._lack_of_response(operation.name)[0])
        payload = detach(envelope.content)
        message_id = envelope.addressing("MessageID")
        if len(message_id) > MAX_MESSAGE_ID_CHARS:
            raise Fault("Sender", f"a MessageID has at most {MAX_MESSAGE_ID_CHARS} characters")
        try:
            self.service.schemas.check(payload, operation.request)
            about = {
                **request.about,
                "operation": operation.name,
                "version": envelope.version.name,
                "key": caller or request.caller,
                "header": self._trees([block for block in envelope.blocks if block in trusted]),
                "unsigned_header": self._trees([block for block in envelope.blocks if block not in trusted]),
            }
        except MessageError as error:
            raise Fault("Sender", str(error)) from error
        return Incoming(
            body=payload.xml,
            headers={**request.headers, "content-type": MEDIA_TYPE},
            about=about,
            once=message_id or request.once,
            caller=caller or request.caller,
            media_type=MEDIA_TYPE,
        )

    def _check_understood(self, envelope: Envelope, shape: Shape) -> None:
        known = {*shape.headers, *([SECURITY] if self.options.users or self.options.trust else [])}
        for tag in envelope.mandatory_tags():
            if tag not in known and not tag.startswith(f"{{{WSA}}}"):
                raise Fault("MustUnderstand", f"the header {tag[:200]} is not understood")
        for block in envelope.blocks:
            is_address = block.tag in (f"{{{WSA}}}ReplyTo", f"{{{WSA}}}FaultTo")
            if is_address and block.findtext(f"{{{WSA}}}Address", "").strip() not in _DIRECT_REPLIES:
                subcodes = [f"{{{WSA}}}InvalidAddressingHeader", f"{{{WSA}}}OnlyAnonymousAddressSupported"]
                raise Fault("Sender", "the response is only sent on the connection of the request", subcodes)

    def _authenticate(self, envelope: Envelope) -> tuple[str, Sequence[Element]]:
        """The caller, and the header blocks that are as trustworthy as the Body."""
        try:
            caller, trusted = self.wire.verify(envelope)
            if self.options.users:
                now = self.context.clock.now()
                caller = self._tokens.check(read_security(envelope, now, float(self.options.tolerance)), now)
        except EsbError as error:
            self.context.logger("soap").error("%s cannot check a login: %s", self.context.name, error)
            raise Busy("logins cannot be checked now") from error
        return caller, trusted

    def _trees(self, blocks: Sequence[Element]) -> dict[str, Any]:
        """Header blocks as `read = "xml"` gives them. The block Security has a password, and is never stored."""
        documents = [detach(block).xml for block in blocks if block.tag != SECURITY]
        if sum(map(len, documents)) > MAX_HEADER_BYTES:
            raise Invalid(f"the header blocks are over {MAX_HEADER_BYTES} bytes")
        tree = self._xml.decode(b"<Header>%b</Header>" % b"".join(documents)).tree["Header"] if documents else {}
        return dict(tree)

    # --- responses ------------------------------------------------------------------------------------------------

    def response(self, operation: Operation, accepted: Accepted) -> Payload | None:
        """The content of the response to a stored request; None for a one-way operation. Raises Fault."""
        reply, shape = accepted.reply, operation.response
        try:
            payload = None if reply is None else _read_reply(reply, operation)
        except MessageError as error:
            raise stored_fault(NO_RESPONSE, accepted.id, f"the reply is not valid: {error}") from error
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
            self.service.schemas.check(payload, shape)
        except Invalid as error:
            self.context.logger("soap").error(
                "the reply of %s is not the response of %s: %s",
                accepted.id,
                operation.name,
                error,
                extra={"message_id": accepted.id},
            )
            raise stored_fault(NO_RESPONSE, accepted.id, f"in the reply {error}") from error
        return payload


def _read_reply(reply: Reply, operation: Operation) -> Payload | None:
    """The element of a reply in XML, which may be in an envelope. Raises Fault when the reply is a fault or an
    error."""
    media = ContentType.parse(reply.media_type)
    envelope: Envelope | None
    if not reply.body.strip() or (media.format != "xml" and media.name != MULTIPART):
        return None
    try:
        if media.name == MULTIPART:
            envelope = unpack(reply.body, reply.media_type, len(reply.body))
        else:
            root = parse_xml(reply.body, reply.media_type)
            envelope = read_envelope(root) if is_envelope(root) else None
    except Fault as error:
        raise Invalid(error.reason) from error
    if envelope is not None and (fault := read_fault(envelope)) is not None:
        raise fault
    payload = detach(root if envelope is None else envelope.content)
    if payload.tag in operation.faults:
        raise Fault("Sender" if 400 <= reply.status < 500 else "Receiver", local_name(payload.tag), (), [payload])
    return payload


def _fields(reply: Reply) -> Mapping[str, Any]:
    """The fields of a reply that the bus has made itself."""
    try:
        return msgspec.json.decode(reply.body, type=dict[str, Any])
    except ValueError:
        return {}


def _refusal(reply: Reply, uid: str) -> Fault:
    reason = str(_fields(reply).get("detail") or f"status {reply.status}")
    code = "Sender" if 400 <= reply.status < 500 else "Receiver"
    return stored_fault(NOT_DELIVERED, uid, f"it is not delivered: {reason}", code)


def stored_fault(tag: str, uid: str, reason: str, code: str = "Receiver") -> Fault:
    """The fault for a request that is on disk. Its detail states that the request is stored."""
    name = local_name(tag)
    detail = Payload(tag, f'<{name} xmlns="urn:esb"><id>{xml_text(uid)}</id></{name}>'.encode())
    return Fault(code, f"the request is stored as {uid}, but {reason}", (), [detail])
