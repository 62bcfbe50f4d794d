"""Compares two schemas by pairs of their types, each pair once. A real schema has circles and millions of paths."""

from collections import Counter, defaultdict
from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from functools import cached_property
from heapq import heappop, heappush
from typing import Any, Final

from msgspec import Struct

from esb.config.contracts import compatibility
from esb.config.contracts.compatibility import InnerSchemas, Path, SchemaReader, StricterRule
from esb.config.contracts.contract import field_path
from esb.config.contracts.schema_expander import IGNORED_KEYWORDS, ExpandedSchema

MAX_PLACES: Final = 5
"""A change of a type that has more places is reported at the nearest one."""
_MAX_NAMES: Final = 10
_MAX_BREAKS: Final = 20
"""In a circle the number would grow without end."""
_FAR: Final = 1000
"""The distance of an imported element from the body."""


class Incompatibility(Struct, frozen=True):
    """A rule that a formerly valid message may break. `is_certain` is False when the schemas must be
    compared by hand. `note` says more about the place."""

    place: str
    message: str
    is_certain: bool = True
    note: str = ""

    def describe(self) -> str:
        return f"{self.message} ({self.note})" if self.note else self.message


class _Link(Struct, frozen=True):
    """An edge from one pair of types to an inner pair, at `path`. `case` tells the alternative of the old schema from
    its others.
    """

    path: Path
    pair: _Pair
    case: str = ""
    is_imported: bool = False


_Steps = Sequence[StricterRule | _Link]


class _Pair:
    """A type of the old schema and its counterpart in the new one, compared on first use. `compare` gives, for each
    alternative of the old type, the results with those of the new one.
    """

    def __init__(self, compare: Callable[[], Sequence[Sequence[_Steps]]]) -> None:
        self._compare = compare
        self.breaks = 0
        """The number of changes in and below it, as far as that is known."""

    @cached_property
    def results(self) -> Sequence[Sequence[_Steps]]:
        return self._compare()

    def steps(self) -> _Steps:
        """Returns the result of comparing the old type with the new one: the rules that became stricter, and the pairs
        of nested types to compare next. Each alternative of the old type is matched with the new one that has the
        fewest breaking changes.
        """
        return [step for one in self.results for step in (min(one, key=_count_breaks) if one[1:] else one[0])]


def _count_breaks(steps: _Steps) -> int:
    return sum(1 if isinstance(step, StricterRule) else step.pair.breaks for step in steps)


def find_restrictions(before: SchemaReader, after: SchemaReader, old: Any, new: Any) -> list[Incompatibility]:
    """Each rule of the new schema that refuses values that the old one accepts. `before` and `after` expand the parts
    of the two schemas."""
    root = _Pairs(before, after).of(old, new)
    while _count_again(root):
        pass
    rows = []
    for change, places in _find_places(root).items():
        others = _note_other_places([path for _, path, _ in places]) if len(places) > MAX_PLACES else ""
        for position, path, case in places[: 1 if others else None]:
            place = field_path((*path, *change.path))
            note = "; ".join(filter(None, (case, others)))
            rows.append((position, Incompatibility(place, change.message, change.is_certain, note)))
    return list(dict.fromkeys(row for _, row in sorted(rows, key=lambda row: row[0])))


def _note_other_places(paths: Sequence[Path]) -> str:
    """Returns the note "also in ..." for a changed type of a schema, with the other fields of that type."""
    names = [name for name in dict.fromkeys(path[-1] for path in paths if path) if (name,) != paths[0][-1:]]
    names[_MAX_NAMES:] = ["..."] * (len(names) > _MAX_NAMES)
    return f"also in {', '.join(names)}" if names else "also elsewhere"


def _count_again(root: _Pair) -> bool:
    """Recounts the breaking changes in and below each pair of an old and a new schema type. Returns whether another
    round is needed, because further pairs have proved incompatible or other alternatives may now fit better.
    """
    pairs = [root]
    seen = {root}
    is_open = False
    for pair in pairs:
        for step in pair.steps():
            if isinstance(step, _Link) and step.pair not in seen:
                seen.add(step.pair)
                pairs.append(step.pair)
    has_choices = any(one[1:] for pair in pairs for one in pair.results)
    for pair in reversed(pairs):
        if (breaks := min(_count_breaks(pair.steps()), _MAX_BREAKS)) > pair.breaks:
            is_open, pair.breaks = is_open or has_choices or not pair.breaks, breaks
    return is_open


