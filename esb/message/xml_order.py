"""Puts the elements of an XML document into the order and the namespaces of its XML Schema.

The bytes of the elements are moved, so that all else stays as it is written. Moving the elements of lxml would drop
declarations of prefixes that values such as `xsi:type` need.
"""

from __future__ import annotations

import re
from codecs import BOM_UTF16_BE, BOM_UTF16_LE
from collections.abc import Iterable, Sequence
from typing import Any, Final, Literal

from msgspec import Struct

from esb.errors import DecodeError, EncodeError
from esb.message.shapes.xsd_shapes import xsd_shape
from esb.message.xml_namespaces import XSI_TYPE, Renamer, start_tag
from esb.message.xsd_content import Content, SchemaContents, local_name
from esb.message.xsd_particles import UnclearOrder, arrange

_DECLARED_ENCODING: Final = re.compile(rb"""<\?xml\s[^>]*?encoding\s*=\s*["']([\w.-]+)""")
_NO_TEXT: Final = re.compile(rb"(?>\s++|<!--.*?-->|<\?.*?\?>)*+", re.DOTALL)


class ElementOrder:
    """The order of elements by some `xs:schema` elements of lxml, among which are all that they include and import. It
    may be used by several threads."""

    def __init__(self, schemas: Iterable[Any], roots: Sequence[str] = ()) -> None:
        """`roots` are the tags that the shape allows as the root; none means each global element."""
        self._contents = SchemaContents(schemas)
        self.shape = xsd_shape(self._contents, roots)
        """The shape of a body by the same schemas."""

    def apply(
        self,
        document: bytes,
        declared_as: str = "",
        namespaces: Literal["keep", "inner", "all"] = "keep",
        is_new: bool = False,
    ) -> bytes:
        """The document in order. Elements that the schema lacks come last in their parent, and elements within a text
        stay. `declared_as` is the tag of the root's declaration, if that is not its own. With `namespaces` the names
        get those of the schema: below a root that has its namespace, or with "all" also a root without one. `is_new`:
        the document is written from a tree, so no sender has chosen its namespaces. Raises EncodeError for an unknown
        root and when the order is unclear, and DecodeError."""
        from xml.parsers import expat

        try:
            encoding = _encoding_of(document)
            given = document.decode(encoding).encode()
            renamer = (
                None
                if namespaces == "keep"
                else Renamer(self._contents, self.shape, given, namespaces == "all", is_new)
            )
            ordered = _Sorter(self._contents, given, declared_as, renamer).run()
            if renamer is not None and renamer.edits:  # they move the offsets, so the new document is sorted again
                ordered = _Sorter(self._contents, renamer.edited(), declared_as).run()
        except (expat.ExpatError, UnicodeError, LookupError) as error:
            raise DecodeError(f"not XML: {error}", code="M210") from None
        return ordered.decode().encode(encoding) if ordered != given else document


class _Element(Struct):
    """`start` is the offset of the start tag. `end` is that of the end tag, or the one behind `<a/>`."""

    tag: str
    start: int
    content: Content | None
    children: list[_Element] = []
    end: int = 0


