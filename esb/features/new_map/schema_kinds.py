"""Tells schemas from samples by their content. Pure."""

import json
import re
from contextlib import suppress
from typing import Any, Final, Literal

from lxml import etree

from esb.message.bodies.encoding import marked_encoding
from esb.message.csv.csv_reader import CsvDialect, CsvReader
from esb.message.csv.header_rule import HeaderRule

SchemaKind = Literal["", "XML Schema", "WSDL", "JSON Schema", "OpenAPI document", "CSV header"]

_XML_ROOTS: Final[dict[str, SchemaKind]] = {
    "{http://www.w3.org/2001/XMLSchema}schema": "XML Schema",
    "{http://schemas.xmlsoap.org/wsdl/}definitions": "WSDL",
    "{http://www.w3.org/ns/wsdl}description": "WSDL",
}
_OPENAPI_IN_YAML: Final = re.compile(r"""^["']?(openapi|swagger)["']? *: *["']?\d""", re.MULTILINE)
_TYPES: Final = ("string", "number", "integer", "boolean", "object", "array")
_KEYWORDS: Final = (
    "id",
    "title",
    "description",
    "required",
    "properties",
    "additionalProperties",
    "definitions",
    "allOf",
    "anyOf",
    "oneOf",
    "examples",
)
_MAX_HEADER_BYTES: Final = 100_000
_AS_HEADER: Final = "write the names of its {} into one line of a CSV file, and give that file"
_OTHER_DESCRIPTIONS: Final = {
    r"(?im)^ *create\s+(?:\w+\s+){0,3}table\s[^(]{1,200}\(": (
        f"the definition of a table: {_AS_HEADER.format('columns')}"
    ),
    r"(?i)\A(?=.*\b(?:source|from)[ _]?(?:field|x?path|element))(?=.*\b(?:target|destination|to)[ _]?"
    r"(?:field|x?path|element)).*\n\s*\S": (
        f"a table of field mappings: {_AS_HEADER.format('target fields')}, or the receiver's schema. "
        "Then write its rules into the gaps"
    ),
    r"(?ms)^\$schema: |\A(?=.*^type: *object\b)(?=.*^properties:)": "a JSON Schema in YAML: convert it to JSON",
}
"""The advice for each description that esb cannot read, by a pattern of its text."""


def find_schema_kind(content: bytes) -> SchemaKind:
    """Returns the kind of schema that a file contains, such as "WSDL", or "" if the file is a sample."""
    text = _decode(content)
    if text.startswith("<"):
        root = parse_xml(content)
        return "" if root is None else _XML_ROOTS.get(root.tag, "")
    if text.startswith("{"):
        tree = parse_json(content) or {}
        if tree.keys() & {"openapi", "swagger"} and tree.keys() & {"paths", "components"}:
            return "OpenAPI document"
        return "JSON Schema" if _is_json_schema(tree) else ""
    if _OPENAPI_IN_YAML.search(text):
        return "OpenAPI document"
    return "CSV header" if not describe_unreadable(content) and read_header(content) else ""


def describe_unreadable(content: bytes) -> str:
    """Names a kind of description that esb cannot read, such as an SQL table, with advice; else ""."""
    text = _decode(content[:20_000])
    found = (advice for pattern, advice in _OTHER_DESCRIPTIONS.items() if re.search(pattern, text))
    return "" if text.startswith(("<", "{", "[")) else next(found, "")


def read_header(content: bytes) -> list[str]:
    """Returns the column names if a CSV file has only a header of several columns, and otherwise []."""
    text = _decode(content[:_MAX_HEADER_BYTES])
    if len(content) > _MAX_HEADER_BYTES or "\0" in text or "\ufffd" in text or text.startswith(("[", "MSH|")):
        return []
    delimiter = HeaderRule().find_in_text(text, by_width=True).delimiter
    records = CsvReader([text.encode()], CsvDialect(delimiter, skip_spaces=True))
    rows = [row for row in records if not row.is_blank(delimiter) and not row.is_separator_line(delimiter)]
    columns = [name.strip() for name in rows[0].cells[: rows[0].named_width()]] if len(rows) == 1 else []
    return columns if len(columns) > 1 and all(any(map(str.isalpha, name)) for name in columns) else []


def parse_xml(content: bytes) -> Any:
    """The root element, as far as it can be read; else None."""
    with suppress(etree.XMLSyntaxError):
        return etree.fromstring(content, etree.XMLParser(resolve_entities=False, no_network=True, recover=True))
    return None


def parse_json(content: bytes) -> Any:
    """Parses JSON. Returns None if the content is not JSON."""
    with suppress(ValueError, RecursionError):
        return json.loads(content)
    return None


def _decode(content: bytes) -> str:
    """The text by which the kind of a file is recognised. Wrong bytes are left for its reader to refuse."""
    return content.decode(marked_encoding(content) or "utf-8", "replace").lstrip("\ufeff").lstrip()


def _is_json_schema(tree: Any) -> bool:
    """Whether a JSON document is a JSON Schema rather than a sample.

    A sample may have a `$schema` too, which names its own schema. Without a type, each key must be a keyword.
    """
    if "$schema" in tree:
        return "json-schema.org/" in str(tree["$schema"])
    is_typed = any(name in _as_list(tree.get("type")) for name in ("object", "array"))
    if not is_typed and not all(key.startswith(("$", "x-")) or key in _KEYWORDS for key in tree):
        return False
    tables = [tree[key] for key in ("properties", "definitions", "$defs") if isinstance(tree.get(key), dict)]
    parts = [part for table in tables for part in table.values()]
    parts += [part for key in ("items", "allOf", "anyOf", "oneOf") for part in _as_list(tree.get(key))]
    return "$ref" in tree or (is_typed and type(tree.get("required")) is list) or any(map(_describes_value, parts))


def _describes_value(part: Any) -> bool:
    if not isinstance(part, dict) or "value" in part:
        return False
    has_type = any(name in _TYPES for name in _as_list(part.get("type")))
    return has_type or not part or bool(part.keys() & {"$ref", "properties", "enum"})


def _as_list(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]
