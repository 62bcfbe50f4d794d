"""Values that carry the type that their reader knew.

A declared number or boolean is an `int`, a `Decimal` or a `bool`. All other types are texts of a subclass of `str`,
which keep their letters, and behave as plain texts wherever the type has no meaning:

    a text that is never a number or a day    declared_text(text)            isinstance(value, DeclaredText)
    a day or a time, in ISO 8601              TimeText(text)                 isinstance(value, TimeText)
    a cell of a file with a decimal mark      with_decimal_mark(text, ",")   decimal_mark_of(value)
    one value or element that may repeat      with_repeat(value, True)       may_repeat(value)
    a cell whose comma may be a decimal mark  with_doubted_comma(text)       has_doubted_comma(value)

Test for a text with `isinstance(value, str)`; `type(value) is str` suits only a fast path. Methods of `str` return
plain texts. msgspec and some drivers refuse subclasses: give them `plain_text(value)` or `plain_tree(tree)`.
"""

import re
from operator import is_
from typing import Any, ClassVar, Final

from esb.message.caches import sized_cache

DEFAULT_POINT: Final = "default"
"""The decimal mark of a table or a response that declares none: a point, and no separators of thousands."""
_MARK_BESIDE_DIGIT: Final = re.compile(r"[.,](?:[0-9]|(?<=[0-9].))").search
_COMMA_OR_THOUSANDS: Final = re.compile(r",(?:[0-9]|(?<=[0-9],))|\.(?<=[0-9]\.)[0-9]{3}(?![0-9])").search
"""Both begin with the mark, which `re` finds twice as fast as a choice between a mark and a digit."""
_THOUSANDS: Final = re.compile(r"\s*[+-]?[1-9][0-9]{0,2}\.[0-9]{3}-?\s*").fullmatch


class TypedText(str):
    """The base class of strings that carry knowledge from their reader. This class itself gives a string no type."""

    __slots__ = ("has_doubted_comma", "repeats")
    has_doubted_comma: bool
    repeats: bool


class DeclaredText(TypedText):
    """A string that `types`, a shape or `string()` declares: never a number, a date or a boolean. Its `mark`, if
    it has one, is for `decimal()` alone."""

    __slots__ = ("mark",)
    mark: str


class SchemaText(DeclaredText):
    """A string that is declared only by a schema, and not by the user.

    It may be an amount or a time with a fixed form.
    """

    __slots__ = ()


class ComposedText(TypedText):
    """A string from the configuration or an expression. Writers keep its characters; operators see a plain string."""

    __slots__ = ()


class TimeText(TypedText):
    """A day, a time or both in ISO 8601, or the seconds of a duration, that a reader knows to be one."""

    __slots__ = ()


class NumberText(TypedText):
    """A string from a file that carries the file's decimal mark.

    It can still be a code. When it is read as a number, that mark applies.
    """

    __slots__ = ()
    mark: ClassVar[str]
    """A comma, a point, or "?" for a file that does not say whether 1.250 has thousands or a fraction."""


class _WithThousands(NumberText):
    """A text in which a point may separate thousands."""

    __slots__ = ()
    has_made_thousands: ClassVar[bool] = False

    def __init__(self, text: str) -> None:
        if "," not in text and not self.has_made_thousands and text.count(".") == 1 and _THOUSANDS(text):
            _WithThousands.has_made_thousands = True

    def __reduce__(self) -> tuple[object, ...]:
        """Makes pickle call `__init__`, so that the other process also sets `has_made_thousands`."""
        return type(self), (str(self),), self.__getstate__()


class _CommaText(_WithThousands):
    """A string from a file with a decimal comma."""

    __slots__ = ()
    mark = ","


class _PointText(NumberText):
    """A string from a file with a decimal point."""

    __slots__ = ()
    mark = "."


class _UnclearText(_WithThousands):
    """A string from a file whose decimal mark is not known."""

    __slots__ = ()
    mark = "?"


