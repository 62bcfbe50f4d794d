"""Finds the operations of a WSDL 1.1, each as one port binds it. Pure functions."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from esb_plugins.adapters.soap.documents import BINDINGS, WSDL, Document, wsdl_error
from esb_plugins.adapters.soap.envelope import VERSIONS, Version, local_name, resolve_name
from esb_plugins.formats.xml.parser import Element
from msgspec import Struct

from esb import OptionError

_ACTION_ATTRIBUTES: Final = (
    "{http://www.w3.org/2007/05/addressing/metadata}Action",
    "{http://www.w3.org/2006/05/addressing/wsdl}Action",
)


class Shape(Struct, frozen=True):
    """A request or a response. `tag` is the element in the Body, or "" for none. `parts` has the names and types of its
    children in the style rpc. `headers` are the tags of its header blocks, `action` is its wsa:Action."""

    tag: str
    parts: tuple[tuple[str, str], ...] | None = None
    headers: frozenset[str] = frozenset()
    action: str = ""


class Operation(Struct, frozen=True, kw_only=True):
    """`response` is None for a one-way operation. `faults` are the tags of the details of its faults. `refusal` says
    why the operation cannot be used."""

    name: str
    port: str
    version: Version
    address: str
    action: str = ""
    request: Shape = Shape("")
    response: Shape | None = None
    faults: frozenset[str] = frozenset()
    wants_addressing: bool = False
    refusal: str = ""


class _Unsupported(Exception):
    """An operation is bound in a way that is not supported."""


class Definitions:
    """The named parts of all WSDL documents. Raises OptionError for a reference to a part that is missing."""

    def __init__(self, documents: Sequence[Document]) -> None:
        self._roots = [document.root for document in documents if document.root.tag == f"{WSDL}definitions"]
        self._named = {
            (local_name(item.tag), _tag(root.get("targetNamespace"), item.get("name"))): item
            for root in self._roots
            for item in root.iterchildren(f"{WSDL}message", f"{WSDL}portType", f"{WSDL}binding")
        }

    def operations(self) -> Iterator[Operation]:
        """The operations of all SOAP ports. In a WSDL without a service, each binding counts as a port."""
        ports = [port for root in self._roots for port in root.iterfind(f"{WSDL}service/{WSDL}port")]
        bound = [(port, self._find("binding", port, "binding")) for port in ports]
        for port, binding in bound or [(item, item) for (kind, _), item in self._named.items() if kind == "binding"]:
            for name, soap in BINDINGS.items():
                if binding.find(f"{soap}binding") is not None:
                    for operation in binding.iterfind(f"{WSDL}operation"):
                        yield self._operation(port, operation, VERSIONS[name])

    def _find(self, kind: str, element: Element, attribute: str) -> Element:
        name = element.get(attribute, "")
        found = self._named.get((kind, resolve_name(element, name)))
        if found is None:
            raise wsdl_error(f'the WSDL has no {kind} "{name}" (line {element.sourceline})')
        return found

    def _operation(self, port: Element, bound: Element, version: Version) -> Operation:
        soap, name, binding = BINDINGS[version.name], bound.get("name", ""), bound.getparent()
        place = {"name": name, "port": port.get("name", ""), "address": _attribute(port, f"{soap}address", "location")}
        declared = [item for item in self._find("portType", binding, "type") if item.get("name") == name]
        action = _attribute(bound, f"{soap}operation", "soapAction")
        try:
            if len(declared) != 1:
                raise _Unsupported(f"is declared {len(declared)} times in its portType, and must be declared once")
            messages = list(declared[0].iterchildren(f"{WSDL}input", f"{WSDL}output"))
            if not messages or messages[0].tag != f"{WSDL}input":
                raise _Unsupported("does not begin with a request")
            shapes = [self._shape(message, bound, soap, action) for message in messages]
        except _Unsupported as error:
            return Operation(**place, version=version, refusal=f'operation "{name}" {error}')
        details = [part for fault in declared[0].iterfind(f"{WSDL}fault") for part in self._parts(fault)]
        return Operation(
            **place,
            version=version,
            action=action,
            request=shapes[0],
            response=shapes[1] if len(shapes) > 1 else None,
            faults=frozenset(resolve_name(part, part.get("element", "")) for part in details),
            wants_addressing=self._wants_addressing(binding) or self._wants_addressing(port),
        )

    def _parts(self, element: Element) -> list[Element]:
        return list(self._find("message", element, "message").iterfind(f"{WSDL}part"))

    def _shape(self, message: Element, operation: Element, soap: str, soap_action: str) -> Shape:
        style = _attribute(operation, f"{soap}operation", "style")
        style = style or _attribute(operation.getparent(), f"{soap}binding", "style") or "document"
        body = operation.find(f"{message.tag}/{soap}body")
        if body is None:
            raise _Unsupported("has no soap:body; attachments are supported as MTOM, not as mime:multipartRelated")
        if body.get("use") == "encoded":
            raise _Unsupported(f"is {style}/encoded; only document/literal and rpc/literal are supported")
        headers = [
            part
            for header in body.getparent().iterfind(f"{soap}header")
            for part in self._parts(header)
            if part.get("name") == header.get("part")
        ]
        parts = [part for part in self._parts(message) if part not in headers]
        if (named := body.get("parts")) is not None:
            parts = [part for part in parts if part.get("name") in named.split()]
        tags = frozenset(resolve_name(part, part.get("element", "")) for part in headers)
        action = _action(message, soap_action)
        if style == "rpc":
            return Shape(_wrapper(message, body), _typed(parts), tags, action)
        if len(parts) > 1 or not all(part.get("element") for part in parts):
            raise _Unsupported("has the style document, but its body is not one part with an element (WS-I R2201)")
        return Shape(resolve_name(parts[0], parts[0].get("element")) if parts else "", None, tags, action)

    def _wants_addressing(self, element: Element) -> bool:
        """Whether the element, or a policy that it refers to, has an assertion of WS-Addressing."""
        names = {reference.get("URI", "").removeprefix("#") for reference in element.iterfind("{*}PolicyReference")}
        policies = [item for root in self._roots for item in root.iterfind("{*}Policy") if names & set(item.values())]
        return any(True for item in (element, *policies) for _ in item.iter("{*}UsingAddressing", "{*}Addressing"))


def _tag(namespace: str | None, name: str) -> str:
    return f"{{{namespace}}}{name}" if namespace else name


def _attribute(parent: Element, tag: str, name: str) -> str:
    child = parent.find(tag)
    return "" if child is None else str(child.get(name, "")).strip()


def _target_namespace(element: Element) -> str:
    return str(element.getroottree().getroot().get("targetNamespace", ""))


def _wrapper(message: Element, body: Element) -> str:
    """The tag of the element around the parts in the style rpc."""
    name = message.getparent().get("name") + ("Response" if message.tag == f"{WSDL}output" else "")
    return _tag(body.get("namespace") or _target_namespace(body), name)


def _typed(parts: Sequence[Element]) -> tuple[tuple[str, str], ...]:
    if not all(part.get("type") for part in parts):
        raise _Unsupported("has the style rpc, but a part without a type (WS-I R2203)")
    return tuple((part.get("name"), resolve_name(part, part.get("type"))) for part in parts)


def _action(message: Element, soap_action: str) -> str:
    """The wsa:Action of an input or output (WS-Addressing 1.0 Metadata, 4.4)."""
    is_input, operation = message.tag == f"{WSDL}input", message.getparent()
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