def _find_places(root: _Pair) -> Mapping[StricterRule, Sequence[tuple[tuple[int, ...], Path, str]]]:
    """Returns the field paths nearest to the root at which each stricter rule applies, with their positions in the
    schema.
    """
    places = defaultdict(list)
    visits: Counter[_Pair] = Counter()
    waiting: list[tuple[int, tuple[int, ...], _Pair, Path, str]] = [(0, (), root, (), "")]
    while waiting:
        distance, position, pair, path, case = heappop(waiting)
        visits[pair] += 1
        for at, step in enumerate(pair.steps()):
            if isinstance(step, StricterRule):
                places[step].append(((*position, at), path, case))
            elif step.pair.breaks and visits[pair] <= MAX_PLACES + 1:
                further = distance + (_FAR if step.is_imported else 1)
                heappush(waiting, (further, (*position, at), step.pair, (*path, *step.path), step.case or case))
    return places


class _Pairs:
    """Creates and caches the pairs of an old and a new type, so that each is compared once. A pair keeps its schemas
    alive, whose identities are its key.
    """

    def __init__(self, before: SchemaReader, after: SchemaReader) -> None:
        self._before = before
        self._after = after
        self._pairs: dict[Hashable, _Pair] = {}

    def of(self, old: Any, new: Any) -> _Pair:
        """Returns the pair for an old and a new schema.

        All references to a type that has kept its name are one pair.
        """
        references = _reference(old), _reference(new)
        is_kept = all(references) and len({reference.rpartition("/")[2] for reference in references}) == 1
        return self._once(
            references if is_kept else (_identity(old), _identity(new)), lambda: list(self._compare(old, new))
        )

    def _once(self, key: Hashable, compare: Callable[[], Sequence[Sequence[_Steps]]]) -> _Pair:
        return self._pairs.get(key) or self._pairs.setdefault(key, _Pair(compare))

    def _compare(self, old: Any, new: Any) -> Iterator[Sequence[_Steps]]:
        olds = compatibility.alternatives(self._before, old)
        news = compatibility.alternatives(self._after, new)
        if len(olds) == len(news) == 1:
            yield [self._steps(olds[0], news[0], "")]
            return
        constants = [_constants(other) for other in news]
        old_cases = olds if len(news) == 1 else compatibility.split_by_type(olds)
        for one in old_cases:
            tags = _constants(one)
            clashes = [sum(theirs.get(name, tag) != tag for name, tag in tags.items()) for theirs in constants]
            misfits = [(not compatibility.share_a_type(one, other), n) for other, n in zip(news, clashes, strict=True)]
            least = min(misfits)
            case = ", ".join(f"{name} = {tag}" for name, tag in tags.items()) if len(olds) > 1 else ""
            yield [
                self._steps(one, other, case) for other, misfit in zip(news, misfits, strict=True) if misfit == least
            ]

    def _steps(self, old: ExpandedSchema, new: ExpandedSchema, case: str) -> _Steps:
        """Compares one alternative of an old type with one of a new type. Returns the rules that have become stricter,
        and the links to the nested types that are still to be compared. The fields are a pair of their own, which all
        uses of the two types share.
        """
        key = _identity_of_fields(old), _identity_of_fields(new)
        fields = self._once(key, lambda: [[self._linked(compatibility.compare_fields(old, new))]])
        return [*self._linked(compatibility.compare_value(old, new)), _Link((), fields, case)]

    def _linked(self, results: Iterator[StricterRule | InnerSchemas]) -> _Steps:
        return [
            one if isinstance(one, StricterRule) else _Link(one.path, self.of(one.old, one.new), "", one.is_imported)
            for one in results
        ]


def _constants(schema: ExpandedSchema) -> Mapping[str, Any]:
    """Returns the fields of a schema that allow only one value, with that value. They show which alternatives belong
    together.
    """
    fields = {name: field for name, field in schema.get("properties", {}).items() if isinstance(field, dict)}
    values = {name: compatibility.allowed_values(field) or () for name, field in fields.items()}
    return {name: listed[0] for name, listed in values.items() if len(listed) == 1}


def _reference(schema: Any) -> str:
    """The `$ref` of a schema that has no other rule; else ""."""
    is_reference = isinstance(schema, dict) and schema.keys() - IGNORED_KEYWORDS == {"$ref"}
    return str(schema["$ref"]) if is_reference else ""


def _identity(schema: Any) -> frozenset[int]:
    """Returns a key that identifies a schema object. It looks through a bare `allOf`, because each merge of two schemas
    makes a new one for a field that both have.
    """
    if isinstance(schema, dict) and schema.keys() == {"allOf"}:
        return frozenset[int]().union(*map(_identity, schema["allOf"]))
    return frozenset([id(schema)])


def _identity_of_fields(schema: ExpandedSchema) -> Hashable:
    fields = tuple((name, _identity(field)) for name, field in schema.get("properties", {}).items())
    return fields, repr([schema.get(word) for word in compatibility.OF_FIELDS]), id(schema.get("xsi types"))
