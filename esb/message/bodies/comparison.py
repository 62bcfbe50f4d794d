"""Compares a result with the wanted one by content. Pure. Begin with `compare_documents` or `compare_trees`.

Types, values and the order of lists, of XML elements and of CSV columns count. The order of other fields does not, nor
does the spelling: white space between values, line ends, a byte order mark, the encoding of the wanted document, and
the prefixes of XML."""

import codecs
import difflib
import re
import unicodedata
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from itertools import zip_longest
from typing import Any, Final

import msgspec
from msgspec import UNSET, Struct

from esb.errors import DecodeError, MessageError, counted
from esb.message.bodies.content_type import ContentType
from esb.message.message import Decoded
from esb.message.trees.tree_rules import TreeRules
from esb.message.values.typed_values import plain_text
from esb.message.xml.element_text import TEXT_KEY
from esb.message.xml.xml_content import OrderedFields, read_xml_content

Keys = tuple[str | int, ...]

MAX_SHOWN_CHARS: Final = 200
"""A longer object or list is described by its size."""
_POSITION_KEY: Final = "at"
"""The position of a segment in a format with numbered fields."""
_PLAIN_NAME: Final = re.compile(r"[@#]?[\w:-]+")
_LINE_END: Final = re.compile(r"\r\n|\r|\n")
_ENCODING_OF_MARK: Final = {
    codecs.BOM_UTF32_LE: "utf-32",
    codecs.BOM_UTF32_BE: "utf-32",
    codecs.BOM_UTF16_LE: "utf-16",
    codecs.BOM_UTF16_BE: "utf-16",
}


class ContentDifference(Struct, frozen=True):
    """One place at which a result is not as wanted. `wanted` is `msgspec.UNSET` for a value that only the result has,
    and `got` for one that it lacks. In a text of several lines the path ends with the line: `"line 3"`.

    A difference in the order has a path that ends with `#order`, and the name of the field that `comes_late`."""

    path: Keys
    wanted: Any
    got: Any
    comes_late: str | None = None

    @property
    def place(self) -> str:
        """The path as a text, such as `lines[1].price`; "" for the whole document."""
        return "".join(map(_format_key, self.path)).removeprefix(".")

    def __str__(self) -> str:
        place = self.place or "the whole"
        if self.wanted is UNSET:
            return f"{place}: not expected, it was {format_value(self.got)}"
        got = "it is missing" if self.got is UNSET else f"it was {format_value(self.got)}"
        are_texts = isinstance(self.wanted, str) and isinstance(self.got, str)
        is_equivalent = are_texts and _composed(self.wanted) == _composed(self.got)
        hint = ". One of them has its accents as separate characters" if is_equivalent else ""
        return f"{place}: expected {format_value(self.wanted)}, {got}{hint}"


class DocumentFormat(Struct, frozen=True):
    """The format of a result: its name, the `decode` of its codec, and its encoding. The default is plain text."""

    name: str = ""
    decode: Callable[[bytes], Decoded] | None = None
    encoding: str = "utf-8"
    is_json: bool = False


def compare_documents(wanted: bytes, got: bytes, format: DocumentFormat) -> list[ContentDifference]:
    """Compares two documents by content, and returns all differences in the order of the wanted one.

    Raises MessageError when a document is not in the format. Its text says which one.
    """
    if wanted == got:
        return []
    if format.decode is None:
        return _compare_plain(wanted, got, format.encoding)
    trees = []
    for name, body in (("the wanted result", wanted), ("the result", got)):
        try:
            trees.append(read_document(body, format))
        except MessageError as error:
            is_saved_wrongly = body is wanted and error.code == "M213"
            cause = f"{error.place} is not {format.encoding}. Save it as UTF-8" if is_saved_wrongly else error
            raise DecodeError(f"{name} cannot be read as {format.name}: {cause}", code=error.code) from error
    return compare_trees(trees[0], trees[1], format.name)


def read_document(body: bytes, format: DocumentFormat) -> Any:
    """Parses a document into the tree for a comparison, also if it was saved in another encoding.

    Raises MessageError.
    """
    if format.decode is None:
        return decode_text(body, format)
    if TreeRules.of(format.name).xml:
        return read_xml_content(decode_text(body, format))
    errors = []
    for spelling in _spellings(body, format.encoding):
        try:
            return _with_frame(format.decode(spelling))
        except MessageError as error:
            errors.append(error)
    raise errors[0]


