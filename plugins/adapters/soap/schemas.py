"""Joins the schemas of a WSDL into one, and checks the content of a Body by it."""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final
from xml.sax.saxutils import quoteattr

from esb_plugins.adapters.soap.documents import XS, Document
from esb_plugins.adapters.soap.documents import read_documents as read_documents
from esb_plugins.adapters.soap.envelope import Payload, local_name, namespace_of, qualified, reparse, resolve_name
from esb_plugins.adapters.soap.operations import Definitions as Definitions
from esb_plugins.adapters.soap.operations import MessagePart, Shape
from esb_plugins.adapters.soap.schema_repair import STANDARD_SCHEMAS, repaired
from esb_plugins.formats.xml.parser import Element
from lxml import etree

from esb import DecodeError, ElementOrder, EncodeError, Invalid, is_secret, one_line

Name = tuple[str, str]
"""The kind of a declaration (`type`, `element`, `group`, ...) and its tag."""
_KINDS: Final = frozendict({"complexType": "type", "simpleType": "type"})
_TYPE_ATTRIBUTES: Final = ("type", "base", "itemType", "memberTypes")

RPC: Final = "urn:esb:rpc"
"""The namespace in which the wrappers of the style rpc are declared. In their own one, the name may be taken."""
MAX_FINDINGS: Final = 3
MAX_COMPILATIONS: Final = 30
"""After so many failures only the declarations that the operations need are kept."""
CHUNK_BYTES: Final = 65_536
_WRONG_VALUE: Final = re.compile(
    r"Element '([^']+)'(?:, attribute '([^']+)')?: (?:\[facet |'.*' is not a valid value)", re.DOTALL
)
"""The form in which libxml2 reports a value that breaks its type."""
_MAX_SEARCHED_BYTES: Final = 100_000
_BRIEF_CHUNK_BYTES: Final = 2048
_ALL: Final = "esb:all"
_SUBJECT: Final = re.compile(r"Element '(?:\{[^}]*\})?([^']+)'(?:, attribute '(?:\{[^}]*\})?([^']+)')?")
_VALUES: Final = (
    '<xs:element name="values"><xs:complexType><xs:sequence>'
    '<xs:any minOccurs="0" maxOccurs="unbounded" processContents="lax"/></xs:sequence></xs:complexType></xs:element>'
)


class Declarations:
    """The global declarations of prepared schemas, with their dependencies. A declaration that does not compile is
    taken out, so that the others can be used. `schemas` are changed in place. `namespaces` has the namespace of each,
    which for an included file may be that of the including one. `broken` has the reason for each declaration that was
    taken out."""

    def __init__(self, schemas: Mapping[str, Element], namespaces: Mapping[str, str]) -> None:
        self.broken: dict[Name, str] = {}
        self._names: dict[Element, Name] = {}
        self._elements: dict[Name, list[Element]] = defaultdict(list)
        self._needs: dict[Name, set[Name]] = defaultdict(set)
        self._users: dict[Name, set[Name]] = defaultdict(set)
        for file, schema in schemas.items():
            inherited = "" if schema.get("targetNamespace") else namespaces[file]
            for item in (item for item in schema if item.get("name")):
                kind = local_name(item.tag)
                self._names[item] = name = (_KINDS.get(kind, kind), qualified(namespaces[file], item.get("name")))
                self._elements[name].append(item)
                for needed in _references(item, inherited):
                    self._needs[name].add(needed)
                    self._users[needed].add(name)

    def remove(self, item: Element, reason: str) -> None:
        """Takes a declaration out of its schema, with all declarations that need it. Of several with one name the
        others stay.
        """
        name = self._names.get(item)
        if name is None or len(self._elements[name]) > 1:
            if name is not None and item in self._elements[name]:
                self._elements[name].remove(item)
            _detach(item)
            return
        for user in _closure([name], self._users):
            self._discard(user, reason)

    def keep_only(self, names: Iterable[Name], reason: str) -> bool:
        """Takes out every declaration that the named ones do not need. Returns whether there were any."""
        others = self._elements.keys() - self.broken.keys() - _closure(names, self._needs)
        for name in others:
            self._discard(name, reason)
        return bool(others)

    def _discard(self, name: Name, reason: str) -> None:
        self.broken.setdefault(name, reason)
        for item in self._elements[name]:
            _detach(item)


