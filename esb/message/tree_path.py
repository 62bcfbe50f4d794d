"""Paths into a message such as `body.Order.Total`, `body.Order["@id"]`, `header.x-run`. Changes copy the tree."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, Final

from msgspec import Struct

from esb.errors import MessageError, OptionError
from esb.message.positions import is_position, numbered_parts

_KEY: Final = re.compile(r"""\.([^.\[\]\s"']+)|\["([^"]*)"\]|\['([^']*)'\]""")
_ROOT: Final = re.compile(r"[a-z]+")


class TreePath(Struct, frozen=True):
    """The path of a value: `root` is the variable (`body`, `header`), `keys` are the names below it."""

    text: str
    root: str
    keys: tuple[str, ...]

    @classmethod
    def parse(cls, text: str, roots: Sequence[str]) -> TreePath:
        """Reads a path. Raises ValueError, whose text shows the right spelling."""
        found = _ROOT.match(text)
        if found is None or found[0] not in roots:
            raise ValueError(f'"{text}" is not a path; begin with {" or ".join(roots)}, as in "{roots[0]}.Order.Total"')
        keys, offset = [], found.end()
        while offset < len(text):
            key = _KEY.match(text, offset)
            if key is None:
                raise ValueError(
                    f'"{text}" is not a path at "{text[offset:]}"; '
                    f"""write names with dots, other names as {roots[0]}.Order['@id']"""
                )
            keys.append(next(group for group in key.groups() if group is not None))
            offset = key.end()
        return cls(text, found[0], tuple(keys))

    @classmethod
    def field(cls, text: str, option: str) -> TreePath:
        """Reads an option that names a field of the body. Raises OptionError."""
        try:
            path = cls.parse(text, ("body",))
        except ValueError as error:
            raise OptionError(option, str(error), code="E231") from error
        if not path.keys:
            hint = f'write {option} = "body.erp"'
            raise OptionError(option, f"{option} names a field of the body", hint, code="E231")
        return path

    def put(self, tree: Any, value: Any, *, has_positions: bool = False) -> Any:
        """The tree with this value at the path. Maps along the path are copied, missing ones are created. With
        `has_positions` a text along the path becomes the first of its numbered parts.

        Raises MessageError when the path leads through a value that is not a map.
        """
        return self._put(tree, 0, value, has_positions)

    def _put(self, tree: Any, depth: int, value: Any, has_positions: bool) -> Any:
        if depth == len(self.keys):
            return value
        key = self.keys[depth]
        if tree is None:
            tree = {}
        elif has_positions and type(tree) is str and is_position(key):
            tree = numbered_parts(tree)
        if not isinstance(tree, dict):
            raise self._not_a_map(tree, depth)
        return {**tree, key: self._put(tree.get(key), depth + 1, value, has_positions)}

    def drop(self, tree: Any) -> Any:
        """The tree without the value at the path; the same object when there is no such value."""
        return self._drop(tree, 0)

    def _drop(self, tree: Any, depth: int) -> Any:
        if tree is None:
            return tree
        if not isinstance(tree, dict):
            raise self._not_a_map(tree, depth)
        key = self.keys[depth]
        if key not in tree:
            return tree
        if depth + 1 == len(self.keys):
            return {name: value for name, value in tree.items() if name != key}
        below = self._drop(tree[key], depth + 1)
        return tree if below is tree[key] else {**tree, key: below}

    def _not_a_map(self, tree: Any, depth: int) -> MessageError:
        place = ".".join((self.root, *self.keys[:depth]))
        found = "bytes" if isinstance(tree, bytes) else "a list" if isinstance(tree, list) else "a single value"
        hint = "add a read before it" if found == "bytes" else "use a map for what is inside it"
        return MessageError(f"{self.text} cannot be reached: {place} is {found}; {hint}", code="M282", place=place)
