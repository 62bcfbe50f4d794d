"""Gives the values of a tree the types that a read step declares, by `types` and by `shape`, and its lists."""

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cache, cached_property
from typing import Any, Final, Literal

from msgspec import Struct
from msgspec.structs import replace

from esb.errors import DecodeError
from esb.groups import group_pairs
from esb.message.shapes.shape import UNKNOWN_SHAPE, Shape, either
from esb.message.trees.arrays import ALWAYS, Arrays, with_list
from esb.message.trees.tree_rules import TREE_RULES
from esb.message.values.typed_values import DeclaredText, SchemaText, TimeText, declared_as, plain_text, with_repeat
from esb.message.xml.element_text import TEXT_KEY, is_attribute

FieldType = Literal["text", "int", "decimal", "bool", "date"]
"""The words of `types`. A date is a day, or a day with a time."""
Paths = tuple[tuple[str, FieldType | None], ...]
"""The types by dotted path. None stands for a type that the codec has given."""
Convert = Callable[[Any, FieldType, Sequence[str]], Any]
"""Gets a value, its type and the formats of a date. Raises ValueError."""
_NO_ARRAYS: Final = Arrays()
_MAX_NAMES: Final = 500
"""The names that one place remembers, and their characters. A sender can invent any number of names."""
_LOST_LETTERS: Final = re.compile(r"\s*(?:\+|-?0[0-9]|[01]\s*$)").match
"""A plus, a leading zero, and the digits of a boolean."""
_PADDED: Final = re.compile(r"\s*(?:\+|-?0[0-9])").match
_OF_SHAPE: Final[Mapping[str, FieldType]] = frozendict(
    text="text",
    int="int",
    decimal="decimal",
    boolean="bool",
    date="date",
    timestamp="date",
)


class TypeReading(Struct, frozen=True, eq=False):
    """The settings by which one read step converts the values of a parsed body to their declared types.

    - `has_numbers`: the format writes a number otherwise than a text.
    - `keeps_spelling`: the types are only for the route, and an unchanged document is sent as it came.
    - `has_counts`: the shape is a schema, which names each object that may repeat. A field list need not, and its texts
      are the user's own word.
    - `has_one_form`: the shape also decides which fields are lists.
    - `prefixes` are those of the names, by namespace.
    - `single_fields` are the names of which the shape makes no list. They are None if the user has written `arrays`.
      Only then can an XML element become an object because it may have attributes.
    - `text_fields` are the names that the route uses as strings. They are None if the user has named the shape; any
      other shape leaves codes as they are.
    - `respelled` has the names of the fields of which the shape has ever made a value with other characters.
    """

    format: str
    convert: Convert
    has_numbers: bool
    keeps_spelling: bool
    has_counts: bool
    has_one_form: bool = False
    prefixes: Mapping[str, str] = {}
    single_fields: frozenset[str] | None = None
    text_fields: frozenset[str] | None = None
    places: dict[tuple[Shape, Paths, bool | None, str, Arrays], TreeTypes] = {}
    respelled: set[str] = set()

    def place(
        self, shape: Shape, paths: Paths, repeats: bool | None = None, name: str = "", arrays: Arrays = _NO_ARRAYS
    ) -> TreeTypes:
        """Returns the cached `TreeTypes`, which converts one field and its children to their declared types.

        Fields with equal declarations share one object, since a shape can contain itself.
        """
        key = (shape, paths, repeats, name, arrays)
        return self.places.get(key) or self.places.setdefault(key, TreeTypes(self, *key))


