"""One route of the source `soap`: checks a request and makes a message of it."""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from esb_plugins.adapters.http.serving.acknowledgement import OwnHeaders
from esb_plugins.adapters.http.serving.login import Login
from esb_plugins.adapters.soap.attachments import with_attachments
from esb_plugins.adapters.soap.blocks import (
    MAX_HEADER_BYTES,
    Carried,
    application_blocks,
    write_carried,
)
from esb_plugins.adapters.soap.envelope import (
    WSA,
    Fault,
    Payload,
    SoapEnvelope,
    detach,
    local_name,
)
from esb_plugins.adapters.soap.operations import Operation, Shape
from esb_plugins.adapters.soap.options import SoapSource, check_source
from esb_plugins.adapters.soap.responder import Responder
from esb_plugins.adapters.soap.security import SECURITY, TokenChecker, claimed_user, read_security
from esb_plugins.adapters.soap.service import read_service
from esb_plugins.adapters.soap.wire import Wire, compute
from esb_plugins.formats.xml.parser import Element

from esb import Busy, Context, EsbError, Incoming, Invalid, MessageError, Problem

MEDIA_TYPE: Final = "application/xml"
MAX_MESSAGE_ID_CHARS: Final = 255
_DIRECT_REPLIES: Final = ("", f"{WSA}/anonymous", f"{WSA}/none")

Sender = tuple[str, Sequence[Element]]
"""The caller, and the header blocks that are as trustworthy as the Body."""


class SoapRoute:
    """One route of the source `soap`: authenticates and checks its requests, and makes messages of them.

    Its methods that do not wait may run in a thread. Raises OptionError when the options do not fit the WSDL.
    """

    def __init__(self, options: SoapSource, context: Context) -> None:
        check_source(options)
        self.options = options
        self.context = context
        self.login = Login(context, options.scopes)
        self.own_headers = OwnHeaders(context)
        self.service = read_service(options, context)
        self.wire = Wire(options, context)
        self._tokens = TokenChecker(self._password_of, float(options.tolerance))
        self._xml = context.codec("xml")
        self.responder = Responder(options, context, self.service, self.wire)

    def _password_of(self, user: str) -> str | None:
        reference = self.options.users.get(user)
        return None if reference is None else self.context.secret(reference)

    async def identify(self, envelope: SoapEnvelope, operation: Operation, size: int, address: str) -> Sender:
        """Checks the signature and the UsernameToken of an envelope of `size` bytes. Raises Fault, RequestRefused after
        too many wrong ones, and Busy when a password or a certificate cannot be read."""
        self._check_understood(envelope, operation.request)
        if not (self.options.users or self.options.trust):
            return self._authenticate(envelope)
        user = claimed_user(envelope) if self.options.users else None
        try:
            sender = await compute(self.context, size, self._authenticate, envelope)
        except Fault as fault:
            await self.login.report(address, Problem("A312", fault.reason), user)
            raise
        await self.login.report(address, None, user)
        return sender

    def incoming(self, envelope: SoapEnvelope, operation: Operation, request: Incoming, sender: Sender) -> Incoming:
        """Adds the content of the envelope to the message that HTTP has made of the request. Raises Fault."""
        caller, trusted = sender
        self.responder.check_has_response(operation)
        if obstacle := self.service.bodies.obstacle(operation.request):
            hint = "correct it, or write check = false"
            self.context.logger("soap").error(
                "%s refuses %s: %s; %s", self.context.name, operation.name, obstacle, hint
            )
            raise Fault("Receiver", f'operation "{operation.name}" cannot be checked: {obstacle}')
        payload = self.service.bodies.read(envelope, operation.request)
        message_id = envelope.addressing("MessageID")
        if len(message_id) > MAX_MESSAGE_ID_CHARS:
            raise Fault("Sender", f"a MessageID may have at most {MAX_MESSAGE_ID_CHARS} characters")
        try:
            self.service.bodies.check(payload, operation.request)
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
            body=with_attachments(payload, envelope.attachments).xml,
            headers={**request.headers, "content-type": MEDIA_TYPE, **self._carried(envelope, payload, trusted)},
            about=about,
            once=message_id or request.once,
            caller=caller or request.caller,
            media_type=MEDIA_TYPE,
        )

    def _carried(self, envelope: SoapEnvelope, payload: Payload, trusted: Sequence[Element]) -> Mapping[str, str]:
        """Returns the message header that carries the request's trusted SOAP header blocks to a target.

        A block Security is left out, because it may have a password.
        """
        if not envelope.all_blocks:
            return {}
        blocks = application_blocks(envelope)
        left = [local_name(block.tag) for block in blocks if block not in trusted]
        if not (self.options.users or self.options.trust):
            left += ["Security" for block in envelope.all_blocks if block.tag == SECURITY]
        return write_carried(Carried(payload.tag, [block for block in blocks if block in trusted], left))

    def _check_understood(self, envelope: SoapEnvelope, shape: Shape) -> None:
        """Raises Fault for a mandatory header block that the route does not know, or for a reply address elsewhere."""
        known = {*shape.headers, *([SECURITY] if self.options.users or self.options.trust else [])}
        for tag in envelope.mandatory_tags():
            if tag not in known and not tag.startswith(f"{{{WSA}}}"):
                raise Fault("MustUnderstand", f"the header {tag[:200]} is not understood")
        for block in envelope.blocks:
            is_address = block.tag in (f"{{{WSA}}}ReplyTo", f"{{{WSA}}}FaultTo")
            if is_address and block.findtext(f"{{{WSA}}}Address", "").strip() not in _DIRECT_REPLIES:
                subcodes = [f"{{{WSA}}}InvalidAddressingHeader", f"{{{WSA}}}OnlyAnonymousAddressSupported"]
                raise Fault("Sender", "the response is only sent on the connection of the request", subcodes)

    def _authenticate(self, envelope: SoapEnvelope) -> Sender:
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
        """Converts header blocks to the tree that `read = "xml"` gives. Raises Invalid if they are too large.

        The block Security has a password, and is never stored.
        """
        documents = [detach(block).xml for block in blocks if block.tag != SECURITY]
        if sum(map(len, documents)) > MAX_HEADER_BYTES:
            raise Invalid(f"the header blocks are over {MAX_HEADER_BYTES} bytes")
        tree = self._xml.decode(b"<Header>%b</Header>" % b"".join(documents)).tree["Header"] if documents else {}
        return dict(tree)
