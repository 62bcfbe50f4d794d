"""The option `arrays` of a read, which makes a field a list in each format, whether it has no, one or many items."""

from collections.abc import Iterable
from typing import Any, Final

from msgspec import Struct

from esb.message.values.typed_values import ImpliedName

Keys = tuple[str, ...]
ALWAYS: Final = "[*]"
"""Ends the name of a list that is also there when the document lacks it."""


class Arrays(Struct, frozen=True):
    """The paths of a tree that are lists. `is_xml`: a blank string is an element without children, and null an item."""

    paths: tuple[Keys, ...] = ()
    is_xml: bool = False

    @staticmethod
    def of(paths: Iterable[str], *, is_xml: bool = False) -> Arrays:
        """Parses dotted paths, of which "" is the document. An attribute or a text of XML is never a list."""
        spelled = (path.replace(f"{ALWAYS}.", ".") for path in paths if not (is_xml and {"@", "#"} & set(path)))
        return Arrays(tuple(tuple(path.split(".")) if path else () for path in spelled), is_xml)

    def __bool__(self) -> bool:
        return bool(self.paths)

    def has(self, keys: Keys) -> bool:
        """Whether the value at these names is a list."""
        return keys in self.paths or (bool(keys) and (*keys[:-1], keys[-1] + ALWAYS) in self.paths)

    def below(self, parent: Keys) -> Arrays:
        """The lists within the value at `parent`, or within each of its items."""
        size = len(parent)
        return Arrays(tuple(keys[size:] for keys in self.paths if keys[:size] == parent and keys[size:]), self.is_xml)

    def within(self, name: str) -> Arrays:
        """The lists within all elements of this name, for a part whose path is not known."""
        inner = (keys[at:] for keys in self.paths for at, key in enumerate(keys[:-1], 1) if key == name)
        return Arrays(tuple(inner), self.is_xml)

    def apply(self, tree: Any) -> Any:
        """The tree with a list at each path. Only the branches that lead to a path may be copied."""
        for keys in self.paths:
            tree = self._apply(tree, keys) if keys else with_list({"": tree}, "", is_xml=False)[""]
        return tree

    def _apply(self, tree: Any, keys: Keys) -> Any:
        if type(tree) is list:
            return [self._apply(item, keys) for item in tree]
        if len(keys) == 1:
            return with_list(tree, keys[0], is_xml=self.is_xml)
        if type(tree) is dict and keys[0] in tree:
            branch = self._apply(tree[keys[0]], keys[1:])
            return tree if branch is tree[keys[0]] else {**tree, keys[0]: branch}
        return {} if self.is_xml and keys[-1].endswith(ALWAYS) and _is_empty(tree) else tree


def with_list(owner: Any, spelled: str, *, is_xml: bool) -> Any:
    """Returns an object in which the field `spelled` is a list.

    A single value becomes a list of one item. Null, and an element without content, give an empty list. A field that is
    absent stays absent, unless its name ends with `ALWAYS`.
    """
    name = spelled.removesuffix(ALWAYS)
    if is_xml and _is_empty(owner):
        return {ImpliedName(name): []}
    if type(owner) is not dict:
        return owner
    value = owner.get(name)
    if type(value) is list:
        return owner
    if name not in owner:
        return owner if name == spelled else {**owner, name: []}
    return {**owner, name: [] if value is None and not is_xml else [value]}


def _is_empty(element: Any) -> bool:
    return isinstance(element, str) and not element.strip()
