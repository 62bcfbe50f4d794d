"""Streams the elements at a path in constant memory: elements are removed from the tree once they are read."""

import codecs
import re
from collections.abc import Callable, Collection, Iterable, Iterator
from itertools import chain, repeat
from typing import Any, Final, NamedTuple

from esb_plugins.formats.xml.parser import (
    USUAL_MAX_TEXT_BYTES,
    Element,
    check_attribute_count,
    check_declaration,
    decoded_as,
    detect_encoding,
    parser_options,
    prolog_end,
    raise_fatal_error,
    root_name,
    syntax_error,
)
from esb_plugins.formats.xml.path_types import PathNode
from esb_plugins.formats.xml.reader import INTERLEAVING, Reader
from lxml import etree

from esb import BadPart, DecodeError, Part, as_declared, split_doctype

Event = tuple[str, Element, int]
"""An event of the parser: "start" or "end", the element, and its level. The root has level 1."""

MAX_CHUNK_BYTES: Final = 65_536
MAX_PROLOG_BYTES: Final = 200_000
MAX_TAG_BYTES: Final = 1_000_000
_WHOLE_TAG: Final = re.compile(rb"""<[^<>"']*(?:(?:"[^"<]*"|'[^'<]*')[^<>"']*)*>""")
_SECTION_ENDS: Final = {b"<!--": b"-->", b"<![CDATA[": b"]]>", b"<?": b"?>"}
_SECTION_START: Final = re.compile(b"|".join(map(re.escape, _SECTION_ENDS)))
_MAX_OTHER_NAMES: Final = 1000
_DECLARATION_BYTES: Final = 1024
"""Number of bytes that always contain the whole XML declaration."""


def safe_chunks(chunks: Iterable[bytes], encoding: str | None, max_attributes: int, max_text: int) -> Iterator[bytes]:
    """Prepares a stream of XML for the parser: small chunks of UTF-8, checked for constructs that the parser must not
    receive. The first chunk contains the whole prolog and the beginning of the root. Raises DecodeError for entities,
    an oversized tag or text, or too many attributes."""
    tracker = OpenTagTracker()
    text_bytes = 0
    for chunk in _with_whole_prolog(_to_utf8(_split_chunks(chunks), encoding)):
        tag = tracker.open_tag_after(chunk)
        text_bytes = text_bytes + len(chunk) if tracker.is_in_section or b"<" not in chunk else 0
        if text_bytes > max(max_text, USUAL_MAX_TEXT_BYTES):
            raise DecodeError(f"a text has over {max_text} bytes (option max_size)", code="M215")
        if len(tag) > MAX_TAG_BYTES:
            raise DecodeError(f"a tag has over {MAX_TAG_BYTES // 1_000_000} MB", code="M215")
        if tag.count(b"=") > max_attributes:
            check_attribute_count(tag + b">", max_attributes)
        yield chunk


class OpenTagTracker:
    """Finds the tag that is still open at the end of a chunk. Ignores comments, CDATA and processing instructions."""

    def __init__(self) -> None:
        self._unfinished = b""
        self._section_end = b""
        self.is_in_section = False
        """Whether the whole last chunk lay within one comment, CDATA section or processing instruction."""

    def open_tag_after(self, chunk: bytes) -> bytes:
        """Takes the next chunk, and returns the tag that is still open at its end from its `<` on, or b"" if none
        is."""
        text = self._unfinished + chunk
        position = 0
        while True:
            if self._section_end:
                end = text.find(self._section_end, position)
                self.is_in_section = end < 0 and position == 0
                if end < 0:
                    self._unfinished = text[max(position, len(text) - len(self._section_end) + 1) :]
                    return b""
                position = end + len(self._section_end)
                self._section_end = b""
            section_start = _SECTION_START.search(text, position)
            if section_start is None:
                break
            position = section_start.end()
            self._section_end = _SECTION_ENDS[section_start[0]]
        last_tag_start = text.rfind(b"<", position)
        self._unfinished = (
            b"" if last_tag_start < 0 or _WHOLE_TAG.match(text, last_tag_start) else text[last_tag_start:]
        )
        return self._unfinished


def _with_whole_prolog(stream: Iterator[bytes]) -> Iterator[bytes]:
    """Yields the stream without its DOCTYPE, and with everything up to the root in the first chunk."""
    prolog = b""
    for chunk in stream:
        prolog += chunk
        if len(prolog) > MAX_PROLOG_BYTES or _is_at_root(prolog):
            break
    _, prolog = split_doctype(prolog)
    if len(prolog) > MAX_PROLOG_BYTES and not _is_at_root(prolog):
        raise DecodeError("no root element in the first 200 kB", code="M215", line=1)
    yield prolog
    yield from stream


def _is_at_root(start: bytes) -> bool:
    """Returns whether the root begins in these bytes, with no DOCTYPE before it."""
    position = prolog_end(start)
    return position < len(start) - 2 and start[position : position + 2] not in (b"<!", b"<?")


