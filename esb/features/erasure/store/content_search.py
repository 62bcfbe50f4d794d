"""Searches content for a value in any spelling. The content is decoded, unescaped and folded, so that the spellings
need no list, and may be nested. Pure."""

import html
import lzma
import re
import unicodedata
import zipfile
import zlib
from base64 import b64decode, b64encode
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from decimal import Decimal
from enum import Flag
from functools import partial
from io import BytesIO
from itertools import chain
from typing import IO, Any, Final
from urllib.parse import unquote_to_bytes

import msgspec

from esb.errors import DecodeError
from esb.features.erasure.store.subject import Subject
from esb.message.bodies.compression import Decompressor
from esb.message.bodies.zip_archive import open_zip
from esb.message.delivery_marks import VARIABLES_KEY
from esb.message.ids import UID_PATTERN
from esb.message.masking.encodings import decode_escaped
from esb.message.values.value_rules import is_number_key, key_of

PIECE_BYTES: Final = 262_144
OVERLAP_BYTES: Final = 16_384
"""The end of a piece that is searched again with the next one: the longest value, with escapes."""
MAX_UNPACKED_BYTES: Final = 1_000_000_000
"""Content that one stored value may unpack to. More is not searched."""
MAX_ARCHIVE_BYTES: Final = 64_000_000
"""A zip file is read from memory. A larger one is not searched."""
MAX_DEPTH: Final = 3
"""Levels of packed content, and of escapes."""
MIN_BASE64_BYTES: Final = 6
TOKEN_HEAD_BYTES: Final = 12
"""The tokens of one key begin alike, so one search for their beginning rules out most content."""

_GZIP = b"\x1f\x8b\x08"
_ZIP = b"PK\x03\x04"
_ZLIB = (b"x\x01", b"x^", b"x\x9c", b"x\xda")
_UNPACK_ERRORS: Final = (
    DecodeError,
    ValueError,
    OSError,
    EOFError,
    RuntimeError,
    zipfile.BadZipFile,
    zlib.error,
    lzma.LZMAError,
)
_JSON_ESCAPES: Final = re.compile(r'\\(?:u[0-9a-fA-F]{4}(?:\\u[0-9a-fA-F]{4})*|["\\/nrt])')
_ENTITY: Final = re.compile(r"&#?[0-9A-Za-z]{1,32};")
_URL_ESCAPES: Final = re.compile(r"%[0-9a-fA-F]{2}(?:%[0-9a-fA-F]{2})*")
_LABEL: Final = r"""(?<![0-9a-z_])(?:{})(?:[_ ]?(?:id|no|nr|number))?[ "':=>\[/_-][\s"':=\[]{{0,32}}"""
_SEPARATOR: Final = re.compile(r"[,;\t|]")
_CONTROLS: Final = bytes([*range(9), *range(14, 26)])
"""No text has these. HL7 and EDI use the other control characters as separators."""


class ContentMatch(Flag):
    """The result of searching content for a value. Its flags can be combined."""

    NOTHING = 0
    FOUND = 1
    UNREADABLE = 2
    """Binary or damaged content, which may have the value in a form that is not searched."""


