"""The style rpc/encoded. Inside the bus such a message is plain XML: it has no references, the items of an array are
named `item`, and only a value whose type the WSDL leaves open has an xsi:type. Pure functions."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final, Literal

from esb_plugins.adapters.soap.documents import SOAP_ENCODING, WSDL, XS, Document
from esb_plugins.adapters.soap.envelope import (
    Payload,
    SoapEnvelope,
    SoapVersion,
    local_name,
    namespace_of,
    qualified,
    reparse,
    resolve_name,
)
from esb_plugins.adapters.soap.operations import MessagePart, Shape
from esb_plugins.adapters.soap.schema_repair import ARRAY, BUILT_IN_TYPES
from esb_plugins.adapters.soap.schemas import RPC, Schemas, raise_findings
from esb_plugins.adapters.soap.values import ENCODING_1_2, NIL, Value, ValueReader, write_value
from esb_plugins.formats.xml.parser import Element
from msgspec import Struct
from msgspec.structs import replace

ANY: Final = f"{XS}anyType"
_BUILT_IN_NAMESPACES: Final = (
    XS[1:-1],
    SOAP_ENCODING,
    ENCODING_1_2,
    "http://www.w3.org/1999/XMLSchema",
    "http://www.w3.org/2000/10/XMLSchema",
)
_GROUPS: Final = tuple(XS + name for name in ("sequence", "all", "choice", "complexContent", "restriction"))

_RESULT: Final = "{http://www.w3.org/2003/05/soap-rpc}result"
_OFFSET: Final = f"{{{SOAP_ENCODING}}}offset"
_POSITION: Final = f"{{{SOAP_ENCODING}}}position"


class Member(Struct, frozen=True):
    """The declaration of an XML element within a struct or an array of the SOAP encoding.

    `type` is a tag, or the declaration of a type without a name.
    """

    tag: str
    type: str | Element = ANY


class Type(Struct, frozen=True):
    """A type of the SOAP encoding: a simple value, a struct, an array, or "any".

    `name` is its xsi:type, or "". `members` are those of a struct by their local names; one that `is_open` may have
    others. `item` is the element of an array. `checked_as` is the type by which the schema checks a simple value.
    """

    form: Literal["simple", "struct", "array", "any"]
    name: str = ""
    members: Mapping[str, Member] = {}
    is_open: bool = False
    item: Member = Member("item")
    checked_as: str = ""


class Types:
    """The types of a WSDL as the SOAP encoding sees them: simple values, structs and arrays. Finds types by their tags.
    A type that the WSDL does not describe has the form "any"."""

    def __init__(self, documents: Sequence[Document]) -> None:
        self._declared = {
            (local_name(item.tag), qualified(schema.get("targetNamespace", ""), item.get("name", ""))): item
            for document in documents
            for schema in document.root.iter(f"{XS}schema")
            for item in schema
        }
        self._known: dict[Element, Type] = {}

    def of_part(self, part: MessagePart) -> Member:
        """Returns the tag and the type of a WSDL message part, from its element's declaration if it has one."""
        declaration = None if part.type else self._declared.get(("element", part.tag))
        return Member(part.tag, part.type or ANY) if declaration is None else self._member(declaration)

    def find(self, kind: str | Element) -> Type:
        """Returns the type for a qualified name, or for the declaration of a type without a name."""
        if not isinstance(kind, str):
            return self._of_declaration(kind, "")
        if kind.endswith("]"):
            return Type("array", item=Member("item", kind.rpartition("[")[0]))
        name = local_name(kind)
        if namespace_of(kind) in _BUILT_IN_NAMESPACES:
            base = "base64Binary" if name == "base64" else name
            if base in BUILT_IN_TYPES:
                return Type("simple", kind, checked_as=XS + base)
            return Type("array") if name == "Array" else Type("any", "" if name in ("anyType", "ur-type") else kind)
        for tag in ("complexType", "simpleType"):
            if (declaration := self._declared.get((tag, kind))) is not None:
                return self._of_declaration(declaration, kind)
        return Type("any", kind)

    def _of_declaration(self, declaration: Element, name: str) -> Type:
        if declaration not in self._known:
            self._known[declaration] = self._read(declaration, name)
        return self._known[declaration]

    def _read(self, declaration: Element, name: str) -> Type:
        if declaration.tag == f"{XS}simpleType":
            bases = [resolve_name(item, item.get("base", "")) for item in declaration.iterfind(f"{XS}restriction")]
            return Type("simple", name or next(iter(bases), ""), checked_as=name)
        if declaration.find(f"{XS}simpleContent") is not None:
            return Type("simple", name)
        particles = list(self._particles(declaration, set()))
        members = [self._member(item) for item in particles if item.tag == f"{XS}element"]
        if not any(item.get("base") for item in particles):
            is_open = len(members) < len(particles)
            return Type("struct", name, {local_name(member.tag): member for member in members}, is_open)
        item = members[0] if members else Member("item")
        for attribute in declaration.iter(f"{XS}attribute"):
            written = attribute.get(f"{WSDL}arrayType")
            if written and not members:
                item = Member("item", resolve_name(attribute, written.rpartition("[")[0] or written))
        return Type("array", name, item=item)

    def _particles(self, parent: Element, seen: set[Element]) -> Iterator[Element]:
        """The elements and wildcards of a type, after those of its base. An array also has the element that names
        soapenc:Array as its base."""
        if parent in seen:
            return
        seen.add(parent)
        for item in parent:
            base = resolve_name(item, item.get("base") or item.get("ref") or "")
            if item.tag in (f"{XS}element", f"{XS}any") or (base == ARRAY and item.get("base")):
                yield item
            elif item.tag in (f"{XS}extension", f"{XS}group"):
                other = self._declared.get(("group" if item.get("ref") else "complexType", base))
                yield from [item.makeelement(f"{XS}any")] if other is None else self._particles(other, seen)
            if item.tag in (*_GROUPS, f"{XS}extension"):
                yield from self._particles(item, seen)

    def _member(self, element: Element) -> Member:
        if reference := element.get("ref"):
            return self.of_part(MessagePart(resolve_name(element, reference)))
        schema = next(element.iterancestors(f"{XS}schema"))
        form = element.get("form") or schema.get("elementFormDefault")
        is_qualified = form == "qualified" or element.getparent() is schema
        tag = qualified(schema.get("targetNamespace", "") if is_qualified else "", element.get("name", ""))
        inner = next(element.iterchildren(f"{XS}complexType", f"{XS}simpleType"), ANY)
        return Member(tag, resolve_name(element, element.get("type")) if element.get("type") else inner)


