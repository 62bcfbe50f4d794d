"""Finds the operations of a WSDL 1.1, each as one port binds it. Pure functions."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final

from esb_plugins.adapters.soap.documents import BINDINGS, SOAP_ENCODING, WSDL, XS, Document, wsdl_error
from esb_plugins.adapters.soap.envelope import VERSIONS, SoapVersion, local_name, qualified, resolve_name
from esb_plugins.formats.xml.parser import Element
from msgspec import Struct
from msgspec.structs import replace

from esb import OptionError

_ACTION_ATTRIBUTES: Final = (
    "{http://www.w3.org/2007/05/addressing/metadata}Action",
    "{http://www.w3.org/2006/05/addressing/wsdl}Action",
)
_MIME: Final = "{http://schemas.xmlsoap.org/wsdl/mime/}"


class MessagePart(Struct, frozen=True):
    """A part of a message: an element with this tag and type. Without a type it is a global element."""

    tag: str
    type: str = ""


class Shape(Struct, frozen=True):
    """Describes the request or the response of a WSDL operation: its root element, parts, header blocks and style.

    `tag` is the root of the message in the bus, or "" for an empty Body. With `parts` it is a wrapper around them,
    which is left out in the Body if it `is_bare`. `headers` are the tags of its header blocks, `action` is its
    wsa:Action, and `encoding` its encodingStyle, or "" for a literal one.
    """

    tag: str
    parts: tuple[MessagePart, ...] | None = None
    headers: frozenset[str] = frozenset()
    action: str = ""
    encoding: str = ""
    is_bare: bool = False

    @property
    def first_tag(self) -> str:
        """The first element in the Body."""
        return self.parts[0].tag if self.is_bare and self.parts else self.tag


class Operation(Struct, frozen=True, kw_only=True):
    """An operation of a WSDL as one port binds it, with its address, action, request and response.

    `response` is None for a one-way operation, and where the WSDL lacks its message. `faults` are the tags of the
    details of its faults. `refusal` says why the operation cannot be used.
    """

    name: str
    port: str
    version: SoapVersion
    address: str
    action: str = ""
    request: Shape = Shape("")
    response: Shape | None = None
    faults: frozenset[str] = frozenset()
    wants_addressing: bool = False
    wants_timestamp: bool = False
    refusal: str = ""


class _Unusable(Exception):
    """An operation is described in a way that cannot be used."""


class Definitions:
    """An index of the messages, port types and bindings in all documents of a WSDL, which lists their operations."""

    def __init__(self, documents: Sequence[Document]) -> None:
        self._roots = [document.root for document in documents if document.root.tag == f"{WSDL}definitions"]
        self._named: dict[tuple[str, str], list[Element]] = defaultdict(list)
        for root in self._roots:
            for item in root.iterchildren(f"{WSDL}message", f"{WSDL}portType", f"{WSDL}binding"):
                self._named[local_name(item.tag), item.get("name", "").rpartition(":")[2]].append(item)

    def operations(self) -> Iterator[Operation]:
        """The operations of all SOAP ports. In a WSDL without such a port, each binding counts as one."""
        bound = []
        for port in (port for root in self._roots for port in root.iterfind(f"{WSDL}service/{WSDL}port")):
            with suppress(_Unusable):
                bound.append((port, self._find("binding", port, "binding")))
        if not any(_soap_child(binding, "binding") is not None for _, binding in bound):
            bound = [(item, item) for root in self._roots for item in root.iterfind(f"{WSDL}binding")]
        for port, binding in bound:
            for name, soap in BINDINGS.items():
                if binding.find(f"{soap}binding") is not None:
                    yield from self._port_operations(port, binding, VERSIONS[name])

    def _port_operations(self, port: Element, binding: Element, version: SoapVersion) -> Iterator[Operation]:
        """Yields the operations of one port, an unusable one with its `refusal`.

        An operation with the name of an earlier one gets the name of its input.
        """
        assertions = self._assertions(binding) | self._assertions(port)
        common = Operation(
            name="",
            port=port.get("name", ""),
            version=version,
            address=_soap_attribute(port, "address", "location"),
            wants_addressing=bool(assertions & {"UsingAddressing", "Addressing"}),
            wants_timestamp="IncludeTimestamp" in assertions,
        )
        declared: dict[str, list[Element]] = defaultdict(list)
        names = set()
        for bound in binding.iterfind(f"{WSDL}operation"):
            name = bound.get("name", "")
            named = replace(common, name=_input_name(bound) or name if name in names else name)
            names.add(name)
            try:
                if not declared:
                    for item in self._find("portType", binding, "type").iterfind(f"{WSDL}operation"):
                        declared[item.get("name")].append(item)
                yield self._operation(named, bound, _declaration(declared.get(name, []), bound))
            except _Unusable as error:
                yield replace(named, refusal=f'operation "{name}" {error}')

    def _find(self, kind: str, element: Element, attribute: str) -> Element:
        """Returns the message, portType or binding that an attribute of the element refers to. Raises _Unusable.

        Many WSDLs have a wrong prefix in a reference. So the name alone counts where only one item has it.
        """
        name = element.get(attribute, "")
        tag = resolve_name(element, name)
        named = self._named.get((kind, local_name(tag)), [])
        found = [item for item in named if qualified(_target_namespace(item), local_name(tag)) == tag]
        if not found and len(named) != 1:
            raise _Unusable(f'needs the {kind} "{name}", which the WSDL does not have (line {element.sourceline})')
        return (found or named)[-1]

    def _operation(self, named: Operation, bound: Element, declared: Element) -> Operation:
        action = _soap_attribute(bound, "operation", "soapAction")
        request = declared.find(f"{WSDL}input")
        response = declared.find(f"{WSDL}output")
        is_described = response is not None and (not response.get("message") or self._has_message(response))
        details = [part for fault in declared.iterfind(f"{WSDL}fault") for part in self._optional_parts(fault)]
        return replace(
            named,
            action=action,
            request=Shape("", action=action) if request is None else self._shape(request, bound, action),
            response=self._shape(response, bound, action) if is_described else None,
            faults=frozenset(_part(part).tag for part in details),
        )

    def _parts(self, element: Element) -> list[Element]:
        """Returns the parts of the message that an input, output, fault or header refers to; none if it names no
        message.
        """
        return list(self._find("message", element, "message").iterfind(f"{WSDL}part")) if element.get("message") else []

    def _has_message(self, element: Element) -> bool:
        with suppress(_Unusable):
            return self._find("message", element, "message") is not None
        return False

    def _optional_parts(self, element: Element) -> list[Element]:
        return self._parts(element) if self._has_message(element) else []

    def _shape(self, message: Element, operation: Element, soap_action: str) -> Shape:
        """Builds the `Shape` of an operation's input or output from its message parts and its binding."""
        bound = next(operation.iterfind(f"{{*}}{local_name(message.tag)}"), operation.makeelement("none"))
        body = next(bound.iter(*_soap_tags("body")), bound)
        headers = {
            part: _part(part, header.get("namespace", "")).tag
            for header in bound.iter(*_soap_tags("header"))
            for part in self._optional_parts(header)
            if part.get("name") == header.get("part")
        }
        attached = {content.get("part") for content in bound.iter(f"{_MIME}content")}
        found = [part for part in self._parts(message) if part not in headers and part.get("name") not in attached]
        if (named := body.get("parts")) is not None:
            found = [part for part in found if part.get("name") in named.split()]
        parts = tuple(map(_part, found))
        style = _soap_attribute(operation, "operation", "style")
        is_rpc = (style or _soap_attribute(operation.getparent(), "binding", "style")) == "rpc"
        shape = Shape("", None, frozenset(headers.values()), _action(message, soap_action))
        if not is_rpc and len(parts) <= 1 and not any(part.type for part in parts):
            return replace(shape, tag=parts[0].tag if parts else "")
        is_encoded = is_rpc and body.get("use") == "encoded"
        name = operation.get("name") + ("Response" if message.tag == f"{WSDL}output" else "")
        return replace(
            shape,
            tag=qualified(body.get("namespace") or _target_namespace(operation), name),
            parts=parts,
            encoding=(body.get("encodingStyle", "").strip() or SOAP_ENCODING) if is_encoded else "",
            is_bare=not is_rpc,
        )

    def _assertions(self, element: Element) -> set[str]:
        """The names of the policy assertions that we follow, in the element or in a policy that it refers to."""
        names = {reference.get("URI", "").removeprefix("#") for reference in element.iterfind("{*}PolicyReference")}
        policies = [item for root in self._roots for item in root.iterfind("{*}Policy") if names & set(item.values())]
        tags = ("{*}UsingAddressing", "{*}Addressing", "{*}IncludeTimestamp")
        return {local_name(found.tag) for item in (element, *policies) for found in item.iter(*tags)}


