"""Describes the values that are still the strings of a document, and follows them through expressions and maps."""

from collections import Counter, deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import islice
from typing import Any, Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from esb.config.map_fields import Computed, Each, Fixed, MapSpec, item_variables
from esb.config.sections.expressions import ExpressionChecker
from esb.config.specs.components import Place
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
)
from esb.message.shapes.shape import UNKNOWN_SHAPE, Shape, ShapeField
from esb.message.shapes.walks import first_paths
from esb.message.xml.element_text import TEXT_KEY, is_attribute

MAX_VISITED_FIELDS: Final = 5_000
"""The search in one value ends here. A schema such as UBL has millions of paths."""
MAX_MAP_USES: Final = 8
"""A map is followed so many times within another one. Maps that share inner maps can have millions of ways."""
_PASSING_CALLS: Final = frozenset(
    {"orValue", "value", "dyn", "required", "same", "optional.of", "first", "last", "flatten"}
    | {"sort", "distinct", "slice", "take", "reverse", "sortBy", "distinctBy", "minBy", "maxBy"}
)
"""Functions whose result consists of values of their arguments."""
_RESULT_MACROS: Final = frozenset({"map", "transformList", "bind", "optMap", "optFlatMap"})
"""Macros whose result consists of the values of their last argument."""


class TextSource(Struct, frozen=True):
    """The read that has parsed a document into untyped strings.

    `has_rows`: the read puts the rows of a table into the field `rows`.
    """

    has_rows: bool = False


class CopiedValue(NamedTuple):
    """The place of an expression that has copied an untyped string from a document. `path` is the text of that
    expression, if it is a path to one value.
    """

    place: Place
    path: str


class TextValue(Struct, frozen=True):
    """Describes a value, an object or a list in a message, and which of its parts are still untyped strings.

    With a `source` its values are strings, apart from the `fields` that steps have set. `declared_by` is the file or
    contract that has the `shape`. `path` leads to it in its document.
    """

    source: TextSource | None = None
    shape: Shape = UNKNOWN_SHAPE
    declared_by: str = ""
    path: tuple[ShapeField, ...] = ()
    fields: Mapping[str, TextValue] = {}
    copy: CopiedValue | None = None

    @property
    def is_boolean(self) -> bool:
        return self.source is not None and self.shape.type == "boolean" and TEXT_KEY not in self.fields

    def at(self, keys: Iterable[str]) -> TextValue:
        """Returns the description of the nested field at this path of names."""
        value = self
        for key in keys:
            value = value._field(_local_name(key))
        return value

    def _field(self, name: str) -> TextValue:
        copy = self.copy and CopiedValue(self.copy.place, "")
        if name in self.fields:
            inner = self.fields[name]
            return inner if inner.copy else replace(inner, copy=copy)
        if self.source is None:
            return NO_TEXT
        if name == TEXT_KEY:
            return replace(self, shape=Shape(type=self.shape.type), fields={}, copy=copy)
        field = self.shape.field(name) or ShapeField(name, lambda: UNKNOWN_SHAPE)
        return TextValue(self.source, field.shape, self.declared_by, (*self.path, field), copy=copy)

    def with_field(self, keys: Sequence[str], value: TextValue) -> TextValue:
        """The same value with another one at a path."""
        if not keys:
            return value
        inner = self.at(keys[:1]).with_field(keys[1:], value)
        return replace(self, fields={**self.fields, _local_name(keys[0]): inner})

    def declared(self, shape: Shape, declared_by: str) -> TextValue:
        """Returns this description of a value with the types that a contract declares for it, as they hold after the
        contract's check. An earlier declaration stays.
        """
        fields = {name: inner.declared(shape.at([name]), declared_by) for name, inner in self.fields.items()}
        if self.shape.known or self.source is None:
            return replace(self, fields=fields)
        return replace(self, shape=shape, declared_by=declared_by, fields=fields)

    def names(self) -> list[str]:
        """Returns the field names of the described object. For an XML body, a schema element that is used within
        another one is not taken for a root.
        """
        shapes = (self.shape, *self.shape.subtypes().values())
        names = [name for shape in shapes for name in shape.fields()]
        if self.shape.is_xml_body and len(names) > 1:
            inner = {path[-1] for path in first_paths(self.shape) if len(path) > 1 and path[-1] != path[0]}
            names = [name for name in names if name not in inner]
        return list(dict.fromkeys([*names, *self.fields]))

    def booleans(self) -> list[TextValue]:
        """Finds the fields in this value that a contract declares as booleans, but that are still strings. A recursive
        type is searched once.
        """
        return [value for value in islice(self._walk(), MAX_VISITED_FIELDS) if value.is_boolean]

    def _walk(self) -> Iterator[TextValue]:
        waiting = deque([self] if self.source or self.fields else [])
        while waiting:
            value = waiting.popleft()
            yield value
            if not any(field.shape.fields is value.shape.fields for field in value.path[len(self.path) : -1]):
                waiting += (value._field(name) for name in value.names())
            else:
                waiting += map(value._field, value.fields)


NO_TEXT: Final = TextValue()
"""A value that is typed, or of which nothing is known."""
Variables = Mapping[str, TextValue]


def either_value(values: Sequence[TextValue]) -> TextValue:
    """Picks one value to stand for several alternatives: the first with a declared boolean, or else the first that is
    known.
    """
    known = [value for value in values if value != NO_TEXT]
    if len(known) > 1:
        known = [value for value in known if value.booleans()] or known
    return known[0] if known else NO_TEXT


