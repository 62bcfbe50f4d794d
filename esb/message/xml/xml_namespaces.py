"""Gives the names of an XML document the namespaces that its XML Schema declares for their places.

A tree has only local names, so a writer leaves an element in the namespace around it, and an attribute in none. Only
such names change: any other namespace was chosen by somebody, and is left to a check.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from itertools import count
from typing import Final, Literal

from msgspec import Struct

from esb.errors import EncodeError
from esb.message.guesses import note_guess
from esb.message.shapes.shape import Shape
from esb.message.xml.xsd_content import Content, Node, SchemaContents, declared_tag, local_name
from esb.message.xml.xsd_particles import ANY

_XSI: Final = "http://www.w3.org/2001/XMLSchema-instance"
XSI_TYPE: Final = f"{_XSI}}}type"
_OF_XSI: Final = ("schemaLocation", "noNamespaceSchemaLocation")
_START_TAG: Final = re.compile(rb"""<([^\s/>]++)((?>[^>"']++|"[^"]*+"|'[^']*+')*+)>""")
_ATTRIBUTE: Final = re.compile(r"""\s++([^\s=]++)\s*+=\s*+("[^"]*+"|'[^']*+')""")
_ESCAPES: Final = str.maketrans({"&": "&amp;", "<": "&lt;", '"': "&quot;"})
Scope = Mapping[str | None, Sequence[str]]
"""The namespaces that each prefix has had on the way to an element. None is the default namespace."""


class Naming(Struct, frozen=True):
    """The arguments of `ElementOrder.apply` that say how the names in an XML document get the namespaces of its
    schema.
    """

    declared_as: str
    namespaces: Literal["keep", "inner", "all"]
    is_new: bool


class NewPrefixes:
    """Allocates the XML namespace prefixes that must be added to the root of one document. `usual` are those of the
    schemas.
    """

    def __init__(self, usual: Mapping[str, str], document: bytes) -> None:
        self.added: dict[str, str] = {}
        self._usual = usual
        self._document = document

    def add(self, uri: str) -> str:
        """Returns the prefix of a namespace: the schema's own if that is free, else a numbered one."""
        if uri not in self.added:
            usual = "xsi" if uri == _XSI else self._usual.get(uri, "ns")
            prefixes = (f"{usual}{number or ''}" for number in count())
            free = (prefix for prefix in prefixes if f"xmlns:{prefix}=".encode() not in self._document)
            self.added[uri] = next(prefix for prefix in free if prefix not in self.added.values())
        return self.added[uri]

    def declarations(self) -> bytes:
        return "".join(_declaration(f":{prefix}", uri) for uri, prefix in self.added.items()).encode()


class _Open(Struct):
    """An XML element whose end tag the parser has not reached yet, with its present and its correct namespace.

    `given` is its namespace in the document, and `wanted` that in the schema. The default namespace below it is `read`
    in the document, and `default` in the result. `renaming` has the old and the new name, if its end tag must change.
    """

    shape: Shape
    given: str = ""
    wanted: str = ""
    read: str = ""
    default: str = ""
    renaming: tuple[bytes, bytes] | None = None


class Renamer:
    """Gives the names of one XML document in UTF-8 the namespaces of its schema, as `edits` collected during parsing.

    `new_prefix` names a namespace that has no prefix yet. A root in another namespace than the schema's leaves the
    document as it is.
    """

    def __init__(
        self, contents: SchemaContents, shape: Shape, document: bytes, naming: Naming, new_prefix: Callable[[str], str]
    ) -> None:
        self.edits: list[tuple[int, int, bytes]] = []
        self._contents = contents
        self._document = document
        self._names_root = naming.namespaces == "all"
        self._is_new = naming.is_new
        self._open = [_Open(shape)]
        self._new_prefix = new_prefix
        self._end_of_root_name = 0
        self._is_active = True

    def start(
        self, at: int, tag: str, attributes: Mapping[str, str], content: Content | None, scope: Scope, declared_as: str
    ) -> tuple[str, Node | None]:
        """Corrects the namespaces in the XML start tag at an offset.

        Returns its right tag, and the complex type that its attribute `type` names. `content` is the content model of
        its parent. Raises EncodeError if the schema has the name in several namespaces there.
        """
        parent = self._open[-1]
        given = _namespace_of(tag)
        name = local_name(tag)
        if len(self._open) == 1:
            self._end_of_root_name = start_tag(self._document, at).end(1)
            wanted = given if declared_as else self._of_root(name, given)
        else:
            wanted = self._of_child(at, name, given, content) if self._is_active else given
        read = (scope.get(None) or [""])[-1] or ""
        element = _Open(parent.shape.at([name]), given, wanted, read, parent.default if read == parent.read else read)
        self._open.append(element)
        names = self._attribute_names(attributes, element.shape, scope) if self._is_active else {}
        if names or wanted != given or element.default != read or parent.default != parent.read:
            self._rewrite(at, name, names, scope)
        named = self._contents.find("complexType", self._type_named(attributes, element.shape)) if names else None
        return f"{{{wanted}}}{name}" if wanted else name, named

    def end(self, at: int) -> None:
        """Closes the element whose end tag is at this offset."""
        if (renaming := self._open.pop().renaming) is not None:
            self.edits.append((at + 2, at + 2 + len(renaming[0]), renaming[1]))

    def edited(self, declared: bytes = b"") -> bytes:
        """Returns the XML document with the collected renamings applied, and these namespace declarations at its
        root.
        """
        pieces = []
        done = 0
        for start, end, text in sorted([*self.edits, (self._end_of_root_name, self._end_of_root_name, declared)]):
            pieces += [self._document[done:start], text]
            done = end
        return b"".join([*pieces, self._document[done:]])

    def _of_root(self, name: str, given: str) -> str:
        field = self._open[0].shape.field(name)
        wanted = given if field is None else field.namespace
        self._is_active = given == wanted or (self._names_root and not given)
        if not self._is_active and not given:
            remedy = f'write namespaces = {{ default = "{wanted}" }}, or default = "" for none'
            note_guess("the root is written without the namespace that the schema of order has", remedy, is_notice=True)
        return wanted if self._is_active else given

    def _of_child(self, at: int, name: str, given: str, content: Content | None) -> str:
        parent = self._open[-1]
        declarations = {} if content is None else content.declarations
        tags = [tag for tag in declarations if tag == name or tag.endswith(f"}}{name}")]
        if len(tags) == 1 and self._contents.may_inherit_namespace(declarations[tags[0]]):
            return given or parent.wanted
        if given not in ("", parent.given, self._open[1].given) or given in map(_namespace_of, tags):
            return given
        if len(tags) > 1:
            message = f'the schema has "{name:.80}" in several namespaces here. Give it a prefix of [namespaces]'
            raise EncodeError(f"{message}, or read the document with prefixes = true", code="M420", place="body")
        if tags:
            return _namespace_of(tags[0])
        if parent.wanted and content is not None and ANY in content.particle.names and self._is_unplaced(at, given):
            remedy = "give it a prefix of [namespaces], or read the document with prefixes = true"
            note_guess("an element that the schema does not declare gets no namespace of its own", remedy)
        return given

    def _is_unplaced(self, at: int, given: str) -> bool:
        """Whether an XML element lacks a namespace that somebody has chosen for it.

        That is so if the element has no namespace, or only the default one around it, in which no schema declares it.
        """
        name, rest = start_tag(self._document, at).groups()
        tag = f"{{{given}}}{name.decode()}"
        node = self._contents.find("element", tag)
        is_declared = node is not None and declared_tag(node) in (tag, name.decode())
        return not given or (self._is_new and not (b":" in name or b"xmlns=" in rest or is_declared))

    def _attribute_names(self, attributes: Mapping[str, str], shape: Shape, scope: Scope) -> dict[str, str]:
        """The new spelling of each attribute that needs a namespace, with `{}` for its value."""
        fields = {name: shape.field(f"@{name}") for name in attributes}
        uris = {name: _XSI * (name in _OF_XSI) if field is None else field.namespace for name, field in fields.items()}
        names = {name: f" {self._prefix_of(uri, scope)}{name}={{}}" for name, uri in uris.items() if uri}
        if named := self._type_named(attributes, shape):
            value = self._prefix_of(_namespace_of(named), scope) + local_name(named)
            names["type"] = f' {self._prefix_of(_XSI, scope)}type="{value}"'
        return names

    def _type_named(self, attributes: Mapping[str, str], shape: Shape) -> str:
        """Returns the qualified name of the schema type that a plain attribute `type` refers to, or "".

        A tree spells `xsi:type` that way. It counts only if the schema declares no attribute `type` there.
        """
        if "type" not in attributes or XSI_TYPE in attributes or "@type" in shape.fields():
            return ""
        name = attributes["type"].strip().rpartition(":")[2]
        node = self._contents.find("complexType", name)
        tags = [*shape.subtypes(), *([] if node is None else [declared_tag(node)])]
        return next((tag for tag in tags if local_name(tag) == name), "")

    def _rewrite(self, at: int, name: str, attributes: Mapping[str, str], scope: Scope) -> None:
        """Writes the start tag of the innermost element again."""
        parent, element = self._open[-2:]
        found = start_tag(self._document, at)
        if b":" in found[1] and element.wanted == element.given:
            name = found[1].decode()
        elif element.wanted in ("", element.default, self._open[1].wanted):
            element.default = element.wanted
        else:
            name = self._prefix_of(element.wanted, scope) + name
        spellings = {**attributes, "xmlns": ""}
        rest = _ATTRIBUTE.sub(
            lambda old: spellings.get(old[1], f" {old[1]}={{}}").replace("{}", old[2]), found[2].decode()
        )
        rest = ("" if element.default == parent.default else _declaration("", element.default)) + rest
        self.edits += [(*found.span(1), name.encode()), (*found.span(2), rest.encode())]
        element.renaming = None if rest.endswith("/") else (found[1], name.encode())

    def _prefix_of(self, uri: str, scope: Scope) -> str:
        """Returns the XML prefix for a namespace, with its colon: one that the document declares, else a new one."""
        known = next((prefix for prefix, uris in scope.items() if prefix and uri in uris[-1:]), "")
        return f"{known or self._new_prefix(uri)}:" if uri else ""


def start_tag(document: bytes, at: int) -> re.Match[bytes]:
    """The name and the rest of the start tag at an offset."""
    found = _START_TAG.match(document, at)
    assert found is not None
    return found


def _namespace_of(tag: str) -> str:
    return tag[1:].rpartition("}")[0]


def _declaration(suffix: str, uri: str) -> str:
    return f' xmlns{suffix}="{uri.translate(_ESCAPES)}"'
