"""Finds the place in a JSON or XML text that an error is about. Pure functions.

The codecs do not say where a value stands, and refuse the texts that need a correction most."""

import html
import json
import re
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final

from msgspec import Struct

Path = tuple[str | int, ...]

MAX_DEPTH: Final = 100
EXCERPT_CHARS: Final = 30
"""Characters that are shown on each side of a wrong value."""

_LINE_END: Final = re.compile(r"\r\n|\r")
_SEGMENT: Final = r"""\.([\w@#:-]*[\w])|\[(\d{1,9})\]|\[["']([^"'\]]*)["']\]"""
_NAMED_PATH: Final = re.compile(rf"(?<![\w.\"])(?:body|local)(?:{_SEGMENT})+")
_FIELD_OF_ITEM: Final = re.compile(r"(?<![\w.])(?!body\b)\w+\.([\w.]+) (?:is missing|has no value)")
_QUOTED: Final = re.compile(r'"((?:[^"\\]|\\.)+)"')
_POSITION: Final = re.compile(r"\bline (\d{1,9})(?:,? column (\d{1,9}))?")
_JSON_TOKEN: Final = re.compile(r'"(?P<text>(?>[^"\\\n]|\\.)*+)"?(?P<key>\s*+:)?|[{}\[\]]|[^\s{}\[\],:"]+')
_XML_TOKEN: Final = re.compile(
    r"<!--.*?(?:-->|\Z)|<!\[CDATA\[.*?(?:\]\]>|\Z)|<(?P<end>/)?(?P<name>[^\W\d][\w.:-]*+)(?P<rest>[^<>]*+)>", re.DOTALL
)
_ATTRIBUTE: Final = re.compile(r"""\s([\w.:-]++)\s*+=\s*+(["'])(.*?)\2""", re.DOTALL)
_CDATA: Final = re.compile(r"\s*<!\[CDATA\[(.*)\]\]>\s*", re.DOTALL)


class LocatedValue(Struct, frozen=True):
    """A value with its place in the text. An object, a list or an element with children has no `value`, and its place
    is the point behind its opening."""

    path: Path
    start: int
    end: int
    value: str | None = None

    @property
    def names(self) -> Path:
        return tuple(name for name in self.path if isinstance(name, str))


