"""Finds the fields that contracts mark as sensitive, so that their values are hidden."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from esb.config.contracts.contract import Contract
from esb.config.contracts.field_list_parser import read_field_list
from esb.config.contracts.openapi import read_document
from esb.errors import ConfigError, EsbError
from esb.message.trees.tree_rules import TreeRules

DATA_CLASSES: Final = ("pii", "phi", "pci", "secret")
_KEYWORDS: Final = (b"x-class", b"writeOnly")


def sensitive_fields(folder: Path, formats: Sequence[TreeRules] = ()) -> Mapping[str, str]:
    """The names of the sensitive fields in all contracts of a folder, each with its class. Invalid contracts are
    skipped: `esb check` reports them. `formats` are the formats in use, which may have numbers for the names."""
    fields: dict[str, str] = {}
    for file in sorted(file for pattern in ("*.json", "*.yaml", "*.yml") for file in folder.rglob(pattern)):
        with suppress(ValueError, EsbError, OSError):
            if any(word in file.read_bytes() for word in _KEYWORDS):  # parsing a large document takes long
                fields |= sensitive_properties(read_document(file))
    for file in sorted(folder.glob("*@*.toml")):
        with suppress(ConfigError, OSError):
            fields |= read_field_list(file, None).data_classes(formats)
    return fields


def contract_classes(contract: Contract) -> set[str]:
    """The classes that one contract gives its fields, in any of its versions."""
    if not contract.secret:
        return set()
    classes: set[str] = set()
    for file in contract.files:
        if file.suffix == ".toml" and "@" in file.name:
            classes |= set(read_field_list(file, None).data_classes().values())
        elif file.suffix in (".json", ".yaml", ".yml"):
            classes |= {kind for name, kind in _find_sensitive(read_document(file)) if name in contract.secret}
    return classes


def sensitive_properties(schema: Any) -> Mapping[str, str]:
    """All properties of a JSON Schema, at any depth, that have an `x-class` or are write-only, each with its class."""
    return dict(_find_sensitive(schema))


def _find_sensitive(schema: Any) -> Iterator[tuple[str, str]]:
    if isinstance(schema, list):
        for part in schema:
            yield from _find_sensitive(part)
    elif isinstance(schema, dict):
        yield from _sensitive_properties(schema.get("properties"))
        for part in schema.values():
            yield from _find_sensitive(part)


def _sensitive_properties(properties: Any) -> Iterator[tuple[str, str]]:
    if not isinstance(properties, dict):
        return
    for name, value in properties.items():
        if isinstance(value, dict) and value.get("x-class") in DATA_CLASSES:
            yield name, value["x-class"]
        elif isinstance(value, dict) and value.get("writeOnly") is True:
            yield name, "secret"
