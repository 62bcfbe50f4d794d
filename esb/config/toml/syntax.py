"""Parses TOML, and adds a hint to syntax errors for common mistakes."""

import codecs
import re
import tomllib
from decimal import Decimal
from typing import Any, Final

from esb.config.toml.positions import Positions
from esb.errors import ConfigError, Problem

_UNIT: Final = r"(ms|[smhdw]|[kMG]?B|[KMG]iB|%|/[smhd])"
_HINTS: Final[tuple[tuple[str, str, str], ...]] = (
    (r"^", r"<{7}|={7}|>{7}", "a merge conflict was left here: keep one side"),
    (r"", r"[“”„‟«»‘’‚‛]", "these are typographic quotes: write \" or '"),
    (r"", r"[\xa0\xad\u2000-\u200f\u202f\u2060\ufeff]", "pasted text has invisible characters: type a space instead"),
    (r"^", r"```", "this line belongs to the page that the text was copied from: remove it"),
    (r"", r"\r", "lines end with CR only: save the file with line ends of Unix or Windows"),
    (r"", r"//", "a comment begins with #"),
    (r"(^|[{,])\s*[\w-]+", r":[\w-]+\s*=", 'quote a name with a colon in it: "soap:Body"'),
    (r"(^|[{,])\s*[\w.\"'-]+\s*", r":", "write `key = value`, with an equals sign"),
    (r'"[^"\n]+"', r"[^\W_]|[@$-]", "put a string with quotes in it in single quotes: 'x == \"EU\"'"),
    (r"", r"@[\w.-]+", 'quote a name with @ in it: "@id"'),
    (r"[=\[,]\s*", r"(?i:yes|no|on|off|true|false)\b", "write true or false, in lower case"),
    (r"[=\[,]\s*", r"(?i:null|none|nil|undefined)\b|~", "TOML has no null: leave the key out"),
    (r"[=\[,]\s*[\d.]+\s*", rf"{_UNIT}(\d+{_UNIT})*(?=[\s,\]}}#]|$)", 'quote a value with its unit: "30s"'),
    (r"'[^'\n]+'", r"[^\W_]", "an apostrophe ends a string in single quotes: use double quotes around it"),
    (r"=\s*", r"(#|$)", "the value is missing"),
    (r"[=\[,]\s*", r"[\w.]+\s*[^,\]}#=]*(==|!=|<|>|&&|\|\|)", "put an expression in single quotes: 'body.x == 1'"),
    (r"[=\[,]\s*", r"[A-Za-z_/.~*]", "put quotes around a string"),
    (r"^\s*\[+[^\]]*", r"\s*(#|$)", "the header has no ]"),
    (r"^\s*\[+[^\]]*", r"", 'a name is made of a-z 0-9 _ -. Put any other name in quotes: [map."o:Order"]'),
)
"""The text of the line before the error, the text at the error (both as patterns), and the hint."""
_BACKSLASH: Final = r"a backslash in double quotes is an escape: use single quotes, '\d' or 'C:\in'"
_ESCAPED_PATH: Final = re.compile(r'"[A-Za-z]:(?:\\\\)*\\[btnfre][^"\n]*"')
_DUPLICATE: Final = re.compile(r"cannot (declare|overwrite|redefine|mutate)|duplicate inline")
_TOKEN: Final = re.compile(
    r'"""(?:[^"\\]|\\.|"(?!""))*"{3,5}|\'\'\'(?:[^\']|\'(?!\'\'))*\'{3,5}'
    r"|\"(?:[^\"\\\n]|\\.)*\"|'[^'\n]*'|#[^\n]*|[\[\]{}]",
    re.DOTALL,
)
_UNTERMINATED: Final = re.compile(r"illegal character '\\[nr]'|unterminated string|expected \"'\"")
"""The parser's messages for a string without an end. It reports the place where it stopped searching."""
_QUOTE: Final = re.compile(r"[\"'#]")
_CLOSES: Final = frozendict({"[": "]", "{": "}"})


