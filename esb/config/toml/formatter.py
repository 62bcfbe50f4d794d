"""Formats a TOML file: spaces, indentation and blank lines. Words, comments and their order stay the same."""

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

from esb.config.toml import syntax
from esb.errors import EsbError

_TOKEN: Final = re.compile(
    r'"""(?:[^"\\]|\\.|"(?!""))*"{3,5}|\'\'\'(?:[^\']|\'(?!\'\'))*\'{3,5}|"(?:[^"\\\n]|\\.)*"|\'[^\'\n]*\''
    r"|#[^\n]*|\n|[ \t]+|[\[\]{},=]|[^\s\[\]{},=#\"']+",
    re.DOTALL,
)
_INDENT: Final = "  "


class TomlLine(NamedTuple):
    """A line of a TOML file: its code, the comment after it, and the column of that comment."""

    code: str
    comment: str = ""
    column: int = 0
    inside: bool = False  # a `[` or `{` of an earlier line is still open


def format_toml(text: str, file: str) -> str:
    """Returns a TOML text with normalised spaces, indentation and blank lines. Formatting it again changes nothing.
    Raises ConfigError when the text is not valid TOML.
    """
    text = text.replace("\r\n", "\n")
    before = syntax.parse(text, file)
    formatted = "".join(f"{line}\n" for line in _align_comments(_space_sections(list(_split_lines(text)))))
    if repr(syntax.parse(formatted, file)) != repr(before):
        raise EsbError(f"{file}: formatting would change what the file means, so it is left as it is")
    return formatted


def _split_lines(text: str) -> Iterator[TomlLine]:
    """The lines with normalised spaces. A multi-line string stays in one `TomlLine`."""
    opened: list[int] = []  # the line number of each open bracket
    number = 0
    inside = False
    after_blank = False
    code = ""
    last = ""
    comment = ""
    column = 0
    for match in _TOKEN.finditer(text if text.endswith("\n") else f"{text}\n"):
        token = match[0]
        if token == "\n":
            yield TomlLine(code, comment, column, inside)
            number, inside = number + 1, bool(opened)
            code = ""
            last = ""
            comment = ""
            column = 0
        elif token[0] in " \t":
            after_blank = True
            continue
        elif token[0] == "#":
            comment = token.rstrip()
            column = match.start() - text.rfind("\n", 0, match.start()) - 1
            if not code:
                code, comment = _INDENT * len(set(opened)) + comment, ""
        else:
            if token in ("]", "}"):
                opened.pop()
            code += _separator(last, token, after_blank) if code else _INDENT * len(set(opened))
            code += token
            last = token
            if token in ("[", "{"):
                opened.append(number)
        after_blank = False


def _separator(last: str, token: str, was_blank: bool) -> str:
    """The space between two tokens of a line."""
    if token in (",", "]") or last == "[" or (last, token) == ("{", "}"):
        return ""
    if token in ("=", "}") or last in ("=", ",", "{"):
        return " "
    return " " if was_blank else ""


def _space_sections(lines: list[TomlLine]) -> list[TomlLine]:
    """Puts one blank line before each section and its comment, never two in a row, none at the beginning
    and the end."""
    spaced: list[TomlLine] = []
    for line in lines:
        if line.code.startswith("[") and not line.inside:
            index = len(spaced)
            while index and spaced[index - 1].code.startswith("#") and not spaced[index - 1].inside:
                index -= 1
            if index and spaced[index - 1].code:
                spaced.insert(index, TomlLine(""))
        if line.code or (spaced and spaced[-1].code):
            spaced.append(line)
    while spaced and not spaced[-1].code:
        spaced.pop()
    return spaced


def _align_comments(lines: list[TomlLine]) -> Iterator[str]:
    """Keeps comments after code in their column. When one line is too long for it, all comments of that column in
    neighbouring lines move together."""
    start = 0
    while start < len(lines):
        end = start + 1
        while (
            end < len(lines)
            and lines[start].comment
            and lines[end].comment
            and lines[start].column == lines[end].column
        ):
            end += 1
        widest = max(len(line.code.rpartition("\n")[2]) for line in lines[start:end])
        column = lines[start].column if lines[start].column > widest else widest + 2
        for line in lines[start:end]:
            width = column - len(line.code.rpartition("\n")[2])
            yield f"{line.code}{' ' * width}{line.comment}" if line.comment else line.code
        start = end
