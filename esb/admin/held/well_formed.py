"""Refuses a correction that breaks a JSON or XML body, which no step would read again before it is sent."""

import json
from collections.abc import Callable
from typing import Final
lazy from xml.parsers import expat

from msgspec import Struct

from esb.admin.request_values import BadRequest
from esb.config.model import Config


def _find_json_fault(body: bytes) -> str:
    try:
        tree = json.loads(body, parse_int=str)
    except json.JSONDecodeError as error:
        return f"see line {error.lineno}, column {error.colno}"
    except ValueError, RecursionError:
        return "it cannot be read"
    return "" if isinstance(tree, dict | list) else "it is neither an object nor an array"


def _find_xml_fault(body: bytes) -> str:
    try:
        expat.ParserCreate().Parse(body, True)
    except expat.ExpatError as error:
        return f"see line {error.lineno}, column {error.offset + 1}"
    except ValueError, LookupError:
        return "its encoding cannot be read"
    return ""


class _Syntax(Struct, frozen=True):
    """A format with the marks that its bodies begin and end with."""

    name: str
    find_fault: Callable[[bytes], str]
    openings: tuple[bytes, ...]
    closings: tuple[bytes, ...]

    def is_meant(self, body: bytes, media: str) -> bool:
        """Whether a body is sent as this format, or still begins or ends like it."""
        content = body.strip()
        return self.name.lower() in media or content.startswith(self.openings) or content.endswith(self.closings)


_SYNTAXES: Final = (
    _Syntax("JSON", _find_json_fault, (b"{", b"["), (b"}", b"]")),
    _Syntax("XML", _find_xml_fault, (b"<",), (b">",)),
)


def is_read_again(config: Config, route: str, target: str) -> bool:
    """Whether a step reads the body of a held item after its release. That of a delivery to a `target` is final."""
    steps = config.routes[route].do if route in config.routes else ()
    return not target and any(step.effect.body == "read" for step in steps)


def require_well_formed(stored: bytes, media: str, corrected: bytes) -> None:
    """Raises BadRequest if the stored body is well-formed JSON or XML, and its correction has broken it."""
    for syntax in _SYNTAXES:
        fault = syntax.find_fault(corrected) if syntax.is_meant(corrected, media) else ""
        if fault and not syntax.find_fault(stored):
            raise BadRequest(f"the corrected body is not valid {syntax.name}: {fault}. Correct that, and save it again")
