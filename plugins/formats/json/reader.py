"""Reads JSON into a plain tree without losing digits. Refuses text that two parsers could read differently.

Begin with `Reader.read_spelled`.
"""

import codecs
import json
import re
from collections import Counter, defaultdict, deque
from collections.abc import Callable
from decimal import Decimal
from functools import partial
from typing import Any, Final, NoReturn

import msgspec
from esb_plugins.formats.json.faults import find_fault, locate, name_cause
from esb_plugins.formats.json.nesting import count_byte, is_deeper
from msgspec import Struct

from esb import DecodeError

_TEXT: Final = rb'"[^"\\]*+(?>\\.[^"\\]*+)*+"'
_VALUE: Final = rb"%b|-?[0-9][0-9.eE+-]*+" % _TEXT
_MEMBER: Final = re.compile(rb"(?:(%b)(\s*+:\s*+)(%b)?|(%b))" % (_TEXT, _VALUE, _VALUE))
"""A name with its colon and its text or number, or a text or a number in a list."""

BOM: Final = codecs.BOM_UTF8
LINES_HINT: Final = "For a document in each line (JSON Lines), write many = true"
_MIN_INT64 = -(2**63)
_MAX_INT64 = 2**63 - 1
_SAFE_DIGITS: Final = 18
"""Every integer with so many digits fits into 64 bits."""

_parse_fast: Final = msgspec.json.Decoder(float_hook=Decimal).decode
_SPACES_TO_QUOTE: Final = bytes.maketrans(b" \n\t\r", b'""""')
"""Turns white space into quotes, so that one search counts the colons of keys. The colon of a key follows a quote or a
space, unlike the colon of a time or a URL."""
_DIGITS_TO_ZERO: Final = bytes.maketrans(b"123456789ED", b"000000000ed")
"""Turns all digits into 0, and E and D into lower case. Plain searches in such a `zeroed` text find long numbers,
exponents and surrogates."""
_LONG_NUMBER: Final = b"0" * (_SAFE_DIGITS + 1)
_SAFE_CHARACTERS: Final = 2 * _SAFE_DIGITS + len("-.")
_VALUE_END: Final = rb"\s*+(?![^,\]}])"
_LONG_NUMBER_END: Final = re.compile(rb"%b(?<!0%b)0*+(?:\.0++|)%b" % (_LONG_NUMBER, _LONG_NUMBER, _VALUE_END))
_EXPONENT_END: Final = re.compile(rb"0e[-+]?0++%b" % _VALUE_END)
_BACKSLASH: Final = ord("\\")
_EXPONENT: Final = re.compile(rb"[eE](?<=[0-9].)[-+]?[0-9]++\s*+[,\]}]")
_ESCAPE: Final = re.compile(
    r"\\(?:u[dD][89abAB][0-9a-fA-F]{2}\\u[dD][c-fC-F][0-9a-fA-F]{2}|(u[dD][89a-fA-F][0-9a-fA-F]{2})|.)", re.DOTALL
)


class Original(Struct, frozen=True):
    """Gives the texts and numbers of a changed document the spelling that they had in its original: `"\\u00e4"`, `1e2`.
    The original is in UTF-8, and may have escapes or exponents which the writer does not use."""

    body: bytes

    def respell(self, written: bytes, write: Callable[[Any], bytes]) -> bytes:
        """Returns the written document with the original spelling of each unchanged text and number.

        `write` writes a single value. Members with the same name and value get their spellings in the original order.
        """

        def as_written(token: bytes | None) -> bytes | None:
            may_differ = token is not None and (b"\\" in token if token.startswith(b'"') else b"e" in token.lower())
            return write(json.loads(token, parse_float=Decimal)) if token is not None and may_differ else token

        spellings: dict[tuple[bytes | None, bytes | None], deque[tuple[bytes, bytes]]] = defaultdict(deque)
        for match in _MEMBER.finditer(self.body):
            name = match[1]
            value = match[3] or match[4]
            spellings[as_written(name), as_written(value)].append((name or b"", value or b""))

        def spell(match: re.Match[bytes]) -> bytes:
            candidates = spellings.get((match[1], match[3] or match[4]))
            return (match[2] or b"").join(candidates.popleft()) if candidates else match[0]

        return _MEMBER.sub(spell, written)


def _has_optional_escapes(body: bytes) -> bool:
    """Returns whether the document may have escapes that the writer would not use."""
    return b"\\u" in body or b"\\/" in body


