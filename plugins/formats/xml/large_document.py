"""Reads a large document chunk by chunk. Parsed elements need four times the memory of their tree, so each is freed
as soon as it is in the tree."""

from typing import Any, Final

from esb_plugins.formats.xml.parser import (
    Element,
    has_text,
    parser_options,
    raise_fatal_error,
    root_name,
    syntax_error,
)
from esb_plugins.formats.xml.path_types import PathNode
from esb_plugins.formats.xml.reader import Reader, add_value
from esb_plugins.formats.xml.tree_keys import NIL
from lxml import etree

from esb import decode_declared

LARGE_BYTES: Final = 1_000_000
CHUNK_BYTES: Final = 131_072


class NeedsWholeDocument(Exception):
    """A large element has content that `Reader` must see as a whole, such as text between its elements."""


def read_in_chunks(body: bytes, reader: Reader, chunk_bytes: int = CHUNK_BYTES) -> dict[str, Any]:
    """Reads a document into the same tree as `Reader.document`, with less memory.

    `body` must come from `Parser.checked_utf8`. Raises DecodeError or NeedsWholeDocument.
    """
    reader.begin_document()
    tag = f"{{*}}{root_name(body) or '*'}"
    parser = etree.XMLPullParser(events=("start",), tag=tag, **parser_options(content_only=True, long_texts=True))
    root: _OpenElement | None = None
    try:
        for start in range(0, len(body), chunk_bytes):
            parser.feed(body[start : start + chunk_bytes])
            raise_fatal_error(parser)
            for _, element in parser.read_events():
                root = root or _OpenElement(reader, element, parent=reader.path_tree, depth=reader.depth)
            if root is not None:
                root.take_closed()
        parser.close()
    except etree.XMLSyntaxError as error:
        decode_declared(body, "utf-8")  # names a wrong byte better than the parser does
        raise syntax_error(error) from None
    if root is None:
        raise NeedsWholeDocument
    return {root.key: root.finish()}


class _OpenElement:
    """An element whose end is not parsed yet, and the tree of the children that were removed from it."""

    def __init__(self, reader: Reader, element: Element, parent: PathNode | None, depth: int) -> None:
        self.element = element
        self.key = reader.elements[element.tag]
        self._reader = reader
        self._node = None if parent is None else parent.children.get(self.key)
        self._depth = depth
        self._tree: dict[str, Any] = {}
        self._tag_of_key: dict[str, str] = {}
        self._open_child: _OpenElement | None = None
        self._is_begun = False

    def take_closed(self) -> None:
        """Moves the complete children into the tree, which are all but the last one.

        If the last child is longer than a chunk, its own children are moved in the same way.
        """
        if not len(self.element):
            return
        self._is_begun = True
        self._move_children_to_tree(len(self.element) - 1)
        if self._open_child is None:
            self._open_child = _OpenElement(self._reader, self.element[0], parent=self._node, depth=self._depth - 1)
        else:
            self._open_child.take_closed()

    def finish(self) -> Any:
        """Reads the rest of the element after its end tag, and returns its value."""
        if not self._is_begun:
            return self._reader.read_element(self.element, self._node, self._depth)
        self._move_children_to_tree(len(self.element))
        attributes = self._reader.attributes_of(self.element, self._node)
        if self._depth <= 0 or NIL in attributes or has_text(self.element.text):
            raise NeedsWholeDocument
        return attributes | self._tree

    def _move_children_to_tree(self, count: int) -> None:
        """Adds the first `count` children to the tree, and frees their elements."""
        for child in self.element[:count]:
            key = self._reader.elements[child.tag]
            if has_text(child.tail):
                raise NeedsWholeDocument
            first_tag = self._tag_of_key.setdefault(key, child.tag)
            if first_tag != child.tag:
                raise NeedsWholeDocument
            node = None if self._node is None else self._node.children.get(key)
            if self._open_child is None:
                value = self._reader.read_element(child, node, self._depth - 1)
            else:
                value = self._open_child.finish()
                self._open_child = None
            add_value(self._tree, key, value)
        del self.element[:count]
