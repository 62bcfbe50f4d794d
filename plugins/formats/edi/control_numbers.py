"""The control numbers of interchanges and groups: the counter of each, and their replacement in written bytes."""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final

from esb_plugins.formats.edi.options import ReadOptions
from esb_plugins.formats.edi.scanner import BYTE_ORDER_MARK, Scanned, Scanner
from esb_plugins.formats.edi.standards import UNCOUNTED, X12, Level, Standard

from esb import Encoding

_AS_BYTES: Final = ReadOptions(encoding=Encoding("latin-1"), line_breaks="keep")
_FOOT_REFERENCE: Final = 2


def party(standard: Standard, head: Mapping[str, str], role: str) -> str:
    """The sender or the recipient of an interchange. In EDIFACT the qualifier is optional, and so is no part of it."""
    name = head[role].strip(" ")
    return f"{head[f'{role}_qualifier']}:{name}" if standard is X12 else name


def list_counters(standard: Standard, body: bytes) -> list[str]:
    """Returns the name of a counter for each interchange or group in the body that still lacks its control number."""
    names = []
    pair = ""
    for item, level, _ in _envelope_segments(standard, body):
        if item.fields is None:
            continue
        if level is standard.interchange:
            parties = (party(standard, item.fields, role) for role in ("sender", "recipient"))
            pair = "/".join(["x12" if standard is X12 else "edifact", *parties])
        if item.fields["reference"] == UNCOUNTED:
            names.append(pair if level is standard.interchange else f"{pair}/groups")
    return names


def insert_numbers(standard: Standard, body: bytes, numbers: Sequence[int]) -> bytes:
    """Returns the body with these control numbers in the heads that lack one, and in their feet."""
    left = iter(numbers)

    def number(level: Level, reference: str) -> str | None:
        return None if reference != UNCOUNTED else str(next(left)).zfill(9 if level is X12.interchange else 0)

    return _replace_references(standard, body, number)


def remove_numbers(standard: Standard, body: bytes) -> bytes:
    """Returns the body with the placeholder `UNCOUNTED` as the control number of each interchange and group."""
    return _replace_references(standard, body, lambda level, reference: UNCOUNTED)


def _replace_references(standard: Standard, body: bytes, choose: Callable[[Level, str], str | None]) -> bytes:
    """Replaces the references for which `choose` returns a text. All other bytes stay."""
    pieces = []
    copied = 0
    chosen: dict[str, str | None] = {}
    for item, level, start in _envelope_segments(standard, body):
        if item.fields is not None:
            chosen[level.name] = choose(level, item.fields["reference"])
        if (text := chosen.get(level.name)) is not None:
            begin, end = _span(item, _FOOT_REFERENCE if item.fields is None else level.positions["reference"][0])
            missing = item.style.separators.element * _missing_elements(item, level)
            pieces += [body[copied : start + begin], (missing + text).encode("latin-1")]
            copied = start + end
    return b"".join([*pieces, body[copied:]])


def _missing_elements(item: Scanned, level: Level) -> int:
    """Returns how many separators must be added to an envelope segment that ends before its control number."""
    position = _FOOT_REFERENCE if item.fields is None else level.positions["reference"][0]
    return max(0, position + 1 - len(item.segment))


def _span(item: Scanned, position: int) -> tuple[int, int]:
    """The offsets of an element in the bytes of its segment; its end when it has fewer elements."""
    signs = item.style.separators
    raw = item.raw.removeprefix(BYTE_ORDER_MARK)
    element = re.escape(signs.element)
    stops = re.escape(signs.element + signs.terminator + signs.release)
    value = f"(?>[^{stops}]|{re.escape(signs.release)}.)*+" if signs.release else f"[^{stops}]*+"
    pattern = re.compile(f"(?:{value}{element}){{{position}}}({value})|(?:{value}{element})*{value}()", re.DOTALL)
    found = pattern.match(raw, raw.index(item.tag))
    assert found is not None
    return found.span(found.lastindex or 0)


def _envelope_segments(standard: Standard, body: bytes) -> Iterator[tuple[Scanned, Level, int]]:
    """The heads and feet of interchanges and groups, each with its level and its offset."""
    levels = {tag: level for level in (standard.interchange, standard.group) for tag in (level.head, level.foot)}
    end = 0
    for item in Scanner([body], standard, _AS_BYTES):
        raw = item.raw.removeprefix(BYTE_ORDER_MARK).encode("latin-1")
        start = body.index(raw, end)
        end = start + len(raw)
        if item.tag in levels:
            yield item, levels[item.tag], start
