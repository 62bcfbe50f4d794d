"""Replaces the secret values of a TOML text by marks such as `"***412"`, and puts them back after an edit."""

import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from typing import Final

from msgspec import Struct

from esb.config.sections.option_values import leaves
from esb.config.specs.components import Place
from esb.config.toml import syntax
from esb.config.toml.positions import Positions
from esb.errors import ConfigError, Problem
from esb.redaction import HIDDEN

_MARK: Final = re.compile(r'"\*\*\*(\d{1,9})"')
_ANY_MARK: Final = re.compile(r"\*\*\*\d+")
_ASSIGNMENT: Final = re.compile(r"""(?<![\w-])([\w-]+)["']?[ \t]*=[ \t]*("[^"\n]*"|'[^'\n]*')""")
COMMENT: Final = "#"


class WrittenValue(Struct, frozen=True):
    """A value in a TOML text, with its place and its character offsets.

    The place of an assignment in a comment begins with `COMMENT`.
    """

    place: Place
    value: object
    start: int
    end: int

    @property
    def role(self) -> tuple[str | int, str]:
        """The kind of the value's section, and the value's key. A parameter's default has the parameter's key."""
        keys = [part for part in self.place if isinstance(part, str)]
        return self.place[0], keys[-2] if keys[::2] == ["template", "params", "default"] else keys[-1]

    @property
    def keys(self) -> tuple[str, ...]:
        """The keys that lead to the value, without the name of its section and without list indexes."""
        return tuple(part for part in (self.place[0], *(self.place[2:] or self.place[1:])) if isinstance(part, str))


def _list_literals(text: str, file: str) -> Iterator[WrittenValue]:
    values = syntax.parse(text, file)
    positions = Positions(text)
    end = 0
    found = [WrittenValue(place, value, *positions.span(place)) for place, value in leaves(values)]
    for item in [*sorted(found, key=lambda one: one.start), None]:
        for match in _ASSIGNMENT.finditer(text, end, len(text) if item is None else item.start):
            yield WrittenValue((COMMENT, match[1]), match[2][1:-1], *match.span(2))
        if item is not None:
            end = item.end
            yield item


class HiddenTexts:
    """Hides the secret values of one TOML text behind numbered marks, and restores them after an edit.

    Raises ConfigError if the text is not TOML.
    """

    def __init__(self, text: str, file: str, is_secret: Callable[[WrittenValue], bool]) -> None:
        self._text = text
        self._file = file
        literals = enumerate(_list_literals(text, file), 1)
        self._hidden = {n: item for n, item in literals if is_secret(item) or _ANY_MARK.search(str(item.value))}

    def hide(self) -> str:
        """Returns the text with a mark in place of each secret value."""
        return _replace(self._text, [(item, f'"{HIDDEN}{number}"') for number, item in self._hidden.items()])

    def list_values(self) -> list[tuple[str, WrittenValue]]:
        """Returns a pair of mark and value for each hidden value."""
        return [(f"{HIDDEN}{number}", item) for number, item in self._hidden.items()]

    def hide_in(self, message: str) -> str:
        """Masks the secret values wherever they occur in a message."""
        for item in self._hidden.values():
            message = re.sub(rf"(?<!\w){re.escape(str(item.value))}(?!\w)", HIDDEN, message)
        return message

    def renumber(self, edited: str, other: HiddenTexts) -> str:
        """Renumbers the marks in an edited text, so that they refer to `other`, another version of the file.

        A value that is gone in that version gets a mark that cannot be restored.
        """
        numbers = {item.place: number for number, item in other._hidden.items()}
        new = {number: numbers.get(item.place, 0) for number, item in self._hidden.items()}
        return _MARK.sub(lambda mark: f'"{HIDDEN}{new.get(int(mark[1]), 0)}"', edited)

    def restore(self, edited: str) -> str:
        """Replaces the marks in an edited text by the secret values that they stand for.

        Raises ConfigError if the text is not TOML, and for a mark that was changed or moved to another key, where its
        value could be shown.
        """
        changes = []
        for item in _list_literals(edited, self._file):
            if not _ANY_MARK.search(str(item.value)):
                continue
            mark = _MARK.fullmatch(edited, item.start, item.end)
            old = None if mark is None else self._hidden.get(int(mark[1]))
            value = "" if old is None else self._text[old.start : old.end]
            if old is None or not _may_move(old, item, value):
                line, column = Positions(edited).position_at(item.start)
                message = "this mark does not stand for a hidden value of this key"
                hint = "write the whole value"
                raise ConfigError(Problem("C951", message, hint, self._file, line, column))
            changes.append((item, value))
        return _replace(edited, changes)


def fill_marks(text: str, literals: Mapping[tuple[tuple[str, ...], str], str]) -> str:
    """Replaces the marks in a text by the TOML literals that are given for their keys and mark.

    A mark that was moved to other keys stays, and so do all marks of a text that is not TOML.
    """
    with suppress(ConfigError):
        items = _list_literals(text, "") if literals and _MARK.search(text) else ()
        found = ((item, literals.get((item.keys, str(item.value)))) for item in items)
        return _replace(text, [(item, literal) for item, literal in found if literal])
    return text


def without_numbers(text: str) -> str:
    """Turns each numbered placeholder of a secret, such as `"***412"`, into `"***"`, so that two versions of a text can
    be compared.
    """
    return _MARK.sub(f'"{HIDDEN}"', text)


def _may_move(old: WrittenValue, new: WrittenValue, value: str) -> bool:
    """Whether a hidden value may be restored at a new place: at the same key, or in a comment that hides it too."""
    is_comment = new.role == (COMMENT, old.role[1]) and _ASSIGNMENT.fullmatch(f"key = {value}") is not None
    return old.role == new.role or is_comment


def _replace(text: str, changes: list[tuple[WrittenValue, str]]) -> str:
    parts = []
    end = 0
    for item, value in changes:
        parts += [text[end : item.start], value]
        end = item.end
    return "".join([*parts, text[end:]])
