"""The JSON Schema of `routes.toml` for editors, made from the Structs of the loader and of all plugins."""

import types
import typing
from collections.abc import Iterator, Mapping
from datetime import date
from functools import cache
from typing import Any, Final, Literal, get_args, get_origin

import msgspec
from msgspec import Struct
from msgspec.structs import fields

from esb.config.file_paths import FORMAT_VERSION
from esb.config.policies.alerts import AlertSpec, Channel
from esb.config.policies.circuit_breaker import OpenAfter
from esb.config.policies.opening_hours import HolidayOptions, OpeningHours
from esb.config.policies.retry import RetryPolicy
from esb.config.sections import short_forms as forms
from esb.config.sections.access.caller_logins import STRUCTURED_KEYS
from esb.config.sections.access.channel_connections import CHANNEL_KEYS
from esb.config.sections.access.connections import BUS_KEYS, POOL_SIZE, find_adapters
from esb.config.sections.access.login_requests import MAPPING_KEYS
from esb.config.sections.inherited_keys import answer_keys
from esb.config.sections.tables.case_file import CaseFileOptions
from esb.config.sections.tables.decisions import DecisionOptions
from esb.config.sections.tables.lookups import LookupOptions
from esb.config.specs.access import GroupSpec, UserSpec
from esb.config.specs.bus import BusSettings, Listener
from esb.config.specs.checks import ProbeSpec, TestSpec, Waiver
from esb.config.specs.components import OutcomeSpec, ReplySpec, SourceSpec, StepSpec
from esb.config.specs.key_facts import key_types
from esb.config.specs.routes import CaseSpec, Defaults, PolicySpec, RecipientSpec, RouteSpec, TemplateSpec, TopicSpec
from esb.config.specs.targets import TargetSpec
from esb.config.toml import keys
from esb.config.toml.structs import NAME_PATTERN
from esb.config.tools.words import read_words
from esb.message.topic_names import TOPIC_NAME
from esb.plugin import option_types as units
from esb.plugin.component import Component
from esb.plugin.registry import Registry
from esb.plugin.secret_readers import BUILT_IN_SCHEMES

Schema = dict[str, Any]
_REPLY: Final[Schema] = {"$ref": "#/definitions/reply"}
_TEXT: Final[Schema] = {"type": "string"}
_DURATION: Final = r"^\s*(\d+(\.\d+)?\s*(ms|s|m|h|d|w)\s*)+$"
_TYPE_SCHEMAS: Final[Mapping[Any, Schema]] = {
    units.Duration: {"type": "string", "pattern": _DURATION},
    units.DurationOrOff: {"type": "string", "pattern": f"^0$|{_DURATION}"},
    units.DurationTemplate: {"type": "string", "pattern": f"[{{]|{_DURATION}"},
    units.RequestTemplate: {"type": ["string", "object"]},
    units.NumberTemplate: {"type": ["integer", "string"]},
    units.Size: {"type": "string", "pattern": r"^\s*\d+(\.\d+)?\s*(B|kB|MB|GB|KiB|MiB|GiB)\s*$"},
    units.Rate: {"type": "string", "pattern": r"^\s*\d+(\.\d+)?\s*/\s*(s|m|h|d)\s*$"},
    units.Percent: {"type": "string", "pattern": r"^\s*\d+(\.\d+)?\s*%\s*$"},
    OpenAfter: {"type": ["integer", "string"], "minimum": 1, "pattern": r"^\s*\d+ failures in \S+\s*$"},
    units.Secret: {"type": "string", "pattern": "^secret:"},
    str: _TEXT,
    int: {"type": "integer"},
    float: {"type": "number"},
    bool: {"type": "boolean"},
    OpeningHours: _TEXT,
    HolidayOptions: {"$ref": "#/definitions/holidays"},
    date: {"type": "string", "pattern": r"^\d{4}-\d\d-\d\d"},
    Any: {},
    SourceSpec: {"$ref": "#/definitions/source"},
    StepSpec: {"$ref": "#/definitions/step"},
    CaseSpec: {"$ref": "#/definitions/case"},
    RecipientSpec: {"$ref": "#/definitions/to"},
    OutcomeSpec: {"$ref": "#/definitions/outcome"},
    ReplySpec: _REPLY,
}
"""Types with a schema of their own."""
_TEMPLATE_KEYS: Final[Schema] = {"template": _TEXT, "with": {"type": "object"}, "policy": _TEXT}
"""Keys of a route or target that the loader resolves, so that its Struct does not have them."""
_ONE_OR_MORE: Final = frozenset({"from", "to"})
_CODEC_OPTIONS: Final = "codec_options"