def _split_chunks(chunks: Iterable[bytes]) -> Iterator[bytes]:
    for chunk in chunks:
        for start in range(0, len(chunk), MAX_CHUNK_BYTES):
            yield chunk[start : start + MAX_CHUNK_BYTES]


def _to_utf8(stream: Iterator[bytes], encoding: str | None) -> Iterator[bytes]:
    """Yields the stream in UTF-8, without a BOM. Its beginning shows the encoding."""
    start = b""
    for chunk in stream:
        start += chunk
        if len(start) >= _DECLARATION_BYTES:
            break
    source_encoding = detect_encoding(start, encoding)
    if source_encoding == "utf-8":
        yield from as_declared(chain([start.removeprefix(codecs.BOM_UTF8)], stream), source_encoding)
        return
    source_encoding = decoded_as(source_encoding)
    decoder = codecs.getincrementaldecoder(source_encoding)()
    bom = "\ufeff"
    try:
        for chunk in as_declared(chain([start], stream), source_encoding):
            text = decoder.decode(chunk)
            recoded = text.removeprefix(bom).encode("utf-8", "surrogatepass")
            if bom and encoding is None:
                check_declaration(recoded, source_encoding)
            yield recoded
            bom = "" if text else bom
        yield decoder.decode(b"", True).encode("utf-8", "surrogatepass")
    except UnicodeError as error:
        raise DecodeError(f"not {source_encoding}: {error}", code="M213") from None


class OuterFields(NamedTuple):
    """The fields of an ancestor of the elements into which an XML document is split.

    `memory` describes the fields that have attributes or children.
    """

    tree: dict[str, Any]
    memory: Any = None

    def note(self, tree: Any) -> None:
        """Registers the XML of these fields with the running message, so that copies of `tree` are checked for
        losses."""
        source = None if self.memory is None else self.memory.as_source(tree)
        if source is not None:
            source.note()