def parse(text: str, file: str) -> dict[str, Any]:
    """The values of a file, with fractions as Decimal. Raises ConfigError with one problem at its line and column: the
    parser stops at the first error."""
    try:
        return tomllib.loads(text, parse_float=Decimal)
    except tomllib.TOMLDecodeError as error:
        raise ConfigError(SyntaxProblem(text, file, error).problem()) from None
    except RecursionError:
        raise ConfigError(Problem("E101", "nested too deeply", file=file, line=1, column=1)) from None


def decode(data: bytes, file: str) -> str:
    """The text of a file, without its byte order mark. Raises ConfigError at the first byte that is not UTF-8."""
    try:
        return data.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        column = error.start - (data.rfind(b"\n", 0, error.start) + 1) + 1
        problem = "not UTF-8 but UTF-16" if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) else "not UTF-8"
        message = Problem("E102", problem, "save the file as UTF-8", file=file, line=line, column=column)
        raise ConfigError(message) from None


def find_escaped_paths(text: str) -> list[int]:
    """The offsets of paths such as "C:\\temp", in which TOML reads `\\t` as a tab."""
    return [match.start() for match in _ESCAPED_PATH.finditer(text)]


def line_and_column(text: str, offset: int) -> tuple[int, int]:
    """The position of an offset. Both numbers count from 1."""
    return text.count("\n", 0, offset) + 1, offset - text.rfind("\n", 0, offset)


