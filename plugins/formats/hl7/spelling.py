"""The key `spelling` of a segment. It says where its texts have escapes that the values cannot show: `\\H\\` is the
same text as `\\E\\H\\E\\`, and `\\X41\\` the same as `A`. It travels with the segment, also through JSON.

`5.0.1.1=17:0e3,6e3` is the entry for field 5, repetition 0, component 1, subcomponent 1. After a check number, which
tells whether the text is still the same, follow its `Run`s: the distance from the run before, the kind, the length. An
entry has no character of its text, so that nothing remains of a field that is removed or masked.

A read with `exact` also notes separators after which nothing follows: `5:-^-^^` for a field, `end:30` for the segment.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from operator import is_
from typing import Any, Final, NamedTuple
from zlib import crc32

from esb_plugins.formats.hl7.separators import Run, Separators, SpelledText

SPELLING: Final = "spelling"
WINDOWS: Final = "windows"
"""An entry of a header: the message has letters of Windows, although it names a charset of ISO 8859."""
_ENTRY: Final = re.compile(r"([0-9.]+)=([0-9]{1,9}:[0-9elxX,]+)")
_OUTLINE: Final = re.compile(r"(?<![^ ])([1-9][0-9]{0,3}):([-~^&]+)")
_END: Final = re.compile(r"end:([0-9]{1,4})")
_RUN: Final = re.compile(r"([0-9]{1,9})([elxX])([0-9]{1,9})")
_MIN_CHECKED_LENGTH: Final = 8
"""A shorter text could be guessed from its checksum."""


def describe_spelling(line: str, separators: Separators, *, is_header: bool, exact: bool) -> list[str]:
    """Returns the entries of the key `spelling` for the line of a segment: its unusual escapes, and with `exact` its
    trailing separators.
    """
    entries = []
    fields = line.split(separators.field)
    for number, field in enumerate(fields[2:] if is_header else fields[1:], 3 if is_header else 1):
        if separators.has_own_spelling(field):
            for place, written in separators.written_texts(field):
                if runs := separators.runs_in(written):
                    entries.append(f"{number}.{place}={_pattern(separators.unescape(written), runs)}")
        if exact and separators.has_empty_end(field):
            entries.append(f"{number}:{separators.outline(field)}")
    if exact and len(fields) > 1 and not separators.read(fields[-1]):
        entries.append(f"end:{len(fields) - (not is_header)}")
    return entries


def _check_number(text: str) -> int:
    """Returns a small number that shows whether a text has changed: a checksum, or the length of a short text."""
    return len(text) if len(text) < _MIN_CHECKED_LENGTH else crc32(text.encode(errors="surrogatepass")) % 251


def _pattern(text: str, runs: list[Run]) -> str:
    ends = [0, *(run.start + run.length for run in runs)]
    written = (f"{run.start - end}{run.kind}{run.length}" for run, end in zip(runs, ends, strict=False))
    return f"{_check_number(text)}:{','.join(written)}"


def _runs(pattern: str) -> list[Run]:
    runs = []
    end = 0
    for gap, kind, length in _RUN.findall(pattern):
        runs.append(Run(end + int(gap), int(length), kind))
        end += int(gap) + int(length)
    return runs


def is_windows(header: Mapping[str, Any]) -> bool:
    """Whether the key `spelling` of an MSH records that its message had letters of Windows under the name of ISO
    8859.
    """
    return WINDOWS in str(header.get(SPELLING, ""))


def _with_texts(fields: Mapping[str, Any], change: Callable[[str, str, str], str]) -> dict[str, Any]:
    """Returns a segment with each text replaced by `change(place, text, pattern)`.

    `pattern` describes the text's original escapes. It is "" if the key `spelling` has no entry that fits the text.
    """
    entries = dict(_ENTRY.findall(str(fields.get(SPELLING, ""))))

    def walk(value: Any, place: str, depth: int) -> Any:
        if isinstance(value, str):
            place += ".0.1.1"[2 * depth :]
            pattern = entries.get(place, "")
            return change(place, value, pattern if pattern and pattern.startswith(f"{_check_number(value)}:") else "")
        if type(value) is list and depth == 0:
            return [walk(item, f"{place}.{at}", 1) for at, item in enumerate(value)]
        if type(value) is dict and depth < 3:
            above = place if depth else f"{place}.0"
            return {key: walk(part, f"{above}.{key}", max(depth, 1) + 1) for key, part in value.items()}
        return value

    return {key: walk(value, str(key), 0) if str(key).isdigit() else value for key, value in fields.items()}


def spelled_fields(fields: Mapping[str, Any]) -> tuple[dict[str, Any], dict[int, str]]:
    """Prepares an HL7 segment for writing with the original escapes and separators that its key `spelling` records.

    Returns the fields without that key, with a `SpelledText` for each text that has an entry, and the outlines of the
    fields by number.
    """
    spelled = _with_texts(fields, lambda _, text, pattern: SpelledText.of(text, _runs(pattern)) if pattern else text)
    spelling = str(spelled.pop(SPELLING))
    if end := _END.search(spelling):
        spelled.setdefault(end[1], "")
    return spelled, {int(number): outline for number, outline in _OUTLINE.findall(spelling)}


class Spellings(NamedTuple):
    """The original escapes of the texts in a tree, by the `id` of each string. A step that copies a text passes on the
    same object. So the copy is recognised, and an equal text of another origin is not.
    """

    patterns: dict[int, tuple[str, str]]
    has_windows: bool

    @classmethod
    def of(cls, tree: Any) -> Spellings:
        """Collects the original escapes that the `spelling` keys of all HL7 segments in any tree record."""
        patterns: dict[int, tuple[str, str]] = {}

        def note(_: str, text: str, pattern: str) -> str:
            if pattern and len(text) > 1:  # Python has one object for all texts of the same single letter
                patterns[id(text)] = text, pattern
            return text

        segments = list(_spelled_segments(tree))
        for fields in segments:
            _with_texts(fields, note)
        return cls(patterns, any(map(is_windows, segments)))

    def annotate(self, tree: Any, name: Any = "") -> Any:
        """Updates the `spelling` keys of a changed tree: adds entries for copied texts, and removes those of texts that
        are gone. A part that needs no change stays the same object.
        """
        if type(tree) is list:
            items = [self.annotate(item, name) for item in tree]
            return tree if all(map(is_, items, tree)) else items
        if type(tree) is not dict:
            return tree
        made = {key: value if str(key).isdigit() else self.annotate(value, key) for key, value in tree.items()}
        if any(str(key).isdigit() for key in made):
            spelling = self._spelling_of(made, name)
            if spelling != made.get(SPELLING, ""):
                made.pop(SPELLING, None)
                return {**made, SPELLING: spelling} if spelling else made
        return tree if all(map(is_, made.values(), tree.values())) else made

    def _spelling_of(self, made: dict[str, Any], name: Any) -> str:
        entries = [entry for entry in str(made.get(SPELLING, "")).split() if not _ENTRY.match(entry)]
        if self.has_windows and name == "MSH" and WINDOWS not in entries:
            entries.append(WINDOWS)

        def note(place: str, text: str, pattern: str) -> str:
            if pattern := self.patterns.get(id(text), ("", pattern))[1]:
                entries.append(f"{place}={pattern}")
            return text

        _with_texts(made, note)
        return " ".join(entries)


def _spelled_segments(tree: Any) -> Iterator[dict[str, Any]]:
    containers = [tree]
    for found in containers:  # the list grows during the loop
        if type(found) is dict:
            if type(found.get(SPELLING)) is str:
                yield found
            containers += [value for value in found.values() if type(value) in (dict, list)]
        elif type(found) is list:
            containers += found
