"""Writes a changed body with the bytes that were read, wherever its values are the same.

The tree lacks details: blanks and line ends, needless release characters, leading zeros of counts. So the old tree and
the new tree are both written; where these two agree, the bytes of the original count.
"""

import re
from collections import defaultdict, deque
from collections.abc import Hashable, Sequence
from functools import lru_cache
from itertools import accumulate, zip_longest
from typing import NamedTuple

from esb_plugins.formats.edi.options import ReadOptions
from esb_plugins.formats.edi.scanner import BYTE_ORDER_MARK, Scanner, Style
from esb_plugins.formats.edi.separators import Separators
from esb_plugins.formats.edi.standards import X12, Standard
from esb_plugins.formats.edi.writer import Line


class Spelled(NamedTuple):
    """The exact original text of an EDI segment, with one character for each byte.

    It has its `text` with the terminator, the UNA and the blanks before an interchange, and the blanks after it.
    """

    tag: str
    before: str
    text: str
    after: str
    style: Style


def read_spelling(raw: bytes, standard: Standard, options: ReadOptions) -> list[Spelled]:
    """Scans a body again, and returns the exact text of each segment with the blanks around it."""
    body = (raw.translate(None, b"\r\n") if options.line_breaks == "remove" else raw).decode("latin-1")
    found: list[tuple[str, int, int, int, Style]] = []
    offset = 0
    for item in Scanner([raw], standard, options, has_runs=False):
        taken = item.raw.removeprefix(BYTE_ORDER_MARK) if item.tag == standard.interchange.head else item.raw
        begin = body.index(taken, offset)
        offset = begin + len(taken)
        start = offset - item.length
        is_ended = taken.endswith(item.style.separators.terminator)
        end = offset if is_ended else begin + len(taken.rstrip(" \t\r\n\0\x1a"))
        found.append((item.tag, begin if item.tag == standard.interchange.head else start, start, end, item.style))
    limits = [*(begin for _, begin, *_ in found[1:]), len(body)]
    return [
        Spelled(tag, body[begin if at else 0 : start], body[start:end], body[end : limits[at]], style)
        for at, (tag, begin, start, end, style) in enumerate(found)
    ]


def respell(standard: Standard, read: Sequence[Spelled], old: Sequence[Line], new: Sequence[Line]) -> bytes:
    """Joins the `new` lines to bytes, and keeps the original spelling wherever a value is unchanged.

    `read` are the segments of the original bytes, and `old` the lines that the unchanged tree gives.
    """
    originals = _originals(standard, read, old)
    pieces = []
    for line, at in zip(new, _old_places(old, new), strict=True):
        original = None if at is None else originals.get(at)
        if at is None or original is None or not _is_same_style(original, old[at].style, line.style):
            pieces.append(line.data)
        else:
            pieces.append(_respelled(standard, original, old[at], line).encode("latin-1"))
    return b"".join(pieces)


def _is_same_style(original: Spelled, old: Style, new: Style) -> bool:
    """Returns whether an original segment can be reused, because its separators and encoding are those of the output.

    A segment in another encoding counts only if it is ASCII.
    """
    is_readable = original.style.encoding == new.encoding or (original.before + original.text).isascii()
    return is_readable and original.style.separators == old.separators == new.separators


def _originals(standard: Standard, read: Sequence[Spelled], old: Sequence[Line]) -> dict[int, Spelled]:
    """Pairs each EDI segment that writing the unchanged tree gives (`old`) with its original text (`read`).

    The keys are the indexes in `old`. The result is empty when the writer has changed their order.
    """
    found = {}
    waiting = deque(read)
    for at, line in enumerate(old):
        if waiting and waiting[0].tag == line.tag:
            found[at] = waiting.popleft()
        elif line.tag not in (standard.group.foot, standard.interchange.foot):
            return {}
    return {} if waiting else found