class ContentSearch:
    """Searches bytes for a subject's value in any encoding, also inside packed content.

    A short value is in most content by chance. It counts only behind one of the `labels`, as in `"customer": 7`, and in
    a column of a table with such a name. The `tokens` of the value count anywhere. `on_content` gets all content that
    is searched for them, unpacked.
    """

    def __init__(self, subject: Subject, labels: Collection[str] = (), tokens: Collection[str] = ()) -> None:
        self.on_content: Callable[[bytes], object] = len
        value = subject.value.strip()
        self._forms = {_fold(form) for form in (value, value.replace(" ", "+"), *_number_forms(value))}
        self._is_ascii = value.isascii()
        self._base64 = _base64_forms(value.encode())
        self._packed = [_GZIP, _ZIP, VARIABLES_KEY.encode(), *self._base64]
        self._tokens = [form for token in map(str.encode, tokens) for form in (token, *_base64_forms(token))]
        self._token_heads = {form[:TOKEN_HEAD_BYTES] for form in self._tokens}
        self._has_short_value = not subject.is_distinct
        self._labels = {_fold(label) for label in (subject.name, *labels)} if self._has_short_value else {""}
        label = _LABEL.format(_any_of(self._labels)) if self._has_short_value else ""
        is_number = is_number_key(key_of(value))
        zeros = "0{0,32}" if is_number and not self._has_short_value else ""
        before, behind = (r"(?<!\d\.)", r"(?!\.0{0,32}[1-9])") if is_number else ("", "")
        self._word = re.compile(rf"{label}(?<![0-9a-z]){before}{zeros}(?:{_any_of(self._forms)})(?![0-9a-z]){behind}")
        self._has_own_id = UID_PATTERN.search(_fold(value)) is not None
        if value.isdecimal():
            number = int(value)
            if number < 2**63:
                self._packed.append(msgspec.msgpack.encode(number))
        self._unpacked_bytes = 0

    def may_be_in(self, cells: Sequence[bytes]) -> bool:
        """Tests quickly whether any of these cells may have the value. False is certain."""
        joined = b"\n".join(cells)
        return (
            self._has_token(joined)
            or any(mark in joined for mark in self._packed)
            or any(cell.startswith(_ZLIB) for cell in cells)
            or any(map(self._has_form, self._texts(joined)))
        )

    def is_in(self, data: bytes) -> bool:
        """Whether these bytes have the value as a word."""
        if self._has_token(data) or any(form in data for form in self._base64):
            return True
        return any(
            self._word.search(text if self._has_own_id else UID_PATTERN.sub(" ", text))
            for text in self._texts(data)
            if self._has_form(text)
        )

    def _has_token(self, data: bytes) -> bool:
        narrow = data.replace(b"\0", b"")
        self.on_content(narrow)
        heads = tuple(head for head in self._token_heads if head in narrow)
        return any(form.startswith(heads) and form in narrow for form in self._tokens)

    def is_in_cell(self, data: bytes) -> bool:
        return ContentMatch.FOUND in self.search_cell(data)

    def search_cell(self, data: bytes) -> ContentMatch:
        """Searches a cell of the store. MessagePack is decoded: its lengths look like letters beside a word."""
        if data.startswith(_ZLIB):
            with suppress(zlib.error):
                data = zlib.decompressobj().decompress(data, MAX_ARCHIVE_BYTES)
        try:
            leaves = list(_leaves(msgspec.msgpack.decode(data))) if data[:1] >= b"\x80" else [data]
        except ValueError, TypeError, RecursionError, msgspec.DecodeError:
            leaves = [data]
        return self.search_all(leaves)

    def search_all(self, contents: Iterable[bytes]) -> ContentMatch:
        result = ContentMatch.NOTHING
        for data in contents:
            if ContentMatch.FOUND in (result := result | self.search(iter((data,)))):
                break
        return result

    def search(self, pieces: Iterator[bytes]) -> ContentMatch:
        """Searches a body or a file, and all that is packed in it. Raises the errors of `pieces`."""
        self._unpacked_bytes = 0
        return self._search(pieces, 0)

    def _search(self, pieces: Iterator[bytes], depth: int) -> ContentMatch:
        first = next(pieces, b"")
        if depth == MAX_DEPTH or not first.startswith((_GZIP, _ZIP, *_ZLIB)):
            return self._search_plain(first, pieces)
        try:
            if first.startswith(_ZIP):
                return self._search_archive(first, pieces, depth + 1)
            content = Decompressor("gzip" if first.startswith(_GZIP) else "deflate").unpack(chain([first], pieces))
            return self._search(self._limited(content), depth + 1)
        except _UNPACK_ERRORS:
            return ContentMatch.FOUND if self.is_in(first) else ContentMatch.UNREADABLE

    def _search_plain(self, piece: bytes, pieces: Iterator[bytes]) -> ContentMatch:
        result = ContentMatch.NOTHING
        columns = self._find_columns(piece)
        while not (self.is_in(piece) or self._is_in_columns(piece, columns)):
            if is_binary(piece):
                result = ContentMatch.UNREADABLE
            if not (following := next(pieces, b"")):
                return result
            piece = piece[-OVERLAP_BYTES:] + following
        return ContentMatch.FOUND

    def _find_columns(self, beginning: bytes) -> set[int]:
        """The places of the labels in the header of a table."""
        header = next(self._texts(beginning.partition(b"\n")[0])) if self._has_short_value else None
        return set() if header is None else {at for at, cell in enumerate(_split_line(header)) if cell in self._labels}

    def _is_in_columns(self, piece: bytes, columns: Collection[int]) -> bool:
        lines = next(self._texts(piece)).splitlines() if columns else ()
        return any(at in columns and cell in self._forms for line in lines for at, cell in enumerate(_split_line(line)))

    def _search_archive(self, first: bytes, pieces: Iterator[bytes], depth: int) -> ContentMatch:
        file = BytesIO()
        result = ContentMatch.NOTHING
        for piece in chain([first], pieces):
            if file.write(piece) and file.tell() > MAX_ARCHIVE_BYTES:
                return ContentMatch.UNREADABLE
        with open_zip(file) as archive:
            for item in archive.infolist():
                with archive.open(item) as member:
                    result |= self._search(self._limited(pieces_of(member)), depth)
                if ContentMatch.FOUND in result or self.is_in(item.filename.encode()):
                    return ContentMatch.FOUND
        return result

    def _limited(self, pieces: Iterator[bytes]) -> Iterator[bytes]:
        for piece in pieces:
            self._unpacked_bytes += len(piece)
            if self._unpacked_bytes > MAX_UNPACKED_BYTES:
                raise ValueError("the content is too large")
            yield piece

    def _has_form(self, text: str) -> bool:
        return any(form in text for form in self._forms) and any(label in text for label in self._labels)

    def _texts(self, data: bytes) -> Iterator[str]:
        """The folded text in each encoding that the bytes may have, before and after each round of unescaping."""
        for text in self._decodings(data):
            for _ in range(MAX_DEPTH + 1):
                yield _fold(text)
                if text == (text := _unescape(text)):
                    break

    def _decodings(self, data: bytes) -> Iterator[str]:
        yield (text := data.decode(errors="replace"))
        if self._is_ascii:
            if b"\0" in data:  # UTF-16 and UTF-32, in both byte orders
                yield data.replace(b"\0", b"").decode("latin-1")
            return
        if "\ufffd" in text:
            yield data.decode("cp1252", "replace")
        if b"\0" in data or "\ufffd" in text:
            yield from (data[at:].decode(name, "replace") for name in ("utf-16-le", "utf-16-be") for at in (0, 1))