class _Fault(Exception):
    """A fault that a hook of the parser has found. Hooks do not know the position, so it is located afterwards."""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(message)
        self.code = code


class Reader:
    """Reads whole documents. Raises only DecodeError, for any bytes.

    A fast parser reads most documents. Two slower ones check what it cannot: `_parse_strict` finds duplicate keys,
    `_parse_checked` also limits the length of numbers.
    """

    def __init__(
        self, *, encoding: str = "utf-8", depth: int = 100, max_number: int = 1000, keep_last: bool = False
    ) -> None:
        self.encoding = encoding
        self._is_utf8 = codecs.lookup(encoding).name == "utf-8"
        self._depth = depth
        self._max_number = max_number
        self.keep_last = keep_last
        make_object = dict if keep_last else _object_of_pairs
        self._parse_strict = json.JSONDecoder(
            object_pairs_hook=make_object, parse_float=Decimal, parse_constant=_refuse_constant
        ).decode
        self._parse_checked = json.JSONDecoder(
            object_pairs_hook=make_object,
            parse_float=partial(_parse_decimal, max_number),
            parse_int=partial(_parse_int, max_number),
            parse_constant=_refuse_constant,
        ).decode

    def read(self, body: bytes) -> Any:
        """Returns the tree of one document.

        Fractions, and integers over 64 bits, are Decimals with all their digits.
        """
        return self.read_spelled(body)[0]

    def read_spelled(self, body: bytes) -> tuple[Any, Original | None]:
        """Reads a document, and returns its tree and its `Original`.

        The second value is None unless the writer may spell some of its values in another way.
        """
        if not self._is_utf8:
            body = self._to_utf8(body)
        elif body.startswith(BOM):
            body = body[3:]
        if is_deeper(body, self._depth):
            raise DecodeError(f"nested deeper than {self._depth} levels (option depth)", code="M214", line=1)
        zeroed = body.translate(_DIGITS_TO_ZERO)
        has_large_number = (_LONG_NUMBER in zeroed or b"0e" in zeroed) and not self._is_only_in_texts(zeroed)
        if has_large_number or (_BACKSLASH in body and b"\\ud" in zeroed):
            tree = self._parse_slowly(body, self._parse_checked, escapes=b"\\ud" in zeroed)
            return tree, Original(body) if _EXPONENT.search(body) or _has_optional_escapes(body) else None
        return self._parse_quickly(body), Original(body) if _BACKSLASH in body and _has_optional_escapes(body) else None

    def _is_only_in_texts(self, zeroed: bytes) -> bool:
        """Returns whether no number needs a check, because all long digits and exponents are in texts: an IBAN, a
        UUID."""
        if self._max_number < _SAFE_CHARACTERS:
            return False
        return not _LONG_NUMBER_END.search(zeroed) and not _EXPONENT_END.search(zeroed)

    def _parse_quickly(self, body: bytes) -> Any:
        """Parses with msgspec. Python's parser takes over to name a fault, or when a key may occur twice."""
        try:
            tree = _parse_fast(body)
        except msgspec.DecodeError, UnicodeError, RecursionError, ArithmeticError:
            return self._parse_slowly(body, self._parse_checked, escapes=True)
        if self.keep_last:
            return tree
        # The fast parser drops all but the last of equal keys. As many keys as colons: none was dropped.
        colons = count_byte(body, b":")
        keys = _count_keys(tree, colons)
        if keys == colons or keys == body.translate(_SPACES_TO_QUOTE).count(b'":'):
            return tree
        return self._parse_slowly(body, self._parse_strict, escapes=False)

    def _parse_slowly(self, body: bytes, parse: Callable[[str], Any], *, escapes: bool) -> Any:
        """Parses with Python's parser, whose hooks make the checks.

        With `escapes` it also refuses half surrogate pairs.
        """
        try:
            text = body.decode()
        except UnicodeDecodeError as error:
            raise _encoding_error(body, error) from None
        try:
            tree = parse(text)
        except (_Fault, ValueError, RecursionError) as error:
            self._raise_decode_error(text, error)
        if escapes:
            _refuse_half_surrogates(text)
        return tree

    def _to_utf8(self, body: bytes) -> bytes:
        """Returns the document as UTF-8. Raises DecodeError when it is not in the declared encoding."""
        try:
            text = body.decode(self.encoding)
        except UnicodeError as error:
            offset = error.start if isinstance(error, UnicodeDecodeError) else 0
            raise DecodeError(f"not {self.encoding}: {error}", code="M213", offset=offset) from None
        return text.encode("utf-8", "surrogatepass")

    def _raise_decode_error(self, text: str, error: Exception) -> NoReturn:
        """Raises a DecodeError with the location of the fault that the parser reported."""
        if isinstance(error, RecursionError):
            raise DecodeError(f"nested deeper than {self._depth} levels (option depth)", code="M214", line=1) from None
        fault = find_fault(text, self._max_number, duplicates=not self.keep_last)
        if fault is not None and (isinstance(error, _Fault) or fault.code != "M210"):
            raise fault from None
        if isinstance(error, json.JSONDecodeError):
            if error.msg.startswith("Illegal trailing comma"):  # the causes are found at the bracket after it
                error = json.JSONDecodeError(error.msg, text, len(text) - len(text[error.pos + 1 :].lstrip()))
            line, offset, place = locate(text, error.pos)
            message = error.msg[0].lower() + error.msg[1:]
            cause = name_cause(text, error.pos)
            hint = f". {cause}" if cause else ""
            if message == "extra data" and error.colno == 1 and text[error.pos] in "{[":
                hint = f". {LINES_HINT}"
                place = ""
            raise DecodeError(
                f"not JSON: {message} (line {line} column {error.colno}){hint}",
                line=line,
                offset=offset,
                place=place,
            ) from None
        raise DecodeError(str(error), code=error.code if isinstance(error, _Fault) else "M212") from None


