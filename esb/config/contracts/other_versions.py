"""Finds the parts of a schema that belong to another version of its language than the one that is checked."""

import re
from collections.abc import Iterator
from typing import Any, Final

_XS: Final = "{http://www.w3.org/2001/XMLSchema}"
_VERSIONING: Final = "{http://www.w3.org/2007/XMLSchema-versioning}"
_ELEMENTS_OF_1_1: Final = frozenset(
    {"alternative", "assert", "assertion", "defaultOpenContent", "explicitTimezone", "openContent", "override"}
)
_ATTRIBUTES_OF_1_1: Final = frozenset(
    {"defaultAttributes", "defaultAttributesApply", "inheritable", "notNamespace", "notQName", "xpathDefaultNamespace"}
)
_DRAFTS: Final = ("03", "04", "06", "07", "2019-09", "2020-12")
_DRAFT: Final = re.compile(r"https?://json-schema\.org/(?:draft[-/]([\d-]+)/)?(?:hyper-)?schema#?")
_KEYWORDS: Final = {
    ("03", "03"): ("disallow", "divisibleBy", "extends"),
    ("06", "2020-12"): ("const", "contains", "propertyNames"),
    ("07", "2020-12"): ("if",),
    ("2019-09", "2019-09"): ("$recursiveRef",),
    ("2019-09", "2020-12"): (
        "dependentRequired", "dependentSchemas", "maxContains", "minContains", "unevaluatedItems",
        "unevaluatedProperties",
    ),
    ("2020-12", "2020-12"): ("$dynamicRef", "prefixItems"),
}  # fmt: skip
"""The keywords of JSON Schema that restrict values only from one draft to another."""
_WITH_NAMED_SCHEMAS: Final = (
    "$defs",
    "definitions",
    "dependencies",
    "dependentSchemas",
    "patternProperties",
    "properties",
)
_WITH_SCHEMAS: Final = (
    "additionalItems",
    "additionalProperties",
    "allOf",
    "anyOf",
    "contains",
    "else",
    "if",
    "items",
    "not",
    "oneOf",
    "prefixItems",
    "propertyNames",
    "then",
    "unevaluatedItems",
    "unevaluatedProperties",
)


def features_of_xsd_1_1(root: Any) -> Iterator[str]:
    """Each part of a schema that XML Schema 1.0 lacks, with its line."""
    for element in root.iter(f"{_XS}*"):
        kind = element.tag.removeprefix(_XS)
        names = [f"xs:{kind}"] if kind in _ELEMENTS_OF_1_1 else []
        for name, value in element.items():
            is_true_for_1_0 = (name.removeprefix(_VERSIONING), value) in (("minVersion", "1.0"), ("maxVersion", "1.1"))
            if name in _ATTRIBUTES_OF_1_1 or (name.startswith(_VERSIONING) and not is_true_for_1_0):
                names.append(name.replace(_VERSIONING, "vc:"))
        yield from (f"{name} in line {element.sourceline}" for name in names)


def ignored_keywords(schema: Any, draft: str = _DRAFTS[-1]) -> Iterator[str]:
    """A sentence for each keyword of a JSON Schema that its draft ignores, and for a draft that is not known."""
    if not isinstance(schema, dict):
        return
    address = schema.get("$schema")
    if isinstance(address, str):
        named = _DRAFT.fullmatch(address)
        if named is not None:
            draft = named[1] or _DRAFTS[-1]
        if draft not in _DRAFTS[1:] or (named is None and "json-schema.org" in address):
            yield f"esb does not know the draft {address}"
            return
    for (first, last), keywords in _KEYWORDS.items():
        if not _DRAFTS.index(first) <= _DRAFTS.index(draft) <= _DRAFTS.index(last):
            yield from (f'draft {draft} ignores "{word}" of draft {first}' for word in keywords if word in schema)
    inner = [
        part for word in _WITH_NAMED_SCHEMAS if isinstance(schema.get(word), dict) for part in schema[word].values()
    ]
    for value in map(schema.get, _WITH_SCHEMAS):
        inner += value if isinstance(value, list) else [value]
    for part in inner:
        yield from ignored_keywords(part, draft)
