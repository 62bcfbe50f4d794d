"""The function `hl7(body, "PID-5.1")` of expressions."""

import re
from collections.abc import Mapping
from difflib import get_close_matches
from functools import lru_cache
from typing import Any, Final, NamedTuple

from esb_plugins.formats.hl7.names import names_in, number_of
from esb_plugins.formats.hl7.separators import FORMATTED, formatted_pieces, in_order
from esb_plugins.formats.hl7.trees import ENVELOPE, HEAD, MESSAGES, POSITION, listed, segments_named

from esb import ExpressionError, PathChoice

_INDEX: Final = r"(?:\[(\*|[0-9]{1,9}|[0-9.]+!?=[^\]]*)\])?"
_PART: Final = r"([1-9][0-9]{0,3}|[a-z]\w*)"
_PATH: Final = re.compile(
    rf"([A-Z][A-Z0-9]{{2}}){_INDEX}(?:[-.]{_PART}{_INDEX}(?:[-.]{_PART})?(?:[-.]{_PART})?|(?<=\[\*\]))"
)


_TEXT_TYPES: Final = ("TX", "FT", "ST")


class FieldPath(NamedTuple):
    """A parsed path such as `PID-3[1].1`. `segments` and `repetitions` choose among several. `numbers` are field,
    component and subcomponent.
    """

    segment: str
    segments: slice | PathChoice
    repetitions: slice | PathChoice
    numbers: list[str]
    gives_list: bool
    is_whole_field: bool


def hl7(tree: Any, path: Any) -> str | list[Any]:
    """The text at a path, "" when there is none; with `[*]` a list of texts, and without a field the segments. `tree`
    is a message, a group, or the segment that the path names. Raises ExpressionError."""
    if not isinstance(tree, Mapping) or not isinstance(path, str):
        raise ExpressionError('hl7 takes a body after read = "hl7", and a path: hl7(body, "PID-5.1")', code="M254")
    found = _parse(path)
    segments = _chosen(_segments(tree, found.segment), found.segments)
    if not found.numbers:
        return segments
    texts = []
    for segment in segments:
        values = listed(_part(segment, found.numbers[0]))
        if found.is_whole_field and _has_lines(found, segment):
            texts.append("\n".join(map(joined, values)))
            continue
        values = _chosen(values, found.repetitions)
        for value in values or ([] if found.repetitions == slice(None) else [""]):
            for number in found.numbers[1:]:
                value = _part(value, number)
            texts.append(joined(value, "^&" if len(found.numbers) == 1 else "&"))
    return texts if found.gives_list else "".join(texts)


def _segments(tree: Mapping[Any, Any], name: str) -> list[Any]:
    if HEAD in tree:
        return [tree] if tree[HEAD] == name else segments_named(tree, name)
    if name not in tree and any(str(key).isdigit() or key == POSITION for key in tree):
        return [tree]
    if name not in tree and "MSH" not in tree and MESSAGES not in tree:
        raise ExpressionError("hl7: this is neither an HL7 message nor a segment", code="M254")
    if MESSAGES in tree and name not in ENVELOPE:
        raise ExpressionError(f'hl7: the body has several messages. Add split = "body.{MESSAGES}"', code="M254")
    return segments_named(tree, name)


def _has_lines(path: FieldPath, segment: Any) -> bool:
    """Whether an HL7 field holds free text with one line in each repetition, as NTE-3 and a textual OBX-5 do."""
    field = (path.segment, path.numbers[0])
    return field == ("NTE", "3") or (field == ("OBX", "5") and _part(_part(segment, "2"), "1") in _TEXT_TYPES)


def _part(value: Any, number: str) -> Any:
    if isinstance(value, Mapping) and FORMATTED not in value:
        return value.get(number)
    return value if number == "1" else None


def joined(value: Any, marks: str = "^&") -> str:
    """A value as one text, with the usual separators between its parts."""
    if formatted_pieces(value):
        return str(value[FORMATTED])
    if isinstance(value, Mapping):
        return marks[:1].join(joined(part, marks[1:]) for part in in_order(value, ""))
    return "" if value is None else str(value)


@lru_cache(512)
def _parse(path: str) -> FieldPath:
    found = _PATH.fullmatch(path)
    if found is None:
        hint = 'Write for example "PID-5.1", "PID.patient_name.family_name", "PID-3[1].1" or "OBX[*]-5"'
        raise ExpressionError(f'hl7: "{path:.80}" is not a path. {hint}')
    segment, segments, field, repetitions, *below = found.groups()
    numbers: list[str] = []
    for word in filter(None, (field, *below)):
        numbers.append(word if word.isdecimal() else str(_number_of(word, (segment, *numbers), path)))
    is_whole_field = repetitions is None and len(numbers) == 1
    return FieldPath(segment, _choice(segments), _choice(repetitions), numbers, "[*]" in path, is_whole_field)


def _number_of(word: str, owner: tuple[str, ...], path: str) -> int:
    if (number := number_of(owner, word)) is not None:
        return number
    names = names_in(owner)
    hint = next((f'Did you mean "{name}"?' for name in get_close_matches(word, names, 1)), "Write its number")
    raise ExpressionError(f'hl7: the name "{word:.40}" in "{path:.80}" is not known. {hint}')


def _choice(index: str | None) -> slice | PathChoice:
    if index is not None and "=" in index:
        field, _, value = index.partition("=")
        return PathChoice(index, None, tuple(field.rstrip("!").split(".")), value.strip(" \"'"), field.endswith("!"))
    return slice(None) if index == "*" else slice(int(index or 0), int(index or 0) + 1)


def _chosen(items: list[Any], choice: slice | PathChoice) -> list[Any]:
    if isinstance(choice, slice):
        return items[choice]
    return [items[at] for at in choice.chosen(items, numbered=True)[:1]]
