"""Merges the values in the responses of several workers or nodes, as the marks in their types prescribe.

Without a mark, numbers are added, booleans are combined by "and", lists are joined, and the first text that is not
empty counts. Any function of the values can be a mark: `Annotated[int, min]`.
"""

from collections.abc import Mapping, Sequence
from functools import cache
from types import UnionType
from typing import (
    Annotated,
    Any,
    Final,
    NotRequired,
    Required,
    TypedDict,
    TypeVar,
    Union,
    cast,
    get_args,
    get_origin,
    get_type_hints,
    is_typeddict,
)

from msgspec import Struct

from esb.admin.api.name_fields import NameMark
from esb.admin.api.payload_fields import PayloadMark

T = TypeVar("T")
_IDENTITY: Final = "identity"

Identity = Annotated[T, _IDENTITY]
"""Entries of a list that agree in all fields with this mark are merged into one."""
Earliest = Annotated[T, lambda times: min(filter(None, times), default=None)]
Latest = Annotated[T, lambda times: max(filter(None, times), default=None)]
Listed = Annotated[T, lambda texts: ", ".join(dict.fromkeys(texts))]
Cursors = Annotated[T, lambda cursors: ",".join(filter(None, cursors)) or None]


class SortedBy(Struct, frozen=True):
    """A merge rule that joins lists of rows, and sorts them by these fields. With `is_limited` the request's limit cuts
    the result.
    """

    fields: tuple[str, ...]
    is_reversed: bool = False
    is_limited: bool = True

    def __call__(self, lists: Sequence[Sequence[Mapping[str, object]]]) -> list[Mapping[str, object]]:
        rows = [row for rows in lists for row in rows]
        return sorted(rows, key=lambda row: [str(row.get(name, "")) for name in self.fields], reverse=self.is_reversed)


OldestFirst = Annotated[list[T], SortedBy(("accepted", "id"))]
NewestFirst = Annotated[list[T], SortedBy(("accepted", "id"), is_reversed=True)]
LastEvents = Annotated[list[T], SortedBy(("at", "id"), is_reversed=True)]


class _Shape(Struct, frozen=True):
    """What the merge needs to know of a response type: its merge rule from `Annotated` (`mark`), the types of its
    fields, and the type of the items of a list or mapping.
    """

    mark: object = None
    fields: Mapping[str, object] = {}
    item: object = object


@cache
def _shape_of(kind: object) -> _Shape:
    origin = get_origin(kind)
    inner = get_args(kind)
    if origin is Annotated:
        marks = [mark for mark in inner[1:] if not isinstance(mark, NameMark | PayloadMark)]
        return _Shape(mark=marks[0]) if marks else _shape_of(inner[0])
    if origin in (Required, NotRequired):
        return _shape_of(inner[0])
    if origin in (Union, UnionType):
        fields = {name: field for choice in inner for name, field in _shape_of(choice).fields.items()}
        return _Shape(fields=fields) if fields else _shape_of(inner[0])
    if is_typeddict(kind):
        return _Shape(fields=get_type_hints(kind, include_extras=True))
    return _Shape(item=inner[-1] if inner else object)


def merge_values(values: Sequence[Any], kind: object, limit: int | None = None) -> Any:
    """Merges the values that several workers or nodes have returned for one type, by the rules in that type. `limit`
    cuts the rows again, because each of them gave as many as the limit allows.
    """
    shape = _shape_of(kind)
    first = next((item for item in values if item is not None), None)
    if isinstance(shape.mark, SortedBy) and shape.mark.is_limited:
        return shape.mark(values)[:limit]
    if callable(shape.mark):
        return shape.mark(values)
    if isinstance(first, dict):
        mappings = [item for item in values if isinstance(item, dict)]
        return {
            name: merge_values(
                [item[name] for item in mappings if name in item], shape.fields.get(name, shape.item), limit
            )
            for name in dict.fromkeys(name for item in mappings for name in item)
        }
    if isinstance(first, list):
        return _join_entries([entry for item in values if isinstance(item, list) for entry in item], shape.item)
    if isinstance(first, bool):
        return all(values)
    if isinstance(first, (int, float)):
        return sum(item for item in values if isinstance(item, (int, float)))
    return next((item for item in values if item), first)


def _join_entries(entries: Sequence[Any], kind: object) -> list[Any]:
    """Removes duplicates from the joined lists of several workers or nodes. Entries with equal `Identity` fields are
    merged into one, and so are equal plain values.
    """
    keys = [name for name, field in _shape_of(kind).fields.items() if _shape_of(field).mark == _IDENTITY]
    groups: dict[object, list[Any]] = {}
    for number, entry in enumerate(entries):
        identity = tuple(str(entry.get(key)) for key in keys) or number
        groups.setdefault(identity if isinstance(entry, (dict, list)) else repr(entry), []).append(entry)
    return [group[0] if len(group) == 1 else merge_values(group, kind) for group in groups.values()]


class MemberResponse(Struct, frozen=True):
    """The response of one worker or node. `name` is "worker 2" or "node b"; status 0 means no response."""

    name: str
    status: int
    answer: Any = None


class AbsentJson(TypedDict):
    """A worker or node that is missing in a response."""

    name: str
    state: str
    since: str | None
    reason: str


class Gaps(TypedDict, total=False):
    """The fields by which any response says that workers or nodes are missing in it. `others` are the other nodes of
    the cluster, if a stopped node has responded.
    """

    absent: list[AbsentJson]
    alone: bool
    others: list[str]


def gaps_of(response: Mapping[str, object]) -> Gaps:
    """Gives typed access to the fields of a response that name missing members."""
    return cast(Gaps, response)
