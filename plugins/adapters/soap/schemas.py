"""Joins the schemas of a WSDL into one, and checks the content of a Body by it."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final
from xml.sax.saxutils import quoteattr

from esb_plugins.adapters.soap.documents import XMIME, XML, XS, Document, wsdl_error
from esb_plugins.adapters.soap.envelope import Payload, local_name
from esb_plugins.adapters.soap.operations import Shape
from lxml import etree

from esb import Invalid, is_secret, one_line

RPC: Final = "urn:esb:rpc"
"""The namespace in which the wrappers of the style rpc are declared. In their own one, the name may be taken."""
MAX_FINDINGS: Final = 3
CHUNK_BYTES: Final = 65_536
_SUBJECT: Final = re.compile(r"Element '(?:\{[^}]*\})?([^']+)'(?:, attribute '(?:\{[^}]*\})?([^']+)')?")
_STANDARD_SCHEMAS: Final = {
    XML: "".join(f'<xs:attribute name="{name}" type="xs:string"/>' for name in ("lang", "space", "base", "id")),
    XMIME: "".join(
        f'<xs:attribute name="{name}" type="xs:string"/>' for name in ("contentType", "expectedContentTypes")
    )
    + "".join(
        f'<xs:complexType name="{name}"><xs:simpleContent><xs:extension base="xs:{name}">'
        f'<xs:attribute xmlns:m="{XMIME}" ref="m:contentType"/></xs:extension></xs:simpleContent></xs:complexType>'
        for name in ("base64Binary", "hexBinary")
    ),
}


class Schemas:
    """The compiled schemas. It may be used by several threads. Raises OptionError when a schema is invalid."""

    def __init__(self, documents: Sequence[Document], shapes: Iterable[Shape]) -> None:
        wrapped = dict.fromkeys(shape.parts for shape in shapes if shape.parts is not None)
        self._wrappers = {parts: f"wrapper{number}" for number, parts in enumerate(wrapped)}
        wrappers = "".join(_declare_wrapper(name, parts) for parts, name in self._wrappers.items())
        files = _schema_files(documents, wrappers)
        parser = etree.XMLParser(resolve_entities=False, no_network=True)
        parser.resolvers.add(_MemoryResolver(files))
        try:
            self._schema = etree.XMLSchema(etree.fromstring(files["esb:all"], parser))
        except etree.XMLSchemaParseError as error:
            raise wsdl_error(_describe_error(error, documents)) from error

    def check(self, payload: Payload, shape: Shape) -> None:
        """Raises Invalid unless the payload is the element of this request or response, and fits its schema."""
        if payload.tag != shape.tag:
            found, wanted = one_line(payload.tag, 200) or "empty", shape.tag or "empty"
            raise Invalid(f"the body is {found}, and must be {wanted}", code="M232")
        if not shape.tag:
            return
        declared = shape.tag if shape.parts is None else f"{{{RPC}}}{self._wrappers[shape.parts]}"
        findings = self._findings(payload.xml if shape.parts is None else _renamed(payload.xml, declared))
        if findings:
            text = " ".join(_without_secret(item.replace(declared, shape.tag)) for item in findings)
            raise Invalid(f"the body does not fit the schema: {text}", code="M232")

    def _findings(self, xml: bytes) -> list[str]:
        """The first findings. The check runs within a parser, so that it can stop there: the check of a tree does not
        stop, needs quadratic time for many findings, and shares its log among threads."""
        parser: Any = etree.XMLParser(schema=self._schema, huge_tree=True, no_network=True)
        fault = ""
        try:
            for begin in range(0, len(xml), CHUNK_BYTES):
                parser.feed(xml[begin : begin + CHUNK_BYTES])
                if parser.feed_error_log.filter_from_errors():
                    break
            parser.close()
        except etree.XMLSyntaxError as error:
            fault = str(error)
        found = [entry.message for entry in parser.feed_error_log.filter_from_errors()]
        return found[:MAX_FINDINGS] or ([fault] if fault else [])


def _describe_error(error: Any, documents: Sequence[Document]) -> str:
    """Names the file. The line of the error refers to the prepared schema, and would mislead."""
    first = next(iter(error.error_log.filter_from_errors()), None)
    names = {name: document.name for name, (document, _) in _schemas(documents)}
    file, message = (None, str(error)) if first is None else (first.filename, first.message)
    return f"a schema in {names.get(file or '', documents[0].name)} cannot be used: {one_line(message, 300)}"


def _renamed(xml: bytes, tag: str) -> bytes:
    root = etree.fromstring(xml, etree.XMLParser(huge_tree=True))
    root.tag = tag
    return etree.tostring(root)


def _without_secret(finding: str) -> str:
    subject = _SUBJECT.match(finding)
    if subject is not None and is_secret(subject[2] or subject[1]) and "not expected" not in finding:
        return f"{subject[0]}: the value is not valid."
    return one_line(finding, 300)


class _MemoryResolver(etree.Resolver):
    """Gives the prepared schemas to libxml2, which so never opens a file or an address."""

    def __init__(self, files: Mapping[str, bytes]) -> None:
        super().__init__()
        self._files = files

    def resolve(self, system_url: str, public_id: str, context: Any) -> Any:  # type: ignore[override]  # stubs lack it
        return self.resolve_string(self._files.get(system_url, b"<missing/>"), context, base_url=system_url)


def _schema_files(documents: Sequence[Document], wrappers: str) -> dict[str, bytes]:
    """All schemas by a name of their own; "esb:all" imports the others.

    libxml2 imports only one file of a namespace. So each namespace gets a schema that includes all its files, and
    every import leads to that one."""
    schemas = dict(_schemas(documents))
    included = {
        f"esb:file-{document.links.get(item.get('schemaLocation'))}-0"
        for document in documents
        for item in document.root.iter(f"{XS}include", f"{XS}redefine")
        if item.tag == f"{XS}redefine" or item.getparent().get("targetNamespace")
    }
    redefined = any(True for document in documents for _ in document.root.iter(f"{XS}redefine"))
    contents: dict[str, str] = defaultdict(str)
    for name, (_, schema) in schemas.items():
        namespace = schema.get("targetNamespace", "")
        if name not in included or (namespace and not redefined):
            contents[namespace] += f'<xs:include schemaLocation="{name}"/>'
    contents = {**_STANDARD_SCHEMAS, **contents}
    names = {namespace: f"esb:namespace-{number}" for number, namespace in enumerate(contents)}
    files = {name: _linked(schema, document, names) for name, (document, schema) in schemas.items()}
    files |= {names[namespace]: _schema(namespace, content) for namespace, content in contents.items()}
    imports = [f'<xs:import {_named("namespace", key)} schemaLocation="{name}"/>' for key, name in names.items()]
    return files | {"esb:all": _schema(RPC, "".join(imports) + wrappers)}


def _schemas(documents: Sequence[Document]) -> Iterator[tuple[str, tuple[Document, Any]]]:
    for number, document in enumerate(documents):
        for position, schema in enumerate(document.root.iter(f"{XS}schema")):
            yield f"esb:file-{number}-{position}", (document, schema)


def _linked(schema: Any, document: Document, names: Mapping[str, str]) -> bytes:
    """A schema with the new names as its locations."""
    copy: Any = etree.fromstring(etree.tostring(schema, with_tail=False))  # unlike a deepcopy it keeps all prefixes
    for item in copy.iterchildren(f"{XS}include", f"{XS}redefine"):
        item.set("schemaLocation", f"esb:file-{document.links.get(item.get('schemaLocation'))}-0")
    if schema.getparent() is not None:  # many tools leave out the imports among the schemas inside a WSDL
        known = {copy.get("targetNamespace"), *(item.get("namespace") for item in copy.iterchildren(f"{XS}import"))}
        for namespace in sorted((names.keys() & copy.nsmap.values()) - known - {""}):
            copy.insert(0, etree.Element(f"{XS}import", namespace=namespace))
    for item in copy.iterchildren(f"{XS}import"):
        item.attrib.pop("schemaLocation", None)
        if name := names.get(item.get("namespace", "")):
            item.set("schemaLocation", name)
    return etree.tostring(copy)


def _named(attribute: str, namespace: str) -> str:
    return f"{attribute}={quoteattr(namespace)}" if namespace else ""


def _schema(namespace: str, content: str) -> bytes:
    return f'<xs:schema xmlns:xs="{XS[1:-1]}" {_named("targetNamespace", namespace)}>{content}</xs:schema>'.encode()


def _declare_wrapper(name: str, parts: Sequence[tuple[str, str]]) -> str:
    children = "".join(
        f"<xs:element name={quoteattr(part)} xmlns={quoteattr(kind.rpartition('}')[0][1:])} "
        f"type={quoteattr(local_name(kind))}/>"
        for part, kind in parts
    )
    content = f"<xs:complexType><xs:sequence>{children}</xs:sequence></xs:complexType>"
    return f'<xs:element name="{name}">{content}</xs:element>'
