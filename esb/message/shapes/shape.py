"""One type of a schema with its fields, and the combinations of types. Any thread may use them."""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import cache, partial
from typing import Any, Final, Literal

from msgspec import Struct
from msgspec.structs import replace

from esb.groups import group_pairs
from esb.message.xml.xsd_particles import Particle

ValueType = Literal["", "text", "int", "decimal", "boolean", "date", "timestamp"]
Branches = Sequence[Sequence[str]]
"""The required names of each branch of a choice."""


class ShapeField(Struct, frozen=True, eq=False):
    """One field of a type in a schema, with how often it may occur.

    `name` is its name in a tree: the local name of an element, `@name` for an attribute, or a key of JSON.
    """

    name: str
    find_shape: Callable[[], Shape]
    least: int = 0
    """The number of times that it occurs in every valid parent. It is 0 in a choice."""
    most: float = 1
    namespace: str = ""
    description: str = ""

    @property
    def shape(self) -> Shape:
        """The shape of one occurrence."""
        return self.find_shape()


class Shape(Struct, frozen=True, eq=False, kw_only=True):
    """One type of a schema: the type of its value, its limits and its fields. `Shape()` is the unknown type.

    A schema gives the same object each time, so shapes can be keys.
    """

    type: ValueType = ""
    """The type of a single value, or of the text beside attributes; "" when there is none, or it is not certain."""
    codes: tuple[Any, ...] = ()
    """All allowed values, if the schema lists them. In XML Schema they are texts."""
    limits: Mapping[str, Any] = {}
    """Facets by their names in the schema's language. `base` is the built-in type of XML Schema."""
    description: str = ""
    closed: bool = False
    """Whether there are no fields besides its own and those of its subtypes."""
    nullable: bool = False
    is_list: bool = False
    """Whether JSON may have a list here. All else then describes the items."""
    is_xml_body: bool = False
    """Whether its fields are the root elements of an XML Schema."""
    fields: Callable[[], Mapping[str, ShapeField]] = dict
    """Gives the fields by name, in their order. All uses of one type have the same function."""
    subtypes: Callable[[], Mapping[str, Shape]] = dict
    """Gives the derived types that `xsi:type` can name, by `{namespace}name`."""
    choices: Callable[[], Sequence[Branches]] = tuple
    """Gives the choices of which each valid value has one branch."""
    branches: tuple[Shape, ...] = ()
    """The shapes of which `either` has made this one."""
    content: Particle | None = None
    """The order and the choices of the children, if it is a complex type of XML Schema."""
    combinations: dict[tuple[Any, ...], Shape] = {}
    """The results of `either` and `both` that begin with this shape."""

    @property
    def known(self) -> bool:
        """Whether the schema says anything about this type."""
        return bool(self.closed or self.type or self.codes or self.is_list or self.fields())

    def field(self, name: str) -> ShapeField | None:
        """A field of this type, or else of its subtypes."""
        if (own := self.fields().get(name)) is not None:
            return own
        found = [field for shape in self.subtypes().values() if (field := shape.fields().get(name)) is not None]
        return replace(either_field(found), least=0) if found else None

    def lacks(self, name: str) -> bool:
        """Whether the schema rules out a field of this name, in this type and in all its subtypes."""
        return self.closed and self.field(name) is None and all(shape.closed for shape in self.subtypes().values())

    def open_choices(self, given: Collection[str]) -> Iterator[Branches]:
        """Yields the mandatory choices of this schema type that an object with the `given` field names does not satisfy
        yet.

        Of such a choice no branch is complete. The branches are yielded without the fields that all of them need.
        """
        declared = self.fields()
        for choice in self.choices():
            possible = (branch for branch in choice if all(name in declared for name in branch))  # none is abstract
            branches = [[name for name in branch if not declared[name].least] for branch in possible]
            if branches and not any(all(name in given for name in branch) for branch in branches):
                yield branches

    def at(self, keys: Iterable[str]) -> Shape:
        """The shape at a path of names, which is unknown where the schema has no such field."""
        shape = self
        for key in keys:
            if key != "#text" or not shape.type:
                field = shape.field(key)
                shape = UNKNOWN_SHAPE if field is None else field.shape
        return shape