class ValueTracer:
    """Computes which strings of a document are in the result of an expression or a map."""

    def __init__(self, maps: Mapping[str, MapSpec], expressions: ExpressionChecker) -> None:
        self._maps = maps
        self._expressions = expressions
        self._uses: Counter[str] = Counter()

    def of_template(self, text: str, place: Place, variables: Variables) -> TextValue:
        """The value of a template. Only a single placeholder gives something else than a composed string."""
        template = self._expressions.parse_template(text)
        segments = [] if template is None else [part for part in template.segments if part != ""]
        if len(segments) != 1 or isinstance(segments[0], str):
            return NO_TEXT
        return _copied(segments[0].tree, text.strip()[1:-1], place, variables)

    def of_expression(self, text: str, place: Place, variables: Variables) -> TextValue:
        named = {name: "dyn" for name in variables if name not in ("body", "local", "item")}
        program = self._expressions.parse_expression(text, "item", named)
        return NO_TEXT if program is None else _copied(program.tree, text, place, variables)

    def of_map(self, name: str, variables: Variables, outer_maps: tuple[str, ...] = ()) -> TextValue:
        """The result of a map. A map that uses itself is followed once."""
        result = NO_TEXT
        if not outer_maps:
            self._uses.clear()
        self._uses[name] += 1
        if name not in self._maps or name in outer_maps or self._uses[name] > MAX_MAP_USES:
            return result
        for entry in self._maps[name].entries:
            value = self.of_entry(entry.value, variables, (*outer_maps, name))
            if entry.role == "let":
                variables = {**variables, entry.path[0]: value}
            elif entry.role == "field":
                result = result.with_field(entry.path, value)
            else:
                for key in value.names():
                    if key not in result.at(entry.path).fields:
                        result = result.with_field((*entry.path, key), value.at([key]))
        return result

    def of_entry(
        self, value: Computed | Fixed | Each, variables: Variables, outer_maps: tuple[str, ...] = ()
    ) -> TextValue:
        """Returns which parts of the value of one map entry are untyped strings from a document."""
        if isinstance(value, Fixed):
            return NO_TEXT
        if isinstance(value, Computed):
            return self.of_expression(value.text, value.place, variables)
        item = self.of_expression(value.items.text, value.items.place, variables)
        added = dict.fromkeys(item_variables(is_grouped=bool(value.by)), item)
        outer = variables.get("item", variables["body"])
        return self.of_map(
            value.map, {**variables, **added, "item": item, "index": NO_TEXT, "outer": outer}, outer_maps
        )


def _copied(tree: Any, text: str, place: Place, variables: Variables) -> TextValue:
    """Returns which parts of an expression's result are untyped strings, and records that this expression copied
    them.
    """
    value = _value_of(tree, variables)
    if value == NO_TEXT or (isinstance(tree, Name) and tree.name == "body"):
        return value
    return replace(value, copy=CopiedValue(place, text.strip() if _is_single_path(tree) else ""))


def _value_of(node: Any, variables: Variables) -> TextValue:
    """Infers which parts of a subexpression's result are untyped strings copied from the message. Functions and
    operators that are not listed here make a new value.
    """
    match node:
        case Name(name=name):
            return variables.get(name, NO_TEXT)
        case Select(operand=operand, field=key) | Index(operand=operand, index=Constant(value=str() as key)):
            return _value_of(operand, variables).at([key])
        case Index(operand=operand, index=index) if index.type != "string":
            return _value_of(operand, variables)
        case Ternary(yes=yes, no=no):
            return _either_of([yes, no], variables)
        case ListLiteral(items=items):
            return _either_of(items, variables)
        case MapLiteral(entries=entries):
            return TextValue(fields={_key_of(key): _value_of(value, variables) for key, value in entries})
        case Macro(name="default" | "optional", operand=operand, arguments=arguments):
            return _either_of([operand, *arguments], variables)
        case Macro(name=name, operand=operand, variables=(*others, item), arguments=(*_, last)) if (
            name in _RESULT_MACROS
        ):
            bound = {**dict.fromkeys(others, NO_TEXT), item: _value_of(operand, variables)}
            return _value_of(last, {**variables, **bound})
        case Macro(name="filter", operand=operand):
            return _value_of(operand, variables)
        case Call(name=name, arguments=(Macro(operand=operand), _)) if name in _PASSING_CALLS and name.endswith("By"):
            return _value_of(operand, variables)
        case Call(name=name, operand=operand, arguments=arguments) if name in _PASSING_CALLS:
            return _either_of([operand, *arguments], variables)
        case Call(name="+", arguments=arguments):
            joined = _either_of(arguments, variables)
            return NO_TEXT if joined.is_boolean and node.type != "list" else joined
    return NO_TEXT


def _either_of(nodes: Iterable[Any], variables: Variables) -> TextValue:
    return either_value([_value_of(node, variables) for node in nodes])


def _key_of(node: Any) -> str:
    """The name of an entry of a map literal. A computed one gets a name that no path has."""
    return _local_name(str(node.value)) if isinstance(node, Constant) else f"#{node.start}"


def _is_single_path(node: Any) -> bool:
    """Whether an expression is a path that gives one value, or fails."""
    while isinstance(node, (Select, Index)):
        is_every = isinstance(node, Index) and isinstance(node.index, Selector) and node.index.is_every
        if node.optional or is_every:
            return False
        node = node.operand
    return isinstance(node, Name)


def _local_name(key: str) -> str:
    """A name without the prefix, which a shape does not have."""
    return "@" * is_attribute(key) + key.rpartition(":")[2] if ":" in key else key
