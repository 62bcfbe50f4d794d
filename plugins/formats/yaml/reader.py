"""Reads YAML 1.2 into a plain tree. It uses only the events of the library, so that no document can create objects."""

import re
from collections.abc import Callable, Iterator
from decimal import Decimal
from typing import Any, Final, NoReturn

import yaml

from esb import DecodeError

MAX_ALIAS_VALUES: Final = 1_000_000
"""Values allowed in a document that has aliases. A value counts once for each alias that refers to it."""

_MAX_INT64: Final = 2**63 - 1
_WORDS: Final = {
    "": None, "~": None, "null": None, "Null": None, "NULL": None,
    "true": True, "True": True, "TRUE": True, "false": False, "False": False, "FALSE": False,
}  # fmt: skip
_NUMBERS: Final[tuple[tuple[re.Pattern[str], Callable[[str], Any]], ...]] = (
    (re.compile(r"[-+]?(0|[1-9][0-9]*)"), int),
    (re.compile(r"0o[0-7]+"), lambda text: int(text[2:], 8)),
    (re.compile(r"0x[0-9a-fA-F]+"), lambda text: int(text[2:], 16)),
    (re.compile(r"[-+]?(\.[0-9]+|(0|[1-9][0-9]*)(\.[0-9]*)?)([eE][-+]?[0-9]+)?"), Decimal),
)
_NOT_FINITE: Final = re.compile(r"[-+]?\.(inf|Inf|INF)|\.(nan|NaN|NAN)")
_INDEX: Final = re.compile(r"\[[0-9]+\]")
_LOADER: Final[Any] = getattr(yaml, "CSafeLoader", yaml.SafeLoader)


def resolve_scalar(text: str) -> Any:
    """The value of an unquoted scalar by the core schema of YAML 1.2. A number with leading zeros, `007`, is a text.

    Raises ValueError for infinity, NaN and numbers of over 1000 characters.
    """
    if text in _WORDS:
        return _WORDS[text]
    if text[0] not in "+-.0123456789":
        return text
    if _NOT_FINITE.fullmatch(text):
        raise ValueError(f"{text} is no number")
    for pattern, convert in _NUMBERS:
        if pattern.fullmatch(text):
            if len(text) > 1000:
                raise ValueError("a number has over 1000 characters")
            value = convert(text)
            return Decimal(value) if isinstance(value, int) and abs(value) > _MAX_INT64 else value
    return text


def _advise(error: Any) -> str:
    """Returns advice for a syntax error whose usual cause the parser does not name, or ""."""
    if "cannot start any token" in str(error.problem):
        return ". Indent with spaces, not with a tab, and put quotes around a string that begins with @, ` or %"
    if "mapping values are not allowed" in str(error.problem):
        return '. Put quotes around a string that contains ": ", or correct the indentation'
    return ""


