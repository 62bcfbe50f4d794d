"""Follows the fields that have a data class through the steps of a route. Pure.

Where it is not certain that a step has removed or protected a field, the field stays: a warning too many can be waived,
and a missing one is never noticed.
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from esb.config.map_fields import Computed, Each, MapSpec
from esb.message.trees.tree_path import TreePath
from esb.message.trees.tree_rules import TreeRules

Keys = tuple[str, ...]
"""A path with its root, and without the brackets of lists."""
Labels = Mapping[Keys, str]

ANYWHERE: Final = "**"
"""Stands before the last key of a path whose depth is not known."""
SAFE: Final = ""
"""The label of a field that a step has protected or removed."""

_MAX_MAP_DEPTH: Final = 8
"""A deeper map counts as copying its items: the ways to it may double with each level."""
_KEY: Final = r"""\.\??(\w+)\b(?!\()|\[\??["']([^"']*)["']\]"""
_SELECTOR: Final = r"\[(?:\*|[@#\w.:-]+ *!?=[^\[\]=]*)\]"
_REFERENCE: Final = re.compile(rf"""(?<![\w."'])([A-Za-z_]\w*)\b((?:{_KEY}|\[\d+\]|{_SELECTOR})*)""")


class Classified(Struct, frozen=True):
    """The classified fields of a message, each with a label such as `body.iban (pii)`. `format` is that of the last
    read. `names` are all fields of the body, where a map has made that certain."""

    labels: Labels = {}
    format: str = ""
    names: frozenset[str] | None = None

    def keys_of(self, text: str) -> Keys:
        """Parses a field path such as `body.iban` into its keys; () for a text that is no path."""
        with suppress(ValueError):
            return self.keys_of_path(TreePath.parse(text, ("body", "header", "local"), choices=True))
        return ()

    def keys_of_path(self, path: TreePath) -> Keys:
        if path.root == "header":
            return ("header", *map(str.lower, path.keys))
        return (path.root, *TreeRules.of(self.format).resolved(path)[0].keys)

    def with_contract(self, fields: Labels) -> Classified:
        """Returns a copy that also has the classified fields of a contract, unless they are protected already or cannot
        be there.
        """
        safe = [keys for keys, label in self.labels.items() if label == SAFE]
        new = {
            keys: label
            for keys, label in fields.items()
            if not any(_covers(above, keys) for above in safe)
            and (self.names is None or keys[1] in (*self.names, ANYWHERE))
        }
        received = {("raw", ANYWHERE, keys[-1]): label for keys, label in fields.items()}
        return replace(self, labels={**received, **new, **self.labels})

    def with_values(self, keys: Keys, values: Labels) -> Classified:
        """Returns a copy in which a new value is set at a path. `values` has the labels within that value."""
        if not keys:
            return self
        others = {path: label for path, label in self.labels.items() if not _covers(keys, path)}
        names = None if self.names is None or keys == ("body",) else self.names | set(keys[1:2])
        return replace(self, labels=others | {(*keys, *path): label for path, label in values.items()}, names=names)

    def with_parts(self, keys: Keys) -> Classified:
        """Returns the classified fields of a part, after a split at a path. The fields around the parts are in
        `parent`.
        """
        around = {("parent", ANYWHERE, path[-1]): label for path, label in self.labels.items() if label != SAFE}
        anywhere = {path[1:]: label for path, label in self.labels.items() if path[:2] == ("body", ANYWHERE)}
        inner = dict(self._below(keys)) | anywhere
        if not any(path[: len(keys)] == keys for path in self.labels) and keys[1:] in ((), ("rows",), ("messages",)):
            inner = dict(self._below(("body",)))  # the contract describes one row or message
        return replace(self, labels={**self.labels, **around}).with_values(("body",), inner)

    def in_expression(self, text: str, item: Keys = ()) -> Labels:
        """Returns the labels of the classified fields that end up in the value of an expression. `item` is the path
        that this variable stands for.
        """
        found: dict[Keys, str] = {}
        for match in _REFERENCE.finditer(text):
            names = tuple(dotted or quoted for dotted, quoted in re.findall(_KEY, re.sub(_SELECTOR, "", match[2])))
            keys = (*item, *names) if match[1] == "item" and item else (match[1], *names)
            below = dict(self._below(tuple(map(str.lower, keys)) if match[1] == "header" else keys))
            if match[0] == text.strip():
                return below
            for label in below.values():
                if label != SAFE:
                    found[()] = label
        return found

    def in_map(self, name: str, maps: Mapping[str, MapSpec], depth: int = 0) -> Labels:
        """Returns the labels of the classified fields that end up in the result of a map. The map is left out of `maps`
        for its inner maps, since it may use itself.
        """
        if name not in maps:
            return {}
        others = {key: spec for key, spec in maps.items() if key != name}
        state = self
        found = dict[Keys, str]()
        for entry in maps[name].entries:
            value = entry.value
            inner = state.in_expression(value.text) if isinstance(value, Computed) else {}
            inner = state.in_each(value, others, depth + 1) if isinstance(value, Each) else inner
            if entry.role == "let":
                state = state.with_values(entry.path, inner)
            else:
                found |= {(*entry.path, *keys): label for keys, label in inner.items()}
        return found

    def in_each(self, each: Each, maps: Mapping[str, MapSpec], depth: int = 0) -> Labels:
        """The labels within the items of a list that a map makes."""
        source = self.in_expression(each.items.text)
        if each.map not in maps or depth > _MAX_MAP_DEPTH:
            return source
        state = self.with_values(("outer",), self.in_expression("item") or self.in_expression("body"))
        state = state.with_values(("group",), source) if each.by else state
        return state.with_values(("item",), source).in_map(each.map, maps, depth)

    def _below(self, keys: Keys) -> Iterator[tuple[Keys, str]]:
        """Yields the classified fields within the value at a path, each as its relative path and its label."""
        for path, label in self.labels.items():
            if path[: len(keys)] == keys:
                yield path[len(keys) :], label
            elif keys[: len(path)] == path or (ANYWHERE in path and path[0] == keys[0] and path[-1] in keys):
                yield (), label

    def exposed(self, roots: Iterable[str], texts: Iterable[str]) -> list[str]:
        """The labels of the unprotected fields below these roots, and of those that these expressions read."""
        found = [label for text in (*roots, *texts) for label in self.in_expression(text).values()]
        return sorted(set(found) - {SAFE})


def merge(states: Sequence[Classified]) -> Classified:
    """Merges the classified fields of alternative branches. A field is protected only when it is so in all."""
    first = states[0]
    safe = {keys: SAFE for keys in first.labels if all(state.labels.get(keys) == SAFE for state in states)}
    exposed = {keys: label for state in states for keys, label in state.labels.items() if label != SAFE}
    names = first.names if all(state.names == first.names for state in states) else None
    return Classified(safe | exposed, first.format, names)


def _covers(above: Keys, keys: Keys) -> bool:
    """Whether a change at the first path reaches all of the second."""
    return keys[: len(above)] == above or (ANYWHERE in keys and (above[0], above[-1]) == (keys[0], keys[-1]))
