"""The encodings in which a value can appear in a body or a text: charsets, gzip, escapes and Base64. Pure."""

import binascii
import codecs
import html
import json
import re
import zlib
from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Final
from urllib.parse import quote, quote_plus

MAX_SEARCHED_BYTES: Final = 32_000_000
"""Bytes of a body that are searched for hidden values."""
MAX_WORD_CHARS: Final = 4096
"""Characters of a word by which it is recognised."""
MIN_CUT_CHARS: Final = 16
"""The beginning of a value that is recognised where an error has cut the value."""


_MAX_NESTING: Final = 3
_MAX_PACKING_RATIO: Final = 200
_GZIP: Final = b"\x1f\x8b\x08"
_PACKED: Final = re.compile(
    rb"\x1f\x8b\x08|PK\x03\x04|BZh\d1AY&SY|\xfd7zXZ\0|\x28\xb5\x2f\xfd|7z\xbc\xaf|Rar!\x1a|Obj\x01|\x78[\x01\x9c\xda]"
)
_WIDE_STARTS: Final = (
    (re.compile(rb"\xff\xfe\0\0|[^\0]\0\0\0[^\0]\0\0\0"), "utf-32-le"),
    (re.compile(rb"\0\0\xfe\xff|\0\0\0[^\0]\0\0\0[^\0]"), "utf-32-be"),
    (re.compile(rb"\xff\xfe|(?:[^\0]\0){3}"), "utf-16-le"),
    (re.compile(rb"\xfe\xff|(?:\0[^\0]){3}"), "utf-16-be"),
)
_SINGLE_BYTES: Final = {
    0xDC00 + byte: bytes([byte]).decode("cp1252", "ignore") or chr(byte) for byte in range(128, 256)
}
_NOT_TEXT: Final = re.compile("[\x00-\x08\x0e-\x19\x81\x8d\x8f\x90\x9d]")
_HEX: Final = "[0-9a-fA-F]"
_ESCAPE: Final = re.compile(
    rf"%(?:[0-7]{_HEX}|{_HEX}{{2}}(?:%[89a-fA-F]{_HEX})*)|=[89A-F][0-9A-F](?:=[89A-F][0-9A-F])+|&#?\w{{1,8}};|\"\"|''"
    rf"""|\\(?:[nrt"'/\\]|x{_HEX}{{2}}(?:\\x{_HEX}{{2}})*|u00{_HEX}{{2}}|u{_HEX}{{4}}(?:\\u(?!00){_HEX}{{4}})*)"""
)
_CONTROLS: Final = {"n": "\n", "r": "\r", "t": "\t"}
_BASE64: Final = re.compile(r"(?=[\w+/-]{6})(?:[\w+/-]{60,80}(?:\r?\n|(?:\\r)?\\n))*[\w+/-]*=*", re.ASCII)
_LINE_BREAK: Final = re.compile(r"[\r\n]|\\[rn]")
_STANDARD_ALPHABET: Final = str.maketrans("-_", "+/")
_MAX_SHIFTED_CHARS: Final = 400
_MAX_BINARY_CHARS: Final = 8192
"""Longer Base64 of binary data, such as a PDF or a picture, is not searched."""
_LONG_WORD: Final = re.compile(rf"(?<![\w+/])([\w+/]{{{MAX_WORD_CHARS}}})[\w+/]+", re.ASCII)


def spellings_of(value: str) -> set[str]:
    """A value as it appears in plain text, JSON, XML, CSV and URLs."""
    if value.isascii() and value.isalnum():
        return {value}
    in_json = {json.dumps(value, ensure_ascii=only_ascii)[1:-1] for only_ascii in (True, False)}
    in_xml = html.escape(value, quote=False)
    return {
        value,
        *in_json,
        *(text.replace("/", "\\/") for text in in_json),
        in_xml,
        in_xml.replace('"', "&quot;"),
        html.escape(value),
        value.replace('"', '""'),
        quote(value, safe="", errors="replace"),
        quote_plus(value, errors="replace"),
    }


def is_packed(body: bytes) -> bool:
    """Whether a body is compressed, or an archive such as a workbook."""
    return _PACKED.match(body) is not None


def is_binary(text: str) -> bool:
    """Whether the result of `searchable_text` begins with characters that no text has."""
    return _NOT_TEXT.search(text, 0, 64_000) is not None


def searchable_text(body: bytes) -> str:
    """The first `MAX_SEARCHED_BYTES` of a body as text, unpacked when it is gzip. Bytes that are not UTF-8 are read
    as Windows-1252, each by itself: a form has texts beside binary files."""
    if body.startswith(_GZIP):
        with suppress(zlib.error):
            body = zlib.decompressobj(31).decompress(body, min(MAX_SEARCHED_BYTES, _MAX_PACKING_RATIO * len(body)))
    body = body[:MAX_SEARCHED_BYTES]
    if wide := _wide_charset(body):
        with suppress(UnicodeError):
            return codecs.getincrementaldecoder(wide)().decode(body).removeprefix("\ufeff")
    try:
        return body.decode("utf-8-sig")
    except UnicodeDecodeError:
        return with_single_bytes(body.decode("utf-8-sig", "surrogateescape"))