class SyntaxProblem:
    """Turns a syntax error of the TOML parser into a problem with its line, its column and a hint."""

    def __init__(self, text: str, file: str, error: tomllib.TOMLDecodeError) -> None:
        self._text = text
        self._file = file
        self._message = error.msg[0].lower() + error.msg[1:]
        self._offset = min(error.pos, len(text))
        self._statement = Positions(text[: self._offset], broken=True).last_statement

    def problem(self) -> Problem:
        offset, message, hint = self._explain()
        line, column = line_and_column(self._text, offset)
        return Problem("E101", message, hint, file=self._file, line=line, column=column)

    def _explain(self) -> tuple[int, str, str]:
        """The offset at which the error is shown, the message and the hint."""
        if _DUPLICATE.match(self._message):
            return self._explain_duplicate()
        quote = self._open_quote() if _UNTERMINATED.match(self._message) else None
        if quote is not None:
            escaped = self._text[quote:].partition("\n")[0].rstrip().endswith('\\"')
            hint = _BACKSLASH if escaped else f"the closing {self._text[quote]} is missing"
            return quote, "this string does not end on its line", hint
        hint = self._hint_at(self._offset) or self._bracket_hint() or self._line_end_hint()
        if hint:
            return self._offset, self._message, hint
        if not self._text[self._offset :].strip() and self._statement < self._offset:
            return self._statement, self._message, self._hint_at(self._statement) or "it begins here and is not closed"
        return self._offset, self._message, "esb docs configuration shows the format of each section"

    def _hint_at(self, offset: int) -> str:
        """The hint of `_HINTS` for the text around an offset, or ""."""
        if re.match(r"unescaped|invalid hex|escaped character", self._message):
            return _BACKSLASH
        line_start = self._text.rfind("\n", 0, offset) + 1
        before = self._text[line_start:offset]
        after = self._text[offset:].partition("\n")[0].rstrip("\r")
        return next((hint for left, right, hint in _HINTS if _ends_with(left, before) and re.match(right, after)), "")

    def _open_quote(self) -> int | None:
        """The offset of the first quote that is not closed in its line; None when there is none, or when three quotes
        begin a multi-line string."""
        offset = self._statement
        while (quote := _QUOTE.search(self._text, offset)) is not None:
            token = _TOKEN.match(self._text, quote.start())
            if self._text.startswith(quote[0] * 3, quote.start()) and (token is None or len(token[0]) < 3):
                return None
            if token is None:
                return quote.start()
            offset = token.end()
        return None

    def _bracket_hint(self) -> str:
        """The hint for an open bracket before the error, or ""."""
        brackets = self._open_brackets()
        if not brackets:
            return ""
        bracket, start = brackets[-1]
        before = self._text[start + 1 : self._offset].rstrip()
        rest = self._text[self._offset :].lstrip()
        if bracket == "[" and before.endswith(("}", "]", '"', "'")) and rest[:1] in ("{", '"', "'"):
            return f"a comma is missing between two {'items' if rest[0] == '{' else 'values'} of the list"
        is_next_key = re.match(r"[\w\"'.-]+\s*=", rest) and before[-1:] not in (",", "{", "")
        if bracket == "{" and is_next_key and not self._is_outside(start):
            return "a comma is missing before this key"
        return f"the {bracket} of line {line_and_column(self._text, start)[0]} has no {_CLOSES[bracket]}"

    def _is_outside(self, bracket: int) -> bool:
        """Whether the error is in a later line than a bracket and not indented further: that line is probably not meant
        to be inside the bracket."""
        bracket_line, error_line = (
            self._text[self._text.rfind("\n", 0, place) + 1 :] for place in (bracket, self._offset)
        )
        return _indentation(error_line) <= _indentation(bracket_line) and "\n" in self._text[bracket : self._offset]

    def _line_end_hint(self) -> str:
        match = re.match(r"[ \t]*[;,][ \t]*(#|\r?\n|$)", self._text[self._offset :])
        return "no comma or semicolon ends a line outside of [ ] and { }" if match else ""

    def _open_brackets(self) -> list[tuple[str, int]]:
        """The brackets that are open at the error, with their offsets, without the brackets of a header."""
        brackets: list[tuple[str, int]] = []
        start = self._statement
        for match in _TOKEN.finditer(self._text, start, self._offset):
            if match[0] in _CLOSES and not (match.start() - start < 2 and self._text[start] == "["):
                brackets.append((match[0], match.start()))
            elif match[0] in ("]", "}") and brackets:
                brackets.pop()
        return brackets

    def _explain_duplicate(self) -> tuple[int, str, str]:
        """The explanation for a section or key that is defined twice, with both places."""
        if (inline := re.search("key '(.+)'$", self._message)) is not None:
            return self._explain_inline_duplicate(inline[1])
        before = Positions(self._text[: self._statement])
        path = before.next_path(self._text[self._statement : self._offset])
        existing = next((path[:length] for length in range(len(path), 0, -1) if path[:length] in before), None)
        if existing is None:
            return self._offset, self._message, "it is already defined further up"
        name = ".".join(str(part) for part in path if isinstance(part, str))
        kind = f"section [{name}]" if self._text[self._statement] == "[" else f'key "{path[-1]}"'
        line, column = before.position(existing, key=True) or (1, 1)
        return (
            self._statement,
            f"the {kind} is defined twice",
            f"the first one is at {line}:{column}: combine the two",
        )

    def _explain_inline_duplicate(self, name: str) -> tuple[int, str, str]:
        pattern = re.compile(rf"[{{,\s][\"']?({re.escape(name)})[\"']?\s*=")
        offsets = [
            match.start(1) for match in pattern.finditer(self._text, self._statement, self._offset + len(name) + 3)
        ]
        if len(offsets) < 2:
            return self._offset, self._message, "it is already defined further up"
        line, column = line_and_column(self._text, offsets[-2])
        return (
            offsets[-1],
            f'the key "{name}" is defined twice',
            f"the first one is at {line}:{column}: combine the two",
        )


def _indentation(text: str) -> int:
    return len(text) - len(text.lstrip(" \t"))


def _ends_with(pattern: str, before: str) -> bool:
    """Whether the part of the line before the error ends with this pattern."""
    return not pattern or re.search(rf"(?:{pattern})\Z", before) is not None
