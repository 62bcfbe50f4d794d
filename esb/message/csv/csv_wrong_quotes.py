"""Mends a CSV record with spaces around its quotes, and finds the end of one whose quotes are wrong."""

import re
from collections.abc import Iterable, Sequence
from typing import Literal


def trim_quoted_cells(text: str, delimiter: str, quote: str) -> str:
    """Returns the text of a record without the spaces before and behind its quoted cells."""
    mark = re.escape(delimiter)
    quoted = "{0}(?>[^{0}]|{0}{0})*+{0}".format(re.escape(quote))
    return re.sub(rf"(?<![^{mark}]) *+({quoted}) *+(?![^{mark}\r\n])", r"\1", text)


def ends_with_first_line(
    lines: Sequence[str], after: Iterable[str], delimiter: str, quote: str, width: int
) -> bool | None:
    """Finds the end of a CSV record with wrong quotes, so that the rows after it can be read. Returns whether the
    record is only the first of these lines; None when the others do not show it.

    `lines` are those that the parser took for the record, `after` some that follow, `width` is the number of columns. A
    quote that is opened and never closed seems to hold the next rows. If it really is a text of several lines, one of
    them has its closing quote.
    """
    if _line_kind(lines[0], delimiter, quote, width) == "row":
        return True
    has_rows = is_open = False
    for line in (*lines[1:], *after):
        kind = _line_kind(line, delimiter, quote, width)
        if kind == "end" and not is_open:
            return False
        has_rows = has_rows or kind == "row"
        is_open = kind == "open" or (is_open and kind != "end")
    return has_rows or None


def _line_kind(line: str, delimiter: str, quote: str, width: int) -> Literal["row", "open", "end", "text"]:
    """Classifies a line by itself: a row, the start or the end of a cell with several lines, or any other text.

    A quoted cell ends at a quote before a delimiter, whatever quotes are in it.
    """
    line = line.rstrip("\r\n")
    at = count = 0
    while True:
        start = at
        while line[start : start + 1] == " ":
            start += 1
        if line[start : start + 1] == quote:
            end = _closing_quote(line, start + 1, delimiter, quote)
            if end < 0:
                return "open" if count else "end"
            end += 1
        else:
            end = line.find(delimiter, at)
            end = len(line) if end < 0 else end
            if quote in line[at:end]:
                return "end"
        count += 1
        if end >= len(line):
            return "row" if count == width or (count > width and line.endswith(delimiter)) else "text"
        at = end + 1


def _closing_quote(line: str, start: int, delimiter: str, quote: str) -> int:
    """Returns the index of the quote that ends a cell, or -1. A doubled quote is a character of the text."""
    at = line.find(quote, start)
    while at >= 0:
        end = at
        while line[end : end + 1] == quote:
            end += 1
        if (end - at) % 2 == 1 and line[end : end + 1] in ("", delimiter):
            return end - 1
        at = line.find(quote, end)
    return -1