class ImpliedName(TypedText):
    """The key of an empty list that `arrays` has added to an XML element without content.

    Such an element still has no value.
    """

    __slots__ = ()


class _FieldName(str):
    """A key of an element that knows whether the element may repeat. So the element stays a plain dict."""

    __slots__ = ("repeats",)
    repeats: bool


_MARKS: Final = {
    ",": (_CommaText, _MARK_BESIDE_DIGIT),
    ".": (_PointText, _COMMA_OR_THOUSANDS),
    "?": (_UnclearText, _COMMA_OR_THOUSANDS),
    DEFAULT_POINT: (_PointText, re.compile(r"\s*[+-]?[0-9]{1,3}\.[0-9]{3}\s*").fullmatch),
}
"""For each mark its class, and the test for a text whose meaning depends on the mark. Other texts stay plain."""
TYPED_TEXTS: Final = (TypedText, DeclaredText, TimeText, _CommaText, _PointText, _UnclearText, ComposedText, SchemaText)
"""The store has their positions. For a SchemaText it has that of DeclaredText, which earlier releases know."""


def declared_text(text: str) -> DeclaredText:
    """The string as a DeclaredText. It keeps its decimal mark."""
    return declared_as(DeclaredText, text)


def declared_as(kind: type[DeclaredText], text: str) -> DeclaredText:
    """Converts a string to `kind`, a class of `DeclaredText`, so that it is never taken for a number, a date or a
    boolean.

    It keeps its decimal mark.
    """
    declared = kind(text)
    if type(text) is not str and hasattr(text, "mark"):
        declared.mark = text.mark
        declared.has_doubted_comma = has_doubted_comma(text)
    return declared


def undeclared(value: Any) -> Any:
    """Removes the declared type "text" from a string, so that it may be taken for a number or a date again.

    A `DeclaredText` becomes the string that a read without `shape` and `types` gives. Any other value is unchanged.
    """
    return with_decimal_mark(str(value), getattr(value, "mark", "")) if isinstance(value, DeclaredText) else value


def with_decimal_mark(value: Any, mark: str) -> Any:
    """A string, or a copy of a tree, with this mark on each string whose meaning as a number depends on it. A string
    that has a mark keeps it. The mark "" changes nothing."""
    if not mark:
        return value
    kind, needs_mark = _MARKS[mark]
    if type(value) is list:
        return [
            (kind(item) if needs_mark(item) else item) if type(item) is str else with_decimal_mark(item, mark)
            for item in value
        ]
    if type(value) is dict:
        return {
            key: (kind(item) if needs_mark(item) else item) if type(item) is str else with_decimal_mark(item, mark)
            for key, item in value.items()
        }
    if isinstance(value, DeclaredText) and not hasattr(value, "mark") and needs_mark(value):
        return declared_as(type(value), kind(value))
    return kind(value) if type(value) is str and needs_mark(value) else value


def with_mark_of(source: Any, made: Any) -> Any:
    """Gives a text, or a list of texts, the decimal mark of the `source` that it was cut from or joined with.

    A text in which one mark has replaced the other gets the new mark.
    """
    if type(made) is list:
        return [with_mark_of(source, item) for item in made]
    if not isinstance(made, str) or ("," not in made and "." not in made):
        return made
    mark = getattr(source, "mark", "")
    if not mark or not _COMMA_OR_THOUSANDS(made):
        return made
    for old, new in ((",", "."), (".", ",")):
        if old in source and old not in made and made.count(new) > source.count(new):
            mark = new
    marked = with_decimal_mark(made, mark)
    return with_doubted_comma(marked) if has_doubted_comma(source) else marked


def with_doubted_comma(value: Any) -> Any:
    """Marks a cell whose file's delimiter was only detected, so that `decimal()` treats its `1,250` as doubtful.

    It also takes lists of cells.
    """
    if type(value) is list:
        return list(map(with_doubted_comma, value))
    if not isinstance(value, TypedText):
        return value
    text = _copy_text(value)
    text.has_doubted_comma = True
    return text


