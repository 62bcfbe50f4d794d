"""The values that a map can read. A case is one use of the map: a sample, or an item of a list in a sample. A column
has the value of one expression in all cases, so a rule is tested on all items of all samples at once."""

import re
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from functools import cached_property
from graphlib import CycleError, TopologicalSorter
from itertools import islice
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from esb.features.new_map.expression import Expression, Ref, compose, field_step, literal, refs_of, spell
from esb.features.new_map.names import Name, is_line_name, is_list_in, words_of
from esb.features.new_map.samples import Side, UnusableSample
from esb.features.new_map.values import ABSENT, has_value, text_of
from esb.groups import group_by

MAX_COLUMNS: Final = 10_000
_MAX_QUALIFIER_VALUES: Final = 80
_PROBED_ITEMS: Final = 200
_SELECTOR_FIELD: Final = re.compile(r"@?[A-Za-z0-9_]+")
_QUALIFIER_WORDS: Final = {"qualifier": 4, "type": 3, "code": 2, "system": 2, "name": 1, "id": 1, "label": 1}
_FLAG_WORDS: Final = ("primary", "default", "main", "preferred")
_HL7_HEADS: Final = (("PID",), ("ORC",), ("OBR",), ("PID", "OBR"))
"""The groups of a patient and of an order."""

Keys = tuple[str, ...]


class Computed:
    """A read-only sequence whose items are computed on access. Its index is the number of a sample, or of a list item
    in the samples.
    """

    def __init__(self, compute: Callable[[int], Any]) -> None:
        self._compute = compute

    def __getitem__(self, case: int) -> Any:
        return self._compute(case)


class SourceColumn(Struct, frozen=True, eq=False, kw_only=True):
    """A source expression, usually a field, with its value in each case: in each sample, or each item of a list in
    them.

    `keys` are the names on the path from the body. `cost` grows with the complexity of the expression. `doubt` says why
    the samples cannot prove it.
    """

    expression: Expression
    values: Sequence[Any] | Computed
    name: Name
    keys: Keys = ()
    cost: float = 0
    doubt: str = ""
    has_attributes: bool = False
    is_derived: bool = False
    """It is no field, but a sum, a count or a position."""

    @property
    def text(self) -> str:
        return spell(self.expression)


class SourceList(Struct, frozen=True, eq=False, kw_only=True):
    """A list in the source, with its items in each case.

    It `is_single` if no sample shows that the element can repeat, and `is_selection` if a selector has chosen the
    items.
    """

    ref: Ref
    items: Sequence[Sequence[Any]] | Computed
    keys: Keys
    cost: float = 0
    doubt: str = ""
    is_single: bool = False
    is_selection: bool = False


class SourcePath(Struct, frozen=True):
    """The path to a field of the source samples, with what counts against using it in a mapping rule.

    `cost` grows with its complexity, and `doubt` says why it is a guess. Both accumulate along the path.
    """

    ref: Ref
    keys: Keys
    cost: float = 0
    doubt: str = ""


def child_of(node: Any, key: str, source: Side) -> Any:
    """Returns a field of a parsed node, or ABSENT. A single value is returned for the format's text key, such as
    `#text`.
    """
    if isinstance(node, dict):
        return node.get(key, ABSENT)
    return node if key == source.text_key and not isinstance(node, list) else ABSENT


def as_items(node: Any) -> Sequence[Any]:
    """Returns a node as a list, as `each` takes it: a single value is one item, and an empty value is none."""
    return node if isinstance(node, list) else [node] if has_value(node) else []


def single_of(node: Any, path: Keys, source: Side) -> Any:
    """The single value at a path without lists."""
    for key in path:
        node = node.get(key, ABSENT) if isinstance(node, dict) else child_of(node, key, source)
    if isinstance(node, str):
        return node
    node = child_of(node, source.text_key, source) if isinstance(node, dict) and source.text_key else node
    return ABSENT if isinstance(node, (dict, list)) else node


