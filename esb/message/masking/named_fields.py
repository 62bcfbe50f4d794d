"""Replaces the values of fields that are in a text with their names: JSON, XML, CSV, YAML, forms and prose. Pure."""

import csv
import html
import io
import json
import re
from collections.abc import Callable, Iterator, Sequence
from itertools import islice, pairwise
from typing import Any, Final
from urllib.parse import unquote_plus

from esb.message.masking.conditions import mask_constants
from esb.redaction import HIDDEN

_LINE: Final = re.compile(r"[^\r\n\ufeff]+")
_MAX_TITLE_LINES: Final = 10
_COMPARISON: Final = r"""\]?\s*[=!]=(?=\s*["'][^"'])|\]?\s+in(?=\s*\[["'])|(?:(?<=sWith)|(?<=contains))\((?=["'])"""
"""The operator between a field and a constant in a condition."""
_FIELD: Final = re.compile(
    r"""(?:(?P<quote>["'])(?P<quoted>[^"'\\\n]{1,64})(?P=quote)|(?<![\w.-])(?P<bare>[\w.-]{1,64}))"""
    rf"(?:{_COMPARISON}|\s*[:=](?!=\s))\s*"
)
_NAME_OF_SECRET: Final = re.compile(r'secret:\w|(?<=secret )"')
"""`secret:erp` and `secret "api-key": ...` in esb's own texts are no fields."""
_VALUE: Final = re.compile(
    r""""(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*'|(?:(?:Bearer|Basic|Digest)\s+)?[^\s,;&<>"'{}\[\]]+""", re.IGNORECASE
)
_BRACKET: Final = re.compile(r""""(?:[^"\\]|\\.)*"|[\[\]{}]""")
_ELEMENT: Final = re.compile(r"<([\w.:-]{1,64})(?:\s[^<>]*)?(?<!/)>")
_PAIR: Final = re.compile(r"""(?:\A|(?<=[?&]))([\w.%+\[\]-]{1,200})=([^&\s"<>]+)""")
_PART: Final = re.compile(
    r"""^(--[^\r\n]{1,80}?)[ \t]*\r?\n((?:[\w-]{1,64}:[^\r\n]{0,1000}\r?\n){1,10})\r?\n""", re.MULTILINE
)
_PART_NAME: Final = re.compile(r"""form-data;(?:.*?;)??\s*name=(?:"([^"]*)"|([^\s;]+))""", re.IGNORECASE)
_YAML_KEY: Final = re.compile(r"""^([ -]{0,80})["']?([\w .-]{1,64})["']?:(?: +|(?=\r?\n))""", re.MULTILINE)


