"""Detects that a sender has renamed a list, and has not just left out an optional one.

A list may be left out of any number of messages, so only another list with its items shows that it has gone.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from msgspec.structs import replace

from esb.config.contracts.contract import field_path
from esb.engine.routing.watches.route_reads import Point
from esb.expressions.absent_fields import values_at
from esb.expressions.body_reads import ANY_KEY, Keys
from esb.expressions.field_hints import with_fields
from esb.expressions.tree_access import MAP_TYPES
from esb.message.guesses import WORK, Guess, call_with, report_guess
from esb.message.trees.tree_rules import TreeRules

_SAMPLES: Final = 20
"""The names beside a list are learnt from so many messages."""
_MAX_IDLE_MESSAGES: Final = 1000
_MAX_SIBLINGS: Final = 300
_REMEDY: Final = "if the sender has renamed it, correct the name. If it is optional, write default(x, [])"


class ListName:
    """Knows the names that stand beside one list at one point of a route, to detect a new name in its place."""

    def __init__(self, point: Point, path: Keys) -> None:
        self.name = path[-1]
        self._point = point
        self._path = path
        self._samples = 0
        self._idle = 0
        """The messages in a row without the list."""
        self._siblings: set[str] = set()

    @property
    def is_learning(self) -> bool:
        """Whether `learn` needs further messages."""
        return self._samples < _SAMPLES and self._idle < _MAX_IDLE_MESSAGES

    def learn(self, owner: Iterable[str] | None) -> None:
        """Remembers the names of the object in which `find_owner` has found the list. None is a message without it."""
        if owner is None:
            self._idle += 1
            return
        self._samples += 1
        self._idle = 0
        if len(self._siblings) < _MAX_SIBLINGS:
            self._siblings.update(owner)

    def check_missing(self, tree: Any, rules: TreeRules) -> None:
        """Holds a message that lacks the list, if a new name has its items."""
        other = self.find_new_name(tree, rules) if self.find_owner(tree, rules) is None else ""
        if other:
            meaning = f'a missing list counts as empty, but "{other:.80}" has such items'
            path = field_path(self._path)
            guess = Guess(meaning, with_fields(_REMEDY, [path]), path, is_notice=True)
            call_with(WORK, replace(WORK.get(), place=self._point.place), report_guess, guess)

    def _owners(self, tree: Any) -> Iterator[Mapping[str, Any]]:
        """The objects of a tree in which the list is expected."""
        return (owner for owner in values_at(tree, self._path[:-1]) if isinstance(owner, MAP_TYPES))

    def find_owner(self, tree: Any, rules: TreeRules) -> Mapping[str, Any] | None:
        """Returns an object of the tree that has the list, or None. In XML an empty list does not count: `arrays` has
        made it, and it is not in the document.
        """
        for owner in self._owners(tree):
            if self.name in owner and not (rules.xml and owner[self.name] == []):
                return owner
        return None

    def find_new_name(self, tree: Any, rules: TreeRules) -> str:
        """Finds the probable new name of a missing list; "" if there is none.

        That is a name that nothing reads, that never stood beside the list, and whose items have all fields that are
        read. One element with one such field is too little, unless it has replaced the list."""
        body = self._point.body
        fields = body.item_fields(self._path)
        if not fields or rules.numbered:
            return ""
        takes_single_element = rules.xml and (len(fields) > 1 or self._samples > 0)
        for name, value in next(self._owners(tree), {}).items():
            if type(value) is list and value:
                first_item = value[0]
            elif takes_single_element:
                first_item = value
            else:
                continue
            is_new = name not in self._siblings and not body.is_named((*self._path[:-1], name))
            if is_new and isinstance(first_item, Mapping) and fields <= first_item.keys() and str(name).isprintable():
                return str(name)
        return ""


def lists_of(point: Point) -> list[ListName]:
    """Creates a `ListName` for each list that is read at this point of a route, unless it is treated as optional."""
    optional = {path for read in point.reads if read.is_guarded for path in read.paths}
    lists = {path for read in point.reads if read.use == "list" for path in read.paths}
    return [ListName(point, path) for path in sorted(lists - optional) if path and ANY_KEY not in path]
