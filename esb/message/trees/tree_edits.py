"""Sets and removes values along the steps of a path. A value that is no list counts as a list of one, and only the
maps and lists on the way are copied."""

from collections.abc import Callable
from typing import Any

from msgspec import UNSET, Struct

from esb.errors import MessageError, with_hint
from esb.message.trees.missing_names import refuse_other_case
from esb.message.trees.path_choice import PathChoice
from esb.message.trees.positions import is_position, numbered_parts
from esb.message.xml.element_text import TEXT_KEY, is_attribute

NewValue = Callable[[Any], Any]
"""Computes the value for one place from the item that the last choice of the path has chosen (None without a choice).
`msgspec.UNSET` leaves the place as it is."""


class TreeEdit(Struct, frozen=True):
    """Sets or removes the values at one path, by the rules of the tree's format. `text` and `root` are for errors."""

    text: str
    root: str
    steps: tuple[str | PathChoice, ...]
    numbered: bool = False
    xml: bool = False

    def put(self, tree: Any, new_value: NewValue, depth: int = 0, item: Any = None) -> Any:
        """Returns the tree with new values set at the path, or UNSET when nothing is set. Raises MessageError."""
        if depth == len(self.steps):
            return new_value(item)
        key = self.steps[depth]
        if not isinstance(key, str):
            return self._put_chosen(tree, key, new_value, depth)
        if self.numbered and type(tree) is list and is_position(key):
            first = self.put(tree[0] if tree else None, new_value, depth, item)
            return first if first is UNSET else [first, *tree[1:]]
        owner = tree if isinstance(tree, dict) else self._fields_of(tree, key, depth)
        value = self.put(owner.get(key), new_value, depth + 1, item)
        if value is UNSET or (self.xml and key == TEXT_KEY and owner is not tree):
            return value
        return {**owner, key: value}

    def _put_chosen(self, tree: Any, choice: PathChoice, new_value: NewValue, depth: int) -> Any:
        items = self._items(tree, depth)
        chosen = choice.chosen(items, numbered=self.numbered)
        if not chosen and not choice.is_every:
            raise self._nothing_chosen(choice, len(items), depth)
        values = {at: self.put(items[at], new_value, depth + 1, items[at]) for at in chosen}
        changed = {at: value for at, value in values.items() if value is not UNSET}
        if not changed:
            return UNSET
        return [changed.get(at, old) for at, old in enumerate(items)] if type(tree) is list else changed[0]

    def _fields_of(self, value: Any, key: str, depth: int) -> dict[str, Any]:
        """Turns a single value or null into a map, so that the field `key` can be set.

        Raises MessageError if the format forbids that.
        """
        if value is None:
            return {}
        if self.numbered and isinstance(value, str) and is_position(key):
            fields: dict[str, Any] = numbered_parts(value)
            return fields
        if self.xml and not isinstance(value, (list, bytes)):
            if key == TEXT_KEY or is_attribute(key):
                return {} if value == "" else {TEXT_KEY: value}
            if isinstance(value, str) and not value.strip():
                return {}
        raise self._not_a_map(value, depth)

    def drop(self, tree: Any, depth: int = 0) -> Any:
        """Returns the tree with the values at the path removed. Raises MessageError.

        The result is the same object when the tree has no such values, and UNSET when nothing is left of it. A name
        behind a list applies to every item.
        """
        if depth == len(self.steps):
            return UNSET
        key = self.steps[depth]
        if not isinstance(key, str):
            items = self._items(tree, depth)
            return self._drop_chosen(tree, items, key.chosen(items, numbered=self.numbered), depth + 1)
        if type(tree) is list:
            fitting = [at for at, item in enumerate(tree) if self.numbered or self.xml or type(item) in (dict, list)]
            if tree and not fitting and any(item is not None for item in tree):
                raise self._not_a_map(tree[0], depth)
            return self._drop_chosen(tree, tree, fitting, depth)
        if not isinstance(tree, dict):
            return self._drop_of_text(tree, key, depth)
        is_missing = key not in tree or tree[key] == []  # `arrays` may have made the list
        if is_missing and self.root == "body" and not self.numbered:
            refuse_other_case(tree, key, self.text, is_removed=True)
        if key not in tree:
            return tree
        below = self.drop(tree[key], depth + 1)
        if below is tree[key]:
            return tree
        if self.numbered and is_position(key) and below is not UNSET:  # as the field would be read
            below = (below[0] if type(below) is list and len(below) == 1 else below) or UNSET
        return {name: value for name, value in tree.items() if name != key} if below is UNSET else {**tree, key: below}

    def _drop_chosen(self, tree: Any, items: list[Any], chosen: list[int], depth: int) -> Any:
        values = {at: self.drop(items[at], depth) for at in chosen}
        if all(value is items[at] for at, value in values.items()):
            return tree
        if type(tree) is not list:
            return values[0]
        left = [value for at, old in enumerate(items) if (value := values.get(at, old)) is not UNSET]
        return left if left or not self.numbered else UNSET

    def _drop_of_text(self, value: Any, key: str, depth: int) -> Any:
        if value is None:
            return value
        if self.numbered and is_position(key) and not isinstance(value, bytes):
            is_reached = key == "1" and value != "" and self.drop(value, depth + 1) is not value
            return "" if is_reached else value
        if self.xml and not isinstance(value, bytes):
            return "" if key == TEXT_KEY and value != "" else value
        raise self._not_a_map(value, depth)

    def _items(self, value: Any, depth: int) -> list[Any]:
        if type(value) is bytes:
            raise self._not_a_map(value, depth)
        if type(value) is list:
            return value
        return [] if value is None or (self.numbered and value == "") else [value]

    def _place(self, depth: int) -> str:
        return self.root + spell_steps(self.steps[:depth])

    def _not_a_map(self, value: Any, depth: int) -> MessageError:
        place = self._place(depth)
        if isinstance(value, bytes):
            found = "bytes"
            hint = "add a read before it"
        elif isinstance(value, list):
            rest = spell_steps(self.steps[depth:])
            found = "a list"
            hint = f"write {place}[*]{rest} for every item, or {place}[0]{rest} for the first"
        else:
            found = "a single value"
            hint = "use a map for what is inside it"
        fault = f"{self.text} cannot be reached: {place} is {found}"
        return MessageError(with_hint(fault, hint), code="M282", place=place)

    def _nothing_chosen(self, choice: PathChoice, count: int, depth: int) -> MessageError:
        place = self._place(depth)
        found = f"has {count} item{'s' * (count != 1)}, and [{choice.text}] fits none" if count else "is missing"
        hint = "if such messages are expected, give the step an if"
        return MessageError(with_hint(f"{self.text} reaches nothing: {place} {found}", hint), code="M750", place=place)


def spell_steps(steps: tuple[str | PathChoice, ...]) -> str:
    """Formats the names and selectors of a path as they are written behind its root, such as `.lines[0].sku`."""
    return "".join(f".{step}" if isinstance(step, str) else f"[{step.text}]" for step in steps)
