"""Makes the request of the target `soap` from a delivery."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext, suppress
from typing import Final
from urllib.parse import quote

from esb_plugins.adapters.http.body_secrets import read_secrets, write_secrets
from esb_plugins.adapters.soap.attachments import without_attachments
from esb_plugins.adapters.soap.blocks import is_named, read_carried, write_block
from esb_plugins.adapters.soap.envelope import (
    NOT_XML,
    SOAP_1_1,
    VERSIONS,
    WSA,
    Fault,
    Payload,
    addressing_blocks,
    detach,
    is_envelope,
    local_name,
    read_envelope,
    write_envelope,
)
from esb_plugins.adapters.soap.options import SoapTarget, check_url, secret_places
from esb_plugins.adapters.soap.security import SECURITY, Security, merge_security, write_security, write_token
from esb_plugins.adapters.soap.service import Service
from esb_plugins.adapters.soap.wire import Wire, parse_outgoing, parse_xml
from esb_plugins.formats.xml.parser import Element
from msgspec import Struct

from esb import (
    BuiltRequest,
    ContentType,
    Context,
    DecodeError,
    Delivery,
    EsbError,
    HeaderTemplate,
    Invalid,
    MessageError,
    Rejected,
    Unauthorized,
)

MESSAGE_ID: Final = "messageid"
"""The `id_header` that stands for the MessageID of WS-Addressing, and not for a header of HTTP."""
_HIDDEN: Final = "***"
_OWN_ADDRESSING: Final = frozenset(f"{{{WSA}}}{name}" for name in ("Action", "MessageID", "To", "ReplyTo", "FaultTo"))


class Request(Struct, frozen=True):
    """The HTTP body and the Content-Type of a SOAP request.

    `left` names the header blocks of the message that the request does not have.
    """

    body: bytes
    media_type: str
    left: Sequence[str]


def message_id(delivery_id: str) -> str:
    """Returns the MessageID of WS-Addressing for a delivery."""
    return f"urn:esb:{quote(delivery_id)}"


class RequestWriter:
    """Writes the requests of one operation. It does not wait, and may run in a thread. Raises OptionError."""

    def __init__(self, options: SoapTarget, context: Context, service: Service) -> None:
        self._options = options
        self._context = context
        self._bodies = service.bodies
        self._operation = operation = service.operations[0]
        self.wire = Wire(options, context)
        self.url = options.url or operation.address
        check_url(self.url)
        self.has_id_as_message_id = (context.id_header or "").lower() == MESSAGE_ID
        wanted = operation.wants_addressing if options.addressing is None else options.addressing
        self.is_addressed = wanted or self.has_id_as_message_id
        self._action = operation.request.action if self.is_addressed else operation.action

    @property
    def http_headers(self) -> dict[str, HeaderTemplate]:
        return {"SOAPAction": HeaderTemplate(f'"{self._action}"')} if self._operation.version is SOAP_1_1 else {}

    def write(self, body: bytes, delivery: Delivery, url: str = "") -> Request:
        """Builds the SOAP request for a delivery: checks the body, and adds header blocks, security and attachments.

        `url` is the address with its secrets. Raises Rejected for a body that does not fit the WSDL, and Unauthorized
        when a secret cannot be read.
        """
        operation = self._operation
        fields = self._options.body_secrets
        secrets = read_secrets(fields, self._context, delivery.exchange.sent_secrets()) if fields else {}
        with self._rejecting():
            payload, given = self._read_body(*self._as_xml(body, delivery.media_type, secrets))
            payload, attachments = without_attachments(payload)
            payload = self._bodies.checked_in_order(payload, operation.request)
            blocks, left = self._blocks(given, delivery, self._secret)
            secured = [block for block in blocks if _is_own_security(block)]
            security, replaced = merge_security(self._security(), secured, signs=self._options.sign is not None)
            written = [write_block(block, operation.version) for block in blocks if block not in secured]
            written += self._addressing(delivery, url or self.url)
            content = self._bodies.write(payload, operation.request, operation.version)
            packed = self.wire.pack(
                operation.version, content, written, security=security, action=self._action, attachments=attachments
            )
        return Request(*packed, [*left, *replaced])

    def show(self, delivery: Delivery) -> BuiltRequest:
        """Builds a preview of the request: the envelope before MTOM, with `***` for secrets and for the content of
        Security.

        Another login or address is no change of its content. Raises Rejected.
        """
        if delivery.content is None:
            return self._show_without_body(delivery)
        options = self._options
        version = self._operation.version
        secrets = {name.removeprefix("body."): _HIDDEN for name in options.body_secrets}
        with self._rejecting():
            payload, given = self._read_body(*self._as_xml(delivery.content, delivery.media_type, secrets))
            payload, attachments = without_attachments(payload)
            with suppress(Invalid) if secrets else nullcontext():  # the schema may refuse the stars
                payload = self._bodies.checked_in_order(payload, self._operation.request)
            blocks, _ = self._blocks(given, delivery, lambda reference: _HIDDEN)
            content = self._bodies.write(payload, self._operation.request, version)
        written = [write_block(block, version) for block in blocks if block.tag != SECURITY]
        header = [*written, *self._addressing(delivery, self.url)]
        if options.login or options.sign or len(written) < len(blocks):
            header.append(write_security(_HIDDEN))
        return BuiltRequest(
            body=write_envelope(version, header, content),
            media_type=f"{version.media_type}; charset=utf-8",
            fields={"attachments": ", ".join(part.id for part in attachments)} if attachments else {},
            compared=b" ".join([self._operation.name.encode(), *written, content]),
        )

    def _show_without_body(self, delivery: Delivery) -> BuiltRequest:
        with self._rejecting():
            blocks, _ = self._blocks((), delivery, lambda reference: _HIDDEN)
        written = [write_block(block, self._operation.version) for block in blocks if block.tag != SECURITY]
        return BuiltRequest(
            fields={"(body)": "shown as the route wrote it; it is too large to be kept with its envelope"},
            compared=b" ".join([self._operation.name.encode(), *written]),
        )

    @contextmanager
    def _rejecting(self) -> Iterator[None]:
        """Turns the errors of an invalid body within the block into Rejected."""
        try:
            yield
        except (DecodeError, Invalid, Fault) as error:
            invalid = error.invalid_values if isinstance(error, Invalid) else ()
            raise self._refusal(error, invalid) from error

    def _refusal(self, error: Exception, invalid: Sequence[str]) -> Rejected:
        refusal = Rejected(f"{self._operation.name} was not called: {error}", code="D447")
        return refusal.with_invalid_values(*invalid)

    def _addressing(self, delivery: Delivery, url: str) -> list[bytes]:
        if not self.is_addressed:
            return []
        return addressing_blocks(Action=self._action, MessageID=message_id(delivery.id), To=url)

    def _as_xml(self, body: bytes, media_type: str, secrets: Mapping[str, str]) -> tuple[bytes, str]:
        """The body in XML with these secrets, and its media type. Raises Rejected."""
        if body.startswith(b"{") and "json" in media_type and self._bodies.can_check(self._operation.request):
            body = self._element_of(body)
            media_type = "text/xml"
        if not secrets:
            return body, media_type
        charset = ContentType.parse(media_type).charset
        return write_secrets(body, f"text/xml; charset={charset}" if charset else "text/xml", secrets)

    def _element_of(self, json: bytes) -> bytes:
        """Converts JSON fields, as `with` of a step gives them, to the XML element of the request.

        The schema decides whether they are in its namespace. Raises Rejected.
        """
        shape = self._operation.request
        name = local_name(self._operation.request.tag)
        fields = {}
        try:
            fields = self._context.codec("json").decode(json).tree
            xml = self._context.codec("xml", {"nulls": "omit"})
            root = parse_outgoing(xml.encode(fields if list(fields) == [name] else {name: fields}, None), "")
            root.tag = shape.tag
            with suppress(Invalid):
                return self._bodies.checked_in_order(detach(root), shape).xml
            for element in root.iterdescendants():
                element.tag = shape.tag.removesuffix(name) + local_name(element.tag)
            return detach(root).xml
        except MessageError as error:
            raise self._refusal(error, list(_unwritable_texts(fields))) from error

    def _read_body(self, body: bytes, media_type: str) -> tuple[Payload, Sequence[Element]]:
        """Parses a delivery's body, and returns the payload of the request and the header blocks that the body brings.

        The body is the element of the request, or an envelope that adds header blocks to it.
        """
        if not body.strip():
            return Payload(), ()
        root = parse_outgoing(body, media_type)
        shape = self._operation.request
        if not is_envelope(root):
            return detach(root), ()
        envelope = read_envelope(root)
        if envelope.version is not self._operation.version:
            raise Invalid(f"the body is an envelope of SOAP {envelope.version.name}, and the port has another version")
        is_other = envelope.tag not in (shape.tag, shape.first_tag)
        return detach(envelope.content) if is_other else self._bodies.read(envelope, shape), envelope.all_blocks

    def _blocks(
        self, given: Sequence[Element], delivery: Delivery, secret: Callable[[str], str]
    ) -> tuple[list[Element], list[str]]:
        """Chooses the header blocks of the request, and returns them with the names of those that are left out.

        A block of the option `blocks` replaces one of the body with the same tag, and both replace one that has come
        with the message.
        """
        carried = read_carried(delivery.headers)
        shape = self._operation.request
        names = self._options.pass_blocks
        if names is None:
            passed = [block for block in carried.blocks if carried.tag == shape.tag or block.tag in shape.headers]
        else:
            passed = [block for block in carried.blocks if is_named(block, names)]
        blocks: list[Element] = []
        for candidates in (list(self._configured_blocks(delivery, secret)), given, passed):
            taken = {block.tag for block in blocks} | (_OWN_ADDRESSING if self.is_addressed else set())
            blocks += [block for block in candidates if block.tag not in taken]
        left = [block for block in (*given, *(carried.blocks if names is None else passed)) if block not in blocks]
        return blocks, [*(local_name(block.tag) for block in left), *(carried.left if names is None else ())]

    def _configured_blocks(self, delivery: Delivery, secret: Callable[[str], str]) -> Iterator[Element]:
        """Yields the header blocks of the option `blocks`, with their values and secrets filled in.

        Secrets are put in here only, so that no message decides where they stand.
        """
        for number, template in enumerate(self._options.blocks):
            block = parse_xml(delivery.values.get(f"blocks.{number}", template).encode("utf-8", "replace"), "")
            for name, reference in self._options.secrets.items():
                for element, attribute in secret_places(block, name):
                    if attribute:
                        element.set(attribute, secret(reference))
                    else:
                        element.text = secret(reference)
            yield block

    def _secret(self, reference: str) -> str:
        try:
            value = self._context.secret(reference)
        except EsbError as error:
            raise Unauthorized(str(error), code="D432") from error
        if NOT_XML.search(value):
            raise Unauthorized("a secret has a character that XML does not have", code="D432")
        return value

    def _security(self) -> Security:
        if (login := self._options.login) is None:
            return Security()
        password = self._secret(login.password)
        now = self._context.clock.now()
        token = write_token(login.user, password, now, digest=login.digest, nonce=login.nonce)
        return Security(token, self._operation.wants_timestamp if login.timestamp is None else login.timestamp)


def _unwritable_texts(tree: object) -> Iterator[str]:
    """Yields the strings of a JSON tree that have a character which XML lacks."""
    if isinstance(tree, dict):
        yield from _unwritable_texts(list(tree.values()))
    elif isinstance(tree, list):
        for item in tree:
            yield from _unwritable_texts(item)
    elif isinstance(tree, str) and NOT_XML.search(tree):
        yield tree


def _is_own_security(block: Element) -> bool:
    """Whether a block is the Security of the service itself, and not that of another role."""
    return block.tag == SECURITY and all(
        block.get(version.tag(version.role), "").strip() in version.own_roles for version in VERSIONS.values()
    )
