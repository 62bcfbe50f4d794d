"""Divides the text of a copybook into statements. Lines can be in fixed form (columns 8 to 72) or in free form."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

_FIXED_FORM: Final = re.compile(r"[0-9 ]{6}([ */-]|[Dd] )|(?!OCCURS|VALUES)\w{6}([*/]| (?= *\d\d? +\w))", re.IGNORECASE)
_LEVEL_AND_NAME: Final = re.compile(r" {0,5}\d\d? +(?![Dd] +\d)[\w-]*[A-Za-z]")
_LISTING_CONTROL: Final = re.compile(r"\s*(EJECT|SKIP[123])\.?\s*", re.IGNORECASE)
_TOKEN: Final = re.compile(r"""\*>.*|[XNZGxnzg]?(?:(?:'[^']*')+|(?:"[^"]*")+)\.?|[^\s'"]+|['"]""")
_CODE_START: Final = 7
_CODE_END: Final = 72


class InvalidCopybook(ValueError):
    """The copybook cannot be parsed. The text names the line or the item."""


def split_statements(text: str) -> Iterator[tuple[int, list[str]]]:
    """Yields (line, words in capitals) for each statement, which a full stop ends. Raises InvalidCopybook."""
    words: list[str] = []
    first_line = 0
    for line, code in _code_lines(text):
        for token in _TOKEN.findall(code):
            if token.startswith("*>"):
                break
            first_line = first_line if words else line
            if word := (token[:-1] if token[-1] in ".,;" else token):
                words.append(word.upper())
            if token.endswith(".") and words:
                yield first_line, words
                words = []
    if words:
        raise InvalidCopybook(f"line {first_line}: {' '.join(words)[:40]} has no full stop")


def _code_lines(text: str) -> list[tuple[int, str]]:
    """The numbered lines without comments and sequence numbers. A continued line is joined with its continuation."""
    lines: list[tuple[int, str]] = []
    is_numbered = all(re.match(r"[ \d]{5}\d", line) for line in text.splitlines() if line.strip())
    is_numbered = is_numbered and re.search(r"^[ \d]{6} +\d\d? ", text, re.MULTILINE) is not None
    for number, line in enumerate(text.rstrip("\x1a\r\n").splitlines(), 1):
        is_fixed = is_numbered or (_FIXED_FORM.match(line) and not _LEVEL_AND_NAME.match(line))
        indicator, code = (line[_CODE_START - 1 : _CODE_START], _code_area(line)) if is_fixed else (" ", line)
        if indicator in "*/Dd" or code.lstrip().startswith("*") or _LISTING_CONTROL.fullmatch(code):
            continue
        if indicator == "-" and lines:
            lines[-1] = lines[-1][0], lines[-1][1].rstrip() + re.sub(r"""^\s*['"]?""", "", code)
        else:
            lines.append((number, code))
    return lines


def _code_area(line: str) -> str:
    """The code of a line in fixed form. Columns 73 to 80 are a label, unless the statement goes on there."""
    code, label = line[_CODE_START:_CODE_END], line[_CODE_END:].rstrip()
    goes_on = label.endswith(".") or len(label) > 8 or re.search(r"\b(COMP|SYNC|BINARY)\b", line[_CODE_END - 5 :])
    return line[_CODE_START:] if goes_on and not code.rstrip().endswith(".") else code
