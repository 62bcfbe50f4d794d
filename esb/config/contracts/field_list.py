"""A field list (`contracts/NAME@VERSION.toml`): its lines, its rules, and their form as JSON Schema."""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, Final, Literal, NamedTuple

from msgspec import Struct, field
from msgspec.structs import replace

from esb.config.contracts.value_types import Kind, Range
from esb.errors import Problem
from esb.expressions import ExpressionProgram
from esb.message.trees.path_choice import PathChoice
from esb.message.trees.positions import is_position
from esb.message.trees.tree_path import TreePath
from esb.message.trees.tree_rules import TreeRules

Severity = Literal["note", "warn", "quarantine", "reject"]
RULE_VARIABLES: Final = frozenset({"body", "header", "codes", "now", "today", "message"})
"""The variables that a rule can use. `codes` are the code lists of its file."""


class FieldSpec(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The settings of one field. `range` is `"1..100"`. `length` is a number or such a range: the characters of a text
    or the items of a list. `format` has the formats of a date or a timestamp."""

    type: Kind | None = None
    format: str | tuple[str, ...] = ""
    required: bool = False
    enum: tuple[str | int | bool, ...] = ()
    range: str = ""
    pattern: str = ""
    length: int | str = ""
    lookup: str = ""
    severity: Severity | None = None
    data_class: Literal["pii", "phi", "pci", "secret"] | None = field(name="class", default=None)
    about: str = ""


class RuleSpec(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A condition on several fields. `holds` is CEL, `name` the text of the problem, `at` the field that it names."""

    name: str
    holds: str
    at: str = ""
    severity: Severity | None = None


class ListedField(Struct, frozen=True, kw_only=True):
    """One field, with its settings parsed, and the fields below it. `allowed` are the values of its enum or its
    codes."""

    spec: FieldSpec = FieldSpec()
    path: tuple[str, ...] = ()
    range: Range | None = None
    length: Range | None = None
    pattern: Any = None
    allowed: frozenset[Any] | None = None
    subfields: dict[str, ListedField] = {}


class FieldLine(NamedTuple):
    """One line of the list: its path as written, and its settings without subfields."""

    path: TreePath
    field: ListedField

    @property
    def chooses(self) -> bool:
        """Whether the line is about some items of a list only."""
        return not all(choice.is_every for _, choice in self.path.choices)


class FieldListRule(Struct, frozen=True):
    """A compiled `[[rule]]` of a field list. `path` leads to the field that it names."""

    spec: RuleSpec
    program: ExpressionProgram
    path: TreePath


class FieldList(Struct, frozen=True):
    """A parsed field list: the fields, rules and code lists of a TOML contract.

    `root` has the fields, `allows_others` permits further fields in a message, and `rule_specs` are the rules as
    written in the file. Of the `lines` that choose items, `root` has only the names.
    """

    root: ListedField
    rules: Sequence[FieldListRule]
    codes: Mapping[str, Any]
    allows_others: bool
    rule_specs: Sequence[RuleSpec]
    lines: Sequence[FieldLine] = ()
    warnings: Sequence[Problem] = ()

    def to_json_schema(self) -> dict[str, Any]:
        """The field list as JSON Schema, as far as that can express it. Fields and rules whose severity is `note` or
        `warn` are left out, because messages may break them."""
        schema = _field_schema(self.root, closed=not self.allows_others)
        strict = {rule.name: rule.holds for rule in self.rule_specs if is_blocking(rule.severity)}
        return {**schema, "rules": strict} if strict else schema

    def whole_names(self) -> frozenset[str]:
        """Returns each path of several names joined by dots, since a column can have such a name: `Art.No`."""
        return frozenset(".".join(path.keys) for path, _ in self.lines if len(path.keys) > 1 and not path.choices)

    def with_names(self, names: Collection[str]) -> FieldList:
        """Returns a copy in which these dotted paths, from `whole_names`, are single field names."""

        def steps_of(path: TreePath) -> Sequence[str | PathChoice]:
            name = ".".join(path.keys)
            return (name,) if name in names else path.steps

        return self._with_paths(steps_of)

    def has_body_prefix(self) -> bool:
        """Whether lines begin with `body.` as expressions do, and no line describes a field of that name."""
        body = self.root.subfields.get("body")
        return body is not None and all(line.path.keys != ("body",) for line in self.lines)

    def without_body_prefix(self) -> FieldList:
        """Returns a copy without the leading `body.` in its paths, for messages that have no field `body`."""
        return self._with_paths(lambda path: path.steps[1:] if path.keys[:1] == ("body",) else path.steps)

    def _with_paths(self, steps_of: Callable[[TreePath], Sequence[str | PathChoice]]) -> FieldList:
        paths = [line.path.with_steps(steps_of(line.path)) for line in self.lines]
        lines = [
            FieldLine(path, replace(old.field, path=path.keys)) for path, old in zip(paths, self.lines, strict=True)
        ]
        return replace(self, root=root_of(lines), lines=lines)

    def data_classes(self, formats: Iterable[TreeRules] = ()) -> Mapping[str, str]:
        """The class of each field that has one, by the field's name, and by its number in these formats."""
        return {
            name: line.field.spec.data_class
            for line in self.lines
            if line.field.spec.data_class is not None and line.path.keys
            for name in _hidden_names(line.path, formats)
        }


def _hidden_names(path: TreePath, formats: Iterable[TreeRules]) -> Sequence[str]:
    """Returns the names under which the value of a sensitive field is masked. A component, as in HL7, masks its whole
    field, which may come as one text.
    """
    for rules in formats:
        keys = rules.resolved(path)[0].keys
        at = next((at for at, key in enumerate(keys) if is_position(key)), 0)
        if at and rules.numbered and rules.of_message is not None and rules.of_message(keys[at - 1]):
            written = [key for key in path.keys[1:] if not is_position(key) and key not in keys]
            return [keys[at], f"{keys[at - 1]}-{keys[at]}", *written]
    keys = path.keys
    while len(keys) > 1 and is_position(keys[-1]) and is_position(keys[-2].rpartition("-")[2]):
        keys = keys[:-1]
    return keys[-1:] if len(keys) < 2 or path.choices else [keys[-1], ".".join(keys)]  # a column may have dots


def is_blocking(severity: str | None) -> bool:
    """Whether a problem of this severity stops the message."""
    return severity not in ("note", "warn")


_JSON_TYPES: Final[Mapping[Kind, Sequence[str]]] = {
    "text": ["string"],
    "int": ["integer"],
    "decimal": ["number"],
    "boolean": ["boolean"],
    "date": ["date"],
    "timestamp": ["date-time"],
    "list": ["array"],
    "map": ["object"],
}


def _field_schema(field: ListedField, *, closed: bool) -> dict[str, Any]:
    """The JSON Schema of one field and its subfields. For a list it describes the items, as a field list does."""
    spec = field.spec
    schema: dict[str, Any] = {"description": spec.about} if spec.about else {}
    if is_blocking(spec.severity):
        schema |= {"type": _JSON_TYPES[spec.type]} if spec.type else {}
        schema |= {"format": spec.format} if spec.format else {}
        schema |= {"enum": sorted(field.allowed, key=str)} if field.allowed is not None else {}
        schema |= {"pattern": spec.pattern} if spec.pattern else {}
        schema |= {} if field.range is None else {"minimum": field.range.low, "maximum": field.range.high}
        schema |= length_keywords(field)
    if field.subfields:
        schema |= object_keywords(field, _field_schema, closed=closed)
    return {key: value for key, value in schema.items() if value is not None}


def length_keywords(field: ListedField) -> dict[str, Any]:
    """Returns the JSON Schema keywords for a field's `length`, such as `minLength`. An open end is None."""
    minimum, maximum = ("minItems", "maxItems") if field.spec.type == "list" else ("minLength", "maxLength")
    return {} if field.length is None else {minimum: field.length.low, maximum: field.length.high}


def object_keywords(field: ListedField, schema_of: Callable[..., dict[str, Any]], *, closed: bool) -> dict[str, Any]:
    """The subfields of a field in JSON Schema."""
    subfields = field.subfields.items()
    schema: dict[str, Any] = {"properties": {name: schema_of(one, closed=closed) for name, one in subfields}}
    required = [name for name, one in subfields if one.spec.required and is_blocking(one.spec.severity)]
    schema |= {"required": required} if required else {}
    return schema | {"additionalProperties": False} if closed else schema


def root_of(lines: Iterable[FieldLine]) -> ListedField:
    """Builds the tree of fields from the lines of a field list, and returns its root."""
    root = ListedField()
    for line in sorted(lines, key=lambda line: not line.chooses):
        keys = line.path.keys
        _insert(root, keys, ListedField(path=keys, subfields={}) if line.chooses else replace(line.field, subfields={}))
    return root


def _insert(root: ListedField, path: Sequence[str], field: ListedField) -> None:
    """Adds a field at its path. Missing parent fields are created without settings."""
    for depth, key in enumerate(path[:-1], 1):
        root = root.subfields.setdefault(key, ListedField(path=tuple(path[:depth]), subfields={}))
    existing = root.subfields.get(path[-1])
    root.subfields[path[-1]] = field if existing is None else replace(field, subfields=existing.subfields)
