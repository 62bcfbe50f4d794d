"""Parses XML safely: no DTD, no entities, no network, only known encodings, and limits on everything that can grow.
Keeps the parsers and stylesheets of lxml from sharing their memory among threads.

lxml has one dictionary of names for each thread, and writes to it without a lock. A thread whose first parser comes
from another thread takes over the dictionary of that thread. A stylesheet writes to the dictionary of the thread that
has compiled it, and has one log of errors for all its calls.
"""

import codecs
import re
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import lru_cache
from typing import Any, Final

from lxml import etree

from esb import DecodeError, Encoding, as_declared, decode_declared, prepare_lxml, split_doctype

prepare_lxml()

type Element = Any
"""An lxml element. The stubs of lxml are too wide: they declare `str | bytes` where only texts can occur."""

WHITESPACE: Final = " \t\r\n"
SHARED_PARSER_MAX_BYTES: Final = 65_536
"""Larger documents get their own parser, which is freed with them. Smaller ones share the parser of their thread."""

USUAL_MAX_TEXT_BYTES: Final = 10_000_000
"""The parser refuses a longer text, unless all its limits are lifted."""
_IS_TOO_DEEP: Final = f"boolean({'*/' * 255}*)"
"""An XPath from the root: whether the document has more than the 256 levels that the parser usually allows."""

_UTF16_BOMS: Final = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)
_UTF32_BOMS: Final = (codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE)
_UTF16_STARTS: Final = frozendict({"utf-16-le": b"<\0", "utf-16-be": b"\0<"})
_CTRL_Z: Final = b"\x1a"
_MAX_END_BYTES: Final = 200
"""Ctrl-Z at the end of a document can be repeated, to fill up a block of 128 bytes."""
_ENCODING_DECLARATION: Final = re.compile(rb"""<\?xml\s[^>]*?encoding\s*=\s*["']([A-Za-z][A-Za-z0-9._-]*)["']""")
_PROLOG: Final = re.compile(rb"(?:\xef\xbb\xbf|[ \t\r\n]+|<\?.*?\?>|<!--.*?-->)*", re.DOTALL)
_ROOT: Final = re.compile(rb"<(?:[^\s<>/:]+:)?([^\s<>/:]+)[\s/>]")
_SKIPPED_SECTIONS: Final = re.compile(rb"<!--.*?-->|<!\[CDATA\[.*?\]\]>|<\?.*?\?>", re.DOTALL)
_BAD_CHARACTER_ERRORS: Final = frozenset({9, 81})
_BARE_AMPERSAND: Final = 'an "&" in a text must be written as "&amp;"'
_PLAIN_MESSAGES: Final = {
    "xmlParseEntityRef: no name": _BARE_AMPERSAND,
    "EntityRef: expecting ';'": _BARE_AMPERSAND,
    "StartTag: invalid element name": 'a "<" begins no element. In a text it must be written as "&lt;"',
    "AttValue: \" or ' expected": "the value of an attribute has no quotes",
}
"""Words for the messages of libxml2 that name its own functions."""
_LIMIT_ERROR: Final = 114


class ThreadParser(threading.local):
    """Holds a separate `parser` for each thread."""

    def __init__(self, **options: Any) -> None:
        self.parser = etree.XMLParser(**options)


class TransformPool:
    """Runs a stylesheet in any number of threads, each call on a compiled copy that no other call is using.

    The first copy is compiled at once, so the constructor raises the errors of `compile`.
    """

    def __init__(self, compile: Callable[[], Any]) -> None:
        self._compile = compile
        self._idle = [self._new_transform()]

    def __call__(self, document: Any, /, **params: Any) -> Any:
        try:
            transform = self._idle.pop()
        except IndexError:
            transform = self._new_transform()
        try:
            return transform(document, **params)
        finally:
            self._idle.append(transform)

    def _new_transform(self) -> Any:
        """Compiles a copy in a thread that ends at once, so that the copy has a dictionary of names for itself."""
        with ThreadPoolExecutor(1, "esb-xslt") as thread:
            return thread.submit(self._compile).result()


def parser_options(*, content_only: bool, long_texts: bool = False) -> dict[str, Any]:
    """Returns the safe options for a parser of lxml.

    `content_only` leaves out comments and processing instructions, so that they do not divide texts. With `long_texts`
    the caller limits size and depth, and has refused entities.
    """
    return {
        "encoding": "utf-8",
        "resolve_entities": False,
        "load_dtd": False,
        "no_network": True,
        "huge_tree": long_texts,
        "remove_comments": content_only,
        "remove_pis": content_only,
        "strip_cdata": content_only,
    }