def keys_of(nodes: Sequence[Any]) -> list[str]:
    """The keys of all objects, in an order that each of them has, if there is one."""
    shapes = dict.fromkeys(tuple(node) for node in nodes if isinstance(node, dict))
    order = TopologicalSorter[str]()
    for shape in shapes:
        for at, key in enumerate(shape):
            order.add(key, *shape[max(at - 1, 0) : at])
    try:
        return list(order.static_order())
    except CycleError:
        return list(dict.fromkeys(key for shape in shapes for key in shape))


class ScopeReader:
    """Walks the source samples, and collects the fields (`columns`) and lists below a variable such as `body`.

    `repeating` are elements that are known to be lists.
    """

    def __init__(self, source: Side, repeating: frozenset[Keys] = frozenset()) -> None:
        self._source = source
        self._repeating = repeating
        self.columns: list[SourceColumn] = []
        self.lists: list[SourceList] = []

    def read(self, place: SourcePath, nodes: Sequence[Any]) -> ScopeReader:
        """Collects the fields and lists of the source samples at and below a path.

        `nodes` has the path's value in each sample or list item. Raises UnusableSample for too many fields.
        """
        if any(isinstance(node, list) for node in nodes) or self._is_known_list(place.keys):
            self._read_list(place, [as_items(node) for node in nodes])
            return self
        if self._source.hides_lists and place.ref.steps and self._may_repeat(place.keys):
            self._add_list(place, [as_items(node) for node in nodes], is_single=True)
        return self.read_item(self._with_constant_qualifier(place, nodes), nodes)

    def read_item(self, place: SourcePath, nodes: Sequence[Any]) -> ScopeReader:
        """Adds the columns and lists at and below a place whose nodes are not lists themselves."""
        source = self._source
        keys = keys_of(nodes)
        if source.format == "hl7" and place.keys[-1:] and hl7_level(place.keys) == 1:
            keys = keys if "1" in keys else ["1", *keys]  # senders add components to any field
        elif source.format == "xml" or not keys:
            self._add_column(place, [single_of(node, (), source) for node in nodes], is_parent=bool(keys))
        for key in keys:
            if key not in ("#text", "#mixed") or source.format != "xml":
                step = field_step(key, source.format)
                below = replace(place, ref=place.ref.with_steps(step), keys=(*place.keys, key))
                self.read(below, [child_of(node, key, source) for node in nodes])
        return self

    def read_group(self, place: SourcePath, groups: Sequence[Sequence[Any]]) -> None:
        """Collects what a map can read of grouped rows: the fields of each group's first row, and the group as a
        list.
        """
        self.read_item(place, [rows[0] for rows in groups])
        for at, column in enumerate(self.columns):
            if not is_uniform(groups, column.keys[len(place.keys) :], self._source):
                self.columns[at] = replace(column, cost=column.cost + 2, doubt="taken from the first row of the group")
        group = replace(place, ref=Ref("group", place.ref.depth))
        self._add_list(group, groups)
        self._read_qualified(group, groups)

    def _may_repeat(self, keys: Keys) -> bool:
        if self._source.format == "hl7":
            return hl7_level(keys) < 2
        return len(keys) > 1 and not keys[-1].startswith("@") and not self._source.is_once(keys)

    def _is_known_list(self, keys: Keys) -> bool:
        is_named = self._source.format == "xml" and len(keys) > 1 and is_list_in(*keys[-2:])
        return keys in self._repeating or (is_named and not self._source.is_once(keys))

    def _add_column(self, place: SourcePath, values: Sequence[Any], *, is_parent: bool) -> None:
        if all(value is ABSENT for value in values) or (is_parent and not any(map(has_value, values))):
            return
        if len(self.columns) >= MAX_COLUMNS:
            raise UnusableSample(f"{self._source.name} has over {MAX_COLUMNS:,} different fields")
        self.columns.append(
            SourceColumn(
                expression=(place.ref,),
                values=values,
                name=Name(place.keys, self._source.format),
                keys=place.keys,
                cost=place.cost,
                doubt=place.doubt,
                has_attributes=is_parent,
            )
        )

    def _add_list(self, place: SourcePath, items: Sequence[Sequence[Any]], **kind: bool) -> None:
        self.lists.append(
            SourceList(ref=place.ref, items=items, keys=place.keys, cost=place.cost, doubt=place.doubt, **kind)
        )

    def _read_list(self, place: SourcePath, lists: Sequence[Sequence[Any]]) -> None:
        self._add_list(place, lists)
        if any(lists):
            self._read_first(place, lists, has_qualifier=self._read_qualified(place, lists))

    def _read_qualified(self, place: SourcePath, lists: Sequence[Sequence[Any]]) -> bool:
        """Collects the fields of list items that a qualifier selects, as in `[@role=BY]`, by the most probable
        qualifier.

        Returns whether the items have one.
        """
        ranks = {} if place.doubt else dict(self._rank_qualifiers(place.keys, lists))
        if ranks:
            best = max(ranks, key=ranks.__getitem__)
            self._read_selected(place, lists, best, is_clear=ranks[best] > 1.3)
        return bool(ranks)

    def _read_first(self, place: SourcePath, lists: Sequence[Sequence[Any]], *, has_qualifier: bool) -> None:
        is_alone = all(len(items) <= 1 for items in lists)
        is_head = is_alone and (self._source.has_rows or (self._source.format == "hl7" and not has_qualifier))
        # An index would drop further groups. A selector gives their lists too, and refuses a second single value.
        is_group = is_head and "groups" in self._source.options and place.keys in _HL7_HEADS
        is_proven = is_group or (is_head and self._source.has_rows)
        doubt = "" if is_proven else f"only item 1 of {spell((place.ref,))} is read"
        ref = place.ref.with_steps(_selector("segment", place.keys[-1]) if is_group else "[0]")
        start = len(self.columns)
        here = replace(place, ref=ref, cost=place.cost + (0.2 if is_head else 2), doubt=place.doubt or doubt)
        self.read_item(here, [items[0] if items else ABSENT for items in lists])
        if not is_alone or (self._source.has_rows and place.keys in self._repeating):
            self.columns[start:] = self._without_uniform(place, lists, self.columns[start:])

    def _without_uniform(
        self, place: SourcePath, lists: Sequence[Sequence[Any]], columns: Sequence[SourceColumn]
    ) -> Iterator[SourceColumn]:
        """Reads a field by `same(list[*].field)` instead of from the first item, if it is equal in all items of the
        list.

        Such a column is proven, and a document in which the items differ is refused.
        """
        for column in columns:
            if not is_uniform(lists, column.keys[len(place.keys) :], self._source):
                yield column
            else:
                steps = refs_of(column.expression)[0].steps[len(place.ref.steps) + 1 :]
                expression = compose("same({})", place.ref.with_steps("[*]", *steps))
                yield replace(column, expression=expression, doubt=place.doubt, cost=place.cost + 1)

    def _rank_qualifiers(self, keys: Keys, lists: Sequence[Sequence[Any]]) -> Iterator[tuple[Keys, float]]:
        """The fields by which an item can be selected, each with its rank."""
        if len(lists[0]) > 10 * _MAX_QUALIFIER_VALUES:
            return
        items = list(islice((item for items in lists for item in items), _PROBED_ITEMS))
        is_several = any(len(items) > 1 for items in lists)
        is_segment = self._source.format == "hl7" and not keys[-1].isdigit()
        paths = list(self._selector_paths(items))
        first = next((path for path in paths if not path[-1].startswith("@")), None)
        for path in paths:
            texts = {text_of(single_of(item, path, self._source)) for item in items} - {""}
            rank = _rank_qualifier(Name((*keys, *path), self._source.format), texts, is_pair=len(paths) <= 3)
            if is_several and path[-1].lower() in ("key", "name") and {("value",), ("Value",)} & set(paths):
                rank = max(rank, 2 if len(paths) <= 3 else 0)
            rank = 0 if self._source.has_rows and rank < 2 else rank  # rows are mostly records of one kind
            is_sure = rank >= (3 if len(path) == 1 and not is_segment else 4) and (not is_segment or "OBX" in keys[-1:])
            if rank and (len(texts) > 1 if is_several else is_sure):
                is_leading = path == first or path[-1].startswith("@")
                yield path, rank + is_leading / 2 - len(path) / 10

    def _selector_paths(self, items: Sequence[Any], above: Keys = ()) -> Iterator[Keys]:
        for key in filter(_SELECTOR_FIELD.fullmatch, keys_of(items)):
            nodes = [child_of(item, key, self._source) for item in items]
            if self._source.format == "hl7" and not key.isdigit():
                continue
            if any(not isinstance(node, (dict, list)) and has_value(node) for node in nodes):
                yield (*above, key)
            if len(above) < 2:
                yield from self._selector_paths(nodes, (*above, key))

    def _read_selected(self, place: SourcePath, lists: Sequence[Sequence[Any]], path: Keys, *, is_clear: bool) -> None:
        field = ".".join(path)
        doubt = "" if is_clear else f"the samples do not show that {field} selects the item"
        grouped = [group_by(items, lambda item: text_of(single_of(item, path, self._source))) for items in lists]
        values = Counter(value for groups in grouped for value in groups if value.strip())
        if len(values) > _MAX_QUALIFIER_VALUES:
            return
        for value in values:
            cost = place.cost + (0.3 if is_clear else 1.8)
            here = replace(place, ref=place.ref.with_steps(_selector(field, value)), cost=cost, doubt=doubt)
            matches = [groups.get(value, []) for groups in grouped]
            if any(len(items) > 1 for items in matches):
                self._add_list(here, matches, is_selection=True)
                continue
            start = len(self.columns)
            self.read_item(here, [items[0] if items else ABSENT for items in matches])
            own = (*place.keys, *path)
            self.columns[start:] = [column for column in self.columns[start:] if column.keys[: len(own)] != own]

    def _with_constant_qualifier(self, place: SourcePath, nodes: Sequence[Any]) -> SourcePath:
        """Adds a selector such as `[@role=BY]` to an XML element whose qualifier is always the same.

        An element with a qualifier can repeat in other documents.
        """
        if self._source.format != "xml" or len(place.keys) < 2:
            return place
        for key in filter(_SELECTOR_FIELD.fullmatch, keys_of(nodes[:_PROBED_ITEMS])):
            if words_of(key) == {"qualifier"} and not is_line_name(place.keys[-1]):
                values = {text_of(single_of(node, (key,), self._source)) for node in nodes if node is not ABSENT}
                if len(values) != 1:
                    continue
                value = values.pop()
                if value:
                    own = replace(place, ref=place.ref.with_steps(field_step(key, "xml")), keys=(*place.keys, key))
                    self.read_item(own, [child_of(node, key, self._source) for node in nodes])
                    return replace(place, ref=place.ref.with_steps(_selector(key, value)), cost=place.cost + 0.1)
        return place


