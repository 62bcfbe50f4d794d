"""Finds the fields of the body that expressions read, also through loops, variables, sorted lists and groups.

This is a static data-flow analysis. A path has no indexes, so the items of a list have the path of their list.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import reduce
from typing import Any, Final, Literal, NamedTuple

from esb.expressions.environment import SHIPPED_FUNCTIONS
from esb.expressions.syntax.macros import FOLDS
from esb.expressions.syntax.syntax_tree import (
    Call,
    Constant,
    Index,
    ListLiteral,
    Macro,
    MapLiteral,
    Name,
    Select,
    Selector,
    Ternary,
    children,
)

Keys = tuple[str, ...]
ANY_KEY: Final = "\0"
"""Stands for every name in a path."""


class BodyReference(NamedTuple):
    """The field of the body that a value comes from. The value is the field at `path`, or holds that field under the
    keys `within`.
    """

    path: Keys
    within: Keys = ()


Value = frozenset[BodyReference]
"""The fields that a value may be. A computed value has none."""
Variables = Mapping[str, Value]
COMPUTED: Final[Value] = frozenset()
BODY: Final[Variables] = {"body": frozenset({BodyReference(())})}

_MAX_REFERENCES: Final = 32
"""A value that may be more fields is not followed: each computed index doubles their number."""
GUARDS: Final = ("has", "default", "optional", "presence")
_PASS_ALL: Final = frozenset({"dyn", "optional.of", "optional.ofNonZeroValue", "value", "orValue", "or", "+", "zip"})
"""Functions whose result is made of their arguments as they are."""
_PASS_FIRST: Final = frozenset({"required", "flatten", "slice", "reverse", "first", "last", "take", "chunk"})
_ONLY_COUNT: Final = frozenset({"size", "count", "hasValue"})
"""Functions that use no field within their argument."""


class Read(NamedTuple):
    """One use of a field, which is at one of `paths`. "name": it is only named; "value": it is used with all fields in
    it; "list": a loop goes over it. `is_guarded`: the expression says that the field may be missing."""

    paths: frozenset[Keys]
    use: Literal["name", "value", "list"]
    is_guarded: bool
    place: tuple[str | int, ...]


class Comparison(NamedTuple):
    """The record that an expression compares the field at `path` with the literal `value` for equality."""

    path: Keys
    value: Any
    place: tuple[str | int, ...]


class ReadCollector:
    """Walks syntax trees, and collects the fields of the body that they read or compare with literals. `place` is that
    of the current expression in the configuration.
    """

    def __init__(self) -> None:
        self.place: tuple[str | int, ...] = ()
        self._reads: dict[Read, None] = {}
        self._is_guarded = False
        self.comparisons: list[Comparison] = []

    @property
    def reads(self) -> tuple[Read, ...]:
        return tuple(self._reads)

    def use(self, node: Any, variables: Variables = BODY) -> None:
        """Records the reads of an expression whose value is used as a whole, with all fields in it."""
        self.use_value(self.follow(node, variables))

    def use_value(self, value: Value) -> None:
        """Notes that a value is used as a whole."""
        self._add("value", [reference.path for reference in value])

    def items(self, node: Any, variables: Variables) -> Value:
        """Records the reads of an expression that gives the list of a loop, and returns the references of its items."""
        value = self.follow(node, variables)
        match node:
            case Macro(name="default", operand=Index(index=Selector(choice=None))):
                return value  # `has` of a path with a selector
        self._add("list", [reference.path for reference in value if not reference.within])
        return value

    def field(self, owner: Value, name: str) -> Value:
        """Records that the field `name` of `owner` is read, and returns the references of that field."""
        paths = [(*reference.path, name) for reference in owner if not reference.within]
        self._add("name", paths)
        held = (BodyReference(path, within[1:]) for path, within in owner if within[:1] in ((name,), (ANY_KEY,)))
        return frozenset((*map(BodyReference, paths), *held))

    def follow(self, node: Any, variables: Variables) -> Value:
        """Returns the fields that the value of an expression may be. The caller decides how they are used."""
        value = self._follow(node, variables)
        if len(value) <= _MAX_REFERENCES:
            return value
        self.use_value(value)
        return COMPUTED

    def _follow(self, node: Any, variables: Variables) -> Value:
        match node:
            case Name(name=name):
                value = variables.get(name, COMPUTED)
                is_asked_for = self._is_guarded and node.named
                self._add("name", [reference.path for reference in value if is_asked_for and not reference.within])
                return value
            case Select(field=name) | Index(index=Constant(value=str(name))):
                with self._guarded(node.optional):
                    return self.field(self.follow(node.operand, variables), name)
            case Index(index=Selector() as selector):
                return self._selected(node.operand, selector, variables)
            case Index():
                return self._item(node, variables)
            case Call():
                return self._call(node, variables)
            case Macro():
                return self._macro(node, variables)
            case Ternary():
                self.use(node.condition, variables)
                return self._any_of((node.yes, node.no), variables)
            case ListLiteral(items=items):
                return self._any_of(items, variables)
            case MapLiteral(entries=entries):
                return COMPUTED.union(*(self._entry(key, value, variables) for key, value in entries))
        return self._computed(children(node), variables)

    def _add(self, use: Literal["name", "value", "list"], paths: Iterable[Keys]) -> None:
        if found := frozenset(paths):
            self._reads[Read(found, use, self._is_guarded, self.place)] = None

    @contextmanager
    def _guarded(self, is_guarded: bool) -> Iterator[None]:
        before, self._is_guarded = self._is_guarded, self._is_guarded or is_guarded
        yield
        self._is_guarded = before

    def _any_of(self, nodes: Iterable[Any], variables: Variables) -> Value:
        return COMPUTED.union(*(self.follow(node, variables) for node in nodes))

    def _computed(self, nodes: Iterable[Any], variables: Variables) -> Value:
        """Records that each node is used as a whole, for a result that is no field of the body."""
        for node in nodes:
            self.use(node, variables)
        return COMPUTED

    def _entry(self, key: Any, value: Any, variables: Variables) -> Value:
        self.use(key, variables)
        name = key.value if isinstance(key, Constant) and type(key.value) is str else ANY_KEY
        return held_under(name, self.follow(value, variables))

    def _selected(self, operand: Any, selector: Selector, variables: Variables) -> Value:
        """Records the reads of a path with a selector, and returns the references of its items. The selector also reads
        the field that it compares, which an item may lack.
        """
        choice = selector.choice
        items = (self.items if choice is not None and selector.is_every else self.follow)(operand, variables)
        self._computed(children(selector), variables)
        if choice is not None and choice.field:
            with self._guarded(True):
                self.use_value(reduce(self.field, choice.field, items))
        return items

    def _item(self, node: Index, variables: Variables) -> Value:
        """Returns the references of `operand[index]` with a computed index, which may be a position or any key."""
        self.use(node.index, variables)
        with self._guarded(node.optional):
            owner = self.follow(node.operand, variables)
        return owner if node.index.type in ("int", "uint") else owner | _any_field(owner)

    def _call(self, node: Call, variables: Variables) -> Value:
        match node.arguments:
            case (Macro(variables=(name,), arguments=(ListLiteral(items=(key, _)),)) as pairs, _):
                if (pairs.start, pairs.end) == (node.start, node.end):  # made of `sortBy(x, key)` and the like
                    items = self.items(pairs.operand, variables)
                    self.use(key, {**variables, name: items})
                    return held_under(ANY_KEY, items) if node.type == "map" else items
            case (subject, Constant(value=None | "") | ListLiteral(items=())) if node.name in ("==", "!="):
                self.follow(subject, variables)
                return COMPUTED
            case (subject, Constant() | ListLiteral() as literal) if node.name in ("==", "!=", "in"):
                return self._compared(subject, literal, variables)
            case (Constant() as literal, subject) if node.name in ("==", "!="):
                return self._compared(subject, literal, variables)
            case (owner, *names) if node.name == "without":
                return self._without(self.follow(owner, variables), names, variables)
            case (first, *others) if node.name in _PASS_FIRST:
                return self.follow(first, variables) | self._computed(others, variables)
        if node.name in _PASS_ALL or node.name in _ONLY_COUNT:
            value = self._any_of(node.arguments, variables)
            return value if node.name in _PASS_ALL else COMPUTED
        function = SHIPPED_FUNCTIONS.get(node.name)
        for at, argument in enumerate(children(node)):
            is_list = function is not None and function.wants_list(at, len(node.arguments))
            is_path = isinstance(argument, (Select, Index, Name))
            self.use_value((self.items if is_list and is_path else self.follow)(argument, variables))
        return COMPUTED

    def _compared(self, subject: Any, literal: Any, variables: Variables) -> Value:
        """Records the comparison of `subject` with a literal, or with each item of a literal list."""
        value = self.follow(subject, variables)
        self.use_value(value)
        if len(value) == 1 and isinstance(subject, (Select, Index, Name)):
            reference = min(value)
            if not reference.within:
                constants = (node for node in (literal, *children(literal)) if isinstance(node, Constant))
                self.comparisons += [Comparison(reference.path, node.value, self.place) for node in constants]
        return self._computed([literal], variables)

    def _without(self, owner: Value, names: Sequence[Any], variables: Variables) -> Value:
        """Records the reads of `without(owner, names)`. Each name counts as optional: it may be absent, or misspelt."""
        for name in (one for given in names for one in (given.items if isinstance(given, ListLiteral) else [given])):
            if isinstance(name, Constant) and type(name.value) is str:
                with self._guarded(True):
                    self.field(owner, name.value)
        return owner | self._computed(names, variables)

    def _macro(self, node: Macro, variables: Variables) -> Value:
        if node.name in GUARDS:
            with self._guarded(True):
                value = self._any_of((node.operand, *node.arguments[:-1]), variables)
            value |= self._any_of(node.arguments[-1:], variables)
            return value if node.name in ("default", "optional") else COMPUTED
        if node.name in ("bind", "optMap", "optFlatMap"):
            bound = self.follow(node.operand, variables)
            return self.follow(node.arguments[0], {**variables, node.variables[0]: bound})
        return self._loop(node, variables) if node.variables else self._computed(children(node), variables)

    def _loop(self, node: Macro, variables: Variables) -> Value:
        """Records the reads of a loop macro, and returns the references of its result. The last of two variables is an
        item of a list, or a value of a map.
        """
        items = self.items(node.operand, variables)
        is_pair = len(node.variables) == 2 and node.name not in FOLDS
        item = items | _any_field(items) if is_pair else items
        inner = {**variables, **dict.fromkeys(node.variables, COMPUTED), node.variables[-1]: item}
        if node.name not in ("map", "transformList", "transformMap", "transformMapEntry"):
            self._computed(node.arguments, inner)
            return items if node.name == "filter" else COMPUTED
        self._computed(node.arguments[:-1], inner)
        result = self.follow(node.arguments[-1], inner)
        return held_under(ANY_KEY, result) if node.name == "transformMap" else result


def held_under(key: str, value: Value) -> Value:
    """Returns which fields of the body the map `{key: value}` contains, given those that `value` comes from."""
    return frozenset(BodyReference(path, (key, *within)) for path, within in value)


def _any_field(owner: Value) -> Value:
    return frozenset(
        BodyReference(path, within[1:]) if within else BodyReference((*path, ANY_KEY)) for path, within in owner
    )
