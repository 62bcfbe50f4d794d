"""Bundles a schema with all schemas that it refers to, converted to JSON Schema 2020-12."""

import posixpath
import re
from collections.abc import Callable, Mapping
from functools import cache
from pathlib import Path
from typing import Any, Final, Literal
from urllib.parse import unquote, urljoin

from esb.config.contracts.schema_files import BASE_URI, SchemaFolder
from esb.message.trees.json_pointer import resolve_pointer

Dialect = Literal["3.0", "json"]
"""The schemas of OpenAPI 3.0, or JSON Schema, which OpenAPI 3.1 uses."""

_SCHEMA_MAPS: Final = frozenset({"properties", "patternProperties", "dependentSchemas"})
"""Keywords whose value is a map of schemas."""
_SCHEMA_LISTS: Final = frozenset({"allOf", "anyOf", "oneOf", "prefixItems"})
_SUBSCHEMAS: Final = frozenset(
    {
        "items",
        "contains",
        "additionalProperties",
        "propertyNames",
        "if",
        "then",
        "else",
        "not",
        "unevaluatedItems",
        "unevaluatedProperties",
    }
)
_ONLY_JSON_SCHEMA: Final = frozenset(
    {
        "const",
        "patternProperties",
        "propertyNames",
        "contains",
        "if",
        "then",
        "else",
        "prefixItems",
        "dependentRequired",
        "dependentSchemas",
        "unevaluatedItems",
        "unevaluatedProperties",
        "minContains",
        "maxContains",
        "$defs",
        "$dynamicRef",
        "$anchor",
    }
)
"""Keywords of JSON Schema that OpenAPI 3.0 does not have."""
_LIMITS: Final = (("minimum", "exclusiveMinimum"), ("maximum", "exclusiveMaximum"))
_DROPPED: Final = frozenset({"$id", "id", "$schema", "$anchor", "$comment", "definitions", "$defs"})
"""Keywords that are dropped: they have no meaning in a bundle, where each schema has a name of its own."""
INVALID_IN_NAME: Final = re.compile(r"[^A-Za-z0-9._-]")


