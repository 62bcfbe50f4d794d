"""Exports a contract for senders: its schemas, for the OpenAPI 3.1 document of an http source."""

from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

from esb.config.contracts import openapi
from esb.config.contracts.contract import Contract, hash_files
from esb.config.contracts.field_list import FieldList, ListedField, is_blocking, length_keywords, object_keywords
from esb.config.contracts.field_list_parser import read_field_list
from esb.config.contracts.schema_bundle import INVALID_IN_NAME, SchemaBundle
from esb.config.contracts.schema_expander import read_schema
from esb.config.contracts.schema_files import SchemaFolder
from esb.config.contracts.value_types import Kind
from esb.config.contracts.versions import VersionedContract
from esb.errors import ConfigError

COMPONENTS: Final = "#/components/schemas/"
_TYPE_SCHEMAS: Final[Mapping[Kind, Mapping[str, str]]] = {
    "text": {"type": "string"},
    "int": {"type": "integer"},
    "decimal": {"type": "number"},
    "boolean": {"type": "boolean"},
    "date": {"type": "string", "format": "date"},
    "timestamp": {"type": "string", "format": "date-time"},
    "list": {"type": "array"},
    "map": {"type": "object"},
}

Schemas = dict[str, Any]


def export_contract(contract: Contract) -> tuple[Any, Schemas]:
    """The schema of a body, and the schemas that it refers to, by name.

    The schema is empty when it cannot be exported: for a contract of XML, for an invalid file, and for files that have
    changed since they were loaded, because messages are checked against the old ones.
    """
    if isinstance(contract, VersionedContract):
        versions = [(version, *export_contract(version.contract)) for version in contract.versions]
        schemas = {name: schema for _, _, inner in versions for name, schema in inner.items()}
        return {"anyOf": [schema for _, schema, _ in versions]}, schemas
    if not contract.checks_xml and hash_files(contract.files) == contract.hash:
        with suppress(ValueError, OSError, ConfigError):
            return _export_single(contract)
    return {}, {}


def _export_single(contract: Contract) -> tuple[Any, Schemas]:
    file, place = openapi.split_name(contract.name) or (contract.name, "")
    name = INVALID_IN_NAME.sub(".", ".".join([file.partition(".openapi.")[0], *place.split("/")[-1:]]).strip("."))
    if contract.kind == "toml":
        return {"$ref": f"{COMPONENTS}{name}"}, {name: _export_field_list(read_field_list(contract.files[0], None))}
    read = read_schema if contract.kind in ("avsc", "proto") else openapi.read_document
    bundle = SchemaBundle(SchemaFolder(contract.files[0]), read, openapi.dialect_of, prefix=COMPONENTS, root=name)
    return {"$ref": bundle.add(contract.files[0], place, "json")}, bundle.schemas


def _export_field_list(field_list: FieldList) -> Any:
    """The schema of a field list. Code lists are left out: they may be confidential, such as a list of customers."""
    return _export_field(field_list.root, closed=not field_list.allows_others)


def _export_field(field: ListedField, *, closed: bool) -> dict[str, Any]:
    spec = field.spec
    schema: dict[str, Any] = {"description": spec.about} if spec.about else {}
    if is_blocking(spec.severity):
        schema |= _TYPE_SCHEMAS["text" if spec.format else spec.type] if spec.type else {}
        schema |= {"enum": list(spec.enum)} if spec.enum else {}
        schema |= {"pattern": f"^(?:{spec.pattern})$"} if spec.pattern else {}
        if field.range is not None and spec.type not in ("date", "timestamp"):
            schema |= {"minimum": field.range.low, "maximum": field.range.high}
        schema |= length_keywords(field)
    schema = {key: value for key, value in schema.items() if value is not None}
    return schema | _export_subfields(field, schema, closed=closed) if field.subfields else schema


def _export_subfields(field: ListedField, schema: Mapping[str, Any], *, closed: bool) -> dict[str, Any]:
    """Returns the JSON Schema keywords for the fields below a field. For a list they describe each item. Without a type
    they describe the value, or each of its items.
    """
    map_schema = {"type": "object", **object_keywords(field, _export_field, closed=closed)}
    if schema.get("type") == "array":
        return {"items": map_schema}
    if not field.path or schema.get("type") == "object":
        return map_schema
    return {"anyOf": [map_schema, {"type": "array", "items": map_schema}]}