class WrongValue(Struct, frozen=True):
    """The place of an error in a text whose lines end with a line feed."""

    text: str
    start: int
    end: int

    @property
    def line(self) -> int:
        return self.text.count("\n", 0, self.start) + 1

    @property
    def selection(self) -> tuple[int, int]:
        """The start and the end, as a browser counts them."""
        start, end = (len(self.text[:at].encode("utf-16-le", "replace")) // 2 for at in (self.start, self.end))
        return start, end

    @property
    def excerpt(self) -> tuple[str, str, str]:
        """The value between its neighbours in the line."""
        before = self.text[: self.start].rpartition("\n")[2].lstrip()
        after = self.text[self.end :].partition("\n")[0]
        value = self.text[self.start : self.end]
        return before[-EXCERPT_CHARS:], value[: 4 * EXCERPT_CHARS], after[:EXCERPT_CHARS]


def list_named_paths(text: str) -> list[str]:
    """The paths in the text of an error, such as `body.items[1].n`, without those that its advice suggests."""
    fault = re.split(r"(?:; w|\. W|\. Hint: w)rite ", text)[0]
    return [found[0] for found in _NAMED_PATH.finditer(fault)]


def list_quoted_values(text: str) -> list[str]:
    """The values that the text of an error quotes."""
    return [_unescape(value) for value in _QUOTED.findall(_NAMED_PATH.sub("", text))]


def find_wrong_value(text: str, place: str, problem: str, *, is_unreadable: bool = False) -> WrongValue | None:
    """Finds the field that an error names, or else the value that it quotes. Gives None if different fields fit.

    A field that is missing is found at its parent. An error of an unreadable text is found by its line and column."""
    text = _LINE_END.sub("\n", text)
    nodes = list(_scan_xml(text) if text.lstrip().startswith("<") else _scan_json(text))
    values = list_quoted_values(problem)[:1]
    paths = [_parse_path(path) for path in list_named_paths(f"{place} {problem}") if path.startswith("body")][:1]
    node = _find_position(text, problem) if is_unreadable else None
    node = node or _find_named(nodes, paths, values) or _find_quoted(nodes, values) or _find_word(text, values)
    node = node or _find_parent(nodes, paths) or _find_item(nodes, problem)
    return None if node is None else WrongValue(text, node.start, node.end)


def _parse_path(path: str) -> Path:
    segments = re.findall(_SEGMENT, path)
    return tuple(int(index) if index else _local_name(name or quoted) for name, index, quoted in segments)


def _local_name(name: str) -> str:
    prefix = "@" if name.startswith("@") else ""
    return prefix + name.removeprefix("@").rpartition(":")[2]


def _fits(node: Path, path: Path) -> bool:
    """Whether a path leads to a node. It may leave out an index, as it does for an element that is not repeated."""
    wanted = list(path)
    for segment in node:
        if wanted and wanted[0] == segment:
            wanted.pop(0)
        elif isinstance(segment, str) or (wanted and isinstance(wanted[0], int)):
            return False
    return not wanted


def _find_named(nodes: Sequence[LocatedValue], paths: Sequence[Path], values: Sequence[str]) -> LocatedValue | None:
    for path in paths:
        found = [node for node in nodes if _fits(node.path, tuple(name for name in path if name != "#text"))]
        return found[0] if len(found) == 1 else next((node for node in found if node.value in values), None)
    return None


def _find_parent(nodes: Sequence[LocatedValue], paths: Sequence[Path]) -> LocatedValue | None:
    parents = (_find_named(nodes, [path[:-1]], ()) for path in paths)
    return next(parents, None)


def _find_item(nodes: Sequence[LocatedValue], problem: str) -> LocatedValue | None:
    """The first item of a list that lacks the field of a loop's variable, as in `line.qty is missing`."""
    named = _FIELD_OF_ITEM.search(problem)
    names = tuple(named[1].split(".")) if named else ()
    fields = [node for node in nodes if names and node.names[-len(names) :] == names]
    lists = {node.names[: -len(names)] for node in fields}
    if len(lists) != 1:
        return None
    items = [node for node in nodes if node.names in lists and node.path and isinstance(node.path[-1], int)]
    depths = {len(item.path) for item in items}
    field_of_item = {field.path[:depth]: field for field in fields for depth in depths}
    for item in items:
        field = field_of_item.get(item.path)
        if field is None or field.value in ("", "null"):
            return field or item
    return None


def _find_quoted(nodes: Sequence[LocatedValue], values: Sequence[str]) -> LocatedValue | None:
    """The first node with the value, unless another field has it too. A loop stops at its first wrong item."""
    found = [node for node in nodes if node.value in values]
    return found[0] if len({node.names for node in found}) == 1 else None


def _find_word(text: str, values: Sequence[str]) -> LocatedValue | None:
    """The only occurrence of the value in a text of any format."""
    found = [word for value in values for word in re.finditer(rf"(?<!\w){re.escape(value)}(?!\w)", text)]
    return LocatedValue((), *found[0].span()) if len(found) == 1 else None


def _find_position(text: str, problem: str) -> LocatedValue | None:
    """The point at the line and the column that an error names."""
    found = _POSITION.search(problem)
    lines = text.split("\n")
    if found is None or not 0 < int(found[1]) <= len(lines):
        return None
    row = int(found[1]) - 1
    column = min(max(int(found[2] or 1) - 1, 0), len(lines[row]))
    start = sum(len(line) + 1 for line in lines[:row]) + column
    return LocatedValue((), start, start)


def _unescape(text: str) -> str:
    with suppress(ValueError):
        return str(json.loads(f'"{text}"'))
    return text


def _scan_json(text: str) -> Iterator[LocatedValue]:
    """Yields each value of a JSON text with its path and its place. The text may be invalid."""
    if not text.lstrip().startswith(("{", "[")):
        return
    path: list[str | int] = []
    for token in _JSON_TOKEN.finditer(text):
        if token[0] in ("}", "]"):
            del path[-1:]
        elif token["key"]:
            path[-1:] = [_local_name(_unescape(token["text"]))]
        elif len(path) > MAX_DEPTH:
            return
        else:
            if path and isinstance(path[-1], int):
                path[-1] += 1
            yield _json_node(tuple(path), token)
            if token[0] in ("{", "["):
                path.append("" if token[0] == "{" else -1)


def _json_node(path: Path, token: re.Match[str]) -> LocatedValue:
    if token[0] in ("{", "["):
        return LocatedValue(path, token.end(), token.end())
    if token["text"] is None:
        return LocatedValue(path, *token.span(), token[0])
    return LocatedValue(path, *token.span("text"), _unescape(token["text"]))


class _OpenElement(Struct, frozen=True):
    """An XML element whose end tag has not been read yet, with the count of its children by name."""

    path: Path
    start: int
    children: Counter[str]


def _scan_xml(text: str) -> Iterator[LocatedValue]:
    """Yields each element and attribute of an XML text with its path and its place. The text may be invalid."""
    stack = [_OpenElement((), 0, Counter())]
    for tag in _XML_TOKEN.finditer(text):
        if tag["name"] is None:
            continue
        if tag["end"]:
            if len(stack) > 1:
                yield _element_node(text, stack.pop(), tag.start())
            continue
        if len(stack) > MAX_DEPTH:
            return
        parent = stack[-1]
        name = _local_name(tag["name"])
        path = (*parent.path, name, parent.children[name])
        parent.children[name] += 1
        for found in _ATTRIBUTE.finditer(text, *tag.span("rest")):
            yield LocatedValue((*path, _local_name(f"@{found[1]}")), *found.span(3), html.unescape(found[3]))
        if tag["rest"].endswith("/"):
            yield LocatedValue(path, *tag.span(), "")
        else:
            stack.append(_OpenElement(path, tag.end(), Counter()))


def _element_node(text: str, element: _OpenElement, end: int) -> LocatedValue:
    if element.children:
        return LocatedValue(element.path, element.start, element.start)
    section = _CDATA.fullmatch(text, element.start, end)
    if section:
        return LocatedValue(element.path, *section.span(1), section[1])
    return LocatedValue(element.path, element.start, end, html.unescape(text[element.start : end]).strip())