class Reader:
    """Reads the documents of one YAML stream. Raises only DecodeError, for any bytes.

    `line` is the line of the last event. `is_text` tells whether the value at a path of names stays a string as it is
    written.
    """

    def __init__(self, file: Any, depth: int, is_text: Callable[[list[str]], bool] | None = None) -> None:
        self._is_text = is_text
        self._depth = depth
        self._anchors: dict[str, tuple[Any, int]] = {}
        self._value_count = 0
        self._events = self._parse_events(file)
        self.line = 1
        next(self._events)

    def _parse_events(self, file: Any) -> Iterator[Any]:
        try:
            for event in yaml.parse(file, _LOADER):
                if event.start_mark is not None:
                    self.line = event.start_mark.line + 1
                yield event
        except yaml.MarkedYAMLError as error:
            mark = error.problem_mark or error.context_mark
            self.line = self.line if mark is None else mark.line + 1
            self.refuse(f"not YAML: {error.problem or error.context}{_advise(error)}")
        except (yaml.YAMLError, UnicodeError) as error:
            message = str(error).partition("\n")[0]
            self.refuse(f"not YAML: {message}", "M213")

    def refuse(self, message: str, code: str = "M210", place: str = "") -> NoReturn:
        """Raises DecodeError with the line."""
        raise DecodeError(f"{message} (line {self.line})", code=code, line=self.line, place=place)

    def start_document(self) -> bool:
        """Moves to the first value of the next document. False when there is none."""
        self._anchors = {}
        self._value_count = 0
        event = next(self._events)
        if isinstance(event, yaml.DocumentStartEvent) and event.tags:
            self.refuse("the document has a %TAG, but tags are not read", "M385")
        return isinstance(event, yaml.DocumentStartEvent)

    def read_document(self) -> Any:
        """The tree of the document that `start_document` began."""
        tree = self.read_value(next(self._events), "body", self._depth)
        next(self._events)
        return tree

    def next_event(self) -> Any:
        """The next event, for a caller that reads a list or a map itself."""
        return next(self._events)

    def read_items(self, start: Any, place: str, depth: int) -> Iterator[tuple[int, Any]]:
        """Yields (line, value) of the items of the list that `start` begins. Within brackets an unquoted scalar waits
        for the next event: if the stream breaks off, 35 may be the beginning of 3500."""
        event = next(self._events)
        while not isinstance(event, yaml.SequenceEndEvent):
            item = self.line, self.read_value(event, place, depth)
            may_go_on = start.flow_style and isinstance(event, yaml.ScalarEvent) and event.implicit[0]
            following = next(self._events) if may_go_on else None
            yield item
            event = following or next(self._events)

    def read_value(self, event: Any, place: str, depth: int) -> Any:
        """The value that begins with this event."""
        if isinstance(event, yaml.AliasEvent):
            return self._read_alias(event.anchor, place)
        if event.tag is not None:
            self.refuse(f"a value has the tag {event.tag[:40]}, but tags are not read", "M385", place)
        before = self._value_count
        self._value_count += 1
        if isinstance(event, yaml.ScalarEvent):
            value = self._read_scalar(event, place)
        elif not depth:
            self.refuse(f"nested deeper than {self._depth} levels (option depth)", "M214", place[:80])
        elif isinstance(event, yaml.SequenceStartEvent):
            value = self._read_list(place, depth - 1)
        else:
            value = self._read_map(place, depth - 1)
        if event.anchor is not None:
            self._anchors[event.anchor] = value, self._value_count - before
        return value

    def _read_alias(self, name: str, place: str) -> Any:
        if name not in self._anchors:
            self.refuse(f"the alias *{name[:40]} refers to no anchor whose value ends before it", "M386", place)
        value, size = self._anchors[name]
        self._value_count += size
        if self._value_count > MAX_ALIAS_VALUES:
            self.refuse(f"the aliases stand for over {MAX_ALIAS_VALUES} values", "M386", place)
        return value

    def _read_scalar(self, event: Any, place: str) -> Any:
        text: str = event.value
        if not event.implicit[0]:
            return text
        if self._is_text and _WORDS.get(text, text) is not None and self._is_text(_INDEX.sub("", place).split(".")[1:]):
            return text
        try:
            return resolve_scalar(text)
        except ValueError as error:
            self.refuse(str(error), "M212", place)

    def _read_list(self, place: str, depth: int) -> list[Any]:
        items: list[Any] = []
        event = next(self._events)
        while not isinstance(event, yaml.SequenceEndEvent):
            items.append(self.read_value(event, f"{place}[{len(items)}]", depth))
            event = next(self._events)
        return items

    def _read_map(self, place: str, depth: int) -> dict[str, Any]:
        fields: dict[str, Any] = {}
        while (key := self.read_key(place)) is not None:
            if key in fields:
                self.refuse(f'the key "{key[:40]}" occurs twice', "M211", place)
            fields[key] = self.read_value(next(self._events), f"{place}.{key}", depth)
        return fields

    def read_key(self, place: str) -> str | None:
        """The next key of a map, as it is written; None at the end of the map."""
        event = next(self._events)
        if isinstance(event, yaml.MappingEndEvent):
            return None
        if not isinstance(event, yaml.ScalarEvent) or event.tag is not None or event.anchor is not None:
            self.refuse("a key is not a plain string", "M224", place)
        if event.value == "<<" and event.implicit[0]:
            self.refuse(
                "the key << is refused, because it merges maps for some readers and is a name for others", "M386", place
            )
        name: str = event.value
        return name
