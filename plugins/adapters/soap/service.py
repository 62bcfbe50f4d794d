"""Reads the WSDL of a source or target, selects its operations, and converts and checks their bodies."""

from collections.abc import Sequence

from esb_plugins.adapters.soap.documents import WSDL, XS, Document, read_documents
from esb_plugins.adapters.soap.encoding import RpcEncoding
from esb_plugins.adapters.soap.envelope import Fault, Payload, SoapEnvelope, SoapVersion, detach, reparse
from esb_plugins.adapters.soap.operations import Definitions, Operation, Shape, choose
from esb_plugins.adapters.soap.options import SoapSource, SoapTarget
from esb_plugins.adapters.soap.schemas import Schemas, describe_bodies
from esb_plugins.adapters.soap.values import Value, write_value
from msgspec import Struct

from esb import Context, ElementOrder, Invalid, OptionError, one_line


class Bodies:
    """Converts between a message of the bus and the content of a Body, in the style of its operation, and checks it.
    Without `checks` no schema is compiled, and only the root of a body is checked. It may be used by several
    threads."""

    def __init__(self, documents: Sequence[Document], shapes: Sequence[Shape], *, checks: bool) -> None:
        self._schemas = Schemas(documents, shapes) if checks else None
        self._encoding = RpcEncoding(documents if any(shape.encoding for shape in shapes) else ())

    def obstacle(self, shape: Shape) -> str:
        """Returns why this SOAP request or response cannot be validated although validation is on, or ""."""
        return "" if self._schemas is None else self._schemas.obstacle(shape)

    def can_check(self, shape: Shape) -> bool:
        """Whether the schema of this request or response is known."""
        return self._schemas is not None and bool(shape.tag) and not self.obstacle(shape)

    def check(self, payload: Payload, shape: Shape, *, is_brief: bool = False) -> None:
        """Raises Invalid unless the payload is the element of this request or response, and fits its schema."""
        if payload.tag != shape.tag:
            found = one_line(payload.tag, 200) or "empty"
            wanted = shape.tag or "empty"
            namespace, _, name = wanted[1:].partition("}")
            hint = f'. Add namespaces = {{ default = "{namespace}" }} to the write step' if found == name else ""
            raise Invalid(f"the body is {found}, and must be {wanted}{hint}", code="M232")
        if self._schemas is None or not shape.tag or self.obstacle(shape):
            return
        if not shape.encoding:
            self._schemas.check(payload, shape, is_brief=is_brief)
            return
        try:
            self._encoding.check(payload, shape, self._schemas)
        except Fault as error:
            raise Invalid(f"the body cannot be read: {error}", code="M232") from error

    def checked_in_order(self, payload: Payload, shape: Shape) -> Payload:
        """Checks an outgoing payload as `check` does, and returns it, put into the order of its schema if it needs
        that.
        """
        try:
            self.check(payload, shape, is_brief=True)
        except Invalid:
            payload = self.in_order(payload, shape)
            self.check(payload, shape)
        return payload

    def in_order(self, payload: Payload, shape: Shape) -> Payload:
        """The payload with its elements in the order of the schema, where that is known."""
        is_known = payload.tag == shape.tag and not shape.encoding
        return self._schemas.in_order(payload, shape) if self._schemas is not None and is_known else payload

    def read(self, envelope: SoapEnvelope, shape: Shape) -> Payload:
        """Returns the content of an envelope's Body as a message of the bus, in plain XML. Raises Fault."""
        if shape.is_bare and envelope.tag != shape.tag:
            begin, _, end = write_value(Value(shape.tag)).rpartition(b"</")
            return Payload(shape.tag, b"".join([begin, *(detach(item).xml for item in envelope.body), b"</", end]))
        if shape.encoding and envelope.content is not None:
            if any(item is not envelope.content and "id" not in item.attrib for item in envelope.body):
                raise Fault("Sender", "the Body has more than one element that is no value of a reference")
            return self._encoding.decode(envelope, shape)
        if len(envelope.body) > 1:
            raise Fault("Sender", "the Body has more than one element")
        return detach(envelope.content)

    def write(self, payload: Payload, shape: Shape, version: SoapVersion) -> bytes:
        """Converts a message of the bus to the content of a Body, in the style of its operation. Raises Fault."""
        if shape.encoding:
            return self._encoding.encode(payload, shape, version)
        return b"".join(detach(item).xml for item in reparse(payload.xml)) if shape.is_bare else payload.xml


class Service(Struct, frozen=True):
    """A service of a WSDL. `operations` are the selected operations; `offered` are all operations of its ports."""

    documents: Sequence[Document]
    operations: Sequence[Operation]
    offered: Sequence[Operation]
    bodies: Bodies


class ReceivedBodies(Struct, frozen=True):
    """The requests that a source receives, or the response of a target, for `esb check`."""

    documents: Sequence[Document]
    shapes: Sequence[Shape]
    has_envelope: bool

    @property
    def outer_elements(self) -> Sequence[str]:
        return ("Envelope", "Body") if self.has_envelope else ()

    def received_schema(self) -> ElementOrder:
        return describe_bodies(self.documents, self.shapes)


def received_bodies(service: Service, options: SoapSource | SoapTarget) -> ReceivedBodies | None:
    """Describes the requests that a source receives, or the response of a target, for `esb check`.

    Returns None if each received Body is empty.
    """
    is_source = isinstance(options, SoapSource)
    received = (operation.request if is_source else operation.response for operation in service.operations)
    shapes = [shape for shape in received if shape is not None and shape.tag]
    has_envelope = isinstance(options, SoapTarget) and options.envelope
    return ReceivedBodies(service.documents, shapes, has_envelope) if shapes else None


def read_service(options: SoapSource | SoapTarget, context: Context) -> Service:
    """Reads the WSDL and compiles its schemas. Raises OptionError, also when no request can be checked."""
    documents = read_documents(options.soap, context.resource, needs_schemas=options.check)
    every = list(Definitions(documents).operations())
    operations = choose(every, options.operation, options.port, options.version)
    operations = operations[:1] if isinstance(options, SoapTarget) else operations
    shapes = [shape for item in operations for shape in (item.request, item.response) if shape is not None]
    names = {item.get("name") for document in documents for item in document.root.iter(f"{XS}element", f"{WSDL}part")}
    for name in options.mtom:
        if name not in names:
            raise OptionError("mtom", f'the WSDL has no element "{name}"', "write its name without a prefix or a path")
    bodies = Bodies(documents, shapes, checks=options.check)
    obstacles = [bodies.obstacle(item.request) for item in operations]
    if all(obstacles):
        hint = f'operation "{operations[0].name}" uses it. Correct the schema, or write check = false'
        raise OptionError("soap", obstacles[0], hint)
    return Service(documents, operations, choose(every, None, options.port, options.version), bodies)
