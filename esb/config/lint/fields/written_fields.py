"""Holds the fields that a map and `set` write against the contract that the result must keep. Pure."""

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final, Literal, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from esb.config.contracts.known_fields import KnownFields
from esb.config.lint.fields.known_fields import is_outside_codes, list_codes, path_keys, with_field
from esb.config.map_fields import Computed, Each, Fixed, MapSpec
from esb.config.sections.expressions import ExpressionChecker
from esb.config.specs.components import StepSpec
from esb.config.toml.diagnostics import closest_name
from esb.expressions.syntax.syntax_tree import Call, Constant, Macro, Ternary
from esb.message.bodies.comparison import format_json
from esb.message.shapes.shape import UNKNOWN_SHAPE, Shape, ShapeField
from esb.message.shapes.walks import Keys

_CERTAIN_TYPES: Final = frozenset(("string", "bool", "int", "uint", "double", "decimal"))
"""Types that a field keeps until an expression reads it."""
_QUALIFIER: Final = re.compile(r"\{.*\}|(?<!\w)(?!xmlns:)[\w.-]+:")
_PLAIN_PATH: Final = re.compile(r"(body|item)(\.\w+)*")
_MAX_NAMED_BRANCHES: Final = 6
Kind = Literal["absent", "present"]


class ResultShapes:
    """Infers the shapes (fields and types) of the results of maps and expressions.

    The `limits` of a shape have its type in expressions as `result`, the `constants` that it may give, the expression
    that it is a `copy` of, and the list that `each` goes through.
    """

    def __init__(self, maps: Mapping[str, MapSpec], expressions: ExpressionChecker) -> None:
        self._maps = maps
        self._expressions = expressions
        self._shapes: dict[str, Shape] = {}

    def of_map(self, name: str) -> Shape:
        """Returns the shape of a map's result. Nothing is known of a map within itself, or of an object into which
        other fields are copied.
        """
        if name not in self._maps or name in self._shapes:
            return self._shapes.get(name, UNKNOWN_SHAPE)
        self._shapes[name] = UNKNOWN_SHAPE
        shape = Shape(closed=True)
        entries = self._maps[name].entries
        named = {entry.path[0]: entry.value for entry in entries if entry.role == "let"}
        for entry in (entry for entry in entries if entry.role == "field"):
            value = self.of_value(entry.value)
            given = named.get(entry.value.text.strip()) if isinstance(entry.value, Computed) else None
            if given is not None:
                value = self.of_value(given)
            shape = with_field(shape, entry.path, value, least=int(not self._may_be_left_out(entry.value)))
        for entry in sorted((entry for entry in entries if entry.role == "copy"), key=lambda entry: -len(entry.path)):
            shape = with_field(shape, entry.path, UNKNOWN_SHAPE)
        self._shapes[name] = shape
        return shape

    def _may_be_left_out(self, value: Computed | Fixed | Each) -> bool:
        if not isinstance(value, Computed):
            return False
        program = self._expressions.parse_expression(value.text, "item")
        return (
            "optional" in value.text or "?" in value.text or (program is not None and program.type == "optional_type")
        )

    def of_value(self, value: Computed | Fixed | Each) -> Shape:
        if isinstance(value, Each):
            return replace(self.of_map(value.map), limits={"each": "" if value.by else value.items.text})
        if isinstance(value, Fixed):
            return Shape(type="text", limits={"constants": [value.value]})
        if (program := self._expressions.parse_expression(value.text, "item")) is None:
            return UNKNOWN_SHAPE
        constants = list(_constants(program.tree))
        if program.type in _CERTAIN_TYPES:
            return Shape(type="text", limits={"result": program.type, "constants": constants})
        return Shape(limits={"constants": constants, "copy": value.text, "is_number": _is_calculation(program.tree)})


def _only_constants(value: Shape) -> Shape:
    return Shape(limits={"constants": value.limits.get("constants", ())})


def _is_calculation(node: Any) -> bool:
    """Whether an expression is arithmetic, and so gives a single value. `+` also joins lists, so it counts only beside
    a constant or another calculation.
    """
    if isinstance(node, Call) and node.name == "+":
        return any(isinstance(part, Constant) or _is_calculation(part) for part in node.arguments)
    return isinstance(node, Call) and node.name in ("-", "*", "/", "%", "round", "sum")


def _shape_of_path(text: str, scope: Mapping[str, Shape]) -> Shape:
    """The shape of an expression that is only a path."""
    root, *keys = text.strip().split(".")
    return scope.get(root, UNKNOWN_SHAPE).at(keys) if _PLAIN_PATH.fullmatch(text.strip()) else UNKNOWN_SHAPE


def _constants(node: Any) -> Iterator[Any]:
    """The literals that can become the value of an expression."""
    match node:
        case Constant(value=value):
            yield value
        case Ternary(yes=yes, no=no):
            yield from (*_constants(yes), *_constants(no))
        case Macro(name="default" | "optional"):
            yield from (value for part in (node.operand, *node.arguments) for value in _constants(part))