def _detach(item: Element) -> None:
    if item.getparent() is not None:
        item.getparent().remove(item)


def _references(declaration: Element, inherited: str) -> Iterator[Name]:
    for item in declaration.iter(f"{XS}*"):
        for attribute, value in item.items():
            kind = {"ref": local_name(item.tag), "substitutionGroup": "element", "refer": "key"}.get(attribute)
            if not (kind or attribute in _TYPE_ATTRIBUTES):
                continue
            for text in value.split():
                tag = resolve_name(item, text)
                yield kind or "type", tag if tag.startswith("{") else qualified(inherited, tag)


def _closure(names: Iterable[Name], edges: Mapping[Name, set[Name]]) -> set[Name]:
    found = set()
    waiting = list(names)
    while waiting:
        if (name := waiting.pop()) not in found:
            found.add(name)
            waiting += edges.get(name, ())
    return found


class Schemas:
    """Checks and orders SOAP bodies by the compiled schemas of a WSDL, without the declarations that do not compile.

    It may be used by several threads.
    """

    def __init__(self, documents: Sequence[Document], shapes: Iterable[Shape]) -> None:
        literal = [shape for shape in shapes if shape.tag and not shape.encoding]
        wrapped = dict.fromkeys(shape.parts for shape in literal if shape.parts is not None)
        self._wrappers = {parts: f"wrapper{number}" for number, parts in enumerate(wrapped)}
        wrappers = "".join(_declare_wrapper(name, parts) for parts, name in self._wrappers.items())
        self._broken: Mapping[Name, str] = {}
        self._failure = ""
        self._order = ElementOrder([*(schema for _, (_, schema) in _schemas(documents)), _schema(RPC, wrappers)])
        self.compiled = self._compile(documents, wrappers, [("element", self._declared(shape)) for shape in literal])

    def _compile(self, documents: Sequence[Document], wrappers: str, needed: Sequence[Name]) -> Any:
        """Compiles the schemas, and after each failure again without the declarations that the errors name.

        Returns the validator, or None if nothing helps.
        """
        schemas, namespaces = _schema_files(documents, wrappers)
        files = {name: document.name for name, (document, _) in _schemas(documents)}
        declarations = None
        failures = 0
        while True:
            try:
                return _compiled(schemas)
            except etree.XMLSchemaParseError as error:
                errors = list(_errors(error, schemas, files, documents[0].name))
            declarations, failures = declarations or Declarations(schemas, namespaces), failures + 1
            self._broken = declarations.broken
            reason = errors[0][1]
            located = {item: reason for item, reason in reversed(errors) if item is not None}
            for item, cause in reversed(located.items()):
                declarations.remove(item, cause)
            if not located or failures == MAX_COMPILATIONS:
                has_removed = declarations.keep_only([*needed, ("element", f"{{{RPC}}}values")], reason)
                if not has_removed and not located:
                    self._failure = reason
                    return None

    def _declared(self, shape: Shape) -> str:
        return shape.tag if shape.parts is None else f"{{{RPC}}}{self._wrappers[shape.parts]}"

    def obstacle(self, shape: Shape) -> str:
        """Returns why this SOAP request or response cannot be validated by the schemas of the WSDL, or ""."""
        if not shape.tag or shape.encoding:
            return ""
        return self._failure or self._broken.get(("element", self._declared(shape)), "")

    def knows_type(self, tag: str) -> bool:
        return not self._failure and ("type", tag) not in self._broken

    def check(self, payload: Payload, shape: Shape, *, is_brief: bool = False) -> None:
        """Raises Invalid unless the element of this literal request or response fits its schema. With `is_brief` it
        stops soon after the first finding."""
        declared = self._declared(shape)
        xml = payload.xml if shape.parts is None else _renamed(payload.xml, declared)
        findings = self._findings(xml, _BRIEF_CHUNK_BYTES if is_brief else CHUNK_BYTES)
        invalid = () if is_brief else _invalid_values(xml, findings)
        raise_findings([item.replace(declared, shape.tag) for item in findings], invalid)

    def in_order(self, payload: Payload, shape: Shape) -> Payload:
        """Returns the payload of a literal request or response with the element order and the namespaces of the
        schemas.
        """
        try:
            return Payload(payload.tag, self._order.apply(payload.xml, self._declared(shape), "inner"))
        except DecodeError, EncodeError:  # the findings of a check say more
            return payload

    def check_values(self, values: bytes) -> None:
        """Raises Invalid unless each child of the element `values` of the namespace RPC fits its xsi:type."""
        findings = self._findings(values)
        raise_findings([item.replace(f"{{{RPC}:value}}", "") for item in findings], _invalid_values(values, findings))

    def _findings(self, xml: bytes, chunk_bytes: int = CHUNK_BYTES) -> list[str]:
        """Validates XML by the schema, and returns the texts of the first errors.

        The check runs within a parser, so that it can stop there: the check of a tree does not stop, needs quadratic
        time for many findings, and shares its log among threads.
        """
        parser: Any = etree.XMLParser(schema=self.compiled, huge_tree=True, no_network=True)
        fault = ""
        try:
            for begin in range(0, len(xml), chunk_bytes):
                parser.feed(xml[begin : begin + chunk_bytes])
                if parser.feed_error_log.filter_from_errors():
                    break
            parser.close()
        except etree.XMLSyntaxError as error:
            fault = str(error)
        found = [entry.message for entry in parser.feed_error_log.filter_from_errors()]
        return found[:MAX_FINDINGS] or ([fault] if fault else [])


