"""Compares what expressions read with an actual body, to find names that it lacks and fields that nothing uses."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import islice
from typing import Any, Final, NamedTuple

from esb.expressions.body_reads import ANY_KEY, Keys, Read
from esb.expressions.tree_access import MAP_TYPES
from esb.message.shapes.rivals import list_rivals
from esb.message.shapes.shape import Shape
from esb.message.trees.absent_list import is_misspelling
from esb.message.trees.tree_rules import TreeRules
from esb.message.trees.tree_types import TreeTypes
from esb.message.xml.element_text import TEXT_KEY

_MAX_COMPARED_NAMES: Final = 300


class Absence(NamedTuple):
    """A path that a body lacks. `meant` is the field beside its last name that is probably meant, or "". `is_list`: a
    loop has no items because of it. `is_expected`: an expression says that it may be missing."""

    path: Keys
    meant: str
    is_list: bool
    is_expected: bool


class BodyUse:
    """Records which fields of a body the expressions read, to find missing and unused fields.

    It covers one body, from the step that makes it to the one that replaces it. `typed` has a read for each path of
    `types`, until a watch takes them. `shapes` are those of the contracts that describe the body.
    """

    def __init__(self, reads: Iterable[Read] = (), typed: Mapping[str, Read] | None = None) -> None:
        self.typed = typed or {}
        self.shapes: list[Shape] = []
        self._named: set[Keys] = set()
        self._guarded: set[Keys] = set()
        self._whole: set[Keys] = set()
        self.add(reads)

    def add(self, reads: Iterable[Read]) -> None:
        for read in reads:
            self._named.update(path[:end] for path in read.paths for end in range(1, len(path) + 1))
            self._guarded.update(read.paths if read.is_guarded else ())
            self._whole.update(read.paths if read.use == "value" else ())

    def unused(self, leaves: Iterable[Keys]) -> list[Keys]:
        """The paths of single values that no expression reads."""
        whole = [path for path in self._whole if ANY_KEY in path]
        named = [path for path in self._named if ANY_KEY in path[:-1]]
        return [
            leaf
            for leaf in leaves
            if leaf not in self._named
            and self._whole.isdisjoint(leaf[:end] for end in range(len(leaf) + 1))
            and not any(_matches(path, leaf[: len(path)]) for path in whole)
            and not any(_matches(path, leaf) for path in named)
        ]

    def is_named(self, path: Keys) -> bool:
        """Whether an expression names the field."""
        return path in self._named

    def is_guarded(self, path: Keys) -> bool:
        """Whether an expression says that the field may be missing."""
        return path in self._guarded

    def optional_paths(self, reads: Iterable[Read]) -> set[Keys]:
        """The paths in these reads, from `body` on, whose last name a contract of the body declares as optional."""
        paths = {path for read in reads for path in read.paths}
        return {found for shape in self.shapes for path in paths for found in _optional_along(shape, path)}

    def has_unread_rival(self, path: Keys) -> bool:
        """Whether a contract has another branch in the place of a field, of which no expression names anything."""
        rivals = (others for shape in self.shapes for _, others in list_rivals(shape.at(path[:-1]), path[-1]))
        return any(self._named.isdisjoint((*path[:-1], name) for name in others) for others in rivals)

    def item_fields(self, path: Keys) -> set[str]:
        """The fields that expressions read of the items of a list, without the optional ones if there are others."""
        below = {named for named in self._named if named[:-1] == path and named[-1] != ANY_KEY}
        return {named[-1] for named in (below - self._guarded) or below}

    def absences(self, reads: Iterable[Read], tree: Any, rules: TreeRules) -> list[Absence]:
        """Returns the paths that expressions read and the body `tree` lacks: lists of loops, and other fields beside
        which it has a similar name.
        """
        gaps: dict[Keys, bool] = {}
        for read in (read for read in reads if read.use != "value" and not is_present(read, tree)):
            for path in sorted(read.paths):
                gap = next(path[:end] for end in range(len(path) + 1) if not _has(tree, path[:end]))
                is_list = read.use == "list" and (gap == path or gap not in self._guarded)
                if ANY_KEY not in gap and gap[-1] not in (TEXT_KEY, rules.messages):
                    gaps[gap] = gaps.get(gap, False) or is_list
        found = (self._absence(gap, tree, is_list=is_list, rules=rules) for gap, is_list in gaps.items())
        return [absence for absence in found if absence is not None]

    def _absence(self, path: Keys, tree: Any, *, is_list: bool, rules: TreeRules) -> Absence | None:
        """Describes a missing path, with the sibling field that is probably meant.

        Returns None if no sibling fits, unless the path is the list of a loop. An empty parent always gives None, since
        it shows nothing about its names.
        """
        owners = (owner for owner in values_at(tree, path[:-1]) if isinstance(owner, Mapping))
        beside = {name: value for owner in owners for name, value in owner.items()}
        names = [name for name in islice(beside, _MAX_COMPARED_NAMES) if isinstance(name, str)]
        unread = [name for name in names if (*path[:-1], name) not in self._named]
        meant = next((name for name in (names if is_list else unread) if is_misspelling(path[-1], name)), "")
        if is_list and not meant and not rules.numbered:
            fields = self.item_fields(path)
            ordered = dict.fromkeys((*unread, *names))
            lookalikes = (name for name in ordered if all(_has(beside[name], (field,)) for field in fields))
            holders = [name for name in unread if isinstance(beside[name], (list, Mapping))]
            only_list = (name for name in holders if len(holders) == 1 and type(beside[name]) is list)
            meant = next(lookalikes if fields else only_list, "")
        return Absence(path, meant, is_list, path in self._guarded) if meant or (is_list and beside) else None


def _optional_along(shape: Shape, path: Keys) -> Iterator[Keys]:
    """Yields the starts of a path that a shape declares, and does not require. A root element is never optional."""
    for end, name in enumerate(path, 1):
        field = shape.field(name.rpartition(":")[2])
        if field is None:
            return
        if not field.least and not shape.is_xml_body:
            yield "body", *path[:end]
        shape = field.shape


def typed_reads(types: TreeTypes | None, below: Keys = ()) -> dict[str, Read]:
    """Turns each path that the option `types` declares into a `Read`, so that its presence can be checked. The paths
    are relative to the body, or to its parts at the path `below`.
    """
    found = {
        text: frozenset(keys[len(below) :] for keys in paths if keys[: len(below)] == below)
        for text, paths in (types.keys_of_paths() if types else {}).items()
    }
    return {text: Read(paths, "name", False, ()) for text, paths in found.items() if paths}


def absent_types(typed: Mapping[str, Read], tree: Any, rules: TreeRules) -> dict[str, Absence]:
    """Explains for each path of `types` why the tree lacks it, with the field that is probably meant. That may also be
    a field that expressions read.
    """
    use = BodyUse(typed.values())
    unexplained = Absence((), "", False, False)
    return {text: next(iter(use.absences([read], tree, rules)), unexplained) for text, read in typed.items()}


def is_present(read: Read, tree: Any) -> bool:
    """Whether the tree has one of the paths of a read, in any item of its lists."""
    return any(_has(tree, path) for path in read.paths)


def _has(tree: Any, path: Keys) -> bool:
    return not path or any(True for _ in values_at(tree, path, is_flat=False))


def values_at(tree: Any, path: Keys, *, is_flat: bool = True) -> Iterator[Any]:
    """The values at a path. With `is_flat` a list at its end gives its items."""
    if isinstance(tree, list) and (path or is_flat):
        for item in tree:
            yield from values_at(item, path, is_flat=is_flat)
    elif not path:
        yield tree
    elif isinstance(tree, MAP_TYPES):
        keys = tree if path[0] == ANY_KEY else path[:1]
        for key in keys:
            if key in tree:
                yield from values_at(tree[key], path[1:], is_flat=is_flat)


def _matches(pattern: Keys, path: Sequence[str]) -> bool:
    return len(pattern) == len(path) and all(key in (name, ANY_KEY) for key, name in zip(pattern, path, strict=True))
