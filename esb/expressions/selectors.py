"""Selectors in the paths of expressions: `Order[*].Product[*]`, `Party[@role=BY].Name`. Finds them in a tree, and
follows their steps through a message."""

from collections.abc import Mapping, Sequence
from itertools import chain
from operator import is_
from typing import Any, Final, NamedTuple

from esb.errors import ExpressionError
from esb.expressions.operators import Meter, TypeMismatch
from esb.expressions.syntax.syntax_tree import Call, Index, Select, Selector, is_same_expression
from esb.expressions.tree_access import KeyAbsent, is_bare_element, list_index, position_owner, unwrap_optional
from esb.message.trees.absent_list import find_similar_name
from esb.message.trees.item_scope import body_scope
from esb.message.trees.path_choice import PathChoice
from esb.message.trees.positions import is_position
from esb.message.trees.tree_rules import TREE_RULES
from esb.message.values.value_equality import ValueIndex
from esb.message.values.value_rules import key_of
from esb.message.xml.element_text import TEXT_KEY, element_text, note_cut_text

EVERY: Final = PathChoice("*")
MATCHES: Final = "matches"
"""The type of a named value whose path has a selector. Each use decides whether it wants one match or all."""


def split_path(node: Any) -> tuple[Any, list[Any]]:
    """Splits a path at its first selector into the node before it and the list of nodes from it on. The list is empty
    for a path without a selector.
    """
    head = node
    steps = list[Any]()
    count = 0
    part = node
    while isinstance(part, (Select, Index)) and not part.optional and not _takes_one_match(part):
        steps.append(part)
        if ends_with_selector(part):
            head = part.operand
            count = len(steps)
        part = part.operand
    return head, steps[:count][::-1]


def ends_with_selector(node: Any) -> bool:
    """Whether the last step of a path is a selector."""
    return isinstance(node, Index) and isinstance(node.index, Selector)


def _takes_one_match(node: Any) -> bool:
    """Whether the node is the `[0]` of `Party[@role=BY][0]`."""
    is_index = isinstance(node, Index) and node.index.type in ("int", "uint")
    return is_index and ends_with_selector(node.operand) and not node.operand.index.is_every


def is_plural(node: Any) -> bool:
    """Whether a path has `[*]`, so that its value is a list."""
    return any(ends_with_selector(step) and step.index.is_every for step in split_path(node)[1])


def is_selection(node: Any) -> bool:
    """Whether a path has selectors and no `[*]`. It is one value, or all matches where a list is wanted."""
    return bool(split_path(node)[1]) and not is_plural(node)


def has_fields_of_one_list(call: Call) -> bool:
    """Whether all arguments are fields of the items of one list: `zip(Line[*].Sku, Line[*].Price)`."""
    first, *others = map(items_above, call.arguments)
    return first is not None and all(is_same_expression(first, other) for other in others)


def write_as_loop(call: Call) -> str:
    """Returns the loop that reads the fields of one list item by item, with null for one that an item lacks."""
    paths = [(path, items) for path in call.arguments if (items := items_above(path)) is not None]
    first, listed = paths[0]
    text = first.rules.text
    fields = (f"default(one{text[items.end : path.end].strip()}, null)" for path, items in paths)
    return f"{text[listed.start : listed.end]}.map(one, [{', '.join(fields)}])"


def items_above(node: Any) -> Index | None:
    """Returns the list node `Line[*]` of a path such as `Line[*].Price`, or None for any other node. The whole path
    leaves out the items without that field.
    """
    if not is_plural(node):
        return None
    steps = split_path(node)[1]
    items = next(step for step in reversed(steps) if ends_with_selector(step) and step.index.is_every)
    return None if items is node else items


def all_matches(node: Any, choice: PathChoice | None = None) -> Index:
    """Wraps a path in a node that gives the list of all its matches. With `EVERY`, a match that is a list gives its
    items.
    """
    selector = Selector(start=node.end, end=node.end, choice=choice, is_every=True)
    return Index(start=node.start, end=node.end, operand=node, index=selector, type="list", rules=node.rules)


# -- called by generated code


