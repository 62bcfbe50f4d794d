"""The maps as a tree that has the shape of the wanted document. A path has `[]` for the items of a list."""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from esb.features.new_map.expression import Expression, Ref, refs_of
from esb.features.new_map.names import local_name
from esb.features.new_map.scopes import Keys
from esb.features.new_map.values import ABSENT


class CodeSource(Struct, frozen=True):
    """A field that may be the key of a lookup table, with the wanted value for each of its values. `template` is the
    rule, with `{}` for the call of `lookup`. If it `is_optional`, the field is left out with its key."""

    expression: Expression
    rows: Sequence[tuple[str, str]]
    template: str = "{}"
    is_optional: bool = False


class MapRule(Struct, frozen=True):
    """The expression that computes a wanted field.

    With a `doubt` it is a GUESS. `constant` is set for a fixed value.
    """

    expression: Expression
    doubt: str = ""
    constant: Any = ABSENT
    codes: Sequence[CodeSource] = ()


class MapGap(Struct, frozen=True):
    """A wanted field for which no rule was found. `codes` are source fields that could be the key of a lookup."""

    reason: str
    codes: Sequence[CodeSource] = ()


class Fields(Struct, frozen=True):
    """An object of the wanted document, with a node for each of its fields."""

    fields: dict[str, Node]


class Each(Struct, frozen=True):
    """A list with an item for each item of `items`, or for each group of them. `name` is that of the source's items.
    If it `is_optional`, an empty list is left out."""

    items: Expression
    by: Sequence[Expression]
    item: Node
    name: str
    doubt: str = ""
    is_optional: bool = False


class Wrapped(Struct, frozen=True):
    """The mapping rule that wraps one item in a list, where the source has no list to loop over.

    With a `condition` the list is empty unless that holds.
    """

    item: Node
    doubt: str = ""
    is_optional: bool = False
    condition: Expression = ()


Node = MapRule | MapGap | Fields | Each | Wrapped


def children_of(node: Node) -> Iterator[tuple[str, Node]]:
    """The nodes directly below a node, each with its key in a path."""
    if isinstance(node, Fields):
        yield from node.fields.items()
    elif isinstance(node, (Each, Wrapped)):
        yield "[]", node.item


def walk(node: Node, path: Keys = ()) -> Iterator[tuple[Keys, Node]]:
    """A node and all nodes below it."""
    yield path, node
    for key, child in children_of(node):
        yield from walk(child, (*path, key))


def list_refs(node: Node) -> Iterator[Ref]:
    """The paths that a node and the nodes below it read."""
    for _, below in walk(node):
        if isinstance(below, (MapRule, Each)):
            yield from refs_of(below.expression if isinstance(below, MapRule) else below.items)


def without_lists(path: Keys) -> Keys:
    return tuple(key for key in path if key != "[]")


def rewrite(node: Node, change: Callable[[Keys, Node], Node], path: Keys = ()) -> Node:
    """Returns the tree with each node replaced by the result of `change`, top down. Its paths have no `[]`."""
    match node := change(path, node):
        case Fields(fields):
            return Fields({key: rewrite(child, change, (*path, key)) for key, child in fields.items()})
        case Each() | Wrapped():
            return replace(node, item=rewrite(node.item, change, path))
    return node


def with_gaps(root: Node, reasons: Mapping[Keys, str]) -> Node:
    """Returns the tree of rules with a GAP, a field without a rule, at each of these paths."""

    def change(path: Keys, node: Node) -> Node:
        is_gap = path in reasons and (path or isinstance(node, MapRule)) and not isinstance(node, MapGap)
        return MapGap(reasons[path]) if is_gap else node

    return rewrite(root, change)


def without_doubts(root: Node, is_marked: Callable[[str], bool]) -> Node:
    """Removes the GUESS from each rule for whose reason `is_marked` is true, because the GUESS of the enclosing list
    covers it.
    """

    def change(path: Keys, node: Node) -> Node:
        return node if isinstance(node, (Fields, MapGap)) or not is_marked(node.doubt) else replace(node, doubt="")

    return rewrite(root, change)


def with_texts(root: Node, paths: Collection[Keys]) -> Node:
    """Wraps the rules at these paths in `string()`.

    The `shape` of a read makes numbers of some texts, and an element with attributes is an object within an expression.
    """

    def change(path: Keys, node: Node) -> Node:
        return (
            replace(node, expression=_as_text(node.expression)) if isinstance(node, MapRule) and path in paths else node
        )

    return rewrite(root, change)


def _as_text(rule: Expression) -> Expression:
    if rule[:1] == ("optional(",):
        return (rule[0], *_as_text(rule[1:-1]), rule[-1])
    return rule if rule[:1] == ("string(",) else ("string(", *rule, ")")


def format_path(path: Keys, form: str) -> str:
    """Formats a field's path for a GUESS or GAP comment: `lines[].unit`."""
    names = (local_name(key) if form == "xml" else key for key in path if key != "#text" or form != "xml")
    return "".join(name if name == "[]" else f".{name}" for name in names).removeprefix("[].").removeprefix(".") or "[]"