class RpcEncoding:
    """Converts between the style rpc/encoded and plain XML, by the types of a WSDL.

    Its methods raise Fault for invalid references.
    """

    def __init__(self, documents: Sequence[Document]) -> None:
        self._types = Types(documents)

    def decode(self, envelope: SoapEnvelope, shape: Shape) -> Payload:
        """The content of the Body as plain XML. Parts whose names are all unknown count by their position."""
        wrapper = self._wrapper(shape)
        value = ValueReader(envelope.root).read(envelope.content)
        parts = [part for part in value.children if part.tag != _RESULT]
        if len(parts) == len(wrapper.members) and not any(local_name(part.tag) in wrapper.members for part in parts):
            parts = [replace(part, tag=name) for part, name in zip(parts, wrapper.members, strict=True)]
        plain = self._plain(replace(value, tag=shape.tag, type="", children=parts), wrapper)
        return Payload(shape.tag, write_value(plain))

    def encode(self, payload: Payload, shape: Shape, version: SoapVersion) -> bytes:
        """Converts a message in plain XML to the rpc/encoded content of a Body, with the type of each value."""
        value = self._encoded(_read(payload), self._wrapper(shape), shape.encoding)
        attributes = {**value.attributes, version.tag("encodingStyle"): shape.encoding}
        return write_value(replace(value, attributes=attributes), shape.encoding)

    def check(self, payload: Payload, shape: Shape, schemas: Schemas) -> None:
        """Raises Invalid for a missing part, an unknown element, and a simple value that does not fit its type. The
        encoding allows any order, and lets each member of a struct be missing or nil."""
        wrapper = self._wrapper(shape)
        root = _read(payload)
        given = {local_name(part.tag) for part in root.children}
        findings = [f"The part '{name}' is missing." for name in wrapper.members if name not in given]
        simple = []
        for value, kind in self._typed(root, wrapper):
            name = local_name(value.tag)
            if kind.form in ("struct", "array") and value.text.strip():
                findings.append(f"Element '{name}': a text is not expected.")
            if kind.form == "simple" or (kind.form == "struct" and not kind.is_open):
                unknown = [item.tag for item in value.children if local_name(item.tag) not in kind.members]
                findings += [f"Element '{tag}': This element is not expected in '{name}'." for tag in unknown[:1]]
            if kind.checked_as and kind.checked_as != f"{XS}QName" and schemas.knows_type(kind.checked_as):
                simple.append(Value(f"{{{RPC}:value}}{name}", kind.checked_as, value.text))
        raise_findings(findings)
        if simple:
            schemas.check_values(write_value(Value(f"{{{RPC}}}values", children=simple)))

    def _wrapper(self, shape: Shape) -> Type:
        """Returns the struct type whose members are the parts of a request or response."""
        return Type("struct", members={local_name(part.tag): self._types.of_part(part) for part in shape.parts or ()})

    def _actual(self, value: Value, declared: Type) -> Type:
        """Returns the effective type of a value. Its own xsi:type counts where the declared type is open, or is a
        struct too.
        """
        own = self._types.find(value.type) if value.type else declared
        if declared.form == "any" and (value.item_type or own.form == "array"):
            declared = own if own.form == "array" else Type("array")
        if declared.form == "array":
            is_open = value.item_type and self._types.find(declared.item.type).form == "any"
            return replace(declared, item=Member(declared.item.tag, value.item_type)) if is_open else declared
        return own if declared.form == "any" or declared.form == own.form == "struct" else declared

    def _children(self, value: Value, kind: Type) -> Iterator[tuple[Value, Member]]:
        for child in value.children:
            yield (
                child,
                kind.item if kind.form == "array" else kind.members.get(local_name(child.tag), Member(child.tag)),
            )

    def _typed(self, value: Value, declared: Type) -> Iterator[tuple[Value, Type]]:
        """Yields the value and all values within it that are not nil, each with its type."""
        if NIL not in value.attributes:
            yield value, (kind := self._actual(value, declared))
            for child, member in self._children(value, kind):
                yield from self._typed(child, self._types.find(member.type))

    def _plain(self, value: Value, declared: Type, known: Type | None = None) -> Value:
        """Converts an encoded value to its plain form: array items are named `item`, and only needed xsi:types stay.

        `known` is the type that the WSDL gives, where `declared` comes from the array of the message.
        """
        kind, known = self._actual(value, declared), known or declared
        is_array = kind.form == "array"
        item = self._types.find(known.item.type) if is_array else None
        children = [
            self._plain(replace(child, tag="item" if is_array else member.tag), self._types.find(member.type), item)
            for child, member in self._children(value, kind)
        ]
        needs_type = known.form == "any" or (kind.form == "struct" and kind.name != known.name)
        name = ARRAY if is_array else kind.checked_as or kind.name
        has_layout = is_array and ("," in value.size or _is_sparse(value))
        return replace(
            value,
            type=name if needs_type and name != known.name and NIL not in value.attributes else "",
            children=children,
            item_type=value.item_type if has_layout else "",
        )

    def _encoded(self, value: Value, declared: Type, encoding: str) -> Value:
        """Converts a plain value to its encoded form: with its xsi:type, its members in order, and an array's size."""
        kind = self._actual(value, declared)
        if NIL in value.attributes:
            return replace(value, type=kind.name, item_type="")
        order = {name: place for place, name in enumerate(kind.members)}
        pairs = sorted(self._children(value, kind), key=lambda pair: order.get(local_name(pair[1].tag), len(order)))
        children = [
            self._encoded(replace(child, tag=member.tag), self._types.find(member.type), encoding)
            for child, member in pairs
        ]
        if kind.form != "array":
            is_text = kind.form == "any" and not children and not value.attributes
            return replace(value, type=kind.name or (f"{XS}string" if is_text else ""), children=children)
        return replace(
            value,
            type="" if ENCODING_1_2 in encoding else ARRAY,
            children=children,
            item_type=kind.item.type if isinstance(kind.item.type, str) else ANY,
            size=value.size if "," in value.size or _is_sparse(value) else str(len(children)),
        )


def _is_sparse(array: Value) -> bool:
    return _OFFSET in array.attributes or any(_POSITION in item.attributes for item in array.children)


def _read(payload: Payload) -> Value:
    root = reparse(payload.xml)
    return replace(ValueReader(root).read(root), type="")
