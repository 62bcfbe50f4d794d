"""Gives one type of an XML Schema in the keywords of JSON Schema, by which versions are compared."""

from collections.abc import Hashable, Iterator, Mapping
from contextlib import suppress
from decimal import Decimal
from functools import cache
from math import inf
from typing import Any, Final

from esb.message.shapes.shape import Shape, ShapeField
from esb.message.xml.xsd_content import local_name
from esb.message.xml.xsd_particles import ANY, Particle

_BITS: Final = frozendict({"long": 64, "int": 32, "short": 16, "byte": 8})
_RANGES: Final[Mapping[str, Mapping[str, int]]] = {
    **{name: {"minimum": -(2 ** (bits - 1)), "maximum": 2 ** (bits - 1) - 1} for name, bits in _BITS.items()},
    **{f"unsigned{name.title()}": {"minimum": 0, "maximum": 2**bits - 1} for name, bits in _BITS.items()},
    "nonNegativeInteger": {"minimum": 0},
    "positiveInteger": {"minimum": 1},
    "nonPositiveInteger": {"maximum": 0},
    "negativeInteger": {"maximum": -1},
}
_TYPES: Final = {"int": "integer", "decimal": "number", "boolean": "boolean", "date": "date", "timestamp": "date-time"}
_PLAIN_TEXTS: Final = ("string", "normalizedString", "token", "anySimpleType")
_FACETS: Final = (
    ("minInclusive", "minimum"),
    ("maxInclusive", "maximum"),
    ("minExclusive", "exclusiveMinimum"),
    ("maxExclusive", "exclusiveMaximum"),
    ("minLength", "minLength"),
    ("maxLength", "maxLength"),
    ("length", "minLength"),
    ("length", "maxLength"),
    ("totalDigits", "totalDigits"),
    ("fractionDigits", "fractionDigits"),
)
Keywords = dict[str, Any]


class XsdKeywords:
    """Translates an XML Schema into JSON Schema keywords, one level at a time, so that versions can be compared. A part
    that is not expanded yet has its type under the key `shape`.
    """

    def __init__(self, body: Shape) -> None:
        self._namespace = next((field.namespace for field in body.fields().values()), "") or body.limits.get(
            "namespace", ""
        )
        self._of_type = cache(self._keywords_of)
        self._parts: dict[Hashable, Keywords] = {}
        roots = body.fields().values()
        self.root = {
            "properties": {root.name: {"shape": root.shape} for root in roots},
            "imported roots": {root.name for root in roots if root.namespace != self._namespace},
            "required": [root.name for root in roots if root.least],
            "additionalProperties": False,
            **({"namespace": self._namespace} if self._namespace else {}),
        }

    def expand(self, part: Keywords) -> Keywords:
        own = {key: value for key, value in part.items() if key != "shape"}
        return self._of_type(part["shape"]) | own if "shape" in part else own

    def _keywords_of(self, shape: Shape) -> Keywords:
        value = _keywords_of_value(shape)
        if shape.content is None or (value and not shape.fields()):
            return value
        particles = list(_particles(shape.content))
        least = {name: one.least for one in particles if one.kind == "choice" for name in _names(one)}
        fields = {name: self._part(field, least.get(name, 0)) for name, field in shape.fields().items()}
        choices = [sorted(_names(one)) for one in particles if one.kind == "choice" and len(one.parts) > 1]
        subtypes = shape.subtypes() if shape.content.names else {}
        return {
            "properties": {"#text": value, **fields} if value else fields,
            "required": [name for name, field in shape.fields().items() if field.least],
            "sequence": list(_in_sequence(shape.content)),
            **({"type": "object"} if shape.content.names and "mixed" not in shape.limits else {}),
            **({"choice": choices} if choices else {}),
            **({"additionalProperties": False} if shape.closed else {}),
            "xsi types": {local_name(tag): {"shape": subtype} for tag, subtype in subtypes.items()},
        }

    def _part(self, field: ShapeField, least: int) -> Keywords:
        """Returns the unexpanded schema of a field. Equal fields of several types are one object, and so are compared
        once.
        """
        part: Keywords = {
            "shape": field.shape,
            "nillable": field.shape.nullable,
            "own namespace": None if field.namespace == self._namespace and field.name[0] != "@" else field.namespace,
        }
        if not field.name.startswith("@"):
            part |= {"maxItems": int(field.most)} if field.most != inf else {}
            part |= {"minItems": least} if (least := max(least, field.least)) > 1 else {}
        return self._parts.setdefault((field.name, *part.items()), part)


def _keywords_of_value(shape: Shape) -> Keywords:
    """Returns the JSON Schema keywords for a simple type of XML Schema. The type `text` is that of any value in XML."""
    limits = shape.limits
    keywords: Keywords = {}
    if "union" in limits or "list" in limits:
        members = limits.get("union") or [limits.get("list")]
        keywords = {"list or union": ["list" in limits, *map(_keywords_of_value, members)]}
    elif base := limits.get("base"):
        kind = _TYPES.get(shape.type, "time" if base == "time" else "text")
        keywords = {"type": [kind], **_RANGES.get(base, {})}
        keywords |= {"form": base} if kind == "text" and base not in _PLAIN_TEXTS else {}
    keywords |= {word: _number(limits[facet]) for facet, word in _FACETS if facet in limits}
    keywords |= {"enum": list(shape.codes)} if shape.codes else {}
    return keywords | {"pattern": limits["pattern"]} if "pattern" in limits else keywords


def _number(limit: str) -> Decimal | str:
    """Converts a limit to a Decimal if it is a number. Limits of dates stay texts, which sort in the same order."""
    with suppress(ArithmeticError):
        return Decimal(limit)
    return limit


def _particles(particle: Particle) -> Iterator[Particle]:
    yield particle
    for part in particle.parts:
        yield from _particles(part)


def _in_sequence(group: Particle) -> Iterator[str]:
    """Yields the names of the elements that have a fixed position in a content model, in order. Each element is a
    choice of itself and its substitutes.
    """
    for part in group.parts:
        is_element = part.kind == "choice" and all(one.kind == "element" for one in part.parts)
        yield from _names(part)[:1] if is_element and group.kind == "sequence" else _in_sequence(part)


def _names(particle: Particle) -> list[str]:
    return [local_name(tag) for tag in particle.names if tag != ANY]