class WrittenBody(Struct, frozen=True):
    """What the steps since the last map or read have changed in a body, for the comparison with a contract.

    It has the paths that steps have set, each with the shape of its value, the removed paths, the `root` of a write and
    its `namespaces` if it writes XML, and the `source` that the last map has read. With `gets_namespaces` a schema
    gives the names without a prefix their namespaces.
    """

    sets: Mapping[Keys, Shape] = {}
    removed: frozenset[Keys] = frozenset()
    root: str = ""
    namespaces: Mapping[str, str] | None = None
    source: Shape = UNKNOWN_SHAPE
    gets_namespaces: bool = False

    def after_step(self, step: StepSpec, results: ResultShapes, before: Shape) -> WrittenBody:
        """Returns the changes after one more step. `before` is the shape of the body in front of it."""
        effect = step.effect
        if effect.body == "written":
            options = step.option("codec_options", {})
            namespaces = dict(options.get("namespaces") or {}) if step.main_value == "xml" else None
            is_ordered = bool(options.get("order") and (namespaces or {}).get("default"))
            return replace(self, root=str(options.get("root") or ""), namespaces=namespaces, gets_namespaces=is_ordered)
        if effect.body != "same" or "body" in effect.edits:
            return WrittenBody(source=before if effect.map else UNKNOWN_SHAPE)
        edited = set(map(path_keys, effect.edits)) - {()}
        sets = {path: value for path, value in self.sets.items() if not any(path[: len(e)] == e for e in edited)}
        texts = step.main_value if isinstance(step.main_value, dict) else {}
        for path in filter(path_keys, effect.sets):
            text = texts.get(path)
            value = results.of_value(Computed(text, step.place)) if isinstance(text, str) else UNKNOWN_SHAPE
            sets[path_keys(path)] = _only_constants(value)  # an element of XML keeps its attributes
        return replace(self, sets=sets, removed=self.removed | set(map(path_keys, effect.removes)))

    def corrects(self, path: Keys, kind: Kind) -> bool:
        """Whether a step behind the map has set this field, or removed it."""
        if kind == "absent":
            return any(_local(one[: len(path)]) == path for one in self.sets)
        return any(_local(one) == path[: len(one)] for one in self.removed - self.sets.keys() - {()})


class ContractMismatch(NamedTuple):
    """A difference between the written body and a contract, at one field. `declarer` is the map, or "set". `is_certain`
    says that it holds for every message.
    """

    declarer: str
    path: Keys
    kind: Kind
    text: str
    is_certain: bool
    hint: str = ""


def find_differences(
    body: KnownFields | None, output: WrittenBody, contract: KnownFields, prefixes: Mapping[str, str]
) -> list[ContractMismatch]:
    """Compares the output of a map and of `set` steps with a contract. Returns the fields that are missing or not
    allowed, and the constants that are none of its codes.
    """
    given = [("set", _holding(path, value)) for path, value in output.sets.items()]
    if body is not None and body.declarer.startswith("map "):
        given.insert(0, (body.declarer, body.shape))
    is_wrapped = bool(output.root) and all(list(shape.fields()) != [output.root] for _, shape in given[:1])
    found: dict[tuple[Keys, str], ContractMismatch] = {}
    for declarer, shape in given:
        whole = with_field(Shape(closed=True), [output.root], shape, least=1) if is_wrapped else shape
        is_new_xml = declarer != "set" and contract.values == "xml" and output.namespaces is not None
        comparison = _Comparison(
            declarer,
            contract,
            {**prefixes, **(output.namespaces or {})} if is_new_xml else None,
            output.gets_namespaces,
        )
        for one in comparison.differences(
            whole, contract.shape, (), {"body": output.source}, is_sure=declarer != "set"
        ):
            if not output.corrects(one.path[is_wrapped:], one.kind):
                found.setdefault((one.path, one.text), one)
    return list(found.values())


def _local(keys: Keys) -> Keys:
    """The keys without the prefixes and namespaces of XML."""
    return tuple(_QUALIFIER.sub("", key) for key in keys)


def _holding(path: Keys, value: Shape) -> Shape:
    """Builds the shape of an object that has `value` at this path, and may have any other fields."""
    return Shape(fields=lambda: {path[0]: ShapeField(path[0], lambda: _holding(path[1:], value))}) if path else value


