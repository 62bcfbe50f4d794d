"""Walks the wanted documents, and finds the outline of their maps: a source for each list, a rule for each field."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import tzinfo
from typing import Any, Final

from msgspec.structs import replace

from esb.features.new_map.expression import Expression, Ref, compose, refs_of, spell
from esb.features.new_map.field_choice import FieldChooser
from esb.features.new_map.flat_lists import Levels
from esb.features.new_map.list_choice import Arrangement, ListChooser
from esb.features.new_map.marks import ONE_ITEM
from esb.features.new_map.names import Name, is_in_line, is_line_name, is_list_in
from esb.features.new_map.outline import (
    Each,
    Fields,
    MapGap,
    MapRule,
    Node,
    Wrapped,
    list_refs,
    rewrite,
    walk,
    without_doubts,
)
from esb.features.new_map.project_tables import CodeTable
from esb.features.new_map.samples import Side, UnusableSample
from esb.features.new_map.scopes import Keys, Scope, ScopeReader, SourceColumn, SourcePath, as_items, child_of, keys_of
from esb.features.new_map.table_choice import prefer_table
from esb.features.new_map.terms import Wanted
from esb.features.new_map.values import ABSENT, has_value

MAX_FIELDS: Final = 1000


def find_outline(source: Side, wanted: Side, zone: tzinfo, tables: Sequence[CodeTable] = ()) -> Node:
    """Infers the mapping rules that turn the source samples into the wanted ones, as a tree.

    Raises UnusableSample for too many fields. If an element that came once turns out to be a list, matching runs again,
    because the other rules depend on that.
    """
    first = _Matcher(source, wanted, zone, frozenset(), tables)
    outline = first.match_document()
    return _Matcher(source, wanted, zone, frozenset(first.lines), tables).match_document() if first.lines else outline


@dataclass(eq=False, repr=False)
class _Matcher:
    """Infers a mapping rule for each field and list of the wanted documents, in one pass over them.

    `_repeating` are elements known to be lists.
    """

    _source: Side
    _wanted: Side
    _zone: tzinfo
    _repeating: frozenset[Keys]
    _tables: Sequence[CodeTable]
    _field_count: int = 0
    lines: set[Keys] = field(default_factory=set)
    """The single elements that were taken for the lines of the document."""

    def match_document(self) -> Node:
        chooser = FieldChooser(Scope.of_body(self._source, self._repeating), self._zone)
        return self._match(chooser, (), self._wanted.trees)

    def _match(self, chooser: FieldChooser, path: Keys, nodes: Sequence[Any]) -> Node:
        """Infers the mapping rules for the wanted values at a path. `chooser` belongs to the enclosing map."""
        if any(isinstance(node, list) for node in nodes):
            return self._match_list(chooser, path, nodes)
        if each := self._match_each(chooser, path, nodes, self._find_hidden_list(chooser.scope, path, nodes)):
            return each
        if keys := keys_of(nodes):
            text_key = self._wanted.text_key
            if text_key and text_key not in keys and any(isinstance(node, str) and node.strip() for node in nodes):
                keys.insert(0, text_key)
            return self._match_fields(chooser, path, nodes, keys)
        if any(isinstance(node, dict) for node in nodes):
            return MapRule(("{}",), "it is empty in the samples, so taken for a constant")
        self._field_count += 1
        if self._field_count > MAX_FIELDS:
            raise UnusableSample(f"{self._wanted.name} has over {MAX_FIELDS:,} different fields")
        wanted = Wanted(path, nodes, self._wanted)
        return prefer_table(chooser.choose(wanted), wanted, chooser.scope, self._tables)

    def _match_fields(self, chooser: FieldChooser, path: Keys, nodes: Sequence[Any], keys: Sequence[str]) -> Fields:
        """Infers a mapping rule for each field of a wanted object.

        A constant that only some cases have gets a condition on a source field that its neighbours read.
        """
        values = {key: [child_of(node, key, self._wanted) if node != "" else ABSENT for node in nodes] for key in keys}
        fields = {key: _unless_open(self._match(chooser, (*path, key), values[key])) for key in keys}
        for key in (key for key in keys if ABSENT in values[key] and not any(list_refs(fields[key]))):
            present = {case: value for case, value in enumerate(values[key]) if value is not ABSENT}
            if condition := _find_condition(chooser.scope, Fields(fields), present):
                node = _unless_open(self._match_some(chooser, (*path, key), present))
                fields[key] = _with_condition(node, condition)
        return Fields(fields)

    def _match_some(self, chooser: FieldChooser, path: Keys, nodes: Mapping[int, Any]) -> Node:
        """Finds the rules for a wanted field that only some samples or list items have. `nodes` has its values by their
        numbers.
        """
        own = chooser if len(nodes) == chooser.scope.size else FieldChooser(chooser.scope.select([*nodes]), self._zone)
        return self._match(own, path, list(nodes.values()))

    def _find_hidden_list(self, scope: Scope, path: Keys, nodes: Sequence[Any]) -> Arrangement | None:
        """Finds the source list of a wanted element that occurs once, if the names show that it repeats."""
        is_xml = self._wanted.format == "xml"
        lists = [as_items(node) for node in nodes]
        if not self._wanted.hides_lists or len(path) < 1 + is_xml or path[-1].startswith(("@", "#", "[]")):
            return None
        children = [key for key in keys_of(nodes) if not key.startswith(("@", "#"))]
        is_named = (is_line_name(path[-1]) and not scope.depth) or (len(path) > 1 and is_list_in(*path[-2:]))
        only = [child_of(node, children[0], self._wanted) for node in nodes] if len(children) == 1 else []
        is_wrapper = any(isinstance(node, (dict, list)) for node in only)
        is_wrapper = is_wrapper or any(is_list_in(path[-1], child) for child in children)
        if is_wrapper or path[-1].isdigit() or not (is_named or children) or self._wanted.is_once(path):
            return None
        found = ListChooser(scope, path, lists).choose() if any(lists) else None
        if found is None or found.doubt or found.by:
            return None
        if found.is_single:
            return found if is_named and is_line_name(found.keys[-1]) else None
        is_record = is_xml and len(path) == 2 and keys_of([one.get(path[0]) for one in self._wanted.trees]) == [path[1]]
        if is_named or self._source.has_rows:
            return found if is_named or is_record else None
        inner = (column for column in scope.columns if column.keys[: len(found.keys)] == found.keys)
        if self._source.format == "hl7" or any("=" in column.text for column in inner):
            return None  # it stands for the item with a qualifier
        return found if Name(path, self._wanted.format).has(*Name(found.keys, "").own) else None

    def _match_list(self, chooser: FieldChooser, path: Keys, nodes: Sequence[Any]) -> Node:
        lists = [as_items(node) for node in nodes]
        if not any(lists):
            return MapGap("the list is empty in the samples")
        if each := self._match_each(chooser, path, nodes, ListChooser(chooser.scope, path, lists).choose()):
            return each
        if max(map(len, lists)) == 1:
            wrapped = self._match_only_item(chooser, path, lists)
            if wrapped:
                return replace(wrapped, is_optional=any(node is ABSENT for node in nodes))
        gap = MapGap("no list of the source gives its items")
        keys = [] if path else keys_of([item for items in lists for item in items])
        return Each(("[]",), (), Fields(dict.fromkeys(keys, gap)), "") if keys else gap  # a document needs a map

    def _match_only_item(self, chooser: FieldChooser, path: Keys, lists: Sequence[Sequence[Any]]) -> Wrapped | None:
        """Matches a wanted list of at most one item, for which the source has no list.

        If some cases lack the item, it gets a condition on a field that it reads and that they lack. Returns None if
        there is no such field, or if the item is not made of source fields.
        """
        present = {case: items[0] for case, items in enumerate(lists) if items}
        item = self._match_some(chooser, (*path, "[]"), present)
        is_always = all(lists)
        condition = () if is_always else _find_condition(chooser.scope, item, present)
        is_read = isinstance(item, MapRule if path else MapRule | Fields) or _is_read(item, None)
        if not is_read or not (is_always or condition):
            return None
        if self._source.format == "hl7" and isinstance(item, MapRule):  # an empty component is absent there
            item = replace(item, expression=compose("optional({})", item.expression))
        if is_always and not path:
            return Wrapped(item)
        return Wrapped(without_doubts(item, lambda _: True), "it is taken for a list of one item", condition=condition)

    def _match_each(
        self, chooser: FieldChooser, path: Keys, nodes: Sequence[Any], found: Arrangement | None
    ) -> Each | None:
        """Builds the loop that makes a wanted list from the source list `found`.

        Returns None if there is no such list, or if too little is read from its items.
        """
        if found is None:
            return None
        lists = [as_items(node) for node in nodes]
        below = (*path, "[]")
        scope = self._enter(chooser.scope, found)
        positions = [at for items in lists for at in range(len(items))]
        name = Name(("position",), "", ("line", "id"))
        index = SourceColumn(expression=(Ref("index", scope.depth),), values=positions, name=name, is_derived=True)
        item = self._match(FieldChooser(scope, self._zone, index), below, [item for items in lists for item in items])
        is_one = max(map(len, lists)) == 1 and (found.keys != ("rows",) or bool(found.by))
        is_line = found.is_single and is_line_name(found.keys[-1]) and not is_in_line(path)
        is_unread = not any(ref.depth == scope.depth and ref.variable != "index" for ref in list_refs(item))
        is_open = is_one and path and not (found.keys and is_line_name(found.keys[-1])) and not found.by
        if (is_unread and (is_one or path)) or (is_open and not _is_read(item, scope.depth)):
            return None
        if is_line:
            self.lines.add(found.keys)
        if self._source.has_rows and all(len(tree["rows"]) == 1 for tree in self._source.trees):
            self.lines.add(("rows",))
        expression = found.expression
        if not all(lists) and len(expression) + len(refs_of(expression)[0].steps) > 2:  # its parent may be missing
            expression = compose("default({}, [])", expression)
        is_whole = not found.by or any(ref.variable == "group" and "=" not in spell((ref,)) for ref in list_refs(item))
        doubt = found.doubt or (ONE_ITEM if is_one else "" if is_whole else "a condition may be meant, and no groups")
        is_optional = any(node is ABSENT for node in nodes)
        item = without_doubts(item, lambda own: own == doubt == ONE_ITEM)
        return Each(expression, found.by, item, found.keys[-1] if found.keys else "", doubt, is_optional)

    def _enter(self, scope: Scope, found: Arrangement) -> Scope:
        """Returns the source values that the map inside a loop over this list can read: the item's fields, and those
        around it.
        """
        items = [item for items in found.items for item in items]
        parents = [case for case, items in enumerate(found.items) for _ in items]
        reader = ScopeReader(self._source, self._repeating)
        item = Ref("item", scope.depth + 1)
        if found.by:
            reader.read_group(SourcePath(item, found.keys), items)
        elif found.levels:
            _read_levels(reader, item, found.levels, items)
        elif any(isinstance(one, list) for one in items):
            reader.read(SourcePath(item, found.keys), items)
        else:
            reader.read_item(SourcePath(item, found.keys), items)
        return scope.enter(reader, parents, found.levels.keys if found.levels else [found.keys])


def _read_levels(reader: ScopeReader, item: Ref, levels: Levels, items: Sequence[dict[str, Any]]) -> None:
    """Adds the columns of each level of a flattened list to a reader, without the fields of the next level."""
    inner: Keys | None = None
    for name, keys in reversed(list(zip(levels.names, levels.keys, strict=True))):
        start = len(reader.columns)
        place = SourcePath(item.with_steps(f".{name}"), keys, cost=0.5 * bool(inner))
        reader.read_item(place, [one[name] for one in items])
        reader.columns[start:] = [one for one in reader.columns[start:] if not inner or one.keys[: len(inner)] != inner]
        inner = keys


def _is_read(item: Node, depth: int | None) -> bool:
    """Whether at least half of a wanted item's values are read from the source's item at this depth.

    With the depth None, any source field counts. A proven value from outside the item counts for neither half.
    """
    leaves = [node for _, node in walk(item) if isinstance(node, (MapRule, MapGap))]
    own = [node for node in leaves if any(depth in (None, ref.depth) for ref in list_refs(node))]
    others = [node for node in leaves if node not in own and (isinstance(node, MapGap) or node.doubt)]
    return 2 * sum(not _reads_first_item(node) for node in own) >= len(own) + len(others)


def _reads_first_item(node: Node) -> bool:
    return isinstance(node, MapRule) and bool(node.doubt) and any("[0]" in ref.steps for ref in list_refs(node))


def _unless_open(node: Node) -> Node:
    """Replaces the rules of a wanted object by one GAP if none of its fields has a rule, or if its rules are all weak
    guesses.

    They are weak if one reads the first item of a list, and the object has constants or reads a nested first item.
    """
    own = list(node.fields.values()) if isinstance(node, Fields) else []
    rules = [one for one in own if isinstance(one, MapRule)]
    is_nested = len(own) > 1 and any(ref.steps.count("[0]") > 1 for rule in rules for ref in list_refs(rule))
    is_weak = is_nested or any(rule.constant is not ABSENT for rule in rules)
    if is_weak and any(map(_reads_first_item, rules)) and all(rule.doubt for rule in rules):
        return MapGap("it depends on an item of a list, and the samples do not show on which")
    is_open = len(own) > 1 and all(isinstance(one, MapGap) and not one.codes for one in own)
    return MapGap("no rule gives any of its fields") if is_open else node


def _with_condition(root: Node, condition: Expression) -> Node:
    def change(path: Keys, node: Node) -> Node:
        if isinstance(node, MapRule):
            value = compose("{}" if node.expression[0] == "optional(" else "optional.of({})", node.expression)
            rule = compose("{} ? {} : optional.none()", condition, value)
            return MapRule(rule, node.doubt or f"it is written only if {spell(condition)}")
        return node if isinstance(node, (Fields, MapGap)) else MapGap("no rule shows when this list is written")

    return rewrite(root, change)


def _find_condition(scope: Scope, node: Node, cases: Collection[int]) -> Expression:
    """Returns a `has()` test of a field that the node reads and that exactly these cases have, or else ()."""
    read = set(list_refs(node))
    for column in (one for one in scope.columns if read.intersection(one.expression)):
        if all(has_value(column.values[case]) == (case in cases) for case in range(scope.size)):
            return compose("has({})", column.expression)
    return ()