class Parser:
    """Parses whole documents. Raises only DecodeError, for any bytes."""

    def __init__(self, *, encoding: str | None = None, max_attributes: int = 256) -> None:
        self.encoding = encoding
        self._max_attributes = max_attributes
        self._thread_parser = ThreadParser(**parser_options(content_only=True))

    def parse(self, body: bytes) -> Element:
        """Parses a document without its comments and processing instructions, and returns the root."""
        return self._parse(self.checked_utf8(body), content_only=True)

    def parse_whole(self, body: bytes) -> Element:
        """Parses a document with its comments, processing instructions and CDATA sections, and returns the root."""
        return self._parse(self.checked_utf8(body), content_only=False)

    def checked_utf8(self, body: bytes) -> bytes:
        """Returns the document in UTF-8 without BOM and DOCTYPE.

        Raises DecodeError for entities and too many attributes.
        """
        body = to_utf8(body, self.encoding)
        if ord("!") in body:  # one byte is found much faster than a word
            _, body = split_doctype(body)
        check_attribute_count(body, self._max_attributes)
        return body

    def doctype(self, body: bytes) -> str:
        """Returns the DOCTYPE as it is written, or "" when there is none."""
        return split_doctype(to_utf8(body, self.encoding))[0].decode("utf-8", "replace")

    def _parse(self, body: bytes, *, content_only: bool) -> Element:
        """Parses a checked document, with the thread's parser where that fits and otherwise with a new one."""
        parser = self._thread_parser.parser
        is_long = len(body) > USUAL_MAX_TEXT_BYTES
        if not content_only or len(body) > SHARED_PARSER_MAX_BYTES:
            parser = etree.XMLParser(**parser_options(content_only=content_only, long_texts=is_long))
        try:
            root = etree.fromstring(body, parser)
        except etree.XMLSyntaxError as error:
            decode_declared(body, "utf-8")  # names a wrong byte better than the parser does
            raise syntax_error(error) from None
        if is_long and root.xpath(_IS_TOO_DEEP):
            raise DecodeError("nested deeper than 256 levels", code="M214", line=1)
        return root


def to_utf8(body: bytes, encoding: str | None) -> bytes:
    """Returns the document in UTF-8 without a BOM and without a Ctrl-Z at the end.

    Its encoding is found by `detect_encoding`.
    """
    source_encoding = detect_encoding(body, encoding)
    if source_encoding == "utf-8":
        body = body.removeprefix(codecs.BOM_UTF8)
        return b"".join(as_declared([body], source_encoding)) if _CTRL_Z in body[-_MAX_END_BYTES:] else body
    source_encoding = decoded_as(source_encoding)
    text = decode_declared(body, source_encoding)
    recoded = text.removeprefix("\ufeff").encode("utf-8", "surrogatepass")
    if encoding is None:
        check_declaration(recoded, source_encoding)
    return recoded


def decoded_as(encoding: str) -> str:
    """Returns the encoding to decode with.

    Documents of Windows programs are often called ISO-8859-1, although they are in windows-1252, which has letters such
    as the euro in the place of invisible control characters.
    """
    return "cp1252" if encoding == "iso8859-1" else encoding


def check_declaration(body: bytes, source: str) -> None:
    """Raises DecodeError when a document that was in UTF-16 by its byte order mark declares another encoding."""
    declared = _declared_encoding(body) if source == "utf-16" else None
    if declared not in (None, "utf-16", "utf-16-le", "utf-16-be"):
        raise _encoding_conflict("the byte order mark", "utf-16", declared)


def detect_encoding(body: bytes, encoding: str | None) -> str:
    """Returns Python's name for the encoding of a document.

    The BOM decides first, then `encoding`, then the XML declaration. Without any of them it is UTF-8. Raises
    DecodeError if the first bytes contradict the stated encoding.
    """
    end = body.find(b"?>", 0, 1000) + 2
    return _detect_encoding(body[: max(end, 4)], encoding)  # cached: most documents of a sender begin alike


@lru_cache(maxsize=256)
def _detect_encoding(body: bytes, encoding: str | None) -> str:
    """Does the work of `detect_encoding` on the first bytes of a document, which are the key of the cache."""
    if body.startswith(_UTF32_BOMS):
        raise DecodeError("UTF-32 is not read", code="M213", line=1)
    if body.startswith(_UTF16_BOMS):
        return "utf-16"
    if body.startswith(codecs.BOM_UTF8):
        return _check_bom("utf-8", None if encoding else _declared_encoding(body[3:]))
    if encoding is not None:
        return encoding
    if found := next((name for name, start in _UTF16_STARTS.items() if body.startswith(start)), None):
        raise DecodeError(
            f'the document is {found} without a byte order mark. Write encoding = "{found}"', code="M213", line=1
        )
    declared = _declared_encoding(body) or "utf-8"
    if declared.startswith(("utf-16", "utf-32")):
        raise _encoding_conflict("each character has one byte", "utf-8", declared)
    return declared


def _check_bom(found: str, declared: str | None) -> str:
    """Returns the encoding that the BOM shows. Raises DecodeError if the document declares another one."""
    if declared is not None and declared.removesuffix("-sig") not in (found, f"{found}-le", f"{found}-be"):
        raise _encoding_conflict("the byte order mark", found, declared)
    return found