class _Comparison:
    """Compares the shape of a result with a contract, field by field. A map that is used twice for one type is compared
    once.
    """

    def __init__(
        self, declarer: str, contract: KnownFields, namespaces: Mapping[str, str] | None, gets_namespaces: bool
    ) -> None:
        self._gets_namespaces = gets_namespaces
        self._namespaces = namespaces
        self._missed_namespaces: set[str] = set()
        self._declarer = declarer
        self._contract = contract
        self._is_xml = contract.values == "xml"
        self._seen: set[tuple[object, Shape]] = set()

    def differences(
        self, given: Shape, wanted: Shape, above: Keys, scope: Mapping[str, Shape], *, is_sure: bool
    ) -> Iterator[ContractMismatch]:
        """Yields the mismatches between a given and a wanted shape, at the path `above` and below it. `scope` has the
        shapes of the variables that the map reads.
        """
        if (key := (given.fields if "each" in given.limits else given, wanted)) in self._seen:
            return
        self._seen.add(key)
        if "each" in given.limits:
            scope = {**scope, "item": _shape_of_path(given.limits["each"], scope)}
        copied = _shape_of_path(given.limits.get("copy", ""), scope)
        if self._is_xml and (given.limits.get("is_number") or (copied.type and not copied.fields())):
            given = replace(given, type="text")
        for value in given.limits.get("constants", ()):
            if is_outside_codes(value, wanted):
                text = f"cannot be {format_json(value):.80}"
                yield ContractMismatch(self._declarer, above, "present", text, False, list_codes(wanted))
        is_sure = is_sure and not given.type
        fields = {self._name(key, wanted): field for key, field in given.fields().items()}
        yield from self._missing(given, fields, wanted, above, is_sure=is_sure)
        for name, field in fields.items():
            if (declared := wanted.field(name)) is not None:
                yield from self._other_namespace(field, declared, wanted, above)
                yield from self.differences(field.shape, declared.shape, (*above, name), scope, is_sure=is_sure)
            elif name == "#text" and self._is_xml:
                yield from self.differences(_only_constants(field.shape), wanted, above, scope, is_sure=False)
            elif self._contract.has_names(wanted, name) and wanted.lacks(name):
                hint = f'did you mean "{near}"?' if (near := closest_name(name, wanted.fields())) else ""
                is_certain = is_sure and field.least > 0
                yield ContractMismatch(self._declarer, (*above, name), "present", "is not allowed", is_certain, hint)

    def _other_namespace(
        self, field: ShapeField, declared: ShapeField, owner: Shape, above: Keys
    ) -> Iterator[ContractMismatch]:
        """Yields a mismatch if an XML element is written in another namespace than the contract has. Each namespace is
        reported once. A schema without one may have inherited it.
        """
        if any(key.startswith("@xmlns") for key in field.shape.fields()):
            self._namespaces = None
        known = self._namespaces
        wanted = declared.namespace
        if known is None or not wanted or field.name.startswith(("@", "{")) or wanted in self._missed_namespaces:
            return
        prefix = field.name.rpartition(":")[0]
        given = known.get(prefix or "default", "")
        if given == wanted or (owner.content and f"{{{given}}}{declared.name}" in owner.content.names):
            return
        if self._gets_namespaces and not prefix and (above or not given):
            return
        self._missed_namespaces.add(wanted)
        hint = f'add namespaces = {{ default = "{wanted}" }} to the write'
        if above or prefix:
            free = f"ns{len(self._missed_namespaces)}"
            right = next((name for name, uri in known.items() if uri == wanted and name != "default"), free)
            hint = f'write "{right}:{declared.name}", with {right} = "{wanted}" in [namespaces]'
        text = f"is in {f'the namespace {given}' if given else 'no namespace'}, which is wrong"
        yield ContractMismatch(self._declarer, (*above, declared.name), "present", text, False, hint)

    def _missing(
        self, given: Shape, fields: Mapping[str, ShapeField], wanted: Shape, above: Keys, *, is_sure: bool
    ) -> Iterator[ContractMismatch]:
        """Yields the required fields and choices that an object lacks or may lack. An object whose fields are all
        optional is left out with them.
        """
        if self._is_xml and wanted.nullable and "@nil" in fields:
            return
        is_whole = given.closed or (self._is_xml and bool(given.type))
        is_there = not above or any(field.least for field in fields.values())
        for name in sorted(name for name, field in wanted.fields().items() if field.least):
            if name not in fields and is_whole:
                hint = ""
                if above and given.type and name.startswith("@"):
                    hint = f'write the value as {above[-1]}."#text", and add {above[-1]}."{name}" = {{ text = "..." }}'
                yield ContractMismatch(self._declarer, (*above, name), "absent", "is missing", is_sure, hint)
            elif name in fields and not fields[name].least and given.closed and is_there:
                yield ContractMismatch(self._declarer, (*above, name), "absent", "may be missing", False)
        if not is_whole:
            return
        for branches in wanted.open_choices(fields):
            named = list(dict.fromkeys(map(" with ".join, branches)))
            text = " or ".join(named[:_MAX_NAMED_BRANCHES] + ["..."] * (len(named) > _MAX_NAMED_BRANCHES))
            yield ContractMismatch(self._declarer, above, "absent", f"needs {text}", False)

    def _name(self, key: str, owner: Shape) -> str:
        """The name that the contract has for a key with a prefix or a namespace of XML."""
        (local,) = _local((key,))
        return local if key not in owner.fields() and (self._is_xml or local in owner.fields()) else key