class _Sorter:
    """Sorts one document. The children of an element are moved at its end, which changes no offset outside of it."""

    def __init__(
        self, contents: SchemaContents, document: bytes, declared_as: str, renamer: Renamer | None = None
    ) -> None:
        from xml.parsers import expat

        self._renamer = renamer
        self._contents = contents
        self._document = document
        self._declared_as = declared_as
        self._result = bytearray(document)
        self._open: list[_Element] = []
        self._prefixes: dict[str | None, list[str]] = {"xml": ["http://www.w3.org/XML/1998/namespace"]}
        self._valid: set[tuple[Any, ...]] = set()
        self._parser = expat.ParserCreate("utf-8", "}")

    def run(self) -> bytearray:
        parser, prefixes = self._parser, self._prefixes
        parser.StartElementHandler, parser.EndElementHandler = self._start, self._end
        parser.StartNamespaceDeclHandler = lambda prefix, uri: prefixes.setdefault(prefix, []).append(uri)
        parser.EndNamespaceDeclHandler = lambda prefix: prefixes[prefix].pop()
        parser.EntityDeclHandler = _refuse_entity
        try:
            parser.Parse(self._document, True)
        finally:
            del self._parser  # it refers back to this object, and would keep the document until a collection
        return self._result

    def _start(self, name: str, attributes: dict[str, str]) -> None:
        tag = f"{{{name}" if "}" in name else name
        start, named = self._parser.CurrentByteIndex, None
        if self._renamer is not None:
            content = self._open[-1].content if self._open else None
            tag, named = self._renamer.start(start, tag, attributes, content, self._prefixes, self._declared_as)
        declaration = self._declaration_of(tag)
        if XSI_TYPE in attributes:
            prefix, _, local = attributes[XSI_TYPE].strip().rpartition(":")
            uri = (self._prefixes.get(prefix or None) or [""])[-1]
            named = self._contents.find("complexType", f"{{{uri}}}{local}" if uri else local)
        declaration = declaration if named is None else named
        self._open.append(_Element(tag, start, self._contents.content_of(declaration)))

    def _declaration_of(self, tag: str) -> Any:
        if not self._open:
            if (root := self._contents.find("element", self._declared_as or tag)) is None:
                message = f'the schema has no root element "{local_name(tag):.80}", and so no order for it'
                raise EncodeError(message, code="M420", place="body")
            return root
        content = self._open[-1].content
        declaration = None if content is None else content.declarations.get(content.name_of(tag))
        return self._contents.find("element", tag) if declaration is None else declaration

    def _end(self, name: str) -> None:
        element = self._open[-1]
        element.end = self._parser.CurrentByteIndex
        if self._renamer is not None:
            self._renamer.end(element.end)
        if element.content is not None and len(element.children) > 1:
            self._sort(element, element.content)
        self._open.pop().children.clear()
        if self._open:
            self._open[-1].children.append(element)

    def _sort(self, element: _Element, content: Content) -> None:
        shape = (content, *[child.tag for child in element.children])
        if shape in self._valid:
            return
        named = [(content.name_of(child.tag), at) for at, child in enumerate(element.children)]
        try:
            known = arrange(content.particle, [child for child in named if child[0]])
        except UnclearOrder as unclear:
            place = ".".join(["body", *(local_name(parent.tag) for parent in self._open)])
            names = ", ".join(map(local_name, unclear.args))
            message = f"{place} repeats a sequence of {names}, and their numbers do not show which belong together"
            raise EncodeError(f'{message}; write the document with mode = "jsonml"', code="M420", place=place) from None
        order = [at for _, at in known] + [at for name, at in named if not name]
        if order == sorted(order):
            self._valid.add(shape)
        else:
            self._move(element, order)

    def _move(self, parent: _Element, order: list[int]) -> None:
        """Each child takes along the white space and the comments before it."""
        result, pieces = self._result, []
        first = position = start_tag(self._document, parent.start).end()
        for child in parent.children:
            if not _NO_TEXT.fullmatch(result, position, child.start):
                return
            end = start_tag(self._document, child.start).end()
            if result[end - 2 : end] != b"/>":
                end = result.index(b">", child.end) + 1
            pieces.append(result[position:end])
            position = end
        if _NO_TEXT.fullmatch(result, position, parent.end):
            result[first:position] = b"".join([pieces[at] for at in order])


def _refuse_entity(*_: object) -> None:
    raise DecodeError("a DOCTYPE with entities is not read", code="M216")


def _encoding_of(document: bytes) -> str:
    """An encoding in which the bytes can be read, and written again as they are."""
    if document.startswith((BOM_UTF16_LE, b"<\0")):
        return "utf-16-le"
    if document.startswith((BOM_UTF16_BE, b"\0<")):
        return "utf-16-be"
    if declared := _DECLARED_ENCODING.match(document):
        return declared[1].decode()
    try:
        document.decode()
    except UnicodeDecodeError:
        return "latin-1"
    return "utf-8"
