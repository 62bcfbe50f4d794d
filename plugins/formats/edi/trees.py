"""The function `ediTree`: loops as objects that have their inner levels and their parents.

A node is `{"level": CODE, "segments": [...], "children": [...]}`. The nodes of the result have their parents too, each
as its segments under a name such as `subscriber`. Nodes are plain trees, so they can be split, stored and written.
"""

from bisect import bisect_right
from collections.abc import Sequence
from typing import Any, Final

from esb_plugins.formats.edi.levels import HierarchyLevel, levels_of, orphan_error, refuse_lost_levels
from esb_plugins.formats.edi.loops import find_positions, open_end, own_end
from esb_plugins.formats.edi.path_syntax import Selector, parse_segment_path
from esb_plugins.formats.edi.segment_index import SegmentIndex, index_of, is_node
from esb_plugins.formats.edi.separators import Segment, component_at

Node = dict[str, Any]
_Parents = dict[str, list[Segment]]

_LEVEL_NAMES: Final = {
    "S": "shipment", "O": "order", "T": "tare", "P": "pack", "I": "item",
    "20": "source", "21": "receiver", "19": "provider", "22": "subscriber", "23": "dependent", "PT": "patient",
    "EV": "event", "SS": "service",
}  # fmt: skip
"""By HL03 (data element 735)."""
_LOOP_NAMES: Final = frozendict({"CLM": "claim", "CLP": "claim", "TRN": "claim", "LX": "line", "SVC": "line"})
_DETAIL_TAGS: Final = frozenset({"CLM", "EB", "EQ"})
"""The loops that end the description of a person."""
_OWN_FIELDS: Final = ("level", "segments", "children", "parents")


def find_nodes(within: Any, first: Any = None) -> list[Node]:
    """`ediTree`: a node for each loop that fits. Without a path, a node for each level that has no parent."""
    index = index_of(within)
    nodes = index.cached(_nodes, None if first is None else parse_segment_path(first))
    if not is_node(within):
        return nodes
    named = {name: value for name, value in within.items() if name not in _OWN_FIELDS}
    return [{**named, **node, "parents": within.get("parents", []) + node["parents"]} for node in nodes]


def _nodes(index: SegmentIndex, first: tuple[Selector, ...] | None) -> list[Node]:
    levels = levels_of(index)
    if first is None:
        starts: Sequence[int] = [at for at, level in levels.items() if level.parent is None]
    else:
        starts = find_positions(index, first)
    refuse_lost_levels(index, frozenset(start for start in starts if start in levels))
    return [{**_node(index, start), **_parents(index, start)} for start in starts]


def _node(index: SegmentIndex, start: int) -> Node:
    level = levels_of(index).get(start)
    if level is None:
        return {"level": "", "segments": index.segments[start : open_end(index, start)], "children": []}
    children = [index.cached(_node, child.start) for child in level.children]
    return {"level": level.code, "segments": index.segments[start : level.end], "children": children}


def _parents(index: SegmentIndex, start: int) -> Node:
    level = _level_at(index, start)
    lineage = [] if level is None else level.lineage
    if lineage and lineage[0].is_orphan:
        raise orphan_error(index, lineage[0])
    named: _Parents = dict(index.cached(_parties_of_payment))
    for item in lineage:
        named |= index.cached(_named_parts, item.start)
    for tag, name in _LOOP_NAMES.items():
        if (at := _enclosing(index, tag, start)) is not None:
            named[name] = index.cached(_loop_head, at)
    return {**named, "parents": [index.cached(_level_head, item.start) for item in lineage if item.start != start]}


def _level_at(index: SegmentIndex, position: int) -> HierarchyLevel | None:
    starts = index.cached(_level_starts)
    before = bisect_right(starts, position)
    level = levels_of(index)[starts[before - 1]] if before else None
    return level if level is not None and position < level.end else None


def _level_starts(index: SegmentIndex) -> list[int]:
    return list(levels_of(index))


def _enclosing(index: SegmentIndex, tag: str, position: int) -> int | None:
    """Returns the start of the loop with this tag, an X12 claim or service line, that contains a position; else None.

    TRN begins a claim only in a 276 or 277, and LX a line only in an 837.
    """
    if (tag == "TRN" and not _is_claim_status(index)) or (tag == "LX" and not index.positions("CLM")):
        return None
    starts = index.positions(tag)
    before = bisect_right(starts, position - 1)
    return starts[before - 1] if before and position < index.cached(open_end, starts[before - 1]) else None


def _is_claim_status(index: SegmentIndex) -> bool:
    structures = [component_at(index.segments[at], 1) for at in index.positions("BHT")[:1]]
    return structures in (["0010"], ["0085"]) or bool(index.positions("STC"))


def _loop_head(index: SegmentIndex, start: int) -> list[Segment]:
    """Returns the segments of an X12 claim or service line, up to its first inner service line (LX or SVC)."""
    return _until(index.segments[start : open_end(index, start)], frozenset({"LX", "SVC"}))


def _level_head(index: SegmentIndex, start: int) -> list[Segment]:
    """Returns the own segments of an HL or CPS level, without its claims, benefits and lines."""
    segments = index.segments[start : levels_of(index)[start].end]
    if segments[0][0] == "CPS":
        return _until(segments, frozenset({"LIN"}))
    is_of_person = _is_claim_status(index) and component_at(segments[0], 3) in ("22", "23", "PT")
    return _until(segments, _DETAIL_TAGS | {"TRN"} if is_of_person else _DETAIL_TAGS)


def _until(segments: list[Segment], tags: frozenset[str]) -> list[Segment]:
    return segments[: next((at for at, segment in enumerate(segments) if at and segment[0] in tags), len(segments))]


def _named_parts(index: SegmentIndex, start: int) -> _Parents:
    """Names the segments of an HL or CPS level, such as `subscriber` or `payer`, for the nodes of `ediTree` below it.

    The patient is the dependent, or else the subscriber.
    """
    head = index.cached(_level_head, start)
    name = "pack" if head[0][0] == "CPS" else _LEVEL_NAMES.get(component_at(head[0], 3))
    if name is None:
        return {}
    parts: _Parents = {}
    if index.positions("CLM"):
        head, parts = _parties_of_claim(head)
        name = "provider" if name == "source" else name
    return {name: head, **({"patient": head} if name in ("subscriber", "dependent") else {}), **parts}


def _parties_of_claim(head: list[Segment]) -> tuple[list[Segment], _Parents]:
    """Splits an HL level of an X12 claim (837) into its own segments, and those of the payer and the pay-to party.

    It divides at each further NM1, so that the address of the payer is not taken for the subscriber's.
    """
    starts = [at for at, segment in enumerate(head) if segment[0] == "NM1"][1:]
    loops = [head[start:end] for start, end in zip(starts, [*starts[1:], len(head)], strict=False)]
    names = {"PR": "payer", "87": "pay_to"}
    parts = {names[code]: loop for loop in loops if (code := component_at(loop[0], 1)) in names}
    return head[: starts[0] if starts else len(head)], parts


def _parties_of_payment(index: SegmentIndex) -> _Parents:
    """Returns the loops of the payer and the payee of an 835. It has no levels, so they stand before the claims."""
    names = {"PR": "payer", "PE": "payee"}
    starts = index.positions("N1") if index.positions("CLP") else ()
    codes = ((at, component_at(index.segments[at], 1)) for at in starts)
    return {names[code]: index.segments[at : own_end(index, at)] for at, code in codes if code in names}