def build_schema(registry: Registry) -> Schema:
    """Builds the JSON Schema of `routes.toml` with all plugins of the registry, in draft 7, which editors support."""
    named = {"type": "object", "propertyNames": {"pattern": f"^{NAME_PATTERN.pattern}$"}}
    descriptions = read_words()["top"]
    schemes = "|".join((*BUILT_IN_SCHEMES, *registry.secret_readers))
    properties: Schema = {
        "esb": {"enum": [FORMAT_VERSION], "description": descriptions["esb"]["about"]},
        "include": {**_one_or_list(_TEXT), "description": descriptions["include"]["about"]},
        "bus": {**type_schema(BusSettings), "description": "settings of the whole bus; main file only"},
        "defaults": type_schema(Defaults),
        "secrets": {"type": "object", "additionalProperties": {"type": "string", "pattern": f"^({schemes}):"}},
        "namespaces": {"type": "object", "additionalProperties": _TEXT},
        "var": {"type": "object"},
        "map": {"type": "object", "additionalProperties": {"type": "object"}},
        "lookup": {**named, "additionalProperties": _with_connection(type_schema(LookupOptions), "auth")},
        "connection": {**named, "additionalProperties": {"$ref": "#/definitions/connection"}},
        "decision": {**named, "additionalProperties": type_schema(DecisionOptions)},
        "steps": {
            "type": "object",
            "additionalProperties": _closed_object({"do": _one_or_list(_TYPE_SCHEMAS[StepSpec])}, ["do"]),
        },
        "auth": {"type": "object", "additionalProperties": _closed_object(_auth_keys())},
        "user": {**named, "additionalProperties": type_schema(UserSpec)},
        "group": {**named, "additionalProperties": type_schema(GroupSpec)},
        "listener": {**named, "additionalProperties": type_schema(Listener)},
        "retry": {**named, "additionalProperties": type_schema(RetryPolicy)},
        "target": {**named, "additionalProperties": {"$ref": "#/definitions/target"}},
        "policy": {**named, "additionalProperties": type_schema(PolicySpec)},
        "alert": {**named, "additionalProperties": type_schema(AlertSpec)},
        "notify": {
            **named,
            "additionalProperties": _with_connection(type_schema(Channel), "path", *sorted(CHANNEL_KEYS - {"tls"})),
        },
        "topic": {
            "type": "object",
            "propertyNames": {"pattern": f"^{TOPIC_NAME.pattern}$"},
            "additionalProperties": type_schema(TopicSpec),
        },
        "template": {**named, "additionalProperties": type_schema(TemplateSpec)},
        "route": {
            **named,
            "additionalProperties": _closed_object(
                {
                    **_shared_key_schemas("route", RouteSpec),
                    **_add_descriptions("route", {**_TEMPLATE_KEYS, "cases": _cases_schema()}),
                }
            ),
        },
        "test": {"type": "array", "items": _array_item_schema(TestSpec, "test")},
        "probe": {"type": "array", "items": _array_item_schema(ProbeSpec, "probe")},
        "waive": {"type": "array", "items": _array_item_schema(Waiver, "waive")},
    }
    return {
        "$schema": "http://json-schema.org/draft-07/schema#",
        "title": "routes.toml",
        **_closed_object(properties),
        "definitions": {**_short_form_definitions(), **_component_definitions(registry)},
    }