def has_doubted_comma(value: Any) -> bool:
    """Whether a cell comes from a file whose delimiter was only detected, as marked by `with_doubted_comma`."""
    return getattr(value, "has_doubted_comma", False)


def _copy_text(value: str) -> TypedText:
    """Copies a string with its type and decimal mark, but without the flag of `with_repeat`."""
    if isinstance(value, DeclaredText):
        return declared_as(type(value), value)
    if not isinstance(value, TypedText):
        return TypedText(value)
    text = type(value)(value)
    text.has_doubted_comma = has_doubted_comma(value)
    return text


def looks_like_fraction(value: Any) -> bool:
    """Whether a value is a text such as 1.250 from a file with a decimal comma, or with an unclear mark."""
    return isinstance(value, _WithThousands) and _THOUSANDS(value) is not None


def has_made_thousands() -> bool:
    """Whether this process has ever marked a text such as 1.250 as one whose point may separate thousands.

    Until then no tree need be searched for a text that `looks_like_fraction`.
    """
    return _WithThousands.has_made_thousands


def decimal_mark_of(value: Any) -> str:
    """The mark of a NumberText; "" for any other value."""
    return value.mark if isinstance(value, NumberText) else ""


def with_repeat(value: Any, repeats: bool) -> Any:
    """Tags a single text or element with whether its schema allows the field to occur several times. `may_repeat` reads
    the tag.

    Give a text its type first. Any other value is unchanged: it has no characters or keys that could be counted in its
    place.
    """
    if isinstance(value, dict):
        return {key if type(key) is ImpliedName else _field_name(key, repeats): item for key, item in value.items()}
    if not isinstance(value, str):
        return value
    text = _copy_text(value)
    text.repeats = repeats
    return text


def may_repeat(value: Any) -> bool | None:
    """Whether the schema allows the field of this text or element to occur several times; None when no schema has said
    it.
    """
    if isinstance(value, dict):
        name = next(iter(value), None)
        return name.repeats if type(name) is _FieldName else None
    return getattr(value, "repeats", None) if isinstance(value, TypedText) else None


@sized_cache(4096)
def _field_name(key: str, repeats: bool) -> _FieldName:
    name = _FieldName(key)
    name.repeats = repeats
    return name


def plain_text(value: Any) -> Any:
    """A string without its type. Any other value is unchanged."""
    return str(value) if isinstance(value, (TypedText, _FieldName)) else value


def plain_tree(tree: Any) -> Any:
    """A tree whose strings have no types. A branch without types is not copied."""
    if type(tree) is list:
        items = list(map(plain_tree, tree))
        return tree if all(map(is_, items, tree)) else items
    if type(tree) is dict:
        keys = list(map(plain_text, tree))
        items = list(map(plain_tree, tree.values()))
        return tree if all(map(is_, [*keys, *items], [*tree, *tree.values()])) else dict(zip(keys, items, strict=True))
    return plain_text(tree)


def tree_from(codec: object, tree: Any) -> Any:
    """Returns a tree that a codec has read, with the codec's `decimal_mark` on its strings.

    A codec with `wants_types` marks its strings itself.
    """
    return with_decimal_mark(tree, mark_to_add(codec)) if getattr(codec, "decimal_mark", "") else tree


def mark_to_add(codec: object) -> str:
    """Returns the decimal mark that `tree_from` attaches to the strings which a codec has read, or "" for none."""
    return "" if wants_types(codec) else getattr(codec, "decimal_mark", "")


def wants_types(codec: object) -> bool:
    """Whether the class of a codec sets `wants_types`.

    The instance is not asked, because a codec that wraps another one may show the attributes of that one.
    """
    return getattr(type(codec), "wants_types", False) is True
