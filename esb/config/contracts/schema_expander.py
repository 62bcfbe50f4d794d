"""Reads contracts for trees as JSON Schema and expands their references, so that they can be compared."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from esb.config.contracts.avro import AvroSchema
from esb.config.contracts.contract import SCHEMATRON_SUFFIXES
from esb.config.contracts.field_list_parser import read_field_list
from esb.config.contracts.openapi import load_schema, split_name
from esb.config.contracts.proto import ProtoSchema
from esb.config.contracts.schema_bundle import as_pointer
from esb.config.contracts.schema_files import (
    BASE_URI,
    SchemaFolder,
    absolute_uri,
    read_json,
    with_absolute_references,
)
from esb.message.trees.json_pointer import resolve_pointer

SUFFIXES: Final = (".json", ".xsd", ".toml", ".avsc", ".proto", *SCHEMATRON_SUFFIXES)
"""JSON Schema, XML Schema, a field list, an Avro schema, a Protobuf schema, Schematron."""
ExpandedSchema = Mapping[str, Any]
_MAX_DEPTH: Final = 40
_ANNOTATIONS: Final = frozenset({"$id", "$schema", "$comment", "title", "description", "examples", "default", "$defs"})
"""Keywords that restrict nothing."""
IGNORED_KEYWORDS: Final = _ANNOTATIONS | {
    "definitions",
    "deprecated",
    "readOnly",
    "writeOnly",
    "about",
    "$anchor",
    "$vocabulary",
}
_LOWER_LIMITS: Final = frozenset({"minimum", "exclusiveMinimum", "minLength", "minItems", "minProperties"})
_UPPER_LIMITS: Final = frozenset({"maximum", "exclusiveMaximum", "maxLength", "maxItems", "maxProperties"})


def find_schema(folder: Path, name: str) -> tuple[Path, Any]:
    """The file of a contract, and its JSON Schema. Raises ValueError when there is no such contract."""
    if split_name(name) is not None:
        schema, files = load_schema(folder, name)
        return files[0], schema
    files = contract_files(folder, name)
    if not files:
        raise ValueError(f"there is no contract {name}")
    return files[0], read_schema(files[0])


def contract_files(folder: Path, name: str) -> list[Path]:
    """The files with the name of a contract. Schematron counts only without a file of another kind, and its source
    before its compiled form."""
    candidates = (folder / f"{name}{suffix}" for suffix in SUFFIXES)
    files = [file for file in candidates if file.is_file()]
    return [file for file in files if file.suffix not in SCHEMATRON_SUFFIXES] or files[:1]


def is_contract(file: Path) -> bool:
    """Whether a file is of a contract's kind. A stylesheet that writes no report of Schematron is a map."""
    if file.suffix in (".xsl", ".xslt"):
        return file.is_file() and b"http://purl.oclc.org/dsdl/svrl" in file.read_bytes()
    return file.suffix in SUFFIXES


def read_schema(file: Path) -> Any:
    """A contract for trees as JSON Schema. Raises ValueError and OSError, and ConfigError for a field list."""
    match file.suffix:
        case ".json":
            return read_json(file)
        case ".avsc":
            return AvroSchema(read_json(file)).to_json_schema()
        case ".proto":
            return ProtoSchema(file).to_json_schema()
    return read_field_list(file, None).to_json_schema()


class SchemaExpander:
    """Expands the references of one contract. All files come from the contract's own folder."""

    def __init__(self, file: Path, schema: Any) -> None:
        self._folder = SchemaFolder(file)
        self._known: dict[str, Any] = {}
        self.root = self._add_document(BASE_URI + file.name, schema)

    def _add_document(self, uri: str, schema: Any) -> Any:
        """Adds a document, with absolute references, by its address and by its own `$id`."""
        base = absolute_uri(uri, str(schema["$id"])) if isinstance(schema, dict) and "$id" in schema else uri
        self._known[uri] = self._known[base] = document = with_absolute_references(schema, uri, also_local=True)
        return document

    def expand(self, schema: Any, depth: int = 0) -> ExpandedSchema:
        """One schema with its `$ref` and `allOf` merged into it. References that cannot be resolved stay."""
        if not isinstance(schema, Mapping):
            return {} if schema is True else {"not": {}}
        expanded = {
            key: value for key, value in schema.items() if key not in IGNORED_KEYWORDS and key not in ("$ref", "allOf")
        }
        if depth > _MAX_DEPTH:
            return expanded
        parts = [self.expand(part, depth + 1) for part in schema.get("allOf", ())]
        if "$ref" in schema:
            target = self._resolve(str(schema["$ref"]))
            parts.append({"$ref": schema["$ref"]} if target is None else self.expand(target, depth + 1))
        for part in parts:
            expanded = merge_schemas(expanded, part)
        return expanded

    def _resolve(self, reference: str) -> Any:
        """The schema of a reference; None when it is not found."""
        uri, _, pointer = reference.partition("#")
        try:
            schema = self._known[uri] if uri in self._known else self._add_document(uri, self._folder.read(uri))
            return resolve_pointer(schema, as_pointer(schema, pointer))
        except ValueError:
            return None


def merge_schemas(one: ExpandedSchema, other: ExpandedSchema) -> dict[str, Any]:
    """A schema that accepts only the values that both schemas accept."""
    merged = dict(one)
    for key, value in other.items():
        merged[key] = value if key not in merged or merged[key] == value else _merge_keyword(key, merged[key], value)
    return merged


def _merge_keyword(key: str, one: Any, other: Any) -> Any:
    if key == "properties":
        return {**one, **{name: {"allOf": [one[name], part]} if name in one else part for name, part in other.items()}}
    if key == "required":
        return [*one, *(name for name in other if name not in one)]
    if key in ("type", "enum"):
        first_values, second_values = ([value] if isinstance(value, str) else value for value in (one, other))
        return [value for value in first_values if value in second_values]
    if key in _LOWER_LIMITS or key in _UPPER_LIMITS:
        return max(one, other) if key in _LOWER_LIMITS else min(one, other)
    if key == "additionalProperties":
        return one if one is False or other is True else other
    return {"both": [one, other]}