def _rank_qualifier(name: Name, texts: set[str], *, is_pair: bool) -> float:
    """Rates how likely a field is a qualifier, which tells the items of a list apart; 0 if it is none.

    A name or an ID is a qualifier only in a pair of a key and a value.
    """
    is_value = name.has("position", "date", "amount", "quantity", "price", "value", "country", "currency", "unit")
    if not 0 < len(texts) <= _MAX_QUALIFIER_VALUES or max(map(len, texts)) > 60:
        return 0
    by_name = max(_QUALIFIER_WORDS.get(word, 0) for word in (*name.own, "")) + 3 * name.has(*_FLAG_WORDS)
    if by_name >= 2 + is_value:
        return by_name - is_value / 2
    is_words = all(re.fullmatch(r"[^\W\d]+([ .-][^\W\d]+)*", text) for text in texts)
    is_short = all(re.fullmatch(r"[A-Z]{1,4}|[A-Z]{1,2}[0-9]|[0-9]{3}", text) for text in texts)
    is_key = is_words and all(text[0].islower() or text.isupper() for text in texts)
    if is_value or not (is_words or is_short):
        return 0
    return 1.1 if is_short or is_key or (by_name and is_pair) else 0.3 * by_name


def _selector(field: str, value: str) -> str:
    return f"[{field}={value if re.fullmatch(r'[A-Z0-9]+|true|false', value) else literal(value)}]"