def _with_connection(schema: Schema, *further_keys: str) -> Schema:
    given = _closed_object({key: {} for key in (*schema["properties"], "connection", *further_keys)}, ["connection"])
    return {"anyOf": [schema, given]}


def _cases_schema() -> Schema:
    """A list of cases, or a routing table."""
    listed = {"type": "array", "items": _TYPE_SCHEMAS[CaseSpec]}
    return {"anyOf": [listed, {"$ref": "#/definitions/case_file"}]}


def _short_form_definitions() -> Schema:
    """The definitions of values that have a short form ("text") and a long one ({ key = value })."""
    case = _shared_key_schemas("case", CaseSpec)
    ends = {key: {"$ref": "#/definitions/items"} if key == "to" else _TEXT for key in keys.CASE_ENDINGS}
    step = {"type": "array", "items": _TYPE_SCHEMAS[StepSpec]}
    to = {"anyOf": [_TEXT, _closed_object({"target": _TEXT, "do": step, "response": _TEXT}, ["target"])]}
    allowed = {"type": "array", "items": to, "minItems": 1}
    choices = [
        _closed_object(_add_descriptions("choice", {by: _TEXT, "allow": allowed}), [by, "allow"])
        for by in ("from", "slip")
    ]
    whens = [{"required": ["when"]}, {"required": ["otherwise"], "properties": {"otherwise": {"const": True}}}]
    outcomes = sorted(forms.BAD_OUTCOMES)
    return {
        "to": {"anyOf": [*to["anyOf"], *choices]},
        "items": _one_or_list(_TYPE_SCHEMAS[RecipientSpec]),
        "case": {
            **_closed_object({**case, **_add_descriptions("case", ends), "otherwise": {"type": "boolean"}}),
            "allOf": [{"oneOf": whens}, {"oneOf": [{"required": [key]} for key in keys.CASE_ENDINGS]}],
        },
        "case_file": {"title": "routing table", **type_schema(CaseFileOptions)},
        "holidays": {"title": "holidays with editors", **_struct_schema(HolidayOptions)},
        "outcome": {
            "anyOf": [
                {"type": "string", "pattern": f"^({'|'.join(outcomes)}|false)( |$)"},
                {**_closed_object(dict.fromkeys(outcomes, _TEXT)), "minProperties": 1, "maxProperties": 1},
            ]
        },
        "reply": {
            "anyOf": [
                {"type": "string", "pattern": r"^(2\d\d after (stored|delivered)|from:)"},
                _closed_object(
                    {
                        "answer": _TEXT,
                        "from": _TEXT,
                        "timeout": _TYPE_SCHEMAS[units.Duration],
                        "late": {"enum": ["expire", "deliver"]},
                        "headers": {"additionalProperties": _TEXT},
                    }
                ),
            ]
        },
    }


def _component_definitions(registry: Registry) -> Schema:
    """The definitions of sources, targets and steps: the options of each component and the keys that all of them
    have."""
    common = {
        "source": _shared_key_schemas("source", SourceSpec),
        "target": {
            **_shared_key_schemas("target", TargetSpec),
            **_add_descriptions("target", {"policy": _TEXT, "like": _TEXT}),
        },
        "step": _shared_key_schemas("step", StepSpec),
    }
    rate = _TYPE_SCHEMAS[units.Rate]
    common["target"]["limit"] = {
        "anyOf": [rate, _closed_object({"rate": rate, "burst": {"type": "integer"}}, ["rate"])]
    }
    copies = _closed_object({"to": _TEXT, "original": {"type": "boolean"}}, ["to"])
    common["target"] |= _add_descriptions("target", {"dead_letters": {"anyOf": [_TEXT, copies]}})
    common["source"] |= _add_descriptions("source", {"limit": common["target"]["limit"]})
    codecs = [item for item in registry.components.values() if item.kind == "codec"]
    definitions: Schema = {}
    for kind, beside in common.items():
        choices = [
            choice
            for item in registry.components.values()
            if item.kind == kind
            for choice in (
                _codec_schemas(item, codecs, beside)
                if _takes_codec_options(item)
                else [_component_schema(item, beside)]
            )
        ]
        definitions[kind] = {"type": "object", "anyOf": choices}
    adapters = sorted({*registry.names("source"), *registry.names("target")})
    definitions["connection"] = {
        "anyOf": [_connection_schema(name, find_adapters([name], registry.components)) for name in adapters]
    }
    for kind, key in (("target", "like"), ("target", keys.CONNECTION), ("source", keys.CONNECTION)):
        definitions[kind]["anyOf"].append(_inheriting_schema(kind, key, definitions[kind]["anyOf"]))
    definitions["source"]["anyOf"].append(_closed_object({"route": {"const": True}, "reply": _REPLY}, ["route"]))
    if timer := registry.get("source", keys.TIMER_SOURCE):
        schedule = [{"required": [key]} for key in sorted(keys.SCHEDULE)]
        unnamed = _closed_object(_component_schema(timer, common["source"])["properties"], [])
        definitions["source"]["anyOf"].append({**unnamed, "anyOf": schedule})
    return definitions


