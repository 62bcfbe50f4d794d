"""The values of the SOAP encoding as a tree, in which each reference is replaced by its value. Pure functions."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final
from xml.sax.saxutils import quoteattr

from esb_plugins.adapters.soap.documents import SOAP_ENCODING, XML, XS
from esb_plugins.adapters.soap.envelope import VERSIONS, Fault, local_name, namespace_of, resolve_name, xml_text
from esb_plugins.formats.xml.parser import Element
from msgspec import Struct

XSI: Final = "http://www.w3.org/2001/XMLSchema-instance"
ENCODING_1_2: Final = "http://www.w3.org/2003/05/soap-encoding"
NIL: Final = f"{{{XSI}}}nil"
MAX_DEPTH: Final = 200
MAX_GROWTH_CHARS: Final = 20_000_000
"""By so much the references of a message may make it longer. An element counts as ELEMENT_CHARS beside its text."""
ELEMENT_CHARS: Final = 40
_OLD_XSI: Final = "http://www.w3.org/1999/XMLSchema-instance"
_IDS: Final = ("id", f"{{{ENCODING_1_2}}}id")
_NILS: Final = (NIL, f"{{{XSI}}}null", f"{{{_OLD_XSI}}}null")
_TYPES: Final = (f"{{{XSI}}}type", f"{{{_OLD_XSI}}}type")
_ITEM_TYPES: Final = (f"{{{SOAP_ENCODING}}}arrayType", f"{{{ENCODING_1_2}}}itemType")
_SIZE: Final = f"{{{ENCODING_1_2}}}arraySize"
_CONSUMED: Final = frozenset(
    {*_IDS, *_NILS, *_TYPES, *_ITEM_TYPES, _SIZE, f"{{{SOAP_ENCODING}}}root", f"{{{ENCODING_1_2}}}nodeType"}
    | {version.tag("encodingStyle") for version in VERSIONS.values()}
)
_PREFIXES: Final = {XSI: "xsi", XS[1:-1]: "xsd", SOAP_ENCODING: "soapenc", ENCODING_1_2: "enc", XML: "xml"}


class Value(Struct, frozen=True):
    """An XML element as a value of the SOAP encoding, with its references resolved.

    `type` is its xsi:type. An array has the type of its items in `item_type`, and in `size` the lengths of its
    dimensions, such as "3" or "2,3".
    """

    tag: str
    type: str = ""
    text: str = ""
    children: Sequence[Value] = ()
    attributes: Mapping[str, str] = {}
    item_type: str = ""
    size: str = ""


class ValueReader:
    """Converts elements of the SOAP encoding to `Value` trees, and resolves their references among the elements below
    `root`.
    """

    def __init__(self, root: Element) -> None:
        self._ids = {item.get(name): item for item in root.iter() for name in _IDS if item.get(name)}
        self._room = MAX_GROWTH_CHARS + sum(map(_weight, root.iter()))

    def read(self, accessor: Element, depth: int = 0) -> Value:
        """Converts an element to a `Value`, with each reference replaced by its value.

        Raises Fault for a reference without a value, and for references without an end.
        """
        element = self._referred(accessor)
        self._room -= _weight(element)
        if depth > MAX_DEPTH or self._room < 0:
            raise Fault("Sender", "its references form a circle, or make it too deep or too long")
        attributes = {name: text for name, text in element.items() if name not in _CONSUMED}
        if element is not accessor:
            name = f"{{{SOAP_ENCODING}}}position"
            if position := accessor.get(name):
                attributes[name] = position
        if _first(element, _NILS) in ("true", "1"):
            attributes[NIL] = "true"
        children = [self.read(child, depth + 1) for child in element]
        text = "".join([element.text or "", *(child.tail or "" for child in element)])
        kind = _first(element, _TYPES)
        items = _first(element, _ITEM_TYPES)
        items, _, size = items.removesuffix("]").rpartition("[") if items.endswith("]") else (items, "", "")
        return Value(
            accessor.tag,
            kind and resolve_name(element, kind),
            text if not children or text.strip() else "",
            children,
            attributes,
            items and resolve_name(element, items),
            size or ",".join(element.get(_SIZE, "").split()),
        )

    def _referred(self, element: Element) -> Element:
        for _ in range(MAX_DEPTH):
            href = element.get("href", "")
            name = href[1:] if href.startswith("#") else element.get(f"{{{ENCODING_1_2}}}ref", "").removeprefix("#")
            if not name:
                return element
            if name not in self._ids:
                raise Fault("Sender", f'the reference "#{name[:100]}" has no value')
            element = self._ids[name]
        raise Fault("Sender", "its references form a circle")


def _weight(element: Element) -> int:
    """Estimates the characters that an element takes without its children, for the limit of growth by references."""
    return ELEMENT_CHARS + len(element.text or "") + len(element.tail or "") + sum(map(len, element.values()))


def _first(element: Element, names: Iterable[str]) -> str:
    return next((str(text).strip() for name in names if (text := element.get(name))), "")


def write_value(root: Value, encoding: str = SOAP_ENCODING) -> bytes:
    """The value as a document. `encoding` decides on the attributes of arrays."""
    prefixes: dict[str, str] = {}
    pieces: list[str] = []

    def name(tag: str) -> str:
        namespace = namespace_of(tag)
        if namespace and namespace not in prefixes:
            prefixes[namespace] = _PREFIXES.get(namespace, f"ns{len(prefixes) + 1}")
        return f"{prefixes[namespace]}:{local_name(tag)}" if namespace else tag

    def write(value: Value) -> None:
        attributes = {_TYPES[0]: name(value.type)} if value.type else {}
        if value.item_type and ENCODING_1_2 in encoding:
            attributes |= {_ITEM_TYPES[1]: name(value.item_type), _SIZE: value.size.replace(",", " ")}
        elif value.item_type:
            attributes[_ITEM_TYPES[0]] = f"{name(value.item_type)}[{value.size}]"
        named = "".join(f" {name(key)}={quoteattr(text)}" for key, text in {**attributes, **value.attributes}.items())
        pieces.extend((f"<{name(value.tag)}", f"{named}>{xml_text(value.text)}"))
        for child in value.children:
            write(child)
        pieces.append(f"</{name(value.tag)}>")

    write(root)
    pieces[0] += "".join(f" xmlns:{prefix}={quoteattr(namespace)}" for namespace, prefix in prefixes.items())
    return "".join(pieces).encode()