def hl7_level(keys: Keys) -> int:
    """Returns the depth of an HL7 path below its segment: 1 for a field, 2 for a component."""
    return next((at for at, key in enumerate(reversed(keys)) if not key.isdigit()), 0)


def is_uniform(lists: Sequence[Sequence[Any]], path: Keys, source: Side) -> bool:
    """Whether all items of each list have the same value at a path."""
    for items in lists:
        first = single_of(items[0], path, source) if items else None
        if first is ABSENT or any(single_of(item, path, source) != first for item in islice(items, 1, None)):
            return False
    return True


class Scope(Struct, frozen=True, eq=False, dict=True):
    """All source fields and lists that one map can read, with their values in each of its `size` cases.

    A case is one run of the map: on a sample, or on a list item in a sample. `depth` counts the lists around the map.
    """

    source: Side
    depth: int
    size: int
    columns: Sequence[SourceColumn]
    lists: Sequence[SourceList]

    @classmethod
    def of_body(cls, source: Side, repeating: frozenset[Keys]) -> Scope:
        reader = ScopeReader(source, repeating).read(SourcePath(Ref("body"), ()), source.trees)
        return cls(source, 0, len(source.trees), reader.columns, reader.lists)

    def enter(self, own: ScopeReader, parents: Sequence[int], walked: Sequence[Keys]) -> Scope:
        """Returns the fields and lists that a map over a list's items can read: those of the item, and those around it.

        `parents` has the case of this scope for each item. Other paths into the lists `walked` are left out, because
        they lead to one fixed item.
        """

        def is_visible(found: SourceColumn | SourceList) -> bool:
            is_below = any(found.keys[: len(keys)] == keys for keys in walked)
            is_element = isinstance(found, SourceList) and found.is_single
            is_around = is_element and any(keys[: len(found.keys)] == found.keys for keys in walked)
            return not (is_below or is_around)

        columns = [
            replace(column, values=_inherit(column.values, parents), cost=column.cost + 0.5)
            for column in filter(is_visible, self.columns)
        ]
        lists = [
            replace(found, items=_inherit(found.items, parents), cost=found.cost + 0.5)
            for found in filter(is_visible, self.lists)
        ]
        return Scope(self.source, self.depth + 1, len(parents), [*own.columns, *columns], [*own.lists, *lists])

    def select(self, cases: Sequence[int]) -> Scope:
        """Returns the scope reduced to the samples or list items with these numbers."""
        columns = [replace(column, values=_inherit(column.values, cases)) for column in self.columns]
        lists = [replace(found, items=_inherit(found.items, cases)) for found in self.lists]
        return Scope(self.source, self.depth, len(cases), columns, lists)

    @cached_property
    def probes(self) -> Sequence[int]:
        """The numbers of some samples or list items, from the beginning and from the rest, for spot checks."""
        return sorted({*range(min(self.size, 20)), *range(0, self.size, self.size // 20 + 1)})

    def probe(self, column: SourceColumn) -> list[Any]:
        """Returns the non-empty values of a source field in the spot checks that `probes` selects."""
        values = [column.values[case] for case in self.probes]
        return [value for value in values if has_value(value)]


def _inherit(values: Sequence[Any] | Computed, parents: Sequence[int]) -> Computed:
    return Computed(lambda case: values[parents[case]])