class NamedFields:
    """Finds hidden fields in a text by their names, and replaces their values.

    `hides` tells whether a name is hidden. `alias` returns the replacement of a field's value.
    """

    def __init__(self, hides: Callable[[str], bool], alias: Callable[[str, Any], str]) -> None:
        self._hides = hides
        self._alias = alias

    def mask_body(self, text: str) -> str:
        """Masks a document. The header of a CSV body names the fields; a title can stand above it."""
        for line in islice(_LINE.finditer(text), _MAX_TITLE_LINES):
            if self.csv_delimiter(line[0]):
                return self.mask_text(text[: line.start()] + self._mask_csv(text[line.start() :]))
            if any(mark in line[0] for mark in "{[<"):
                break
        text = self._mask_parts(text)
        return self.mask_text(self._mask_yaml(text) if _YAML_KEY.search(text, 0, 200) and "\n" in text else text)

    def mask_text(self, text: str) -> str:
        """Masks any text, also a piece of a document."""
        return mask_constants(self._mask_fields(self._mask_elements(self.mask_pairs(text))), self._hides)

    def csv_delimiter(self, text: str) -> str:
        """The delimiter of a CSV text whose first line names a hidden field; "" for any other text."""
        head = text.partition("\n")[0].partition("\r")[0].lstrip("\ufeff")
        delimiter = max(";,\t|", key=head.count)
        names = [name.strip().strip('"') for name in head.split(delimiter)]
        is_header = len(names) > 1 and not any(set(name) & set("{}[]<>:=") for name in names)
        return delimiter if is_header and any(map(self._hides, names)) else ""

    def mask_pairs(self, text: str) -> str:
        """Masks the fields of a query or a URL-encoded form."""

        def replace(found: re.Match[str]) -> str:
            name = self._hidden_key(found[1])
            return found[0] if name is None else f"{found[1]}={self._alias(name, unquote_plus(found[2]))}"

        return _PAIR.sub(replace, text) if "=" in text else text

    def _hidden_key(self, name: str) -> str | None:
        """Returns the hidden key within the name of a form's field, such as `birthday` in `user[birthday]`, or None."""
        name = unquote_plus(name)
        return next((key for key in (name, *re.split(r"[][.]", name)) if self._hides(key)), None)

    def _mask_parts(self, text: str) -> str:
        """Masks the whole content of the hidden fields of a multipart form."""
        out: list[str] = []
        done = at = 0
        while found := _PART.search(text, at):
            at = found.end()
            named = _PART_NAME.search(found[2])
            if not named:
                continue
            name = self._hidden_key(named[1] or named[2] or "")
            if name:
                end = text.find(f"\n{found[1]}", at)
                value = text[at : len(text) if end < 0 else end].removesuffix("\r")
                out += [text[done:at], self._alias(name, value)]
                done = at = at + len(value)
        return "".join(out) + text[done:]

    def _mask_yaml(self, text: str) -> str:
        """Masks the rest of the line behind a hidden key, and the lines that are indented below it."""
        out: list[str] = []
        done = at = 0
        while found := _YAML_KEY.search(text, at):
            at = found.end()
            if self._hides(found[2]) and text[at : at + 1] not in "\"'[{":
                depth = len(found[1])
                block = re.compile(rf"[^\r\n]*(?:(?:\r?\n)+ {{{depth}}}(?: |- )[^\r\n]*)*").match(text, at)
                if block and block[0]:
                    out += [text[done:at].rstrip(" "), " ", self._alias(found[2], block[0].strip())]
                    done = at = block.end()
        return "".join(out) + text[done:]

    def _mask_csv(self, text: str) -> str:
        delimiter = self.csv_delimiter(text)
        lines = _read_rows(text, delimiter)
        names = next(lines)
        hidden = [at for at, name in enumerate(names) if self._hides(name.strip().strip('"'))]
        out = io.StringIO(newline="")
        writer = csv.writer(out, delimiter=delimiter, lineterminator="\r\n" if "\r\n" in text else "\n")
        writer.writerow(names)
        usual_width = _usual_width(text, delimiter, names)
        for line in lines:
            extra = max(len(line) - len(names), 0) if line and line[-1] else 0  # a hidden value can have moved so far
            if usual_width < len(names):
                extra = max(extra, _filled_width(line) - usual_width)
            places = {
                at: names[start]
                for start, end in pairwise([*hidden, len(line)])
                for at in range(start, min(start + extra + 1, end))
            }
            writer.writerow(self._alias(places[at], cell) if at in places else cell for at, cell in enumerate(line))
        return out.getvalue()

    def _mask_fields(self, text: str) -> str:
        """Masks `name: value` in any of its forms. After a name that is not hidden the search continues inside its
        value, which may contain a field again: `error: password=...`."""
        out: list[str] = []
        done = at = 0
        while found := _FIELD.search(text, at):
            at = found.end()
            name = found["quoted"] or found["bare"]
            if not self._hides(name) or _NAME_OF_SECRET.match(text, found.start()):
                continue
            end = _value_end(text, at)
            if end > at:
                mark = text[at] if text[at] in "\"'" else '"' if found["quoted"] else ""
                out += [text[done:at], mark, self._alias(name, _parse_value(text[at:end])), mark]
                done = at = end
        return "".join(out) + text[done:]

    def _mask_elements(self, text: str) -> str:
        """Masks the whole content of XML elements whose name is hidden."""
        out: list[str] = []
        done = at = 0
        while found := _ELEMENT.search(text, at):
            at = found.end()
            if self._hides(found[1]):
                end = text.find(f"</{found[1]}", at)
                end = len(text) if end < 0 else end
                out += [text[done:at], self._alias(found[1], html.unescape(text[at:end]))]
                done = at = end
        return "".join(out) + text[done:]


def _usual_width(text: str, delimiter: str, names: Sequence[str]) -> int:
    """The number of columns of CSV, without the nameless last ones that only a shifted row may fill."""
    named_width = _filled_width(names)
    if named_width == len(names):
        return named_width
    _, *widths = (_filled_width(line) for line in _read_rows(text, delimiter) if line)
    return max(named_width, min(widths)) if len(widths) > 1 else named_width


def _filled_width(cells: Sequence[str]) -> int:
    """The number of cells up to the last one that has a value."""
    return max((number for number, cell in enumerate(cells, 1) if cell.strip()), default=0)


def _read_rows(text: str, delimiter: str) -> Iterator[list[str]]:
    """Yields the rows of a CSV text.

    A row that cannot be read, for example because of a very long cell, becomes `***`.
    """
    rows = csv.reader(io.StringIO(text, newline=""), delimiter=delimiter)
    while True:
        try:
            yield from rows
            return
        except csv.Error:
            yield [HIDDEN]


def _parse_value(raw: str) -> Any:
    """The value parsed as JSON, or the text without its quotes."""
    try:
        return json.loads(raw) if raw[:1] in '"[{' else raw.strip("'")
    except ValueError:
        return raw.strip("\"'")


def _value_end(text: str, at: int) -> int:
    """The end of the value that begins at `at`; the end of the text for a truncated value; `at` when there is none."""
    found = _VALUE.match(text, at)
    if found is not None:
        return found.end()
    if text[at : at + 1] not in ("[", "{"):
        return len(text) if text[at : at + 1] in ('"', "'") else at
    depth = 0
    for mark in _BRACKET.finditer(text, at):
        depth += 1 if mark[0] in "[{" else -1 if mark[0] in "]}" else 0
        if depth == 0:
            return mark.end()
    return len(text)
