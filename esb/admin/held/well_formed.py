"""Refuses a correction that breaks a JSON or XML body, which no step would read again before it is sent."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from typing import Final
from xml.parsers import expat

from esb.admin.request_values import BadRequest
from esb.config.model import Config


def _find_json_fault(body: bytes) -> str:
    try:
        tree = json.loads(body, parse_int=str)
    except json.JSONDecodeError as error:
        return f"see line {error.lineno}, column {error.colno}"
    except (ValueError, RecursionError):
        return "it cannot be read"
    return "" if isinstance(tree, dict | list) else "it is neither an object nor an array"


def _find_xml_fault(body: bytes) -> str:
    try:
        expat.ParserCreate().Parse(body, True)
    except expat.ExpatError as error:
        return f"see line {error.lineno}, column {error.offset + 1}"
    except (ValueError, LookupError):
        return "its encoding cannot be read"
    return ""


_FAULT_FINDERS: Final[Mapping[str, Callable[[bytes], str]]] = {"JSON": _find_json_fault, "XML": _find_xml_fault}


def is_read_again(config: Config, route: str, target: str) -> bool:
    """Whether a step reads the body of a held item after its release. That of a delivery to a `target` is final."""
    steps = config.routes[route].do if route in config.routes else ()
    return not target and any(step.effect.body == "read" for step in steps)


def require_well_formed(stored: bytes, corrected: bytes) -> None:
    """Raises BadRequest if the stored body is well-formed JSON or XML, and its correction is not."""
    for format, find_fault in _FAULT_FINDERS.items():
        fault = "" if find_fault(stored) else find_fault(corrected)
        if fault:
            raise BadRequest(f"the corrected body is not valid {format}: {fault}. Correct that, and save it again")