def decode_text(body: bytes, format: DocumentFormat) -> str:
    """The characters of a document, without a byte order mark."""
    return _as_text(body, _declared_encoding(body) or format.encoding)


def compare_trees(wanted: Any, got: Any, format: str = "") -> list[ContentDifference]:
    """All differences between two trees of the format with this name; "" is the result of a map."""
    rules = TreeRules.of(format)
    found = list(_compare(wanted, got, (), rules))
    if rules.numbered:  # one missing segment moves all later ones
        return [item for item in found if item.path[-1:] != (_POSITION_KEY,)] or found
    return found


def format_value(value: Any) -> str:
    """Returns a value as JSON for the report of a difference. A long object or list is described by its size.

    A text is never cut, since a mask must find its hidden values.
    """
    if isinstance(value, bytes):
        try:
            value = value.decode()
        except UnicodeDecodeError:
            return f"{counted(len(value), 'byte')} of binary data"
    text = format_json(value)
    if len(text) > MAX_SHOWN_CHARS and isinstance(value, Mapping):
        return f"an object with {counted(len(value), 'field')}"
    if len(text) > MAX_SHOWN_CHARS and isinstance(value, list):
        return f"a list of {counted(len(value), 'item')}"
    return text


def format_json(value: Any, indent: int = 0) -> str:
    """Any tree as JSON, with the exact digits of its numbers. A decimal that is NaN or infinite becomes a string."""
    return msgspec.json.format(_encode_json(value), indent=indent).decode()


def _spell_decimal(number: Decimal) -> msgspec.Raw | str:
    return msgspec.Raw(str(number)) if number.is_finite() else str(number)


_encode_json: Final = msgspec.json.Encoder(enc_hook=str, decimal_format=_spell_decimal).encode


def _composed(text: str) -> str:
    return unicodedata.normalize("NFC", text)


def _format_key(key: str | int) -> str:
    if isinstance(key, int):
        return f"[{key}]"
    return f".{key}" if _PLAIN_NAME.fullmatch(key.replace(" ", "")) else f"[{format_value(key)}]"


def _compare(wanted: Any, got: Any, path: Keys, rules: TreeRules) -> Iterator[ContentDifference]:
    if (rules.xml or rules.numbered) and wanted is not UNSET and got is not UNSET:
        wanted, got = _shaped_like(wanted, got, rules), _shaped_like(got, wanted, rules)
    if isinstance(wanted, OrderedFields) and isinstance(got, OrderedFields) and wanted.order != got.order:
        yield from _compare_order(wanted.order, got.order, path)
    if isinstance(wanted, Mapping) and isinstance(got, Mapping):
        for key in dict.fromkeys((*wanted, *got)):
            yield from _compare(wanted.get(key, UNSET), got.get(key, UNSET), (*path, key), rules)
    elif isinstance(wanted, list) and isinstance(got, list):
        for index, (one, other) in enumerate(_pair_items(wanted, got)):
            yield from _compare(one, other, (*path, index), rules)
    elif isinstance(wanted, str) and isinstance(got, str) and not rules.typed and _LINE_END.search(wanted + got):
        yield from _compare_lines(wanted, got, path)
    elif not _is_same_value(wanted, got):
        yield ContentDifference(path, wanted, got)


def _compare_order(wanted: Sequence[str], got: Sequence[str], path: Keys) -> Iterator[ContentDifference]:
    """Yields one difference for the first field that comes too late, among the fields that both sides have."""
    for late, early in zip(_number_common(wanted, got), _number_common(got, wanted), strict=True):
        if late != early:
            one, other = (f"{name}[{index}]" if index else name for name, index in (late, early))
            yield ContentDifference((*path, "#order"), f"{one} before {other}", f"{other} before {one}", late[0])
            return


def _number_common(names: Sequence[str], others: Sequence[str]) -> Iterator[tuple[str, int]]:
    """Yields the names that `others` has too, each with the number of its occurrence, counted from 0."""
    limits = Counter(others)
    seen = Counter[str]()
    for name in names:
        if seen[name] < limits[name]:
            yield name, seen[name]
        seen[name] += 1


