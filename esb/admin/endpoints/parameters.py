"""Schemas and parameters that several endpoints share."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from esb.admin.endpoints.endpoint import Parameter

TEXT: Final = {"type": "string"}
TIME: Final = {"type": "string"}
TEXT_MAP: Final = {"type": "object", "additionalProperties": TEXT}
COUNT: Final = {"type": "integer", "minimum": 1, "maximum": 10000}
LIMIT: Final = Parameter("limit", "query", COUNT)
WITH_BODY: Final = Parameter("body", "query", {"type": "string", "enum": ["1"]})
UNMASK: Final = tuple(Parameter(name, "query", TEXT) for name in ("unmask", "actor", "key"))
"""Parameters that show hidden values: the reason, the person, and a key of `[bus] unmask`."""
NAME: Final = Parameter("name", "query", TEXT, True)
ACTOR_FIELDS: Final[Mapping[str, tuple[Mapping[str, Any], bool]]] = {"actor": (TEXT, False), "reason": (TEXT, False)}
PAUSE_FIELDS: Final[Mapping[str, tuple[Mapping[str, Any], bool]]] = {
    "scope": ({"type": "string", "enum": ["target", "route"]}, True),
    "name": (TEXT, False),
}


def body_parameters(**schemas: tuple[Mapping[str, Any], bool]) -> tuple[Parameter, ...]:
    """The parameters of a body, each from its schema and whether it is required."""
    return tuple(Parameter(name, "body", schema, required) for name, (schema, required) in schemas.items())
