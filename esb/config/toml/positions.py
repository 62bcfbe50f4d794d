"""Finds the line and column of each key and value of a TOML text. The text must be valid: tomllib has parsed it
before."""

import re
from bisect import bisect_right
from collections.abc import Iterator
from contextlib import suppress
from typing import Final, NamedTuple

KeyPath = tuple[str | int, ...]

_BLANK_LINES: Final = re.compile(r"(?:[ \t\r\n]+|#[^\n]*)*")
_BETWEEN_ITEMS: Final = re.compile(r"(?:[ \t\r\n,]+|#[^\n]*)*")
_SPACES: Final = re.compile(r"[ \t]*")
_BARE_KEY: Final = re.compile(r"[A-Za-z0-9_-]+")
_BASIC_STRING: Final = re.compile(r'"(?:[^"\\\n]|\\.)*"')
_LITERAL_STRING: Final = re.compile(r"'[^'\n]*'")
_MULTILINE_BASIC: Final = re.compile(r'"""(?:[^"\\]|\\.|"(?!""))*"{3,5}', re.DOTALL)
_MULTILINE_LITERAL: Final = re.compile(r"'''(?:[^']|'(?!''))*'{3,5}", re.DOTALL)
_SCALAR: Final = re.compile(r"\d{4}-\d\d-\d\d[ Tt]\d\d:\d\d[^\s,\]}#]*|[^\s,\]}#]+")
_ESCAPE: Final = re.compile(r'\\(?:x[0-9a-fA-F]{2}|u[0-9a-fA-F]{4}|U[0-9a-fA-F]{8}|[btnfre"\\])')
_LINE_FOLD: Final = re.compile(r"(?:\\[ \t]*\r?\n[ \t\r\n]*)+")
"""A backslash at the end of a line: it removes the line end and the blanks after it from the string."""


class Offsets(NamedTuple):
    """The offsets of a key and of its value, in characters. A section with a header begins at its bracket."""

    key: int
    value: int


