"""Warns where a `shape` gives a field another type than its use suggests: an amount that is a string, and a code that
is a number. Also warns where the form of a written list depends on the number of its items."""

import re
from collections.abc import Collection, Iterator, Mapping
from typing import Any, Final

from msgspec import Struct

from esb.config.lint.fields.edited_paths import Advice
from esb.config.lint.values.two_meanings import field_names, nodes_of
from esb.expressions.checks.operator_types import meaning_of_plus
from esb.expressions.generation.repetition_codegen import Names, spelling
from esb.expressions.syntax.syntax_tree import Call, Constant, Name, Select
from esb.message.shapes.shape import UNKNOWN_SHAPE, Shape
from esb.message.shapes.walks import first_paths

_NUMBER_FORMATS: Final = ("decimal", "number", "double", "float")
_AMOUNTS: Final = ("10", *(f"10.{'0' * places}" for places in range(1, 7)))
_PADDED: Final = tuple("1".zfill(width) for width in range(2, 21))
_BY_POSITION: Final = frozenset(("left", "substring", "charAt", "startsWith", "length"))
_WRITTEN_NUMBER: Final = re.compile(r"-?[0-9]+(?:\.([0-9]+))?")


class ListedNames(Struct, frozen=True):
    """The names that a read makes lists of: those in its `arrays`, or all but the `singles` of a read without them."""

    named: Collection[str]
    singles: Collection[str]

    def __contains__(self, name: str) -> bool:
        return name not in self.singles if self.singles else name in self.named


class ShapedBody(Struct, frozen=True):
    """A body that a read has typed by a schema, with the checks for surprising types. `typed` are the last names of the
    paths in the read's `types`. `keeps_zeros`: no read names the schema, so codes keep their letters.
    """

    shape: Shape
    typed: Collection[str]
    keeps_zeros: bool

    def advise(self, tree: Any, known: Mapping[str, Names], *, is_text: bool = False) -> Iterator[Advice]:
        """Yields W443 where an expression compares amounts that are strings, or uses as text a code that has lost its
        leading zeros. `is_text` says that the expression is a placeholder.
        """
        if is_text and not self.keeps_zeros and _needs_zeros(self._shape_of(tree, known)):
            yield _lost_zeros(tree)
        for node, variables in nodes_of(tree, known):
            sides = [(side, self._shape_of(side, variables)) for side in node.arguments] if type(node) is Call else []
            amount = _unequal_amount(sides) if sides and node.name in ("==", "!=") else None
            if amount is not None:
                message = f"the shape declares {spelling(amount)} as a string, so 6.00 and 6.0000 differ"
                hint = f"write decimal({spelling(amount)}), or string({spelling(amount)}) for a code"
                yield Advice("W443", message, hint, node.start, waive_if="the type of the shape is right")
            elif self.keeps_zeros:
                continue
            elif sides and node.name in _BY_POSITION and sides[0][1].type == "int":
                yield _lost_zeros(sides[0][0])
            elif len(sides) == 2 and node.name == "+" and meaning_of_plus(*node.arguments) == "texts":
                yield from (_lost_zeros(side) for side, shape in sides if _needs_zeros(shape))

    def copies_amount(self, tree: Any, known: Mapping[str, Names]) -> bool:
        """Whether an expression is a field with an amount that the schema declares as a string."""
        return bool(_decimal_places(self._shape_of(tree, known)))

    def copied_list(self, tree: Any, known: Mapping[str, Names], listed: ListedNames) -> str:
        """Returns the name of an element that may repeat and is not `listed`, in the value that an expression copies;
        "" if there is none.
        """
        names = field_names(tree, known) if type(tree) in (Select, Name) else ()
        field = self.shape.at(names[1:-1]).field(names[-1]) if names else None
        if field is not None and field.most > 1 and type(tree) is Select and field.name not in listed:
            return field.name
        return "" if field is None else first_list(field.shape, listed)

    def amount_columns(self) -> list[str]:
        """The columns that hold an amount which the schema declares as a string."""
        fields = self.shape.at(["rows"] if "rows" in self.shape.fields() else []).fields()
        return [name for name, field in fields.items() if name not in self.typed and _decimal_places(field.shape)]

    def _shape_of(self, node: Any, known: Mapping[str, Names]) -> Shape:
        names = field_names(node, known)
        return self.shape.at(names[1:]) if names and names[-1] not in self.typed else UNKNOWN_SHAPE