def _inheriting_schema(kind: str, reference: str, choices: list[Schema]) -> Schema:
    """Returns the lenient schema of a section with `like` or `connection`. Its adapter is not known here, and each key
    may be `false` or a part of a table.
    """
    names = sorted({keys.CONNECTION, *keys.PATH_KEYS}.union(*(choice["properties"] for choice in choices)))
    described = _add_descriptions(kind, {key: _TEXT if key == "like" else {} for key in names})
    return {"title": reference, **_closed_object(described, [reference])}


def _connection_schema(name: str, adapters: list[Component[Any]]) -> Schema:
    """Returns the schema of a `[connection.NAME]`, with the keys of all adapters that can use it."""
    properties: Schema = {"about": _TEXT} | {key: {} for item in adapters for key in sorted(BUS_KEYS[item.kind])}
    if any(item.pooled for item in adapters):
        properties[POOL_SIZE] = {"description": "the limit of open connections that all uses share"}
    for item in reversed(adapters):
        properties |= _add_descriptions(f"{item.kind}.{item.name}", {key: {} for key in _option_schemas(item)})
    return {"title": name, **_closed_object(properties, [name])}


def _component_schema(item: Component[Any], beside: Schema) -> Schema:
    own = _add_descriptions(f"{item.kind}.{item.name}", _option_schemas(item))
    needed = [item.name, *(field.encode_name for field in fields(item.options) if field.required)]
    schema = _closed_object({**beside, **own}, [key for key in dict.fromkeys(needed) if key in own])
    return {"title": item.name, "description": item.about, **schema}


def _takes_codec_options(item: Component[Any]) -> bool:
    """Whether the step also takes the options of its format."""
    return _CODEC_OPTIONS in item.options.__struct_fields__


def _codec_schemas(item: Component[Any], codecs: list[Component[Any]], beside: Schema) -> Iterator[Schema]:
    """One schema of the step for each format, with the options of that format."""
    own = {key: value for key, value in _option_schemas(item).items() if key != _CODEC_OPTIONS}
    for codec in codecs:
        options = {key: value for key, value in _option_schemas(codec).items() if key != codec.name}
        options |= {key: own[key] for key in {"arrays"} & own.keys() & options.keys()}  # the step also takes "shape"
        properties = {
            **beside,
            **own,
            **_add_descriptions(f"codec.{codec.name}", options),
            item.name: {"const": codec.name},
        }
        yield {
            "title": f"{item.name} {codec.name}",
            "description": codec.about,
            **_closed_object(properties, [item.name]),
        }


def _option_schemas(item: Component[Any]) -> Schema:
    """The schemas of a component's options by their keys. The key of the main option is the component's name."""
    hints = typing.get_type_hints(item.options)
    names = {field.name: item.name if field.name == item.main else field.encode_name for field in fields(item.options)}
    schemas = {key: type_schema(hints[name]) for name, key in names.items()}
    for key in answer_keys(item):
        schemas[key] = {"anyOf": [schemas[key], {"const": False}]} if key in schemas else {"const": False}
    return schemas


