"""Writes a plain tree as YAML that readers of YAML 1.1 and 1.2 understand in the same way."""

import re
from collections.abc import Iterator
from datetime import date, timedelta
from decimal import Decimal
from typing import Any, Final

import yaml
from esb_plugins.formats.scalars import scalar_text

from esb import EncodeError, spell_moment

_SAFE_UNQUOTED: Final = re.compile(r"[A-Za-z][A-Za-z0-9_]*(?:[ ./-][A-Za-z0-9_]+)*")
_AMBIGUOUS_WORDS: Final = frozenset(("y", "n", "yes", "no", "on", "off", "true", "false", "null"))
_DUMPER: Final[Any] = getattr(yaml, "CSafeDumper", yaml.SafeDumper)


def write_documents(documents: list[Any]) -> bytes:
    """Writes the documents; several begin with `---` each. Their leaves must be texts or `Unquoted`."""
    return yaml.emit(_events(documents), Dumper=_DUMPER, width=1_000_000, allow_unicode=True).encode()  # type: ignore[no-any-return]


class Unquoted(str):
    """A number, a boolean or null: written without quotes."""

    __slots__ = ()


def format_leaf(value: Any, place: str) -> str:
    """The text of a value. Raises EncodeError for a value without a form in YAML 1.2."""
    if value is None or isinstance(value, (int, float, Decimal)):
        return Unquoted("null" if value is None else scalar_text(value, place))
    if isinstance(value, (date, timedelta)):
        return spell_moment(value)
    if not isinstance(value, str):
        raise EncodeError(f"YAML has no form for {type(value).__name__}", place=place)
    if any("\ud800" <= letter <= "\udfff" for letter in value):
        raise EncodeError("half of a surrogate pair in a string", code="M225", place=place)
    return value


def _events(documents: list[Any]) -> Iterator[Any]:
    yield yaml.StreamStartEvent()
    for document in documents:
        yield yaml.DocumentStartEvent(explicit=len(documents) != 1)
        yield from _value(document)
        yield yaml.DocumentEndEvent(explicit=False)
    yield yaml.StreamEndEvent()


def _value(tree: Any) -> Iterator[Any]:
    if isinstance(tree, dict):
        yield yaml.MappingStartEvent(None, None, True, flow_style=not tree)
        for key, item in tree.items():
            yield _scalar(key)
            yield from _value(item)
        yield yaml.MappingEndEvent()
    elif isinstance(tree, list):
        yield yaml.SequenceStartEvent(None, None, True, flow_style=not tree)
        for item in tree:
            yield from _value(item)
        yield yaml.SequenceEndEvent()
    else:
        yield _scalar(tree)


def _scalar(text: str) -> Any:
    unquoted = isinstance(text, Unquoted) or (_SAFE_UNQUOTED.fullmatch(text) and text.lower() not in _AMBIGUOUS_WORDS)
    return yaml.ScalarEvent(None, None, (True, True), str(text), style=None if unquoted else '"')