def _shaped_like(value: Any, other: Any, rules: TreeRules) -> Any:
    """Gives a value the shape of `other`, so that the two can be compared.

    A single element becomes a list of one item, and a text becomes an element with that text.
    """
    if isinstance(other, list) and not isinstance(value, list):
        return [value]
    if isinstance(other, Mapping) and isinstance(value, str):
        return {TEXT_KEY if rules.xml else "1": value} if value else {}
    return value


def _pair_items(wanted: Sequence[Any], got: Sequence[Any]) -> Iterator[tuple[Any, Any]]:
    """Pairs the items of two lists for their comparison. UNSET stands for a missing item.

    Equal last items are paired with each other, so that an item that is missing before them is only one difference.
    """
    tail = 0
    while tail < min(len(wanted), len(got)) and wanted[-1 - tail] == got[-1 - tail]:
        tail += 1
    yield from zip_longest(wanted[: len(wanted) - tail], got[: len(got) - tail], fillvalue=UNSET)
    yield from zip(wanted[len(wanted) - tail :], got[len(got) - tail :], strict=True)


def _is_same_value(wanted: Any, got: Any) -> bool:
    if type(wanted) in (int, float, Decimal) and type(got) in (int, float, Decimal):
        return str(wanted) == str(got) or Decimal(str(wanted)) == Decimal(str(got))
    return type(plain_text(wanted)) is type(plain_text(got)) and bool(wanted == got)


def _with_frame(decoded: Decoded) -> Any:
    """Returns a decoded table for comparison, extended by its content outside the rows.

    That is its head, its foot, and the columns when there is no row.
    """
    if not isinstance(decoded.tree, Mapping) or "rows" not in decoded.tree:
        return decoded.tree
    frame = {name: value for name, value in decoded.about.items() if value and name in ("head", "foot")}
    columns = list(map(str, decoded.memory)) if isinstance(decoded.memory, tuple) else []
    if not decoded.tree["rows"] and isinstance(decoded.memory, tuple):
        frame["columns"] = sorted(columns)
    return OrderedFields({**decoded.tree, **frame}, columns)


def _compare_plain(wanted: bytes, got: bytes, encoding: str) -> list[ContentDifference]:
    """Compares texts line by line, and binary data as a whole."""
    texts = [_as_text(side, encoding) for side in (wanted, got)]
    if any("\0" in text for text in texts):
        return [ContentDifference((), wanted, got)]
    return list(_compare_lines(texts[0], texts[1], ()))


def _compare_lines(wanted: str, got: str, path: Keys) -> Iterator[ContentDifference]:
    old, new = (_LINE_END.split(text.rstrip("\r\n")) for text in (wanted, got))
    for change, start, end, first, last in difflib.SequenceMatcher(None, old, new).get_opcodes():
        pairs = () if change == "equal" else zip_longest(old[start:end], new[first:last], fillvalue=UNSET)
        yield from (ContentDifference((*path, f"line {line}"), *pair) for line, pair in enumerate(pairs, first + 1))


def _spellings(body: bytes, encoding: str) -> list[bytes]:
    """Returns a body in the encodings that its codec may be able to read, the most likely first.

    The original bytes are among them, because some documents declare their own encoding.
    """
    text = _as_text(body, encoding)
    recoded = text.encode(encoding, "backslashreplace")
    if _as_unicode(body) is None:
        return [body, recoded]
    return [recoded, body, text.encode("cp1252", "backslashreplace")]


def _as_unicode(body: bytes) -> str | None:
    """The text of UTF-8, or of an encoding with a byte order mark; None for any other bytes."""
    encoding = next((name for mark, name in _ENCODING_OF_MARK.items() if body.startswith(mark)), "utf-8-sig")
    with suppress(UnicodeError):
        return body.decode(encoding)
    return None


def _as_text(body: bytes, encoding: str) -> str:
    """The text of a file in this encoding, unless an editor has saved it as Unicode. Other bytes become escapes."""
    text = _as_unicode(body)
    if text is not None and "\0" not in text:
        return text
    return body.decode(encoding, "backslashreplace")


def _declared_encoding(body: bytes) -> str:
    found = re.match(rb"""\s*<\?xml\s[^>]{0,200}?encoding\s*=\s*["']([\w.:-]{1,40})""", body)
    return "" if found is None else ContentType.parse(f"; charset={found[1].decode()}").encoding