def compile_element(documents: Sequence[Document], tag: str) -> Any:
    """Compiles the schemas of a WSDL to an lxml validator for one element, for a contract.

    Raises ValueError when this element cannot be checked.
    """
    shape = Shape(tag)
    schemas = Schemas(documents, [shape])
    if obstacle := schemas.obstacle(shape):
        raise ValueError(obstacle)
    return schemas.compiled


def raise_findings(findings: Sequence[str], invalid: Sequence[str] = ()) -> None:
    """Raises Invalid with the first schema errors, without secret values, if there are any."""
    if findings:
        text = " ".join(map(_without_secret, findings[:MAX_FINDINGS]))
        raise Invalid(f"the body does not fit the schema: {text}", code="M232").with_invalid_values(*invalid)


def _invalid_values(xml: bytes, findings: Sequence[str]) -> list[str]:
    """Returns the texts of the elements and attributes that break their types.

    There are none if the structure is wrong too, which no other value would mend, or if the document is too large to be
    made of the values in a URL.
    """
    places = [found.groups() for finding in findings if (found := _WRONG_VALUE.match(finding))]
    if not findings or len(places) < len(findings) or len(xml) > _MAX_SEARCHED_BYTES:
        return []
    root = reparse(xml)
    return [
        element.get(attribute, "") if attribute else element.text or ""
        for tag, attribute in places
        for element in root.iter(tag)
    ]


def _compiled(schemas: Mapping[str, Element]) -> Any:
    """Compiles the prepared schemas in memory to an lxml validator.

    It puts the declaration with the index N on the line N + 2 of its file, so that an error shows its declaration.
    """
    for schema in schemas.values():
        schema.text = "\n"
        for item in schema:
            item.tail = "\n"
    files = {name: etree.tostring(schema) for name, schema in schemas.items()}
    parser = etree.XMLParser(resolve_entities=False, no_network=True)
    parser.resolvers.add(_MemoryResolver(files))
    return etree.XMLSchema(etree.fromstring(files[_ALL], parser, base_url=_ALL))


def _errors(
    error: Any, schemas: Mapping[str, Element], files: Mapping[str, str], wsdl: str
) -> Iterator[tuple[Element | None, str]]:
    """Yields each error of a schema compilation as the declaration that it names, or None, and a text.

    The text has no line number, which would refer to the prepared schema and mislead.
    """
    entries = [(entry.filename, entry.line, entry.message) for entry in error.error_log.filter_from_errors()]
    for file, line, message in entries or [("", 0, str(error))]:
        item = schemas[file][line - 2] if file in schemas and 2 <= line < len(schemas[file]) + 2 else None
        if item is not None and item.tag in (f"{XS}import", f"{XS}include") and len(entries) > 1:
            item = None  # a result of the errors in that file
        name = "" if item is None or file == _ALL or not item.get("name") else f"{item.get('name')}: "
        yield item, f"a schema in {files.get(file, wsdl)} cannot be used: {one_line(name + message, 300)}"