def _soap_tags(name: str) -> list[str]:
    """Returns the tags of a binding element in both SOAP versions, because some tools mix those of 1.1 into 1.2."""
    return [soap + name for soap in BINDINGS.values()]


def _soap_child(parent: Element, name: str) -> Element | None:
    return next(parent.iterchildren(*_soap_tags(name)), None)


def _soap_attribute(parent: Element, child_name: str, name: str) -> str:
    child = _soap_child(parent, child_name)
    return "" if child is None else str(child.get(name, "")).strip()


def _target_namespace(element: Element) -> str:
    return str(element.getroottree().getroot().get("targetNamespace", ""))


def _input_name(operation: Element) -> str:
    return next((str(item.get("name", "")) for item in operation.iterfind(f"{WSDL}input")), "")


def _declaration(candidates: Sequence[Element], bound: Element) -> Element:
    """Returns the portType's declaration of a bound operation.

    The name of the input chooses among several of one name.
    """
    if not candidates:
        raise _Unusable("is not declared in its portType")
    return next((item for item in candidates if _input_name(item) == _input_name(bound)), candidates[0])


def _part(part: Element, namespace: str = "") -> MessagePart:
    if element := part.get("element"):
        return MessagePart(resolve_name(part, element))
    kind = resolve_name(part, part.get("type")) if part.get("type") else f"{XS}anyType"
    return MessagePart(qualified(namespace, part.get("name", "")), kind)