class SchemaBundle:
    """Collects a schema and all that it refers to in `schemas`, each once and under a name that is valid in OpenAPI.

    `prefix` is the pointer under which `schemas` will be placed. `root` is the name of the first schema; the names of
    the others begin with it. `for_responses` means that the schemas describe responses: in OpenAPI 3.0 a required
    `readOnly` field is required only in responses, and a `writeOnly` one only in requests.
    """

    def __init__(
        self,
        folder: SchemaFolder,
        read: Callable[[Path], Any],
        dialect_of: Callable[[Any], Dialect | None],
        *,
        prefix: str = "#/$defs/",
        root: str = "",
        for_responses: bool = False,
    ) -> None:
        self.schemas: dict[str, Any] = {}
        self._prefix = prefix
        self._root = root
        self._folder = folder
        self._tree = cache(read)
        self._dialect_of = dialect_of
        self._other_direction = "writeOnly" if for_responses else "readOnly"
        self._names: dict[tuple[Path, str], str] = {}

    def bundle(self, file: Path, pointer: str, dialect: Dialect) -> dict[str, Any]:
        """A complete schema with all that it refers to in `$defs`. Raises ValueError when a part is missing or
        invalid."""
        return {"$ref": self.add(file, pointer, dialect), "$defs": self.schemas}

    def add(self, file: Path, pointer: str, dialect: Dialect) -> str:
        """Adds a schema and all that it refers to. Returns the reference to it within the bundle."""
        tree = self._tree(file)
        dialect = self._dialect_of(tree) or dialect
        pointer = as_pointer(tree, pointer)
        key = file, pointer
        if key not in self._names:
            self._names[key] = name = self._unused_name(pointer.rpartition("/")[2] or file.name.partition(".")[0])
            self.schemas[name] = {}  # registered before it is converted, because it may refer to itself
            self.schemas[name] = self._convert(resolve_pointer(tree, pointer), file, dialect)
        return f"{self._prefix}{self._names[key]}"

    def _unused_name(self, wanted: str) -> str:
        wanted = INVALID_IN_NAME.sub("_", unquote(wanted).replace("~1", "/"))
        if self._root:
            wanted = f"{self._root}.{wanted}" if self.schemas else self._root
        names = (wanted, *(f"{wanted}-{number}" for number in range(2, len(self.schemas) + 3)))
        return next(name for name in names if name not in self.schemas)

    def _resolve_reference(self, file: Path, reference: str) -> tuple[Path, str]:
        """The file and the pointer of a reference in this file."""
        uri, _, pointer = reference.partition("#")
        if not uri:
            return file, pointer
        tree = self._tree(file)
        base = str(tree.get("$id", "")) if isinstance(tree, Mapping) and "openapi" not in tree else ""
        if "://" not in uri and ("://" in base or not (file.parent / unquote(uri)).is_file()):
            uri = urljoin(base, uri)
        if "://" not in uri:
            subfolder = file.resolve().relative_to(self._folder.path).parent.as_posix()
            uri = f"{BASE_URI}{posixpath.normpath(posixpath.join(subfolder, unquote(uri)))}"
        return self._folder.find_by_uri(uri), pointer

    def _convert(self, schema: Any, file: Path, dialect: Dialect) -> Any:
        """Converts one schema and its subschemas."""
        if not isinstance(schema, Mapping):
            if isinstance(schema, bool):
                return schema
            raise ValueError("a schema in it is neither a map nor true or false")
        schema = _convert_older_draft(self._convert_openapi_30(schema, file) if dialect == "3.0" else schema)
        converted: dict[str, Any] = {}
        for key, value in schema.items():
            if key in _DROPPED:
                continue
            if key in _SCHEMA_MAPS and isinstance(value, Mapping):
                converted[key] = {name: self._convert(part, file, dialect) for name, part in value.items()}
            elif key in _SCHEMA_LISTS and isinstance(value, list):
                converted[key] = [self._convert(part, file, dialect) for part in value]
            elif key in _SUBSCHEMAS and isinstance(value, (Mapping, bool)):
                converted[key] = self._convert(value, file, dialect)
            elif key == "$ref" and isinstance(value, str):
                converted[key] = self.add(*self._resolve_reference(file, value), dialect)
            else:
                converted[key] = value
        return converted

    def _convert_openapi_30(self, schema: Mapping[str, Any], file: Path) -> Mapping[str, Any]:
        """Converts a schema of OpenAPI 3.0 to JSON Schema. Raises ValueError for keywords of later versions: ignoring
        them would accept messages that the author means to refuse."""
        if "$ref" in schema:
            return {"$ref": schema["$ref"]}  # OpenAPI 3.0 ignores the keywords beside it
        if later := sorted(_ONLY_JSON_SCHEMA & set(schema)):
            raise ValueError(f'OpenAPI 3.0 has no "{later[0]}", which needs openapi: 3.1.0')
        converted = dict(schema)
        if converted.pop("nullable", False) is True and isinstance(converted.get("type"), str):
            converted["type"] = [converted["type"], "null"]
        if "required" in converted:
            properties = converted.get("properties", {})
            converted["required"] = [
                name
                for name in converted["required"]
                if not self._has_flag(properties.get(name), file, self._other_direction)
            ]
        return converted

    def _has_flag(self, schema: Any, file: Path, keyword: str) -> bool:
        """Whether a field has this keyword (`readOnly`, `writeOnly`) set, itself or in the schema that it refers to."""
        if isinstance(schema, Mapping) and "$ref" in schema:
            target, pointer = self._resolve_reference(file, str(schema["$ref"]))
            schema = resolve_pointer(self._tree(target), pointer)
        return isinstance(schema, Mapping) and schema.get(keyword) is True


def _convert_older_draft(schema: Mapping[str, Any]) -> Mapping[str, Any]:
    """Converts keywords of older drafts and of OpenAPI 3.0: limits with an exclusive flag, and lists in `items`."""
    converted = dict(schema)
    for limit, exclusive in _LIMITS:
        if isinstance(converted.get(exclusive), bool) and converted.pop(exclusive) and limit in converted:
            converted[exclusive] = converted.pop(limit)
    if isinstance(converted.get("items"), list):
        converted["prefixItems"] = converted.pop("items")
        converted |= {"items": converted.pop("additionalItems")} if "additionalItems" in converted else {}
    return converted


def as_pointer(tree: Any, fragment: str) -> str:
    """The pointer of a fragment, which may be an `$anchor`. Raises ValueError when no schema has that anchor."""
    pointer = fragment if fragment[:1] in ("", "/") else _find_anchor(tree, fragment, "")
    if pointer is None:
        raise ValueError(f"it refers to #{fragment[:80]}, which is not there")
    return pointer


def _find_anchor(tree: Any, name: str, pointer: str) -> str | None:
    if isinstance(tree, Mapping) and tree.get("$anchor") == name:
        return pointer
    items = tree.items() if isinstance(tree, Mapping) else enumerate(tree) if isinstance(tree, list) else ()
    for key, value in items:
        found = _find_anchor(value, name, f"{pointer}/{str(key).replace('~', '~0').replace('/', '~1')}")
        if found is not None:
            return found
    return None