class TreeTypes:
    """The declared types and lists for one place of a tree and for the places below it. `apply` gives them to a tree.

    `repeats` is None when no shape says whether the field may repeat. `name` is that of a field with a number or a
    boolean.
    """

    def __init__(
        self,
        reading: TypeReading,
        shape: Shape,
        paths: Paths,
        repeats: bool | None,
        name: str = "",
        arrays: Arrays = _NO_ARRAYS,
    ) -> None:
        self.reading = reading
        self.repeats = repeats
        self._name = name
        self._arrays = arrays
        self.makes_lists = bool(arrays) or reading.has_one_form
        self._shape = shape
        self._paths = paths
        self._rules = TREE_RULES[reading.format]
        self._is_body = not reading.places
        self._is_declared = "" in dict(paths)
        self._type = dict(paths).get("", _OF_SHAPE.get(shape.type))
        self._text = SchemaText if reading.has_counts and not self._is_declared else DeclaredText
        forms = shape.limits.get("format", ()) if self._type == "date" else ()
        self._forms = tuple(form for form in ([forms] if isinstance(forms, str) else forms) if "%" in form)
        self._fields: dict[str, TreeTypes | None] = {}
        self._subtypes = cache(self._find_subtypes)

    @staticmethod
    def of_read(
        format: str,
        convert: Convert,
        types: Mapping[str, FieldType | None],
        contract: Any,
        *,
        has_numbers: bool,
        arrays: Sequence[str] | Literal["shape"] = (),
        namespaces: Mapping[str, str] = {},
        single_fields: frozenset[str] | None = None,
        text_fields: frozenset[str] | None = None,
    ) -> TreeTypes:
        """Returns the types that a read step declares for the whole body.

        `contract` is that of its `shape`, or None.
        """
        shape, has_counts = (UNKNOWN_SHAPE, False) if contract is None else (contract.shape, contract.kind != "toml")
        keeps_spelling = not (has_numbers and (types or arrays))
        prefixes = {uri: key for key, uri in namespaces.items()}
        reading = TypeReading(
            format,
            convert,
            has_numbers=has_numbers,
            keeps_spelling=keeps_spelling,
            has_counts=has_counts,
            has_one_form=arrays == "shape",
            prefixes=prefixes,
            single_fields=single_fields,
            text_fields=text_fields,
        )
        return reading.place(shape, tuple(types.items()), arrays=Arrays.of(() if arrays == "shape" else arrays))

    def give[Read: Struct](self, read: Read) -> Read:
        """Returns a `Decoded` or a `Part` whose tree has the declared types.

        Raises DecodeError, also for a value in a form that the codec has only detected, because a shape declares the
        forms itself.
        """
        refusal = read.refusal  # type: ignore[attr-defined]  # as for `tree`
        if refusal is not None and self._shape.known:
            raise refusal
        tree = read.tree  # type: ignore[attr-defined]  # the module of these classes imports this one
        return replace(read, tree=self.apply(tree), untyped=tree if self.reading.keeps_spelling else None)

    def keys_of_paths(self) -> dict[str, set[tuple[str, ...]]]:
        """Each path of `types` that no codec checks, with the keys at which a tree may have it."""
        rows = self._rules.messages or "rows"
        found = {}
        for path in (path for path, kind in self._paths if kind is not None):
            bare = re.sub(r"(?<=\d)(\.1)+$|\.#text$", "", path)  # a single text has no parts
            found[path] = {(*above, *keys) for above in ((), (rows,)) for keys in (bare.split("."), [path])}
        return found

    def at(self, keys: Iterable[str]) -> TreeTypes | None:
        """Returns the types that are declared at a path of names; None when nothing is declared there."""
        place: TreeTypes | None = self
        for key in keys:
            place = place and place._field(key)
        return place

    @property
    def shape(self) -> Shape:
        return self._shape

    @property
    def has_lost_letters(self) -> bool:
        """Whether the shape has dropped characters of this field in any message so far, as in making the number 3 of
        `03`.
        """
        return not self._is_declared and self._name in self.reading.respelled

    def is_text_at(self, keys: Iterable[str]) -> bool:
        """Whether the value at a path of names is declared as a text."""
        place = self.at(keys)
        return place is not None and place._type == "text"

    def apply(self, value: Any, path: str = "body") -> Any:
        """A copy of a tree with the types. Raises DecodeError for a value that does not fit `types`."""
        if self.makes_lists and type(value) is not list:
            value = (self._of_element(value) if self._rules.xml and type(value) is dict else self)._in_form(value)
        if self._type == "text" and type(value) is str:
            return self._text(value)
        if type(value) is list:
            return [self.apply(item, f"{path}[{at}]" if self._paths else path) for at, item in enumerate(value)]
        if type(value) is not dict:
            first = self._field("1") if self._rules.numbered and self._type is None else None
            return self._typed(value, path) if first is None else first.apply(value, path)
        place = self._of_element(value) if self._rules.xml else self
        fields = place._fields
        typed = {}
        for key, item in value.items():
            if (field := fields.get(key) or place._field(key)) is None:
                typed[key] = item
            elif field._type == "text" and type(item) is str and not field.makes_lists:  # most values
                typed[key] = text = field._text(item)
                if field.repeats is not None:
                    text.repeats = field.repeats
            else:
                item = field.apply(item, f"{path}.{key}" if field._paths else path)
                typed[key] = item if field.repeats is None else with_repeat(item, field.repeats)
        if self._is_declared and not (self._rules.xml or self._rules.numbered):
            raise DecodeError(f"an object is no {self._type}", code="M293", place=path)
        return typed

    def _in_form(self, value: Any) -> Any:
        """Returns a value in which the declared fields are lists.

        With the user's own `arrays`, an XML element that may have attributes or children becomes an object, also if it
        has none.
        """
        makes_objects = self._rules.xml and self.reading.single_fields is None
        if makes_objects and isinstance(value, str) and self._shape.fields():
            value = {TEXT_KEY: value} if self._shape.type or value.strip() else value if self._lists else {}
        elif makes_objects and type(value) is dict and self._shape.type == "text" and self._shape.fields():
            value = {**value, TEXT_KEY: value.get(TEXT_KEY, "")}
        is_of_rows = self._is_body and type(value) is dict and list(value) == [self._rules.messages or "rows"]
        adds_none = is_of_rows or (self.reading.text_fields is not None and self._has_unknown_items(value))
        for name in self._lists:
            value = with_list(value, name.removesuffix(ALWAYS) if adds_none else name, is_xml=self._rules.xml)
        return value

    def _has_unknown_items(self, value: Any) -> bool:
        """Whether an element has an undeclared object or list, which may be an absent list under a new name."""
        if not self._lists or type(value) is not dict:
            return False
        return any(type(item) in (dict, list) and self._field(key) is None for key, item in value.items())

    @cached_property
    def _lists(self) -> list[str]:
        """The fields that are lists. A format with only texts has no empty list, so there an absent one is empty."""
        fields = self._shape.fields()
        content = self._shape.content
        prefixes = self.reading.prefixes
        if not self.reading.has_one_form:
            return [keys[0] for keys in self._arrays.paths if len(keys) == 1]
        names = [name for name, field in fields.items() if field.most > 1 or field.shape.is_list]
        if content is not None:  # the fields count the elements of one name in two namespaces together
            tags = (tag.lstrip("{").rpartition("}") for tag in content.names if content.room(tag) > 1)
            names = [f"{prefixes.get(uri, '')}:{name}".lstrip(":") for uri, _, name in tags if name in fields]
        names = [name for name in names if name.rpartition(":")[2] not in (self.reading.single_fields or ())]
        return [name if self.reading.has_numbers else name + ALWAYS for name in names]

    def _typed(self, value: Any, path: str) -> Any:
        if self._type is None or value is None or (self._type == "date" and isinstance(value, TimeText)):
            return value
        if self.reading.text_fields is not None and self._is_code(value, self.reading.text_fields):
            return value
        try:
            typed = self.reading.convert(value, self._type, self._forms)
        except ValueError as error:
            if self._is_declared:
                raise DecodeError(f"{path} {error}", code="M293", place=path) from None
            return value
        if self._is_declared or typed is None:
            return typed if self._is_declared else value
        if isinstance(typed, str):
            return declared_as(self._text, typed) if isinstance(typed, DeclaredText) else typed
        if isinstance(value, str) and _LOST_LETTERS(value) and value.strip() != str(typed):
            self.reading.respelled.add(self._name)
        return typed

    def _is_code(self, value: Any, text_fields: frozenset[str]) -> bool:
        """Whether the letters of a value matter: those of a whole number with a pattern, of a number with a plus or a
        leading zero, and the digit of a boolean that the route uses as a string.
        """
        if self._is_declared or not isinstance(value, str):
            return False
        if self._type == "bool":
            return self._name in text_fields and value.strip().isdigit()
        if self._type == "int" and "pattern" in self._shape.limits:
            return True
        return self._type in ("int", "decimal") and _PADDED(value) is not None

    def _field(self, key: str) -> TreeTypes | None:
        if key in self._fields:
            return self._fields[key]
        field = self._find_field(key) if isinstance(key, str) else None
        if len(self._fields) < _MAX_NAMES and len(str(key)) < _MAX_NAMES:
            self._fields[key] = field
        return field

    def _find_field(self, key: str) -> TreeTypes | None:
        """Returns the types that are declared for a key of an object, or None.

        The key is a name, the text of its owner, a column with dots, or the list of the rows or messages.
        """
        if (self._type or self._is_declared) and key == ("1" if self._rules.numbered else TEXT_KEY):
            text = replace(self._shape, fields=dict, content=None) if self.reading.has_one_form else self._shape
            return TreeTypes(self.reading, text, self._paths, None, self._name)
        paths = tuple((path[len(key) + 1 :], kind) for path, kind in self._paths if f"{path}.".startswith(f"{key}."))
        is_rows = self._is_body and key == (self._rules.messages or "rows") and not self._rules.xml
        paths += self._paths if is_rows else ()
        arrays = Arrays(self._arrays.below((key,)).paths + self._arrays.paths * is_rows)
        local = "@" * is_attribute(key) + key.rpartition(":")[2] if ":" in key and self._rules.xml else key
        if (field := self._shape.field(local)) is not None:
            is_counted = field.most > 1 or field.shape.type or (field.shape.known and self.reading.has_counts)
            name = field.name if field.shape.type in ("int", "decimal", "boolean") else ""
            return self.reading.place(field.shape, paths, field.most > 1 if is_counted else None, name, arrays)
        shape = self._shape if is_rows else self._shape.at(key.split("."))
        return self.reading.place(shape, paths, arrays=arrays) if paths or arrays or shape.known else None

    def _of_element(self, element: dict[str, Any]) -> TreeTypes:
        """Returns the types for the subtype that an XML element names in `xsi:type`, or else these types."""
        name = element.get("@xsi:type") or element.get("@type")
        if not isinstance(name, str) or ("@xsi:type" not in element and "@type" in self._shape.fields()):
            return self
        shapes = self._subtypes().get(name.strip().rpartition(":")[2])
        return self if shapes is None else self.reading.place(either(shapes), self._paths)

    def _find_subtypes(self) -> Mapping[str, list[Shape]]:
        return group_pairs((name.rpartition("}")[2], shape) for name, shape in self._shape.subtypes().items())


def _as_list(value: Any) -> list[Any]:
    return value if type(value) is list else [value]


def without_types(tree: Any, typed: Any, untyped: Any) -> Any:
    """Undoes the type conversion of a read for each value of `tree` that the steps have not changed.

    `untyped` is the body as it was read, `typed` the same after the conversion, and `tree` what steps have made of
    that.
    """
    if tree is typed:
        return untyped
    if type(tree) is list:
        old = list(zip(_as_list(typed), _as_list(untyped), strict=False))
        moved = {id(pair[0]): pair for pair in old if type(pair[0]) is not bool}
        beside = [*old, *[(None, None)] * (len(tree) - len(old))]
        return [without_types(item, *moved.get(id(item), pair)) for item, pair in zip(tree, beside, strict=False)]
    if type(tree) is dict and type(typed) is dict:
        read = typed | (untyped if type(untyped) is dict else {TEXT_KEY: untyped})  # `arrays` may have added fields
        return {key: without_types(item, typed.get(key), read.get(key)) for key, item in tree.items()}
    is_same = type(plain_text(tree)) is type(plain_text(typed)) and tree == typed and str(tree) == str(typed)
    return untyped if is_same else tree