def _action(message: Element, soap_action: str) -> str:
    """The wsa:Action of an input or output (WS-Addressing 1.0 Metadata, 4.4)."""
    is_input = message.tag == f"{WSDL}input"
    operation = message.getparent()
    given = [*map(message.get, _ACTION_ATTRIBUTES), soap_action if is_input else None]
    suffix = "" if operation.find(f"{WSDL}output") is None else "Request" if is_input else "Response"
    namespace = _target_namespace(message).removesuffix("/")
    names = (namespace, operation.getparent().get("name", ""), message.get("name") or operation.get("name") + suffix)
    return str(next(filter(None, given), (":" if namespace.startswith("urn:") else "/").join(names)))


def choose(operations: Sequence[Operation], name: str | None, port: str | None, version: str | None) -> list[Operation]:
    """The usable operations that fit the options. Raises OptionError when there is none."""
    found = list(operations)
    if not found:
        raise wsdl_error("the WSDL has no operation with a SOAP binding")
    for option, wanted in (("port", port), ("version", version), ("operation", name)):
        values = [{"port": item.port, "version": item.version.name, "operation": item.name}[option] for item in found]
        if wanted is not None and wanted not in values:
            raise OptionError(option, f'the WSDL has no {option} "{wanted}"', f"it has {', '.join(sorted({*values}))}")
        found = [item for item, value in zip(found, values, strict=True) if wanted in (None, value)]
    usable = [item for item in found if not item.refusal]
    if not usable:
        raise wsdl_error(found[0].refusal)
    return usable