def _old_places(old: Sequence[Line], new: Sequence[Line]) -> list[int | None]:
    """Returns for each written segment of the changed tree the index of the `old` one that it comes from, or None.

    That is the one with the same segment object, or else one with the same bytes or the same tag that follows the same
    unchanged segment.
    """
    by_object = {id(line.segment): at for at, line in enumerate(old) if line.segment is not None}
    old_places = [by_object.get(id(line.segment)) for line in new]
    anchors = list(accumulate(old_places, _latest))
    unchanged = set(old_places)
    taken = set(old_places)
    for field in ("data", "tag"):
        free: defaultdict[Hashable, deque[int]] = defaultdict(deque)
        last = None
        for at, line in enumerate(old):
            last = at if at in unchanged else last
            if at not in taken:
                free[last, getattr(line, field)].append(at)
        for number, line in enumerate(new):
            if old_places[number] is not None:
                continue
            candidates = free.get((anchors[number], getattr(line, field)))
            if candidates:
                old_places[number] = candidates.popleft()
                taken.add(old_places[number])
    return old_places


def _latest(last: int | None, at: int | None) -> int | None:
    return last if at is None else at


def _respelled(standard: Standard, original: Spelled, old: Line, new: Line) -> str:
    is_foot = new.tag in (standard.interchange.foot, standard.group.foot, standard.message.foot)
    if new.data == old.data and not is_foot:
        return original.before + original.text + original.after
    signs = new.style.separators
    end = signs.terminator if original.text.endswith(signs.terminator) else ""
    read = original.text.removesuffix(end)
    was = _content(old)
    now = _content(new)
    if is_foot:
        text = _foot(read, now, signs)
    elif standard is X12 and new.tag in standard.envelope_tags:
        text = _merged(read, was, now, signs.element, "")
    else:
        text = _merged(read, was, now, signs.element + signs.repetition + signs.component, signs.release)
    return original.before + text + (end or ("" if text == read else signs.terminator)) + original.after


def _content(line: Line) -> str:
    """Returns the text of a written EDI segment without the UNA before it, its terminator and its line end."""
    text = line.data.decode("latin-1")
    return text[text.index(line.tag) : text.rindex(line.style.separators.terminator)]


def _foot(read: str, now: str, signs: Separators) -> str:
    """Updates the count and the control number of an original EDI trailer, and keeps the rest of its text.

    The result is right also where the original had a fault. Its count keeps its leading zeros.
    """
    (_, stated, reference, *rest) = [*_split(read, signs.element, signs.release), "", ""]
    tag, count, new_reference = [*_split(now, signs.element, signs.release), ""][:3]
    count = count.zfill(len(stated)) if stated.startswith("0") and stated.isdigit() else count
    is_same = reference == new_reference or (reference.isdigit() and reference.zfill(20) == new_reference.zfill(20))
    return signs.element.join([tag, count, reference if is_same else new_reference, *rest[:-2]])


def _merged(read: str, was: str, now: str, separators: str, release: str) -> str:
    """Merges an edit into the original text of a segment (`read`), so that unchanged elements keep their spelling.

    `was` and `now` are the writer's texts before and after the edit. Empty parts at the end of the original stay.
    """
    if was == now or not separators:
        return read if was == now else now
    originals, *others = (_split(text, separators[0], release) for text in (read, was, now))
    triples = zip_longest(originals, *others, fillvalue="")
    parts = [_merged(original, old, new, separators[1:], release) for original, old, new in triples]
    least = len(originals) if not originals[-1] and now else 1
    while len(parts) > least and not parts[-1]:
        parts.pop()
    return separators[0].join(parts)


def _split(text: str, separator: str, release: str) -> list[str]:
    """Splits at the separators that are not released. The release characters stay."""
    if not release or release not in text:
        return text.split(separator)
    parts: list[str] = _part_pattern(separator, release).findall(text + separator)
    return parts


@lru_cache(maxsize=64)
def _part_pattern(separator: str, release: str) -> re.Pattern[str]:
    separator, release = re.escape(separator), re.escape(release)
    return re.compile(f"((?>[^{separator}{release}]++|{release}.)*+){separator}", re.DOTALL)