def _renamed(xml: bytes, tag: str) -> bytes:
    root = reparse(xml)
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


def _schema_files(documents: Sequence[Document], wrappers: str) -> tuple[dict[str, Element], dict[str, str]]:
    """Prepares all schemas of a WSDL for libxml2, and returns them and their namespaces by internal file names.

    _ALL imports the others. libxml2 imports only one file of a namespace. So each namespace gets a schema that includes
    all its files, and every import leads to that one.
    """
    schemas = dict(_schemas(documents))
    included = {
        f"esb:file-{document.links.get(item.get('schemaLocation'))}-0": item.getparent().get("targetNamespace", "")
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
    contents = {**STANDARD_SCHEMAS, **contents}
    names = {namespace: f"esb:namespace-{number}" for number, namespace in enumerate(contents)}
    files = {name: _linked(schema, document, names) for name, (document, schema) in schemas.items()}
    files |= {names[namespace]: _schema(namespace, content) for namespace, content in contents.items()}
    imports = [f'<xs:import {_named("namespace", key)} schemaLocation="{name}"/>' for key, name in names.items()]
    files[_ALL] = _schema(RPC, "".join(imports) + _VALUES + wrappers)
    return files, {name: schema.get("targetNamespace") or included.get(name, "") for name, schema in files.items()}


def describe_bodies(documents: Sequence[Document], shapes: Sequence[Shape]) -> ElementOrder:
    """Returns the schema's description of these requests or responses, in the form that they have in the bus.

    Nothing is compiled.
    """
    wrapped = {local_name(shape.tag): shape.parts for shape in shapes if shape.parts is not None}
    wrappers = _schema(RPC, "".join(_declare_wrapper(name, parts) for name, parts in wrapped.items()))
    roots = [shape.tag if shape.parts is None else f"{{{RPC}}}{local_name(shape.tag)}" for shape in shapes]
    return ElementOrder([*(schema for _, (_, schema) in _schemas(documents)), wrappers], roots)


def _schemas(documents: Sequence[Document]) -> Iterator[tuple[str, tuple[Document, Any]]]:
    for number, document in enumerate(documents):
        for position, schema in enumerate(document.root.iter(f"{XS}schema")):
            yield f"esb:file-{number}-{position}", (document, schema)


def _linked(schema: Any, document: Document, names: Mapping[str, str]) -> Element:
    """Returns a repaired copy of a schema whose includes and imports lead to the internal file names.

    Imports that it has left out are added.
    """
    copy = repaired(schema)
    for item in copy.iterchildren(f"{XS}include", f"{XS}redefine"):
        item.set("schemaLocation", f"esb:file-{document.links.get(item.get('schemaLocation'))}-0")
    if schema.getparent() is not None or copy.get("targetNamespace"):  # many tools leave out imports
        known = {copy.get("targetNamespace"), *(item.get("namespace") for item in copy.iterchildren(f"{XS}import"))}
        used = {namespace for _, (_, namespace) in etree.iterwalk(copy, events=("start-ns",))}
        for namespace in sorted((names.keys() & used) - known - {""}):
            copy.insert(0, etree.Element(f"{XS}import", namespace=namespace))
    for item in copy.iterchildren(f"{XS}import"):
        item.attrib.pop("schemaLocation", None)
        if name := names.get(item.get("namespace", "")):
            item.set("schemaLocation", name)
    return copy


def _named(attribute: str, namespace: str) -> str:
    return f"{attribute}={quoteattr(namespace)}" if namespace else ""


def _schema(namespace: str, content: str) -> Element:
    return reparse(
        f'<xs:schema xmlns:xs="{XS[1:-1]}" {_named("targetNamespace", namespace)}>{content}</xs:schema>'.encode()
    )


def _declare_wrapper(name: str, parts: Sequence[MessagePart]) -> str:
    content = f"<xs:complexType><xs:sequence>{''.join(map(_declare_part, parts))}</xs:sequence></xs:complexType>"
    return f'<xs:element name="{name}">{content}</xs:element>'


def _declare_part(part: MessagePart) -> str:
    tag = part.type or part.tag
    named = f"name={quoteattr(part.tag)} type" if part.type else "ref"
    return f"<xs:element xmlns={quoteattr(namespace_of(tag))} {named}={quoteattr(local_name(tag))}/>"
