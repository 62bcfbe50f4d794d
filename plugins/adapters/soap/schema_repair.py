"""Repairs common faults of generated XML schemas that libxml2 refuses, although their meaning is clear."""

import re
from collections.abc import Mapping
from typing import Final
from xml.sax.saxutils import quoteattr

from esb_plugins.adapters.soap.documents import SOAP_ENCODING, SWA_REF, WSDL, XMIME, XML, XS
from esb_plugins.adapters.soap.envelope import reparse, resolve_name
from esb_plugins.formats.xml.parser import Element
from lxml import etree

ARRAY: Final = f"{{{SOAP_ENCODING}}}Array"
BUILT_IN_TYPES: Final = frozenset({
    "string", "boolean", "decimal", "float", "double", "duration", "dateTime", "time", "date", "gYearMonth", "gYear",
    "gMonthDay", "gDay", "gMonth", "hexBinary", "base64Binary", "anyURI", "QName", "normalizedString", "token",
    "language", "NMTOKEN", "NMTOKENS", "Name", "NCName", "integer", "nonPositiveInteger", "negativeInteger", "long",
    "int", "short", "byte", "nonNegativeInteger", "unsignedLong", "unsignedInt", "unsignedShort", "unsignedByte",
    "positiveInteger",
})  # fmt: skip
_OTHER_BUILT_IN_NAMES: Final = {"anyType", "anySimpleType", "ID", "IDREF", "IDREFS", "ENTITY", "ENTITIES", "schema"}
_OWN_PREFIX: Final = "esb-target"
_ANY_CONTENT: Final = (
    '<xs:sequence><xs:any minOccurs="0" maxOccurs="unbounded" processContents="skip"/></xs:sequence>'
    '<xs:anyAttribute processContents="skip"/>'
)


def _attributes(*names: str) -> str:
    return "".join(f'<xs:attribute name="{name}" type="xs:string"/>' for name in names)


def _simple_type(name: str, base: str) -> str:
    return f'<xs:simpleType name="{name}"><xs:restriction base="xs:{base}"/></xs:simpleType>'


STANDARD_SCHEMAS: Final[Mapping[str, str]] = {
    XML: _attributes("lang", "space", "base", "id"),
    XMIME: _attributes("contentType", "expectedContentTypes")
    + "".join(
        f'<xs:complexType name="{name}"><xs:simpleContent><xs:extension base="xs:{name}">'
        f'<xs:attribute xmlns:m="{XMIME}" ref="m:contentType"/></xs:extension></xs:simpleContent></xs:complexType>'
        for name in ("base64Binary", "hexBinary")
    ),
    SOAP_ENCODING: _attributes("arrayType", "offset", "position", "root")
    + "".join(f'<xs:complexType name="{name}">{_ANY_CONTENT}</xs:complexType>' for name in ("Array", "Struct"))
    + "".join(_simple_type(name, name) for name in sorted(BUILT_IN_TYPES))
    + _simple_type("base64", "base64Binary"),
    SWA_REF: _simple_type("swaRef", "anyURI"),
}
"""The content of the schemas that need no file, by namespace."""
_GROUP_WITHOUT_CAPTURE: Final = re.compile(r"(\\.|\[(?:\\.|[^\]\\])*\])|\(\?:")
"""`(?:` outside of an escape and a class of characters."""
_OF_ELEMENTS: Final = {"id", "name", "type", "default", "fixed", "nillable", "block"}
_ALLOWED: Final = {
    (f"{XS}complexType", True): {"id", "name", "mixed", "abstract", "block", "final"},
    (f"{XS}complexType", False): {"id", "mixed"},
    (f"{XS}simpleType", True): {"id", "name", "final"},
    (f"{XS}simpleType", False): {"id"},
    (f"{XS}element", True): _OF_ELEMENTS | {"substitutionGroup", "abstract", "final"},
    (f"{XS}element", False): _OF_ELEMENTS | {"ref", "minOccurs", "maxOccurs", "form"},
}
"""The attributes of a declaration, by its tag and by whether it is global."""


def repaired(original: Element) -> Element:
    """Returns a copy of a schema with the common faults of tools repaired, so that libxml2 compiles it.

    The copy has no text, and so no line break. No declaration is moved, because lxml would drop the prefixes that only
    its values use.
    """
    xml = etree.tostring(original, with_tail=False)
    namespace = original.get("targetNamespace", "")
    prefix = f" xmlns:{_OWN_PREFIX}={quoteattr(namespace)} " if namespace else " "
    schema = reparse(xml.replace(b" ", prefix.encode(), 1))
    if namespace:
        _qualify_references(schema)
    etree.strip_elements(schema, f"{XS}annotation")
    for item in list(schema.iter()):
        item.text = item.tail = None
        is_global = item.getparent() is not None and item.getparent().tag in (f"{XS}schema", f"{XS}redefine")
        if (allowed := _ALLOWED.get((item.tag, is_global))) is not None:
            for name in set(item.keys()) - allowed:
                del item.attrib[name]
        if item.tag == f"{XS}pattern":
            item.set("value", _GROUP_WITHOUT_CAPTURE.sub(lambda found: found[1] or "(", item.get("value", "")))
        elif item.tag == f"{XS}element" and item.get("ref") and resolve_name(item, item.get("ref")) == f"{XS}schema":
            _open_data_set(item)
        elif item.tag == f"{XS}restriction" and resolve_name(item, item.get("base", "")) == ARRAY:
            _open_array(item.getparent().getparent())
    for place, item in enumerate(list(schema.iterchildren(f"{XS}import", f"{XS}include"))):
        schema.insert(place, item)
    return schema


def _qualify_references(schema: Element) -> None:
    """Adds the prefix of the target namespace to each reference without a prefix that only the schema itself
    declares.
    """
    names = {item.get("name") for item in schema} - BUILT_IN_TYPES - _OTHER_BUILT_IN_NAMES
    has_plain_import = any(not item.get("namespace") for item in schema.iterchildren(f"{XS}import"))
    wrong = (XS[1:-1], WSDL[1:-1], *([] if has_plain_import else [""]))
    for item in schema.iter():
        for attribute in ("type", "base", "ref", "itemType"):
            name = item.get(attribute)
            if name and name in names and (item.nsmap.get(None) or "") in wrong:
                item.set(attribute, f"{_OWN_PREFIX}:{name}")


def _open_data_set(reference: Element) -> None:
    """Replaces a reference to `xs:schema` by a wildcard, because a DataSet of .NET is a schema followed by its rows."""
    group = reference.getparent()
    for item in group.findall(f"{XS}any"):
        group.remove(item)
    reference.attrib.clear()
    reference.tag = f"{XS}any"
    reference.attrib.update({"minOccurs": "0", "maxOccurs": "unbounded", "processContents": "skip"})


def _open_array(declaration: Element) -> None:
    """Lets an array type of the SOAP encoding have any content, because its items may have any name."""
    declaration[:] = list(etree.fromstring(f'<xs:a xmlns:xs="{XS[1:-1]}">{_ANY_CONTENT}</xs:a>'))