def pieces_of(file: IO[bytes]) -> Iterator[bytes]:
    read: Callable[[], bytes] = partial(file.read, PIECE_BYTES)
    return iter(read, b"")


def is_binary(data: bytes) -> bool:
    """Whether bytes are no text. A PDF may look like one, and has its words in another form."""
    if data.startswith((b"%PDF-", b"-----BEGIN PGP MESSAGE")):
        return True
    if len(data.translate(None, _CONTROLS)) == len(data):
        return False
    texts = (data.decode(name, "replace") for name in ("utf-16-le", "utf-16-be"))
    return not any(_is_wide_text(text) for text in texts)


def _is_wide_text(text: str) -> bool:
    narrow = text.encode("latin-1", "ignore")
    return len(narrow) * 2 > len(text) and len(narrow.translate(None, _CONTROLS)) == len(narrow)


def _split_line(line: str) -> list[str]:
    return [cell.strip('\ufeff\r" ') for cell in _SEPARATOR.split(line)]


def _leaves(tree: Any, name: str = "") -> Iterator[bytes]:
    """Yields the keys and values of a decoded tree for searching, each text as `field: value`.

    A number without a field name is skipped, because it is a size or a time.
    """
    if isinstance(tree, dict):
        for key, item in tree.items():
            yield str(key).encode()
            yield from _leaves(msgspec.msgpack.decode(b64decode(item)) if key == VARIABLES_KEY else item, f"{key}: ")
    elif isinstance(tree, list):
        for item in tree:
            yield from _leaves(item, name)
    elif isinstance(tree, bytes):
        yield tree
    elif isinstance(tree, str) or name:
        yield f"{name}{tree}".encode()


def _fold(text: str) -> str:
    text = text.replace("\ufffd", "?")  # binary bytes between ASCII need no slow folding
    return text.lower() if text.isascii() else unicodedata.normalize("NFKC", text.casefold()).lower()


def _unescape(text: str) -> str:
    text = _JSON_ESCAPES.sub(_decode_json, text)
    text = _ENTITY.sub(lambda found: html.unescape(found[0]), text)
    return _URL_ESCAPES.sub(_decode_url, text)


def _decode_json(found: re.Match[str]) -> str:
    try:
        return msgspec.json.decode(f'"{found[0]}"', type=str)
    except msgspec.DecodeError:  # half of a surrogate pair
        return " "


def _decode_url(found: re.Match[str]) -> str:
    return decode_escaped(unquote_to_bytes(found[0]))


def _any_of(texts: Collection[str]) -> str:
    return "|".join(map(re.escape, sorted(texts)))


def _number_forms(value: str) -> list[str]:
    """Returns the spellings of a numeric value: 4711 is also `4,711`, `4.711`, `4 711` and `4.711e3`."""
    key = key_of(value)
    if not is_number_key(key):
        return []
    number = Decimal(key)
    grouped = [f"{number:,f}".translate({ord(","): mark, ord("."): "," if mark == "." else "."}) for mark in ",. '"]
    digits, _, exponent = f"{number.normalize():e}".partition("e+")
    powers = [f"{digits}e{sign}{exponent}" for sign in ("", "+", "+0")] if number >= 1000 else []
    return [key, key.replace(".", ","), *grouped, *powers]


def _base64_forms(value: bytes) -> list[bytes]:
    """Returns the three ways in which a value can appear within Base64, one for each byte alignment.

    The characters that also depend on its neighbours are cut off.
    """
    if len(value) < MIN_BASE64_BYTES:
        return []
    return [b64encode(bytes(at) + value)[(0, 2, 3)[at] : (at + len(value)) * 4 // 3] for at in range(3)]