def _encoding_conflict(reason: str, found: str, declared: str | None) -> DecodeError:
    message = f'the document is {found} ({reason}), but {declared} is declared. Write encoding = "{found}"'
    return DecodeError(message, code="M213", line=1)


def _declared_encoding(body: bytes) -> str | None:
    """Returns the encoding in the XML declaration, or None. Raises DecodeError for an unknown or unsafe one."""
    match = _ENCODING_DECLARATION.match(body, 0, 1000)
    if match is None:
        return None
    try:
        return str(Encoding.parse(match[1].decode()))
    except ValueError as error:
        raise DecodeError(str(error), code="M213", line=1) from None


def has_text(text: str | None) -> bool:
    """Returns whether the text or tail of an element is more than white space."""
    return bool(text and text.strip(WHITESPACE))


def prolog_end(body: bytes) -> int:
    """Returns the end of the prolog: the position of the root, of a DOCTYPE or of invalid text."""
    prolog = _PROLOG.match(body)
    return 0 if prolog is None else prolog.end()


def root_name(body: bytes) -> str:
    """Returns the local name of the root, or "" when no element follows the prolog."""
    match = _ROOT.match(body, prolog_end(body))
    if match is None:
        return ""
    name = match[1].decode("utf-8", "replace")
    return name if name.isprintable() else ""


def check_attribute_count(body: bytes, limit: int) -> None:
    """Raises DecodeError for an element with over `limit` attributes, before the parser creates them."""
    if _find_crowded_line(body, limit) is not None:  # it can be text in a comment
        line = _find_crowded_line(_SKIPPED_SECTIONS.sub(_only_newlines, body), limit)
        if line is not None:
            raise too_many_attributes(limit, line)


def _find_crowded_line(body: bytes, limit: int) -> int | None:
    """Returns the line of the first element with over `limit` attributes, or None when there is none.

    Such a tag is long and has no second "<", so the search jumps over all tags that are followed closely by another.
    """
    min_bytes = len(' a=""') * (limit + 1)
    last_start = len(body) - min_bytes
    start = body.find(b"<")
    while 0 <= start < last_start:
        nearby_start = body.rfind(b"<", start, start + min_bytes)
        if nearby_start > start:
            start = nearby_start
        elif _crowded_tag_pattern(limit).match(body, start):
            return body.count(b"\n", 0, start) + 1
        else:
            start = body.find(b"<", start + min_bytes)
    return None


@lru_cache(maxsize=16)
def _crowded_tag_pattern(limit: int) -> re.Pattern[bytes]:
    """Returns the pattern of a tag that has over `limit` attributes."""
    attribute = rb"""\s++[^\s<>"'=/]++\s*+=\s*+(?:"[^"<]*+"|'[^'<]*+')"""
    return re.compile(rb"""<[^\s<>"'=/]++(?:%b){%d}""" % (attribute, limit + 1))


def _only_newlines(match: re.Match[bytes]) -> bytes:
    """Replaces a match by its line ends, so that the numbers of later lines stay right."""
    return b"\n" * match[0].count(b"\n")


def too_many_attributes(limit: int, line: int | None) -> DecodeError:
    """Returns the error for an element that exceeds the option `max_attributes`."""
    message = f"an element has over {limit} attributes (line {line}, option max_attributes)"
    return DecodeError(message, code="M215", line=line)


def syntax_error(error: etree.XMLSyntaxError) -> DecodeError:
    """Returns the DecodeError for an error of the parser."""
    message = (error.msg or "broken").partition(", line ")[0].strip()
    line = error.lineno or 1
    parser_code: int = getattr(error, "code", 0)
    if "encoding" in message and parser_code in _BAD_CHARACTER_ERRORS:
        message = f'line {line} is not utf-8. If the document is from Windows, write encoding = "windows-1252"'
        return DecodeError(message, code="M213", line=line)
    code = "M213" if parser_code in _BAD_CHARACTER_ERRORS else "M210"
    if parser_code == _LIMIT_ERROR:
        code = "M214" if "depth" in message else "M215"
        message = re.sub(r",? (try|use) XML_PARSE_HUGE.*", "", message)
        return DecodeError(f"the XML is over a limit: {message} (line {line})", code=code, line=line)
    column = error.position[1] if error.position else 0
    message = _PLAIN_MESSAGES.get(message) or re.sub(r"^xml[A-Z]\w+ ?: ", "", message)
    return DecodeError(f"not XML: {message} (line {line} column {column})", code=code, line=line)


def raise_fatal_error(parser: Any) -> None:
    """Raises DecodeError if a parser that is fed in chunks has logged a fatal error.

    After an undeclared entity lxml itself raises nothing, and begins a new document.
    """
    for entry in parser.feed_error_log.filter_from_fatals():
        raise DecodeError(f"not XML: {entry.message} (line {entry.line} column {entry.column})", line=entry.line)
