"""Reads simple documents without building elements, which takes about half of the time.

A simple document has only elements and attributes with ASCII names without a prefix, texts only in elements without
children, and namespaces only on its root. The root may have a prefix, alone or together with all other elements.
Everything else, and everything that is not well-formed, is left to `parser` and `reader`: they give the same tree, or
name the fault.

The reader learns the shapes of the documents that it reads tag by tag. A document of a known shape is read by its
`ShapePattern`, which is several times faster again. So earlier traffic decides which code reads a document, and samples
of a pattern's trees are compared with those of `parser` and `reader`.
"""

import logging
import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

import msgspec
from esb_plugins.formats.xml.parser import WHITESPACE, Parser, parser_options
from esb_plugins.formats.xml.reader import TEXT_KEY, Reader, add_value
from esb_plugins.formats.xml.shape_pattern import OtherShape, Shape, ShapePattern, Spelling, TooVaried, without_entities
from lxml import etree

from esb import DecodeError, sized_cache

log = logging.getLogger("esb.xml")

_NAME: Final = r"[A-Za-z_][\w.-]{0,200}"
_VALUE: Final = r"""(?:"[^"&\t\n]{0,500}"|'[^'&\t\n]{0,500}')"""
_ATTRIBUTE: Final = re.compile(rf"[ \t\n]+({_NAME})=({_VALUE})", re.ASCII)
_NAMESPACES: Final = re.compile(
    rf"<{_NAME}(?:[ \t\n]+{_NAME}={_VALUE})*?((?:[ \t\n]+xmlns(?::{_NAME})?={_VALUE})+)(?=[ \t\n/>])", re.ASCII
)
_TAG: Final = re.compile(rf"({_NAME})((?:{_ATTRIBUTE.pattern})*)[ \t\n]*(?P<empty>/?)", re.ASCII)
_PROLOG: Final = re.compile(
    rb"""(?:<\?xml version=(["'])1\.0\1(?: encoding=(["'])(?:UTF-8|utf-8|(?P<other>[A-Za-z][\w.-]*))\2)?"""
    rb"""(?: standalone=(["'])(?:yes|no)\4)? ?\?>)?[ \t\r\n]*(?=<(?:(?P<prefix>%b):)?(?P<root>%b))"""
    % (_NAME.encode(), _NAME.encode())
)
_NOT_SIMPLE_BEGINNING: Final = re.compile(
    rb"""<(?>(?P<prefix>[\w.-]++:)?)[\w.-]++(?:
        (?:\s++[\w.:-]++="[^"]*+")*?\s++(?!xmlns:)[\w.-]++:  # an attribute with a prefix, such as xsi:schemaLocation
        | (?:[^<]*+<){1,8}?(?!(?P=prefix))[\w.-]++:          # another prefix in one of the next tags
    )""",
    re.VERBOSE,
)
"""Matches at the root of most documents that are not simple, and saves the passes over their text."""
_INDENT: Final = re.compile(r">[ \t\n]+<")
_CONTROL_TO_ZERO: Final = bytes(byte >= 32 or byte in b"\t\n\r" for byte in range(256))
_OTHER_ENTITY: Final = re.compile(r"&(?!(?:lt|gt|quot|apos|amp);)")
_END: Final = "<"
"""Sentinel behind the last piece of a document. No piece can equal it."""
_MAX_CACHED_TAGS: Final = 1024
_MAX_CACHED_CHARS: Final = 400
_MAX_ROOTS: Final = 16
LEARNING_CHARS: Final = 20_000
"""Characters that are read tag by tag before a shape is learned. A few documents are not worth a pattern."""
_MAX_PAUSE: Final = 500
"""Characters that are read tag by tag for each one that was learned or compiled. The pause begins short, and doubles up
to this number: learning then takes a small share of the time."""
CHECKED_FIRST: Final = 20
"""Number of documents after each learning that lxml reads too."""
CHECK_EVERY: Final = 1000
"""Interval, in documents of one pattern, of the later comparisons with lxml."""

Tag = tuple[str, str, Mapping[str, str]]
"""A start tag: its name, its end tag without "<" ("" for `<a/>`), and its attributes by their keys."""


class NotSimple(Exception):
    """Raised for a document that `SimpleReader` cannot read, so that lxml reads it."""


