"""Replaces the single values that a path reaches. It reaches the same places as in `remove`, so that a field that
repeats is never left readable."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from esb import MessageError, PathChoice, TreePath, TreeRules

Steps = tuple[str | PathChoice, ...]

_XML_STRUCTURE: Final = ("@xmlns", "@xsi:")


def replace_values(body: Any, path: TreePath, rules: TreeRules, convert: Callable[[Any], Any]) -> tuple[Any, int]:
    """The new body, and the number of replaced values. Null and empty texts stay. Raises MessageError."""
    walk = _Walk(rules, convert)
    steps = rules.resolved(path)[0].steps
    try:
        messages = rules.messages_of(body, "".join(path.keys[:1]))
        if messages is None:
            changed = walk.follow(body, steps)
        else:
            changed = rules.with_messages(body, [walk.follow(message, steps) for message in messages])
    except MessageError as error:
        raise MessageError(f"{path.text} {error}", code=error.code, place=path.text) from None
    if rules.drop is not None and _count(body) - _count(rules.without(body, path)) != walk.replaced:
        text = f"{path.text} is a path of its format that this step cannot follow; name the field after a map"
        raise MessageError(text, code="M682", place=path.text)
    return changed, walk.replaced


class _Walk:
    def __init__(self, rules: TreeRules, convert: Callable[[Any], Any]) -> None:
        self._rules = rules
        self._convert = convert
        self.replaced = 0

    def follow(self, tree: Any, steps: Steps) -> Any:
        if not steps or tree is None or tree == "":
            return self._replace_all(tree)
        step, rules = steps[0], self._rules
        if not isinstance(step, str):
            items = tree if type(tree) is list else [tree]
            chosen = set(step.chosen(items, numbered=rules.numbered))
            items = [self.follow(item, steps[1:]) if at in chosen else item for at, item in enumerate(items)]
            return items if type(tree) is list else items[0]
        if type(tree) is list:
            return [self.follow(item, steps) for item in tree]
        if isinstance(tree, dict):
            return {**tree, step: self.follow(tree[step], steps[1:])} if step in tree else tree
        if not (rules.numbered or rules.xml):
            raise MessageError("cannot be reached: it leads through a single value", code="M282")
        return self.follow(tree, steps[1:]) if step == ("#text" if rules.xml else "1") else tree

    def _replace_all(self, value: Any) -> Any:
        if type(value) is list:
            return [self._replace_all(item) for item in value]
        if isinstance(value, dict):
            return {key: item if self._is_structure(key) else self._replace_all(item) for key, item in value.items()}
        if value is None or value == "":
            return value
        self.replaced += 1
        return self._convert(value)

    def _is_structure(self, key: Any) -> bool:
        """Whether a key describes its element. Raises MessageError for one that mixes structure and content."""
        name = str(key)
        is_mixed = name.startswith("#") and name != "#text" if self._rules.xml else False
        if is_mixed or (self._rules.numbered and not name.isdigit()):
            raise MessageError("has more than values, such as markup or a whole segment; name its fields", code="M682")
        return self._rules.xml and name.startswith(_XML_STRUCTURE)


def _count(tree: Any) -> int:
    """The number of single values in a tree."""
    if isinstance(tree, (dict, list)):
        return sum(map(_count, tree.values() if isinstance(tree, dict) else tree))
    return tree is not None and tree != ""