def first_list(shape: Shape, listed: ListedNames) -> str:
    """Returns the path of the first field that a schema allows to repeat, and whose name is not among those `listed` as
    lists; "" if there is none.
    """
    fields = ((path, shape.at(path[:-1]).fields()[path[-1]]) for path in first_paths(shape))
    return next((".".join(path) for path, field in fields if field.most > 1 and path[-1] not in listed), "")


def written_in_two_forms(name: str) -> Advice:
    """The warning for an element that may repeat, in a format with lists."""
    hint = (
        'write arrays = "shape" at the read, or name its path in arrays. To keep the present result write arrays = []'
    )
    return Advice(
        "W445",
        f"{name} may repeat, and is written as a list only if it occurs several times",
        hint,
        waive_if="the receiver takes both forms",
    )


def written_as_text(column: str) -> Advice:
    """Returns the warning W443 for a column whose amount the schema declares as a string, and that is written in a
    format with numbers of its own.
    """
    message = f"the shape declares the amount in {column} as a string, so it stays a string with a decimal point"
    return Advice(
        "W443",
        message,
        'write decimal(x) or string(x), or give it the type "decimal" or "text" in types',
        waive_if="the type of the shape is right",
    )


def _lost_zeros(node: Any) -> Advice:
    message = f"the shape declares {spelling(node)} as a number, so it loses its leading zeros: 0100 is 100"
    return Advice(
        "W443",
        message,
        'give it the type "text" or "int" in types of the read',
        node.start,
        waive_if="the type of the shape is right",
    )


def _unequal_amount(sides: list[tuple[Any, Shape]]) -> Any:
    """The side of a comparison with an amount that the other side can spell with other places; else None."""
    places = [_decimal_places(shape) for _, shape in sides]
    for at, (side, shape) in enumerate(sides):
        other = sides[1 - at][0]
        written = _WRITTEN_NUMBER.fullmatch(other.value) if type(other) is Constant and other.type == "string" else None
        others = {len(written[1] or "")} if written else places[1 - at]
        if places[at] and others and len(places[at] | others) > 1 and not shape.codes:
            return side
    return None


def _decimal_places(shape: Shape) -> set[int]:
    """Returns the numbers of decimal places that a string field can have, if its format or pattern is that of an
    amount, and else none.

    Two look-alikes are no amounts: a position such as 1.10 needs its point and can have one place, and a diagnosis such
    as 250.00 has a fixed width.
    """
    if shape.type != "text" or (
        shape.limits.get("format") not in _NUMBER_FORMATS and _allows(shape, "1.1.1", "A1", "A")
    ):
        return set()
    places = {count for count, text in enumerate(_AMOUNTS) if _allows(shape, text) and _allows(shape, f"1{text}")}
    return places if places - {0} and (0 in places or 1 not in places) else set()


def _needs_zeros(shape: Shape) -> bool:
    """Whether the schema asks for a whole number with leading zeros."""
    has_padded_code = any(re.match("0[0-9]", str(code)) for code in shape.codes)
    return shape.type == "int" and (has_padded_code or (not _allows(shape, "1") and _allows(shape, *_PADDED)))


def _allows(shape: Shape, *texts: str) -> bool:
    """Whether the patterns of a shape allow one of the texts. XML Schema matches the whole text."""
    patterns = shape.limits.get("pattern", ())
    find, patterns = (re.search, [patterns]) if isinstance(patterns, str) else (re.fullmatch, patterns)
    try:
        return any(all(find(pattern, text) for pattern in patterns) for text in texts)
    except re.error:  # such as \p{L}
        return True
