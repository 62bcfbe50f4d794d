"""Checks messages by JSON Schema: on the tree, so that any format can be checked. Avro, Protobuf and OpenAPI schemas
are converted to JSON Schema first."""

from decimal import Decimal
from functools import cache
from pathlib import Path
from typing import Any, Final

import jsonschema_rs
import msgspec
from msgspec.structs import replace

from esb.config.contracts.avro import AvroSchema
from esb.config.contracts.contract import Contract, field_path, has_cells
from esb.config.contracts.openapi import load_schema
from esb.config.contracts.other_versions import ignored_keywords
from esb.config.contracts.proto import ProtoSchema
from esb.config.contracts.schema_files import BASE_URI, SchemaFolder, read_json
from esb.config.contracts.sensitive_fields import sensitive_properties
from esb.errors import MessageError, OptionError, Problem, build_problem
from esb.expressions.cell_forms import advise_conversion
from esb.expressions.file_numbers import Mark, cell_number
from esb.message.message import Message
from esb.message.shapes.json_shapes import FOLDER_URI, json_shape
from esb.redaction import one_line, shown

LIMITS: Final = frozenset(("minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "multipleOf"))
_MARKS: Final[frozendict[str, tuple[Mark, ...]]] = frozendict({",": (",",), "?": (".", ",")})

_MASKED_VALUE: Final = "the value"


def has_limit_for_texts(schema: Any) -> bool:
    """Whether a part of the schema has a limit for numbers, and allows a text."""
    if isinstance(schema, dict):
        is_here = not LIMITS.isdisjoint(schema) and "string" in str(schema.get("type", "string"))
        return is_here or has_limit_for_texts(list(schema.values()))
    return isinstance(schema, list) and any(map(has_limit_for_texts, schema))


def readings_of(tree: Any, decimal_mark: str) -> list[Any]:
    """Returns copies of a table's tree with numbers in place of numeric texts, one for each decimal mark that the file
    may have.

    This lets the limits of a JSON Schema hold for the cells of a table. By the standard they pass every text.
    """
    return [_with_numbers(tree, mark) for mark in _MARKS.get(decimal_mark, (".",))]


def _with_numbers(tree: Any, mark: Mark) -> Any:
    if isinstance(tree, dict):
        return {name: _with_numbers(value, mark) for name, value in tree.items()}
    if isinstance(tree, list):
        return [_with_numbers(item, mark) for item in tree]
    if not isinstance(tree, str):
        return tree
    numbers = (cell_number(tree.strip(), one) for one in (mark, *_MARKS["?"]))
    return next((number for number in numbers if number is not None), tree)


def avro_contract(name: str, file: Path) -> Contract:
    """Loads an Avro schema as a contract. Raises OptionError when it is invalid."""
    try:
        checker = JsonChecker(AvroSchema(read_json(file)).to_json_schema(), file.name, SchemaFolder(file))
    except (ValueError, jsonschema_rs.ReferencingError) as error:
        message = one_line(str(error).split("\n")[0], 200)
        raise OptionError("", f"{file.name} is not an Avro schema that can be used: {message}", code="E233") from error
    return Contract(name, "avsc", [file], checker, shape=checker.shape)


def proto_contract(name: str, file: Path) -> Contract:
    """Loads the first message of a `.proto` file as a contract. Raises OptionError when it is invalid."""
    try:
        schema = ProtoSchema(file)
    except ValueError as error:
        raise OptionError("", f"{file.name} is not a Protobuf schema that can be used: {error}", code="E233") from error
    checker = JsonChecker(schema.to_json_schema(), file.name, SchemaFolder(file))
    return Contract(name, "proto", schema.files, checker, shape=checker.shape)


def json_contract(name: str, file: Path) -> Contract:
    """Loads a JSON Schema as a contract. Raises OptionError when it is invalid."""
    folder = SchemaFolder(file)
    try:
        schema = read_json(file)
        checker = JsonChecker(schema, file.name, folder)
    except (ValueError, jsonschema_rs.ReferencingError) as error:
        message = folder.first_error or one_line(str(error).split("\n")[0], 200)
        raise OptionError("", f"{file.name} is not a JSON Schema that can be used: {message}", code="E233") from error
    hint = 'name the draft that is meant in "$schema": 04, 06, 07, 2019-09 or 2020-12'
    trees = zip(folder.files, [schema, *map(read_json, folder.files[1:])], strict=True)
    found = dict.fromkeys(f"{item.name}: {text}" for item, tree in trees for text in ignored_keywords(tree))
    warnings = [build_problem("W423", text, hint, waive_if="that part need not be checked") for text in found]
    return Contract(name, "json", folder.files, checker, warnings=warnings, shape=checker.shape)


def openapi_contract(folder: Path, name: str) -> Contract:
    """Loads one schema of an OpenAPI document as a contract. Raises OptionError when it is missing or invalid."""
    schema, files = load_schema(folder, name)
    try:
        checker = JsonChecker(schema, files[0].name, SchemaFolder(files[0]))
    except (ValueError, jsonschema_rs.ReferencingError) as error:
        message = one_line(str(error).split("\n")[0], 200)
        raise OptionError("", f"{name} is not a schema that can be used: {message}", code="E233") from error
    return Contract(name, "json", files, checker, shape=checker.shape)


class JsonChecker:
    """Checks the tree by JSON Schema 2020-12, or by the draft that `$schema` names. Decimals are compared exactly."""

    def __init__(self, schema: Any, name: str, folder: SchemaFolder) -> None:
        read = cache(folder.read)  # the shape is read later, when the files may have changed
        options: dict[str, Any] = {"retriever": read, "base_uri": BASE_URI + name, "mask": _MASKED_VALUE}
        self._validator = jsonschema_rs.validator_for(schema, **options)
        # Few checks ask for formats, and a large schema takes 30 MB for each validator.
        self._format_validator = cache(lambda: jsonschema_rs.validator_for(schema, **options, validate_formats=True))
        self.shape = json_shape(schema, name, lambda uri: read(uri.replace(FOLDER_URI, BASE_URI, 1)))
        self._names = list(schema.get("properties", ())) if isinstance(schema, dict) else []
        others = [read_json(file) for file in folder.files[1:]]
        self._has_limit_for_texts = has_limit_for_texts([schema, *others])
        self.secret = frozenset(name for part in (schema, *others) for name in sensitive_properties(part))

    def check(self, message: Message, formats: bool, /) -> list[Problem]:
        if type(message.body) is bytes:
            raise MessageError(
                "a JSON Schema needs the fields of the body. Add a read before the check",
                code="M280",
                place="body",
            )
        validator = self._format_validator() if formats else self._validator
        rules = message.tree_rules
        body = message.body
        if self._has_limit_for_texts and has_cells(message):
            return self._check_tree(validator, body) or self._check_cells(message)
        is_of_one = rules.numbered and rules.messages not in self._names
        if not is_of_one or all(rules.messages_of(body, name) is None for name in self._names):
            return self._check_tree(validator, body)
        return [
            replace(problem, place=field_path((rules.messages, at)) + problem.place.removeprefix("body"))
            for at, one in enumerate(body[rules.messages])
            for problem in self._check_tree(validator, one)
        ]

    def _check_cells(self, message: Message) -> list[Problem]:
        """Checks the numeric limits of the schema against the text cells of a table, read as numbers."""
        trees = readings_of(_to_plain_tree(message.body), message.mark_of_codec())
        errors = (error for tree in trees for error in self._validator.iter_errors(tree) if error.kind.name in LIMITS)
        return list({tuple(error.instance_path): _problem(error, self.secret) for error in errors}.values())

    def _check_tree(self, validator: Any, tree: Any) -> list[Problem]:
        try:
            return _find_problems(validator, tree, self.secret)
        except ValueError:  # the tree has times or similar values, from a `set` or a `map`
            return _find_problems(validator, _to_plain_tree(tree), self.secret)


def _find_problems(validator: Any, tree: Any, hidden_fields: frozenset[str]) -> list[Problem]:
    return [] if validator.is_valid(tree) else [_problem(error, hidden_fields) for error in validator.iter_errors(tree)]


def _to_plain_tree(tree: Any) -> Any:
    """The tree with times and other such values as texts, as they will be written. Decimals stay exact."""
    return msgspec.to_builtins(tree, builtin_types=(Decimal,), enc_hook=str)


def _problem(error: Any, hidden_fields: frozenset[str]) -> Problem:
    """The problem for one error of the validator. Its texts about missing and forbidden fields are replaced, because
    they describe the schema instead of the message."""
    path = error.instance_path
    kind = error.kind.name
    if kind == "required":
        return Problem("M231", "is missing", place=field_path([*path, error.kind.property]))
    if kind == "falseSchema":
        return Problem("M231", "is not allowed", place=field_path(path))
    place = field_path(path)
    message = one_line(error.message.replace(f"{_MASKED_VALUE} ", "", 1), 200)
    if isinstance(error.instance, (dict, list)) or not hidden_fields.isdisjoint(map(str, path)):
        return Problem("M231", message, place=place)
    if kind in ("type", "format"):
        message += advise_conversion(error.instance, "date" if kind == "format" else "decimal")
    return Problem("M231", f"{message}; it is {shown(error.instance, place)}", place=place)