class Positions:
    """Scans a TOML text, and finds the line and column of each key and value by its path. Lines and columns count from
    1.

    `current_section` is the one in which the text ends, `last_statement` the offset of the last statement. A `broken`
    text is scanned up to the error.
    """

    def __init__(self, text: str, *, broken: bool = False) -> None:
        self._text = text
        self._offsets: dict[KeyPath, Offsets] = {}
        self._line_starts = [0, *(match.end() for match in re.finditer("\n", text))]
        self._last_index: dict[KeyPath, int] = {}
        self._headers: set[KeyPath] = set()
        self.current_section: KeyPath = ()
        self.last_statement = 0
        with suppress(*((AssertionError, IndexError) if broken else ())):
            self._scan()

    def __contains__(self, path: KeyPath) -> bool:
        return path in self._offsets

    @property
    def paths(self) -> Iterator[KeyPath]:
        return iter(self._offsets)

    def has_header(self, path: KeyPath) -> bool:
        """Whether this path has a `[header]`."""
        return path in self._headers

    def is_inline(self, path: KeyPath) -> bool:
        """Whether the table at this path is written in braces, not as a header or with dotted keys."""
        return path not in self._offsets or self._text[self._offsets[path].value] == "{"

    def is_in_double_quotes(self, path: KeyPath) -> bool:
        """Whether the value at this path is a string that a double quote would end."""
        start = self._text[self._offsets[path].value : self._offsets[path].value + 3] if path in self._offsets else ""
        return start.startswith('"') and start != '"""'

    def position(self, path: KeyPath, *, key: bool = False) -> tuple[int, int] | None:
        """Line and column of a value, or of its key. A path that does not exist gives the nearest enclosing value."""
        for length in range(len(path), 0, -1):
            offsets = self._offsets.get(path[:length])
            if offsets is not None:
                exact = length == len(path)
                return self.position_at(offsets.value if exact and not key else offsets.key)
        return None

    def position_in_text(self, path: KeyPath, offset: int) -> tuple[int, int] | None:
        """Line and column of a character of a text value. `offset` counts decoded characters: escapes and line folds of
        multi-line strings are taken into account."""
        offsets = self._offsets.get(path)
        if offsets is None:
            return self.position(path)
        return self.position_at(self._text_offset(offsets.value, offset))

    def span(self, path: KeyPath) -> tuple[int, int]:
        """The offsets at which a single value begins and ends."""
        start = self._offsets[path].value
        return start, self._scan_value(start, path)

    def position_at(self, offset: int) -> tuple[int, int]:
        """Line and column of an offset."""
        line = bisect_right(self._line_starts, offset)
        return line, offset - self._line_starts[line - 1] + 1

    def next_path(self, statement: str) -> KeyPath:
        """The path that a header or `key = value` has when it follows this text."""
        bare = statement.lstrip("[")
        names, _, _ = Positions(bare, broken=True)._scan_key(len(bare) - len(bare.lstrip(" \t")))
        if len(bare) == len(statement):
            return (*self.current_section, *names)
        return self._header_path(names)

    def _text_offset(self, start: int, offset: int) -> int:
        text = self._text
        quote = text[start : start + 1]
        if quote not in ("'", '"'):
            return start
        long = text.startswith(quote * 3, start)
        place = start + (3 if long else 1)
        if long and text.startswith(("\n", "\r\n"), place):
            place = text.index("\n", place) + 1
        for _ in range(offset):
            place = self._skip_character(self._skip_line_fold(place, quote), quote)
        return self._skip_line_fold(place, quote)

    def _skip_line_fold(self, place: int, quote: str) -> int:
        fold = _LINE_FOLD.match(self._text, place) if quote == '"' else None
        return fold.end() if fold else place

    def _skip_character(self, place: int, quote: str) -> int:
        """The offset after one character of a string. An escape and `\\r\\n` each count as one character."""
        escape = _ESCAPE.match(self._text, place) if quote == '"' else None
        if escape:
            return escape.end()
        return place + (2 if self._text.startswith("\r\n", place) else 1)

    def _scan(self) -> None:
        place = 0
        text = self._text
        end = len(self._text)
        while (place := self._skip_blank(place)) < end:
            self.last_statement = place
            place = self._scan_header(place) if text[place] == "[" else self._scan_pair(place, self.current_section)

    def _match(self, pattern: re.Pattern[str], place: int) -> re.Match[str]:
        match = pattern.match(self._text, place)
        assert match is not None, self._text[place : place + 20]
        return match

    def _skip_blank(self, place: int) -> int:
        return self._match(_BLANK_LINES, place).end()

    def _skip_spaces(self, place: int) -> int:
        return self._match(_SPACES, place).end()

    def _skip_separators(self, place: int) -> int:
        return self._match(_BETWEEN_ITEMS, place).end()

    def _scan_header(self, start: int) -> int:
        """Scans `[a.b]` or `[[a.b]]`. A section below `[[a]]` belongs to the last element."""
        brackets = 2 if self._text.startswith("[[", start) else 1
        first = self._skip_spaces(start + brackets)
        names, last, place = self._scan_key(first)
        path = self._header_path(names)
        if brackets == 2:
            self._offsets.setdefault(path, Offsets(first, start))
            index = self._last_index.get(path, -1) + 1
            self._last_index[path] = index
            path = (*path, index)
        for length in range(1, len(path)):
            self._offsets.setdefault(path[:length], Offsets(first, start))
        self._offsets.setdefault(path, Offsets(start if brackets == 2 else last, start))
        self._headers.add(path)
        self.current_section = path
        return self._skip_spaces(place) + brackets

    def _header_path(self, names: list[str]) -> KeyPath:
        """The path of a header with these names. Below an array of sections it leads through the last one."""
        path: KeyPath = ()
        for name in names[:-1]:
            path = self._last_element((*path, name))
        return (*path, names[-1])

    def _last_element(self, path: KeyPath) -> KeyPath:
        return (*path, self._last_index[path]) if path in self._last_index else path

    def _scan_key(self, place: int) -> tuple[list[str], int, int]:
        """Returns the names of a dotted key, and the start and the end of the last one."""
        names: list[str] = []
        while True:
            name, end = self._scan_name(place)
            names.append(name)
            after = self._skip_spaces(end)
            if self._text[after : after + 1] != ".":
                return names, place, end
            place = self._skip_spaces(after + 1)

    def _scan_name(self, place: int) -> tuple[str, int]:
        if self._text[place] not in ('"', "'"):
            match = self._match(_BARE_KEY, place)
            return match[0], match.end()
        is_basic = self._text[place] == '"'
        match = self._match(_BASIC_STRING if is_basic else _LITERAL_STRING, place)
        return unescape(match[0][1:-1]) if is_basic else match[0][1:-1], match.end()

    def _scan_pair(self, start: int, base: KeyPath) -> int:
        """Scans `key = value`. Returns the offset after it."""
        names, _, place = self._scan_key(start)
        place = self._skip_blank(self._skip_spaces(place) + 1)
        path: KeyPath = (*base, *names)
        for length in range(len(base) + 1, len(path)):
            self._offsets.setdefault(path[:length], Offsets(start, start))
        self._offsets[path] = Offsets(start, place)
        return self._scan_value(place, path)

    def _scan_value(self, place: int, path: KeyPath) -> int:
        text = self._text
        match text[place]:
            case "{":
                return self._scan_braces(place + 1, path)
            case "[":
                return self._scan_array(place + 1, path)
            case '"':
                pattern = _MULTILINE_BASIC if text.startswith('"""', place) else _BASIC_STRING
            case "'":
                pattern = _MULTILINE_LITERAL if text.startswith("'''", place) else _LITERAL_STRING
            case _:
                pattern = _SCALAR
        return self._match(pattern, place).end()

    def _scan_braces(self, place: int, path: KeyPath) -> int:
        place = self._skip_separators(place)
        while self._text[place] != "}":
            place = self._skip_separators(self._scan_pair(place, path))
        return place + 1

    def _scan_array(self, place: int, path: KeyPath) -> int:
        place, index = self._skip_separators(place), 0
        while self._text[place] != "]":
            item: KeyPath = (*path, index)
            self._offsets[item] = Offsets(place, place)
            place = self._skip_separators(self._scan_value(place, item))
            index += 1
        return place + 1


_ESCAPED: Final = frozendict({"b": "\b", "t": "\t", "n": "\n", "f": "\f", "r": "\r", "e": "\x1b", '"': '"', "\\": "\\"})


def unescape(text: str) -> str:
    """The text of a basic string: replaces its escapes."""

    def one(match: re.Match[str]) -> str:
        word = match[0][1:]
        return chr(int(word[1:], 16)) if word[0] in "xuU" else _ESCAPED[word]

    return _ESCAPE.sub(one, text)