class SimpleReader:
    """The fast path that reads plain XML documents without lxml, into the same trees as `Reader`.

    It serves only codecs without `prefixes` and `types`.
    """

    def __init__(self, parser: Parser, depth: int, max_attributes: int) -> None:
        self._parser = parser
        self._reader = Reader(depth=depth, max_attributes=max_attributes)
        self._expects_utf8 = parser.encoding in (None, "utf-8")
        self._depth = depth
        self._max_attributes = max_attributes
        self._tags: dict[str, Tag] = {}
        self._shapes: dict[str, tuple[Shape, Spelling]] = {}
        self.patterns: dict[str, ShapePattern] = {}
        self._switched_off: set[str] = set()
        self._chars_to_learning = LEARNING_CHARS
        self._pause = 4

    def document(self, body: bytes) -> dict[str, Any]:
        """Reads a document by the pattern of its root if that fits, and otherwise tag by tag.

        Raises NotSimple, or the parser's DecodeError for an encoding or a DOCTYPE.
        """
        original = body
        prolog = _PROLOG.match(body)
        if prolog is None or prolog["other"] or not self._expects_utf8:
            body = self._parser.checked_utf8(body)
            if (prolog := _PROLOG.match(body)) is None:
                raise NotSimple
        root = prolog["root"].decode()
        pattern = self.patterns.get(root)
        if pattern is None and _NOT_SIMPLE_BEGINNING.match(body, prolog.end()):
            raise NotSimple
        text = _simple_text(body[prolog.end() :])
        if prolog["prefix"]:
            prefix = f"{prolog['prefix'].decode()}:"
            text = self._without_namespaces(_without_prefix(text, prefix, root), prefix)
        elif "xmlns" in text[: text.find(">")]:
            text = self._without_namespaces(text, "")
        if pattern is not None:
            try:
                tree = pattern.document(text)
            except OtherShape:
                pass
            else:
                use_count = next(pattern.uses)
                return (
                    tree
                    if use_count > CHECKED_FIRST and use_count % CHECK_EVERY
                    else self._compare_with_lxml(root, tree, original)
                )
        if ("!" in text and "<!" in text) or "xmlns" in text or root in self._switched_off:
            raise NotSimple
        tree = self._read_tag_by_tag(iter([*text.split("<")[1:], _END]), has_entities="&" in text)
        self._chars_to_learning -= len(text)
        if self._chars_to_learning < 0:
            self.learn(tree, text)
        return tree

    def _compare_with_lxml(self, root: str, tree: dict[str, Any], body: bytes) -> dict[str, Any]:
        """Reads the document again with lxml, and returns that tree or raises its DecodeError.

        If the pattern has given another result, it is switched off.
        """
        try:
            expected = self._reader.document(self._parser.parse(body))
        except DecodeError:
            self._switch_off(root, len(body))
            raise
        if msgspec.json.encode(tree) != msgspec.json.encode(expected):  # == would ignore the order of keys
            self._switch_off(root, len(body))
        return expected

    def _switch_off(self, root: str, size: int) -> None:
        """Turns off the fast reader for all XML documents with this root, after it has read one differently from lxml.

        It logs the fault.
        """
        self._switched_off.add(root)
        self.patterns.pop(root, None)
        log.error(
            "a learned XML shape has read a document of %d bytes differently from lxml, and is switched off. "
            "lxml now reads all documents with that root. Earlier ones may have been misread. This is a fault of esb",
            size,
        )

    def learn(self, tree: dict[str, Any], text: str) -> None:
        """Extends the regular expressions for a root name, so that they also match a document that this reader has
        read.
        """
        ((root, value),) = tree.items()
        self._pause = min(2 * self._pause, _MAX_PAUSE)
        self._chars_to_learning = self._pause * len(text)
        known_shape, known_spelling = self._shapes.get(root) or (Shape(), Spelling('"', is_indented=False))
        spelling = Spelling("'" if "='" in text else '"', known_spelling.is_indented or bool(_INDENT.search(text)))
        try:
            shape = known_shape.with_values([value])
            if (shape, spelling) == (known_shape, known_spelling) or _most_attributes(shape) > self._max_attributes:
                return
            pattern = ShapePattern(root, shape, spelling)
        except TooVaried:
            return
        if root not in self._shapes and len(self._shapes) >= _MAX_ROOTS:
            self._shapes = {}
            self.patterns = {}
        self.patterns[root] = pattern
        self._shapes[root] = (shape, spelling)
        self._chars_to_learning += self._pause * pattern.size

    def _without_namespaces(self, text: str, prefix: str) -> str:
        """Returns the text without the declarations of namespaces in its root, which had this prefix.

        Raises NotSimple.
        """
        match = _NAMESPACES.match(text)
        if match is None or text.count("=", 0, text.find("<", 1)) > self._max_attributes:
            raise NotSimple
        if not _are_namespaces(match[1], prefix):
            raise NotSimple
        return text[: match.start(1)] + text[match.end() :]

    def _read_tag_by_tag(self, pieces: Iterator[str], *, has_entities: bool) -> dict[str, Any]:
        """Builds the tree from the pieces of a document.

        Each piece is a tag without its "<", with the text after it. Raises NotSimple.
        """
        tags = self._tags
        parent_end_tag = ""
        tree: dict[str, Any] = {}
        open_parents: list[tuple[dict[str, Any], str]] = []
        value: Any
        piece = next(pieces)
        while True:
            head, bracket, text = piece.partition(">")
            if not bracket:
                raise NotSimple
            name, end_tag, attributes = tags.get(head) or self._read_tag(head)
            piece = next(pieces)
            if end_tag and (piece == end_tag or piece.rstrip(WHITESPACE) == end_tag):
                piece = next(pieces)
                end_tag = ""
                value = without_entities(text) if has_entities and "&" in text else text
                if attributes:
                    value = {**attributes, TEXT_KEY: value} if value else {**attributes}
            elif text and text.strip(WHITESPACE):
                raise NotSimple
            else:
                value = {**attributes} if end_tag or attributes else ""
            if name not in tree:
                tree[name] = value
            else:
                add_value(tree, name, value)
            if end_tag:
                open_parents.append((tree, parent_end_tag))
                tree = value
                parent_end_tag = end_tag
                if len(open_parents) > self._depth:
                    raise NotSimple
                continue
            while open_parents and piece[:1] == "/" and piece.rstrip(WHITESPACE) == parent_end_tag:
                tree, parent_end_tag = open_parents.pop()
                piece = next(pieces)
            if not open_parents:
                if piece != _END:
                    raise NotSimple
                return tree

    def _read_tag(self, head: str) -> Tag:
        """Parses a start tag that is given without its brackets, and caches the result. Raises NotSimple."""
        match = _TAG.fullmatch(head)
        if match is None:
            raise NotSimple
        pairs = _ATTRIBUTE.findall(match[2])
        if len(pairs) > self._max_attributes or len(dict(pairs)) < len(pairs):
            raise NotSimple
        attributes = {f"@{name}": value[1:-1] for name, value in pairs}
        tag = (match[1], "" if match["empty"] else f"/{match[1]}>", attributes)
        if len(self._tags) >= _MAX_CACHED_TAGS:
            self._tags.clear()
        if len(head) <= _MAX_CACHED_CHARS:
            self._tags[head] = tag
        return tag