UNKNOWN_SHAPE: Final = Shape()


def either(shapes: Iterable[Shape]) -> Shape:
    """The shape of a value that has one of these shapes."""
    return _combined(_either, shapes)


def both(shapes: Iterable[Shape]) -> Shape:
    """The shape of a value that has all of these shapes."""
    return _combined(_both, (shape for shape in shapes if shape is not UNKNOWN_SHAPE))


def _combined(combine: Callable[[Sequence[Shape]], Shape], shapes: Iterable[Shape]) -> Shape:
    parts = tuple(dict.fromkeys(shapes))
    if len(parts) < 2 or UNKNOWN_SHAPE in parts:
        return parts[0] if len(parts) == 1 else UNKNOWN_SHAPE
    known = parts[0].combinations
    key = (combine, *parts)
    return known.get(key) or known.setdefault(key, combine(parts))


def _either(parts: Sequence[Shape]) -> Shape:
    def fields() -> Mapping[str, ShapeField]:
        return {
            name: either_field(same) if len(same) == len(parts) else replace(either_field(same), least=0)
            for name, same in _by_name(parts).items()
        }

    types = {part.type for part in parts}
    has_codes = all(part.codes for part in parts)
    return Shape(
        type="decimal" if types == {"int", "decimal"} else parts[0].type if len(types) == 1 else "",
        codes=tuple(code for part in parts for code in part.codes) if has_codes else (),
        limits={key: value for key, value in parts[0].limits.items() if all(p.limits.get(key) == value for p in parts)},
        closed=all(part.closed for part in parts),
        nullable=any(part.nullable for part in parts),
        is_list=any(part.is_list for part in parts),
        is_xml_body=all(part.is_xml_body for part in parts),
        fields=cache(fields),
        subtypes=cache(lambda: {name: shape for part in parts for name, shape in part.subtypes().items()}),
        choices=lambda: [[[name for name, field in part.fields().items() if field.least] for part in parts]],
        branches=tuple(parts),
    )


def _both(parts: Sequence[Shape]) -> Shape:
    def fields() -> Mapping[str, ShapeField]:
        return {name: _both_field(same) for name, same in _by_name(parts).items()}

    owners = [part for part in parts if part.fields is not dict]
    types = [part.type for part in parts if part.type]
    lists = [part.codes for part in parts if part.codes] or [()]
    return Shape(
        type=min(types, key=lambda type_: type_ in ("text", "decimal"), default=""),  # a day is narrower than a text
        codes=tuple(code for code in lists[0] if all(code in other for other in lists)),
        limits={key: value for part in reversed(parts) for key, value in part.limits.items()},
        description=next((part.description for part in parts if part.description), ""),
        closed=any(part.closed for part in parts),
        nullable=all(part.nullable for part in parts),
        is_list=any(part.is_list for part in parts),
        fields=owners[0].fields if len(owners) == 1 else cache(fields),
        choices=lambda: [choice for part in parts for choice in part.choices()],
        branches=next((part.branches for part in parts if part.branches), ()),
    )


def _by_name(parts: Sequence[Shape]) -> Mapping[str, Sequence[ShapeField]]:
    return group_pairs((name, field) for part in parts for name, field in part.fields().items())


def either_field(same: Sequence[ShapeField]) -> ShapeField:
    """Merges several alternative declarations of a name into one field that allows each of them."""
    least = min(field.least for field in same)
    most = max(field.most for field in same)
    return replace(same[0], find_shape=partial(_shape_of_fields, either, same), least=least, most=most)


def _both_field(same: Sequence[ShapeField]) -> ShapeField:
    return replace(
        same[0],
        find_shape=partial(_shape_of_fields, both, same),
        least=max(field.least for field in same),
        most=min((field.most for field in same if field.shape.is_list), default=1),
        description=next((field.description for field in same if field.description), ""),
    )


def _shape_of_fields(combine: Callable[[Iterable[Shape]], Shape], same: Sequence[ShapeField]) -> Shape:
    return combine(field.shape for field in same)