def decode_reversibly(body: bytes) -> tuple[str, Callable[[str], bytes]]:
    """Decodes any bytes without loss. Returns the text, and the function that encodes it back in the same way."""
    if wide := _wide_charset(body):
        with suppress(UnicodeError):
            decoder = codecs.getincrementaldecoder(wide)("surrogatepass")
            return decoder.decode(body), lambda text: text.encode(wide, "surrogatepass") + decoder.getstate()[0]
    return body.decode(errors="surrogateescape"), lambda text: text.encode(errors="surrogateescape")


def _wide_charset(body: bytes) -> str:
    return next((charset for start, charset in _WIDE_STARTS if start.match(body)), "")


def with_single_bytes(text: str) -> str:
    """The text with the letter of Windows-1252 for each byte that was not UTF-8."""
    return text.translate(_SINGLE_BYTES)


def fold_signs(text: str) -> str:
    """Normalises a text for a search: all quotes become `"`, and the `+` of forms becomes a space. Its length stays."""
    return text.replace("+", " ").replace("'", '"').replace("`", '"')


def count_equal(one: Sequence[object], other: Sequence[object]) -> int:
    """The length of the common beginning of two texts, byte strings or lists."""
    pairs = enumerate(zip(one, other, strict=False))
    return next((at for at, (first, second) in pairs if first != second), min(len(one), len(other)))


def find_encoded[T](
    text: str,
    find: Callable[[str], Iterator[tuple[int, int, T]]],
    nesting: int = _MAX_NESTING,
    *,
    in_base64: bool = True,
) -> Iterator[tuple[int, int, T]]:
    """Searches a text for secrets or hidden values, also where they are escaped or in Base64.

    It applies `find` to the text, and again after each round of unescaping. It yields the start and the end of each hit
    in `text`, and its value. For Base64 the hit is the whole word.
    """
    yield from find(text)
    if not nesting:
        return
    if (view := Unescaped(text)).text != text:
        for start, end, value in find_encoded(view.text, find, nesting - 1, in_base64=in_base64):
            yield *view.escaped_span(start, end), value
    if not in_base64:
        return
    for start, end, content in base64_texts(text):
        if hit := next(find_encoded(content, find, min(nesting - 1, 1)), None):
            yield start, end, hit[2]


class Unescaped:
    """A `text` whose escapes of URLs, JSON, XML, CSV, SQL, mails and Python are replaced by their characters."""

    def __init__(self, escaped: str) -> None:
        self._starts = [0]
        self._escapes = [(0, 0, 0)]  # the length of the characters, and the span of their escape
        pieces = []
        length = 0
        done = 0
        for found in _ESCAPE.finditer(escaped):
            characters = _unescape(found[0])
            length += found.start() - done
            self._starts.append(length)
            self._escapes.append((len(characters), *found.span()))
            pieces += [escaped[done : found.start()], characters]
            length, done = length + len(characters), found.end()
        self.text = "".join(pieces) + escaped[done:]

    def escaped_span(self, start: int, end: int) -> tuple[int, int]:
        """The span of the escaped text from which a span of `text` was made."""
        return self._span_of(start)[0], self._span_of(end - 1)[1]

    def _span_of(self, at: int) -> tuple[int, int]:
        number = bisect_right(self._starts, at) - 1
        length, start, end = self._escapes[number]
        behind = at - self._starts[number] - length
        return (start, end) if behind < 0 else (end + behind, end + behind + 1)


def unescape(text: str) -> str:
    """Returns a text with its escapes replaced by their characters, like `Unescaped` but without the positions."""
    return _ESCAPE.sub(lambda found: _unescape(found[0]), text)


def decode_escaped(data: bytes) -> str:
    """The text of bytes that were written as escapes: UTF-8, or else Latin-1."""
    try:
        return data.decode()
    except UnicodeDecodeError:
        return data.decode("latin-1")


def _unescape(escape: str) -> str:
    if escape[0] == "&":
        return html.unescape(escape)
    if len(escape) == 2:
        return _CONTROLS.get(escape[1], escape[1])
    if escape[1] == "u":
        return bytes.fromhex(escape.replace("\\u", "")).decode("utf-16-be", "replace")
    return decode_escaped(bytes.fromhex(re.sub(r"[%=\\x]", "", escape)))


def base64_texts(text: str, longer_than: int = 0) -> Iterator[tuple[int, int, str]]:
    """The span of each word that may be Base64, with its content as text. A short word is read from each of its first
    four characters, because a path or a prefix may stand before the Base64."""
    for found in _BASE64.finditer(text):
        word = found[0]
        if len(word) <= longer_than:
            continue
        if len(word) < _MAX_SHIFTED_CHARS and (word.islower() or word.isupper() or word.isdigit() or word.istitle()):
            continue
        if len(word) > _MAX_BINARY_CHARS and is_binary(_from_base64(word[:_MAX_BINARY_CHARS])):
            continue
        for shift in range(4 if len(word) < _MAX_SHIFTED_CHARS and not word.rstrip("=").isalnum() else 1):
            yield found.start(), found.end(), _from_base64(word[shift:])


def _from_base64(word: str) -> str:
    digits = _LINE_BREAK.sub("", word).rstrip("=\\").translate(_STANDARD_ALPHABET)
    return searchable_text(binascii.a2b_base64(digits[: len(digits) - (len(digits) % 4 == 1)] + "=="))


def shorten_words(text: str) -> str:
    """The text with only the beginning of each very long word, such as a document in Base64."""
    return _LONG_WORD.sub(r"\1", text) if len(text) > _MAX_BINARY_CHARS else text