class ComputedChoice(NamedTuple):
    """A selector with its computed value. `memo` keeps an index of the items of a list, since each item of another
    list may search it."""

    choice: PathChoice
    value: Any
    memo: dict[Any, Any]

    def chosen(self, scope: Any, meter: Meter, values: Sequence[Any], *, numbered: bool) -> list[Any]:
        """Returns the items of `values` that the selector matches. It indexes the items once for repeated searches."""
        searched, items, owners, index = self.memo.get(id(self.choice), ((), [], [], None))
        if index is None or len(searched) != len(values) or not all(map(is_, searched, values)):
            items = _charged_items(meter, values, numbered=numbered)
            compared = [self.choice.compared(item, numbered=numbered) for item in items]
            owners = [at for at, found in enumerate(compared) for _ in found]
            index = ValueIndex(chain.from_iterable(compared), body_scope(scope).zone)
            self.memo[id(self.choice)] = values, items, owners, index
        wanted = element_text(unwrap_optional(self.value))
        matches = dict.fromkeys(
            owners[place] for place in index.find(wanted if isinstance(wanted, str) else key_of(wanted))
        )
        chosen = [at for at in range(len(items)) if at not in matches] if self.choice.negated else matches
        found: list[Any] = meter.charge_size([items[at] for at in chosen])
        return found


def follow_path(scope: Any, meter: Meter, start: Any, steps: Sequence[Any]) -> list[Any]:
    """Follows the steps of a path with selectors from `start`, and returns all values that they lead to.

    A step is a name, an index or a choice. Items that lack a name are left out. Raises KeyAbsent when all lack it,
    unless it names a list and no similar name is there.
    """
    if type(start) is list and len(steps) == 1 and steps[0] is EVERY:  # each use of a named value
        meter.charge(len(start))
        return start.copy()
    body = body_scope(scope)
    rules = TREE_RULES[body.format]
    values = [unwrap_optional(start)]
    for at, step in enumerate(steps):
        if isinstance(step, PathChoice):
            items = _charged_items(meter, values, numbered=rules.numbered)
            values = items if step.is_every else step.matching(items, body.zone, numbered=rules.numbered)
        elif isinstance(step, ComputedChoice):
            values = step.chosen(scope, meter, values, numbered=rules.numbered)
        elif isinstance(step, str):
            is_list = at + 1 < len(steps) and isinstance(steps[at + 1], (PathChoice, ComputedChoice))
            values = _fields(scope, values, step, is_list=is_list)
            meter.charge(len(values))
        else:
            values = _items_at(values, step)
    repeats = steps and isinstance(steps[-1], str) and (rules.xml or rules.numbered)
    return _items(values, numbered=False) if repeats else values


def _items(values: Sequence[Any], *, numbered: bool) -> list[Any]:
    """The items of each value. A single value is a list of one."""
    items: list[Any] = []
    for value in values:
        if isinstance(value, (list, tuple)):
            items += value
        elif value is not None and not (numbered and value == ""):
            items.append(value)
    return items


def _charged_items(meter: Meter, values: Sequence[Any], *, numbered: bool) -> list[Any]:
    items = _items(values, numbered=numbered)
    meter.charge(len(items))
    return items


def _items_at(values: Sequence[Any], step: Any) -> list[Any]:
    lists = [value if type(value) is list else [value] for value in values]
    return [items[index] for items in lists if 0 <= (index := list_index(step)) < len(items)]


def _owners(scope: Any, values: Sequence[Any], name: str) -> Sequence[Any]:
    """The objects in which a name is looked up. Raises TypeMismatch for a body that is not read."""
    if {dict}.issuperset(map(type, values)):
        return values
    owners = [position_owner(scope, value) for value in values] if is_position(name) else values
    owners = [{TEXT_KEY: one} if is_bare_element(one, name) else one for one in _items(owners, numbered=False)]
    if bytes in map(type, owners):
        raise TypeMismatch("[]", b"")
    return [owner for owner in owners if isinstance(owner, Mapping)]


def _fields(scope: Any, values: Sequence[Any], name: str, *, is_list: bool) -> list[Any]:
    maps = _owners(scope, values, name)
    if name == TEXT_KEY:
        for owner in maps:
            note_cut_text(owner, name)
    found = [owner[name] for owner in maps if name in owner]
    if values and not found and (not is_list or (maps and find_similar_name(name, maps[0], ""))):
        raise KeyAbsent(maps[0] if maps else {}, name)
    return found


def require_match(matches: list[Any]) -> list[Any]:
    """Returns the matches. Raises KeyAbsent when there is none."""
    if not matches:
        raise KeyAbsent({}, "")
    return matches


def only_match(matches: list[Any], place: str) -> Any:
    """The one match of a selector. Raises KeyAbsent for none, and ExpressionError for several."""
    if len(matches) > 1:
        hint = f"write {place}[0] for the first, or {place}[*] for all"
        message = f"{place} has {len(matches)} matches, where one value is wanted. Hint: {hint}"
        raise ExpressionError(message, code="M440", place=place)
    if not matches:
        raise KeyAbsent({}, "")
    return matches[0]


FUNCTIONS: Final = (follow_path, ComputedChoice, require_match, only_match)
"""Generated code calls these functions by name."""
