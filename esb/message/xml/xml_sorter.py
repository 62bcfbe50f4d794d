"""Parses an XML document, and sorts its elements by an XML Schema.

The bytes of the elements are moved, so that all else stays as it is written. Moving the elements of lxml would drop
declarations of prefixes that values such as `xsi:type` need.
"""

import re
from typing import Any, Final
lazy from xml.parsers import expat

from msgspec import Struct

from esb.errors import EncodeError
from esb.message.xml.xml_doctype import split_doctype
from esb.message.xml.xml_namespaces import XSI_TYPE, Renamer, start_tag
from esb.message.xml.xsd_content import Content, SchemaContents, local_name
from esb.message.xml.xsd_particles import UnclearOrder

NO_TEXT: Final = re.compile(rb"(?>\s++|<!--.*?-->|<\?.*?\?>)*+", re.DOTALL)


class _Element(Struct):
    """A parsed element with its byte offsets.

    `start` is the offset of the start tag. `end` is that of the end tag, or the one behind `<a/>`.
    """

    tag: str
    start: int
    content: Content | None
    children: list[_Element] = []
    end: int = 0


class Sorter:
    """Sorts the elements of one XML document by its schema.

    The children of an element are moved when the parser reaches its end, which changes no offset outside of it.
    """

    def __init__(
        self, contents: SchemaContents, document: bytes, declared_as: str, renamer: Renamer | None = None
    ) -> None:
        self.last = _Element("", 0, None)
        """The element that began last."""
        self.has_undeclared_prefix = False
        """Whether an `xsi:type` has one."""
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
        parser = self._parser
        prefixes = self._prefixes
        parser.StartElementHandler = self._start
        parser.EndElementHandler = self._end
        parser.StartNamespaceDeclHandler = lambda prefix, uri: prefixes.setdefault(prefix, []).append(uri)
        parser.EndNamespaceDeclHandler = lambda prefix: prefixes[prefix].pop()
        try:
            parser.Parse(split_doctype(self._document)[1], True)
        finally:
            del self._parser  # it refers back to this object, and would keep the document until a collection
        return self._result

    def _start(self, name: str, attributes: dict[str, str]) -> None:
        tag = f"{{{name}" if "}" in name else name
        start = self._parser.CurrentByteIndex
        named = None
        if self._renamer is not None:
            content = self._open[-1].content if self._open else None
            tag, named = self._renamer.start(start, tag, attributes, content, self._prefixes, self._declared_as)
        declaration = self._declaration_of(tag)
        if XSI_TYPE in attributes:
            prefix, _, local = attributes[XSI_TYPE].strip().rpartition(":")
            uri = (self._prefixes.get(prefix or None) or [""])[-1]
            self.has_undeclared_prefix |= bool(prefix and not uri)
            named = self._contents.find("complexType", f"{{{uri}}}{local}" if uri else local)
        declaration = declaration if named is None else named
        self.last = _Element(tag, start, self._contents.content_of(declaration))
        self._open.append(self.last)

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
        try:
            order = content.order_of([child.tag for child in element.children])
        except UnclearOrder as unclear:
            place = ".".join(["body", *(local_name(parent.tag) for parent in self._open)])
            names = ", ".join(map(local_name, unclear.args))
            message = f"{place} repeats a sequence of {names}, and their numbers do not show which belong together"
            raise EncodeError(f'{message}. Write the document with mode = "jsonml"', code="M420", place=place) from None
        if order == sorted(order):
            self._valid.add(shape)
        else:
            self._move(element, order)

    def _move(self, parent: _Element, order: list[int]) -> None:
        """Moves the children of an element into this order, unless there is text between them.

        Each child takes along the white space and the comments before it.
        """
        result = self._result
        pieces = []
        first = position = start_tag(self._document, parent.start).end()
        for child in parent.children:
            if not NO_TEXT.fullmatch(result, position, child.start):
                return
            end = start_tag(self._document, child.start).end()
            if result[end - 2 : end] != b"/>":
                end = result.index(b">", child.end) + 1
            pieces.append(result[position:end])
            position = end
        if NO_TEXT.fullmatch(result, position, parent.end):
            result[first:position] = b"".join([pieces[at] for at in order])
