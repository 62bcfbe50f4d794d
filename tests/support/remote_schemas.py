"""Schemas that cases of the JSON Schema Test Suite refer to on a server of theirs: made anew from what the cases say of
them, since the corpora have the cases alone."""

import json
from pathlib import Path
from typing import Any, Final

SERVER: Final = "localhost:1234/draft2020-12"
_HERE: Final = f"http://{SERVER}/"
_DRAFT: Final = "https://json-schema.org/draft/2020-12"
_WHOLE: Final = {"type": "integer"}
_TEXT: Final = {"type": "string"}

SCHEMAS: Final[dict[str, Any]] = {
    "integer.json": _WHOLE,
    "baseUriChange/folderInteger.json": _WHOLE,
    "baseUriChangeFolder/folderInteger.json": _WHOLE,
    "baseUriChangeFolderInSubschema/folderInteger.json": _WHOLE,
    "subSchemas.json": {"$defs": {"integer": _WHOLE, "refToInteger": {"$ref": "#/$defs/integer"}}},
    "locationIndependentIdentifier.json": {
        "$defs": {"refToInteger": {"$ref": "#whole"}, "other": {"$anchor": "whole", **_WHOLE}, "foo": {"$anchor": "foo", **_WHOLE}}
    },
    "name-defs.json": {"$defs": {"orNull": {"anyOf": [{"type": "null"}, {"$ref": "#"}]}}, **_TEXT},
    "ref-and-defs.json": {"$ref": "#/$defs/inner", "$defs": {"inner": {"properties": {"bar": _TEXT}}}},
    "nested/foo-ref-string.json": {"properties": {"foo": {"$ref": "string.json"}}},
    "nested/string.json": _TEXT,
    "different-id-ref-string.json": {"$id": f"{_HERE}real.json", "$ref": "#/$defs/bar", "$defs": {"bar": _TEXT}},
    "urn-ref-string.json": {"$id": "urn:example:text", "$ref": "#/$defs/bar", "$defs": {"bar": _TEXT}},
    "nested-absolute-ref-to-string.json": {
        "$ref": f"{_HERE}inner.json", "$defs": {"bar": {"$id": f"{_HERE}inner.json", **_TEXT}}
    },
    "detached-ref.json": {"$defs": {"foo": {"$ref": "#apart"}, "apart": {"$anchor": "apart", **_WHOLE}}},
    "detached-dynamicref.json": {"$defs": {"foo": {"$dynamicRef": "#apart"}, "apart": {"$dynamicAnchor": "apart", **_WHOLE}}},
    "tree.json": {
        "$id": f"{_HERE}tree.json",
        "$dynamicAnchor": "node",
        "properties": {"data": True, "children": {"type": "array", "items": {"$dynamicRef": "#node"}}},
    },
    "extendible-dynamic-ref.json": {
        "$id": f"{_HERE}extendible-dynamic-ref.json",
        "properties": {"elements": {"type": "array", "items": {"$dynamicRef": "#elements"}}},
        "required": ["elements"],
        "additionalProperties": False,
        "$defs": {"elements": {"$dynamicAnchor": "elements"}},
    },
    "metaschema-no-validation.json": {
        "$id": f"{_HERE}metaschema-no-validation.json",
        "$vocabulary": {f"{_DRAFT}/vocab/core": True, f"{_DRAFT}/vocab/applicator": True},
        "$dynamicAnchor": "meta",
        "allOf": [{"$ref": f"{_DRAFT}/meta/core"}, {"$ref": f"{_DRAFT}/meta/applicator"}],
    },
    "metaschema-optional-vocabulary.json": {
        "$id": f"{_HERE}metaschema-optional-vocabulary.json",
        "$vocabulary": {
            f"{_DRAFT}/vocab/core": True, f"{_DRAFT}/vocab/validation": True, f"{_HERE}vocab/custom": False
        },
        "$dynamicAnchor": "meta",
        "allOf": [{"$ref": f"{_DRAFT}/meta/core"}, {"$ref": f"{_DRAFT}/meta/validation"}],
    },
}  # fmt: skip


def put_into(contracts: Path) -> None:
    """Each in contracts/ under its host and path."""
    for name, schema in SCHEMAS.items():
        path = contracts / SERVER / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(json.dumps({"$schema": f"{_DRAFT}/schema", **schema}))