def _shared_key_schemas(section: str, spec: type[Struct]) -> Schema:
    """The keys that all components of a kind have, with the types of their fields."""
    kinds = key_types(spec)
    schemas = {key: type_schema(str | HolidayOptions if key == "except" else kinds[key]) for key in sorted(kinds)}
    for key in _ONE_OR_MORE & schemas.keys():
        schemas[key] = _one_or_list(schemas[key]["items"])
    return _add_descriptions(section, schemas)


def _array_item_schema(kind: type[Struct], section: str) -> Schema:
    """The schema of one item of an array such as `[[test]]`, without the field that the loader adds."""
    schema = type_schema(kind)
    properties = {key: value for key, value in schema["properties"].items() if key != "place"}
    return _closed_object(_add_descriptions(section, properties), [key for key in schema["required"] if key != "place"])


def _auth_keys() -> Schema:
    structured = {key: {"type": ["object", "array", "string"]} for key in (*STRUCTURED_KEYS, *MAPPING_KEYS)}
    structured |= {key: {"type": ["boolean"]} for key, (shape, _) in STRUCTURED_KEYS.items() if shape is bool}
    return _described_keys("auth") | _add_descriptions("auth", structured)


def _described_keys(section: str) -> Schema:
    """The schemas of keys that only words.toml describes."""
    return _add_descriptions(section, {key: {"type": ["string", "boolean"]} for key in read_words()[section]})


def _add_descriptions(section: str, properties: Schema) -> Schema:
    descriptions = read_words().get(section, {})
    return {
        key: {"description": descriptions[key]["about"], **value}
        if key in descriptions and "$ref" not in value
        else value
        for key, value in properties.items()
    }


def _one_or_list(item: Schema) -> Schema:
    """The schema of one item or a list of items."""
    return {"anyOf": [item, {"type": "array", "items": item}]}


def _closed_object(properties: Schema, required: list[str] | None = None) -> Schema:
    """The schema of an object that allows no other keys."""
    schema = {"type": "object", "properties": properties, "additionalProperties": False}
    return {**schema, "required": required} if required else schema


@cache
def type_schema(kind: Any) -> Schema:
    """The schema of the values of a Python type."""
    if kind in _TYPE_SCHEMAS:
        return _TYPE_SCHEMAS[kind]
    origin = get_origin(kind)
    inner = get_args(kind)
    if origin is Literal:
        return {"enum": list(inner)}
    if origin is typing.Annotated:
        return type_schema(inner[0])
    if origin in (typing.Union, types.UnionType):
        choices = [type_schema(item) for item in inner if item is not type(None)]
        return choices[0] if len(choices) == 1 else {"anyOf": choices}
    if origin in (tuple, list, frozenset):
        return {"type": "array", "items": type_schema(inner[0])}
    if isinstance(origin, type) and issubclass(origin, Mapping):
        value = type_schema(inner[1])
        if inner[1] is units.Expression:
            value = {"anyOf": [value, {**_closed_object({"text": _TEXT}, []), "minProperties": 1}]}
        return {"type": "object", "additionalProperties": value}
    if isinstance(kind, type) and issubclass(kind, Struct):
        return _struct_schema(kind)
    return dict(_TEXT) if isinstance(kind, type) and issubclass(kind, str) else {}


def _struct_schema(kind: type[Struct]) -> Schema:
    hints = typing.get_type_hints(kind, include_extras=True)
    properties = {field.encode_name: type_schema(hints[field.name]) for field in fields(kind)}
    return _closed_object(properties, [field.encode_name for field in fields(kind) if field.required])


def format_schema(registry: Registry) -> str:
    """The schema as the text of a file."""
    return msgspec.json.format(msgspec.json.encode(build_schema(registry)), indent=1).decode() + "\n"
