"""Locates faults in a JSON text: line, byte offset and field path. Runs only after a parser has refused the text."""

import json
import re
from collections.abc import Iterator
from itertools import islice
from typing import Final, NamedTuple

from esb import DecodeError

MAX_TOKENS: Final = 200_000
"""Tokens that are scanned for the fault. The limit bounds the time that a malicious body can take."""

_TOKEN: Final = re.compile(r'("[^"\\]*(?:\\.[^"\\]*)*")|([{}\[\],:])|([^\s{}\[\],:"]+)', re.DOTALL)
_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_CONSTANTS: Final = ("NaN", "Infinity", "-Infinity")


class _Level:
    """One open object or array, with the keys so far and the current key or index. The index of an object is -1."""

    __slots__ = ("index", "key", "keys")

    def __init__(self, *, array: bool) -> None:
        self.index = 0 if array else -1
        self.key = ""
        self.keys: set[str] = set()


class _Token(NamedTuple):
    """A string, number or word with its position. `levels` is valid only until the next token is read."""

    offset: int
    text: str
    levels: list[_Level]
    is_key: bool


def find_fault(text: str, max_number: int, *, duplicates: bool = True) -> DecodeError | None:
    """Returns the first duplicate key, NaN, Infinity or oversized number.

    Returns None when there is none within MAX_TOKENS tokens.
    """
    for token in _tokens(text):
        if token.is_key:
            level = token.levels[-1]
            key = _unquote(token.text)
            if duplicates and key in level.keys:
                return _fault(text, token, code="M211", message=f"the key {_shorten(key)} occurs twice")
            level.keys.add(key)
        elif token.text in _CONSTANTS:
            return _fault(text, token, code="M212", message=f"{token.text} is no JSON number")
        elif token.text[0] in "-0123456789" and _is_too_long(token.text, max_number):
            return _fault(
                text, token, code="M212", message=f"a number has over {max_number} digits (option max_number)"
            )
    return None


def name_cause(text: str, position: int) -> str:
    """Returns the usual cause of a syntax error at this position, which the parser does not name, or "" for any
    other."""
    rest = text[position : position + 20]
    if not text.strip():
        return "The document is empty"
    if rest.startswith(("//", "/*", "#")):
        return "JSON has no comments"
    if rest.startswith(("}", "]")) and text[:position].rstrip().endswith(","):
        return "Remove the comma after the last item"
    if rest.startswith(("'", "\u201c", "\u201d", "\u201e", "\u2018", "\u2019")):
        return 'Names and strings need straight double quotes (")'
    if rest.startswith(("True", "False", "None", "NULL", "TRUE", "FALSE", "undefined")):
        return "Write true, false or null"
    if rest.startswith("<") and not text[:position].strip():
        return "This is XML or HTML"
    return "" if rest else "The document ends too early, and seems to be cut off"


def locate(text: str, position: int) -> tuple[int, int, str]:
    """Returns the line, the byte offset and the field path of the character at `position`."""
    path = ""
    for token in _tokens(text):
        if token.offset > position:
            break
        path = _format_path(token.levels)
    line = text.count("\n", 0, position) + 1
    return line, len(text[:position].encode("utf-8", "surrogatepass")), path


def _tokens(text: str) -> Iterator[_Token]:
    """Yields strings, numbers and words with the levels that contain them. Accepts any text, valid or not."""
    levels: list[_Level] = []
    wants_key = False
    for match in islice(_TOKEN.finditer(text), MAX_TOKENS):
        string, punctuation, word = match.groups()
        if punctuation is None:
            is_key = wants_key and string is not None
            if is_key:
                levels[-1].key = _unquote(string)
            yield _Token(match.start(), string or word, levels, is_key)
            wants_key = wants_key and not is_key
        elif punctuation in "{[":
            levels.append(_Level(array=punctuation == "["))
            wants_key = punctuation == "{"
        elif punctuation in "}]":
            if levels:
                levels.pop()
            wants_key = False
        elif punctuation == "," and levels:
            wants_key = levels[-1].index < 0
            if not wants_key:
                levels[-1].index += 1


def _unquote(text: str) -> str:
    """Returns the content of a JSON string, even if its escapes are invalid."""
    try:
        return str(json.loads(text))
    except ValueError:
        return text[1:-1]


def _is_too_long(text: str, limit: int) -> bool:
    """Returns whether the length or the exponent of a number is over the limit."""
    exponent = text.lower().partition("e")[2]
    digits = exponent.lstrip("+-0")
    return len(text) > limit or len(digits) > 9 or bool(digits.isdigit() and int(digits) > limit)


def _fault(text: str, token: _Token, code: str, message: str) -> DecodeError:
    """Returns a DecodeError with the line, the byte offset and the field path of a token."""
    line = text.count("\n", 0, token.offset) + 1
    offset = len(text[: token.offset].encode("utf-8", "surrogatepass"))
    return DecodeError(
        f"{message} (line {line})", code=code, line=line, offset=offset, place=_format_path(token.levels)
    )


def _format_path(levels: list[_Level]) -> str:
    """Returns the path in the syntax of expressions, for example `body.lines[2].sku`."""
    path = "body"
    for level in levels:
        if level.index >= 0:
            path += f"[{level.index}]"
        elif _NAME.fullmatch(level.key):
            path += f".{level.key}"
        elif level.key:
            path += f"[{_shorten(level.key)}]"
    return path


def _shorten(key: str) -> str:
    """Returns a key in quotes for an error message, cut to 40 characters."""
    return json.dumps(key if len(key) <= 40 else key[:39] + "…", ensure_ascii=False)
