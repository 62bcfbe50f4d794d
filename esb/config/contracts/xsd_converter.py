"""Converts an XML Schema to JSON Schema, as far as that can express it. The result shows which fields expressions can
use and how two versions differ."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final
from xml.etree import ElementTree

_XS: Final = "{http://www.w3.org/2001/XMLSchema}"
_MAX_DEPTH: Final = 40
_TEXT: Final = ("text",)
"""The type of any value in XML: each one is a text too."""
_INTEGERS: Final[Mapping[str, Mapping[str, int]]] = {
    "integer": {},
    "long": {"minimum": -(2**63), "maximum": 2**63 - 1},
    "int": {"minimum": -(2**31), "maximum": 2**31 - 1},
    "short": {"minimum": -(2**15), "maximum": 2**15 - 1},
    "byte": {"minimum": -128, "maximum": 127},
    "unsignedLong": {"minimum": 0, "maximum": 2**64 - 1},
    "unsignedInt": {"minimum": 0, "maximum": 2**32 - 1},
    "unsignedShort": {"minimum": 0, "maximum": 2**16 - 1},
    "unsignedByte": {"minimum": 0, "maximum": 255},
    "nonNegativeInteger": {"minimum": 0},
    "positiveInteger": {"minimum": 1},
    "nonPositiveInteger": {"maximum": 0},
    "negativeInteger": {"maximum": -1},
}
_TYPES: Final[Mapping[str, tuple[str, ...]]] = {
    **dict.fromkeys(("string", "normalizedString", "token", "anySimpleType"), _TEXT),
    **dict.fromkeys(("decimal", "double", "float"), ("number",)),
    "boolean": ("boolean",),
    "date": ("date",),
    "time": ("time",),
    "dateTime": ("date-time",),
}
_FACETS: Final = {
    "minInclusive": ("minimum",),
    "maxInclusive": ("maximum",),
    "minExclusive": ("exclusiveMinimum",),
    "maxExclusive": ("exclusiveMaximum",),
    "length": ("minLength", "maxLength"),
    "minLength": ("minLength",),
    "maxLength": ("maxLength",),
    "totalDigits": ("totalDigits",),
    "fractionDigits": ("fractionDigits",),
}
Schema = dict[str, Any]


class XsdConverter:
    """Converts one XML Schema and the files of the same folder that it includes.

    Fields have local names as in the tree of a `read`: attributes are `@name`, a text beside them is `#text`.
    """

    def __init__(self, file: Path) -> None:
        self._named: dict[tuple[str, str], ElementTree.Element] = {}
        self._is_complete = True
        self._namespace = _parse(file).get("targetNamespace", "")
        self._read(file, set())
        self._substituted = any(item.get("substitutionGroup") for item in self._named.values())

    def _read(self, file: Path, visited: set[Path]) -> None:
        visited.add(file)
        for item in _parse(file):
            kind = item.tag.removeprefix(_XS)
            if kind in ("include", "import", "redefine"):
                other = (file.parent / item.get("schemaLocation", "")).resolve()
                if other.is_file() and other.is_relative_to(file.parent.resolve()):
                    if other not in visited:
                        self._read(other, visited)
                else:
                    self._is_complete = False
            elif item.get("name"):
                self._named.setdefault((kind, str(item.get("name"))), item)

    def convert(self) -> Schema:
        """The schema of a body: one of the root elements that the XML Schema declares."""
        roots = [name for kind, name in self._named if kind == "element"]
        schema: Schema = {
            "properties": {name: self._convert_element(self._named["element", name], ()) for name in roots}
        }
        schema |= {"required": roots} if len(roots) == 1 else {}
        schema |= {"namespace": self._namespace} if self._namespace else {}
        return {**schema, "additionalProperties": False} if self._is_complete else schema

    def _convert_element(self, item: ElementTree.Element, parents: tuple[str, ...]) -> Schema:
        if item.get("ref"):
            named = self._named.get(("element", _local_name(item.get("ref"))))
            return {} if named is None else self._convert_element(named, parents)
        name = _local_name(item.get("type"))
        if name in parents or len(parents) > _MAX_DEPTH:
            return {}
        inline = item.find(f"{_XS}complexType")
        definition = self._named.get(("complexType", name)) if inline is None else inline
        if definition is None:
            return self._convert_simple_type(item, name)
        return self._convert_complex_type(definition, (*parents, name) if name else parents)

    def _convert_simple_type(self, item: ElementTree.Element, name: str) -> Schema:
        """Converts a type without fields: a named type, or one that is declared inline."""
        inline = item.find(f"{_XS}simpleType")
        definition = self._named.get(("simpleType", name)) if inline is None else inline
        if definition is None:
            return _builtin_type(name)
        restriction = definition.find(f"{_XS}restriction")
        if restriction is None:
            return {"list or union": "".join(ElementTree.tostring(definition, encoding="unicode").split())}
        return {
            **self._convert_simple_type(restriction, _local_name(restriction.get("base"))),
            **_convert_facets(restriction),
        }

    def _convert_complex_type(self, item: ElementTree.Element, parents: tuple[str, ...]) -> Schema:
        schema = self._convert_content(item, parents, required=True)
        return schema if self._is_complete and not self._substituted else _allow_others(schema)

    def _convert_content(self, item: ElementTree.Element, parents: tuple[str, ...], *, required: bool) -> Schema:
        schema = _empty_closed() if item.get("mixed") != "true" else {"properties": {}}
        for part in item:
            schema = _merge(schema, self._convert_part(part, parents, required=required))
        return schema

    def _convert_part(self, part: ElementTree.Element, parents: tuple[str, ...], *, required: bool) -> Schema:
        needed = required and part.get("minOccurs", "1") != "0"
        match part.tag.removeprefix(_XS):
            case "element":
                name = _local_name(part.get("ref")) or str(part.get("name"))
                return _single_property(name, {**self._convert_element(part, parents), **_occurrences(part)}, needed)
            case "attribute":
                name = _local_name(part.get("ref")) or str(part.get("name"))
                return _single_property(
                    f"@{name}",
                    self._convert_simple_type(part, _local_name(part.get("type"))),
                    part.get("use") == "required",
                )
            case "sequence" | "all" | "complexContent" | "choice" as kind:
                return self._convert_group(kind, part, parents, required=needed)
            case "simpleContent":
                inner = self._convert_content(part, parents, required=required)
                base = _local_name(next((one.get("base") for one in part if one.get("base")), ""))
                return _merge(_single_property("#text", self._convert_simple_type(part, base), False), inner)
            case "group" | "attributeGroup" as kind if part.get("ref"):
                named = self._named.get((kind, _local_name(part.get("ref"))))
                return {"properties": {}} if named is None else self._convert_content(named, parents, required=needed)
            case "extension":
                base_type = self._named.get(("complexType", _local_name(part.get("base"))))
                inherited = (
                    _empty_closed()
                    if base_type is None
                    else self._convert_content(base_type, parents, required=required)
                )
                return _merge(inherited, self._convert_content(part, parents, required=required))
            case "restriction":
                return self._convert_content(part, parents, required=required)
            case "any" | "anyAttribute":
                return {"properties": {}}
            case _:
                return _empty_closed()

    def _convert_group(
        self, kind: str, part: ElementTree.Element, parents: tuple[str, ...], *, required: bool
    ) -> Schema:
        """Converts a group of elements: `sequence`, `all`, `choice` or `complexContent`. When the group can repeat, so
        can each element in it."""
        group = self._convert_content(part, parents, required=required and kind != "choice")
        if part.get("maxOccurs", "1") != "1":
            group["properties"] = {name: _without_max_items(schema) for name, schema in group["properties"].items()}
        elements = [_local_name(one.get("ref")) or str(one.get("name")) for one in part if one.tag == f"{_XS}element"]
        if kind == "sequence" and elements:
            group["sequence"] = [*group.get("sequence", ()), *elements]
        return {**group, "choice": sorted(elements)} if kind == "choice" else group


def _builtin_type(name: str) -> Schema:
    if name in _INTEGERS:
        return {"type": ["integer"], **_INTEGERS[name]}
    return {"type": list(_TYPES[name])} if name in _TYPES else {"type": list(_TEXT), "form": name} if name else {}


def _parse(file: Path) -> ElementTree.Element:
    try:
        return ElementTree.fromstring(file.read_bytes())
    except ElementTree.ParseError as error:
        raise ValueError(str(error)) from error


def _convert_facets(restriction: ElementTree.Element) -> Schema:
    schema: Schema = {}
    for facet in restriction:
        kind, value = facet.tag.removeprefix(_XS), facet.get("value", "")
        if kind in ("enumeration", "pattern"):
            schema.setdefault(kind, []).append(value)
        else:
            schema |= {word: _parse_number(value) for word in _FACETS.get(kind, ())}
    listed = {"enum": schema.pop("enumeration")} if "enumeration" in schema else {}
    pattern = {"pattern": "|".join(schema.pop("pattern"))} if "pattern" in schema else {}
    return {**schema, **listed, **pattern}


def _parse_number(text: str) -> Any:
    """A limit as a number. Limits of dates stay texts, which sort in the same order."""
    try:
        return int(text)
    except ValueError:
        try:
            return float(text)
        except ValueError:
            return text


def _occurrences(part: ElementTree.Element) -> Schema:
    """The number of times that an element can occur; by default exactly once."""
    most, least = part.get("maxOccurs", "1"), part.get("minOccurs", "1")
    limits: Schema = {} if most == "unbounded" else {"maxItems": int(most)}
    return {**limits, "minItems": int(least)} if int(least) > 1 else limits


def _without_max_items(schema: Schema) -> Schema:
    return {key: value for key, value in schema.items() if key != "maxItems"}


def _empty_closed() -> Schema:
    return {"properties": {}, "additionalProperties": False}


def _allow_others(schema: Schema) -> Schema:
    return {key: value for key, value in schema.items() if key != "additionalProperties"}


def _single_property(name: str, schema: Schema, required: bool) -> Schema:
    result = {"properties": {name: schema}, "additionalProperties": False}
    return {**result, "required": [name]} if required else result


def _merge(one: Schema, other: Schema) -> Schema:
    """Merges two parts of one element's content."""
    merged = {**one, **other, "properties": {**one["properties"], **other["properties"]}}
    for key in ("required", "sequence", "choice"):
        values = [*one.get(key, ()), *other.get(key, ())]
        merged |= {key: values} if values else {}
    closed = "additionalProperties" in one and "additionalProperties" in other
    return merged if closed else _allow_others(merged)


def _local_name(name: str | None) -> str:
    return "" if name is None else name.rpartition(":")[2]