class ElementStream:
    """Reads the elements at `path` from one stream.

    `read_content` converts an element to the tree of the part, `make_memory` creates the `memory` of the part for
    `encode`.
    """

    def __init__(
        self,
        reader: Reader,
        path: str,
        *,
        encoding: str | None,
        read_content: Callable[[Element], Any],
        make_memory: Callable[[bytes, str], Any],
    ) -> None:
        self._reader = reader
        self._path = path
        self._keys = path.split(".")
        self._encoding = encoding
        self._read_content = read_content
        self._make_memory = make_memory
        self._root: Element | None = None
        self._parent: Element | None = None
        self._matched_levels = 0
        self._owner: Element | None = None
        self._fields: dict[str, Any] = {}
        self._raw_fields: list[bytes] = []
        self._owner_level = 0
        self._wanted_names: Collection[str] = ()

    def parts(self, chunks: Iterable[bytes], max_attributes: int, max_text: int) -> Iterator[Part | BadPart]:
        """Yields each element; an invalid one is a BadPart. Raises DecodeError when the document is not XML."""
        for event, element, level in self._events(chunks, max_attributes, max_text):
            if event == "end" and level == len(self._keys):
                yield self._make_part(element)
                element.clear(keep_tail=True)

    def fields(
        self, chunks: Iterable[bytes], max_attributes: int, max_text: int, above: int, names: Collection[str]
    ) -> Iterator[OuterFields]:
        """Yields for each element of a split XML document the fields of its ancestor at level `above`.

        That ancestor is called the owner. The fields are its attributes and its children with these names. When the
        document breaks off, the fields so far are still yielded if they have all names.
        """
        self._owner_level = above
        self._wanted_names = names
        count = 0
        try:
            for event, element, level in self._events(chunks, max_attributes, max_text):
                if level == len(self._keys):
                    count += event == "end"
                elif level == above and event == "start":
                    self._owner = element
                    count = 0
                    self._raw_fields = []
                    INTERLEAVING.name = ""
                    self._fields = self._reader.attributes_of(element, self._node_at(above))
                elif level == above:
                    self._collect_fields(element[:])
                    self._owner = None
                    yield from repeat(self._outer_fields(), count)
        except DecodeError:
            if self._owner is not None:
                self._collect_fields(self._owner[:-1])
                yield from repeat(self._outer_fields(), count if self._fields.keys() >= set(names) else 0)
            raise

    def _outer_fields(self) -> OuterFields:
        """Returns the fields that were collected from the current ancestor of the streamed elements."""
        if not self._raw_fields:
            return OuterFields(self._fields)
        raw = self._recode(b"<_>%b</_>" % b"".join(self._raw_fields))
        return OuterFields(self._fields, self._make_memory(raw, ""))

    def _recode(self, raw: bytes) -> bytes:
        """Converts UTF-8 to the encoding that the codec reads."""
        if self._encoding is None or self._encoding == "utf-8":
            return raw
        return raw.decode().encode(self._encoding, "xmlcharrefreplace")

    def _events(self, chunks: Iterable[bytes], max_attributes: int, max_text: int) -> Iterator[Event]:
        """Yields the start and the end of each element on the path."""
        tags = tuple(f"{{*}}{key.rpartition(':')[2]}" for key in self._keys)
        parser = etree.XMLPullParser(
            events=("start", "end"), tag=tags, **parser_options(content_only=True, long_texts=True)
        )
        try:
            for number, chunk in enumerate(safe_chunks(chunks, self._encoding, max_attributes, max_text)):
                if not number:
                    self._check_root(chunk)
                parser.feed(chunk)
                yield from self._read_events(parser)
                raise_fatal_error(parser)
                self._free_read_elements()
        except etree.XMLSyntaxError as error:
            yield from self._read_events(parser)
            raise syntax_error(error) from None
        try:
            parser.close()
        except etree.XMLSyntaxError as error:  # since 6.2 lxml has now reported an end for each unfinished element
            raise syntax_error(error) from None
        yield from self._read_events(parser)
        if self._matched_levels < max(1, len(self._keys) - 1):
            raise self._missing_error(self._matched_levels)

    def _check_root(self, start: bytes) -> None:
        """Raises DecodeError at the start when the root has another name, without reading the whole stream."""
        if root_name(start) not in ("", self._keys[0].rpartition(":")[2]):
            raise self._missing_error(0)

    def _missing_error(self, level: int) -> DecodeError:
        """Returns the error for a document that has only the first `level` names of the path."""
        missing = ".".join(self._keys[: level + 1])
        message = f'there is no "{missing}" in this document, so nothing at "{self._path}"'
        return DecodeError(message, code="M219", place=f"body.{missing}")

    def _read_events(self, parser: Any) -> Iterator[Event]:
        """Yields the parser's pending events for elements on the path, and notes how much of the path was found."""
        depth = len(self._keys)
        for event, element in parser.read_events():
            if self._parent is not None and element.getparent() is self._parent:  # its ancestors are on the path
                if self._reader.elements[element.tag] == self._keys[-1]:
                    yield event, element, depth
                continue
            ancestors = [element, *element.iterancestors()]
            self._root = ancestors[-1]
            if len(ancestors) <= depth and self._is_on_path(ancestors):
                if len(ancestors) == depth:
                    self._parent = element.getparent()
                self._matched_levels = max(self._matched_levels, len(ancestors))
                yield event, element, len(ancestors)

    def _is_on_path(self, ancestors: list[Element]) -> bool:
        """Returns whether an element and its ancestors, listed from the innermost, have the names of the path."""
        names = self._reader.elements
        return all(names[item.tag] == key for item, key in zip(reversed(ancestors), self._keys, strict=False))

    def _make_part(self, element: Element) -> Part | BadPart:
        """Converts a complete element to a part, or to a BadPart if its content is invalid."""
        raw = self._recode(etree.tostring(element, encoding="utf-8", with_tail=False))
        line = element.sourceline
        try:
            tree = self._read_content(element)
        except DecodeError as error:
            return BadPart(raw, error, line)
        return Part(tree=tree, raw=raw, line=line, memory=self._make_memory(raw, element.tag))

    def _node_at(self, level: int) -> PathNode | None:
        """Returns the declared types of the element at a level of the path."""
        node = self._reader.path_tree
        for key in self._keys[:level]:
            node = None if node is None else node.children.get(key)
        return node

    def _is_wanted(self, child: Element) -> bool:
        return self._reader.elements[child.tag] in self._wanted_names

    def _collect_fields(self, children: list[Element]) -> None:
        """Collects the wanted fields of the XML element that encloses the streamed ones (the owner), from its children.

        Of the other children only the names and shapes are kept, because an expression that misses a field looks for
        similar ones.
        """
        for child in children:
            key = self._reader.elements[child.tag]
            if key in self._wanted_names:
                self._reader.begin_document()
                self._reader.add_child(self._fields, child, self._node_at(self._owner_level))
                if len(child) or child.keys():
                    self._raw_fields.append(etree.tostring(child, encoding="utf-8", with_tail=False))
            elif len(self._fields) < _MAX_OTHER_NAMES:
                is_text = not (len(child) or child.keys() or key in self._fields)
                self._fields[key] = (child.text or "")[:1] if is_text else [{}]

    def _free_read_elements(self) -> None:
        """Removes all elements from the tree that are read. Only open elements and the last part remain."""
        element = self._root
        is_on_path = True
        level = 1
        while element is not None and len(element):
            if is_on_path and level == len(self._keys):
                return
            is_owner = element is self._owner
            if is_owner:
                self._collect_fields(element[:-1])
            del element[:-1]
            if is_owner and self._is_wanted(element[-1]):
                return
            element = element[-1]
            level += 1
            is_on_path = (
                is_on_path and self._is_on_path([element, *element.iterancestors()]) and level <= len(self._keys)
            )
