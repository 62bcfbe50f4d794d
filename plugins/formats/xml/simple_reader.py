"""Reads simple documents without building elements, which takes about half of the time.

A simple document has only elements and attributes with ASCII names without a prefix, texts only in elements without
children, and namespaces only on its root. Everything else, and everything that is not well-formed, is left to `parser`
and `reader`: they give the same tree, or name the fault.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from functools import lru_cache
from typing import Any, Final

from esb_plugins.formats.xml.parser import WHITESPACE, parser_options
from esb_plugins.formats.xml.path_types import PathNode
from esb_plugins.formats.xml.reader import TEXT_KEY, add_value
from lxml import etree

_NAME: Final = r"[A-Za-z_][\w.-]{0,200}"
_ATTRIBUTE: Final = re.compile(
    rf"""[ \t\n]+((?:xmlns:)?{_NAME})=("[^"&\t\n]{{0,500}}"|'[^'&\t\n]{{0,500}}')""", re.ASCII
)
_TAG: Final = re.compile(rf"({_NAME})((?:{_ATTRIBUTE.pattern})*)[ \t\n]*(?P<empty>/?)", re.ASCII)
_PROLOG: Final = re.compile(
    r"""(?:<\?xml version=(["'])1\.0\1(?: encoding=(["'])[A-Za-z][\w.-]*\2)?"""
    r"""(?: standalone=(["'])(?:yes|no)\3)? ?\?>)?[ \t\n]*<""",
    re.ASCII,
)
_CONTROL_BYTES: Final = bytes(byte for byte in range(32) if byte not in b"\t\n\r")
_ENTITIES: Final = (("&lt;", "<"), ("&gt;", ">"), ("&quot;", '"'), ("&apos;", "'"), ("&amp;", "&"))
_OTHER_ENTITY: Final = re.compile(r"&(?!(?:lt|gt|quot|apos|amp);)")
_END: Final = "<"
"""Stands behind the last piece of a document. No piece can be like it."""
_MAX_CACHED_TAGS: Final = 1024
_MAX_CACHED_CHARS: Final = 400

Tag = tuple[str, str, Mapping[str, str]]
"""A start tag: its name, its end tag without "<" ("" for `<a/>`), and its attributes by their keys."""


class NotSimple(Exception):
    """The document needs the whole parser."""


class SimpleReader:
    """Makes the trees of `Reader` for a codec without `prefixes` and `types`. `path_tree` declares the lists."""

    def __init__(self, path_tree: PathNode | None, depth: int, max_attributes: int) -> None:
        self._declared = {} if path_tree is None else path_tree.children
        self._depth = depth
        self._max_attributes = max_attributes
        self._tags: dict[str, Tag] = {}

    def document(self, body: bytes) -> dict[str, Any]:
        """The tree of a document in UTF-8. Raises NotSimple."""
        text = _simple_text(body)
        pieces = text.split("<")
        if text.count("xmlns") != pieces[0].partition(">")[0].count("xmlns"):
            raise NotSimple
        pieces.append(_END)
        return self._read(iter(pieces), has_entities="&" in text)

    def _read(self, pieces: Iterator[str], *, has_entities: bool) -> dict[str, Any]:
        """Each piece is a tag without its "<", with the text behind it."""
        tags, declared, closing = self._tags, self._declared, ""
        tree: dict[str, Any] = {}
        above: list[tuple[dict[str, Any], dict[str, PathNode], str]] = []
        value: Any
        piece = next(pieces)
        while True:
            head, bracket, text = piece.partition(">")
            if not bracket:
                raise NotSimple
            name, end, attributes = tags.get(head) or self._read_tag(head)
            piece = next(pieces)
            if end and (piece == end or piece.rstrip(WHITESPACE) == end):
                piece, end = next(pieces), ""
                value = _without_entities(text) if has_entities and "&" in text else text
                if attributes:
                    value = {**attributes, TEXT_KEY: value} if value else {**attributes}
            elif text and text.strip(WHITESPACE):
                raise NotSimple
            else:
                value = {**attributes} if end or attributes else ""
            node = declared.get(name) if declared else None
            if (node is None and name not in tree) or not above:  # the root is never a list
                tree[name] = value
            else:
                add_value(tree, name, value, node)
            if end:
                above.append((tree, declared, closing))
                tree, declared, closing = value, {} if node is None else node.children, end
                if len(above) > self._depth:
                    raise NotSimple
                continue
            while above and piece[:1] == "/" and piece.rstrip(WHITESPACE) == closing:
                (tree, declared, closing), piece = above.pop(), next(pieces)
            if not above:
                if piece != _END:
                    raise NotSimple
                return tree

    def _read_tag(self, head: str) -> Tag:
        """Reads a start tag without its brackets."""
        match = _TAG.fullmatch(head)
        if match is None:
            raise NotSimple
        found = _ATTRIBUTE.findall(match[2])
        if len(found) > self._max_attributes or len(dict(found)) < len(found):
            raise NotSimple
        attributes = {f"@{name}": value[1:-1] for name, value in found if not name.startswith("xmlns")}
        if len(attributes) < len(found):
            declarations = " ".join(f"{name}={value}" for name, value in found if name.startswith("xmlns"))
            if not _are_namespaces(declarations):
                raise NotSimple
        tag = (match[1], "" if match["empty"] else f"/{match[1]}>", attributes)
        if len(self._tags) >= _MAX_CACHED_TAGS:
            self._tags.clear()
        if len(head) <= _MAX_CACHED_CHARS:
            self._tags[head] = tag
        return tag


def _simple_text(body: bytes) -> str:
    """The document from behind the "<" of its root, with the line ends that XML prescribes."""
    if len(body.translate(None, _CONTROL_BYTES)) != len(body):
        raise NotSimple
    try:
        text = body.decode()
    except UnicodeDecodeError:
        raise NotSimple from None
    if "\r" in text:
        text = text.replace("\r\n", "\n").replace("\r", "\n")
    prolog = _PROLOG.match(text)
    if prolog is None or "\ufffe" in text or "\uffff" in text:
        raise NotSimple
    if ("]" in text and "]]>" in text) or ("&" in text and _OTHER_ENTITY.search(text)):  # one letter is found sooner
        raise NotSimple
    return text[prolog.end() :]


def _without_entities(text: str) -> str:
    for entity, letter in _ENTITIES:
        text = text.replace(entity, letter)
    return text


@lru_cache(maxsize=64)
def _are_namespaces(declarations: str) -> bool:
    """Whether the parser takes all of these attributes as declarations of namespaces."""
    try:
        root = etree.fromstring(f"<a {declarations}/>".encode(), etree.XMLParser(**parser_options(content_only=True)))
    except etree.XMLSyntaxError:
        return False
    return not root.attrib