def _parse_int(max_number: int, text: str) -> int | Decimal:
    """Converts an integer, to a Decimal if it needs over 64 bits. Raises `_Fault` if it is too long."""
    if len(text) <= _SAFE_DIGITS:
        return int(text)
    if len(text) > max_number:
        raise _number_fault(max_number)
    if len(text) > 20:
        return Decimal(text)
    value = int(text)
    return value if _MIN_INT64 <= value <= _MAX_INT64 else Decimal(text)


def _parse_decimal(max_number: int, text: str) -> Decimal:
    """Converts a number with a fraction or an exponent. Raises `_Fault` if its length or exponent is over the limit."""
    if len(text) > max_number:
        raise _number_fault(max_number)
    exponent = text.lower().partition("e")[2]
    if exponent and (len(exponent) > 9 or abs(int(exponent)) > max_number):
        raise _number_fault(max_number)
    return Decimal(text)


def _number_fault(max_number: int) -> _Fault:
    return _Fault("M212", f"a number has over {max_number} digits (option max_number)")


def _count_keys(tree: Any, max_keys: int) -> int:
    """Counts the keys in all objects of a tree.

    The tree cannot have more than `max_keys`, so the count stops there. That saves looking at the values of the
    innermost objects.
    """
    key_count = 0
    containers: list[Any] = [(tree,)]
    for container in containers:  # the list grows during the loop
        values = container.values() if type(container) is dict else container
        for value in values:
            kind = type(value)
            if kind is dict:
                key_count += len(value)
                containers.append(value)
            elif kind is list:
                containers.append(value)
        if key_count == max_keys:
            break
    return key_count


def _object_of_pairs(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """Builds an object from its members. Raises `_Fault` if a key occurs twice."""
    tree = dict(pairs)
    if len(tree) != len(pairs):
        key_counts = Counter(key for key, _ in pairs)
        key = next(key for key, count in key_counts.items() if count > 1)
        raise _Fault("M211", f"the key {json.dumps(key[:40], ensure_ascii=False)} occurs twice")
    return tree


def _refuse_constant(word: str) -> NoReturn:
    raise _Fault("M212", f"{word} is no JSON number")


def _refuse_half_surrogates(text: str) -> None:
    """Raises DecodeError for the escape of a surrogate that lacks its other half."""
    for match in _ESCAPE.finditer(text):
        if match[1] is not None:
            line, offset, place = locate(text, match.start())
            message = f"half of a surrogate pair, \\{match[1]} (line {line}): it stands for no character"
            raise DecodeError(message, code="M213", line=line, offset=offset, place=place)


def _encoding_error(body: bytes, error: UnicodeDecodeError) -> DecodeError:
    """Returns the error for a document that is not UTF-8."""
    line = body.count(b"\n", 0, error.start) + 1
    hint = 'set encoding to that of the file, such as encoding = "windows-1252"'
    if not body[: error.start].isascii():
        hint = "the file mixes two encodings, so save all of it as UTF-8"
    message = f"not UTF-8 at byte {error.start} (line {line}). Hint: {hint}"
    return DecodeError(message, code="M213", line=line, offset=error.start)