def _simple_text(body: bytes) -> str:
    """Decodes a root element, and normalizes its line ends as XML prescribes.

    Raises NotSimple for characters and entities that need the parser.
    """
    if 0 in body.translate(_CONTROL_TO_ZERO):
        raise NotSimple
    try:
        text = body.decode()
    except UnicodeDecodeError:
        raise NotSimple from None
    if "\r" in text:
        text = text.replace("\r\n", "\n").replace("\r", "\n")
    if "\ufffe" in text or "\uffff" in text:
        raise NotSimple
    # The one-character test is a cheap filter for the slower search.
    if ("]" in text and "]]>" in text) or ("&" in text and _OTHER_ENTITY.search(text)):
        raise NotSimple
    return text.rstrip(WHITESPACE)


def _without_prefix(text: str, prefix: str, root: str) -> str:
    """Returns the text without the prefix of its root.

    Raises NotSimple when only some other tags have it: without it, a start tag could fit a wrong end tag.
    """
    plain = text.replace(f"</{prefix}", "</").replace(f"<{prefix}", "<")
    prefixed_tags = (len(text) - len(plain)) // len(prefix)
    is_root_alone = prefixed_tags == 2 and text.endswith(f"</{prefix}{root}>")
    if not (is_root_alone or prefixed_tags == text.count("<")) or f"<{prefix}/" in text:
        raise NotSimple
    return plain


def _most_attributes(shape: Shape) -> int:
    """Returns the largest number of attributes that an element of the shape can have."""
    own = sum(key[0] == "@" for key in shape.entries)
    return max([own, *map(_most_attributes, shape.entries.values())])


@sized_cache(64)
def _are_namespaces(declarations: str, prefix: str) -> bool:
    """Returns whether the parser takes all of these attributes as declarations of namespaces, and finds the prefix in
    them."""
    parser = etree.XMLParser(**parser_options(content_only=True))
    try:
        root = etree.fromstring(f"<{prefix}a {declarations}/>".encode(), parser)
    except etree.XMLSyntaxError:
        return False
    return not root.attrib
