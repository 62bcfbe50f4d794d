"""Follows an order key backwards through the steps that copy its fields, to the message that has entered them."""

import json
import re
from collections.abc import Mapping, Sequence
from typing import Final

from esb.config.lint.order_gaps import is_unchanged, reads_variables
from esb.config.map_fields import Computed, Fixed
from esb.config.model import Config
from esb.config.specs.components import StepSpec

_PLACEHOLDER: Final = re.compile(r"\{([^{}]+)\}")
_FIELD: Final = r"""(?:body|header|source|parent|local)(?:\.\w+\b(?!\()|\[(?:\d+|"[^"{}]+")\])+"""
_COPY: Final = re.compile(rf"""(?:{_FIELD}|"[^"{{}}]*"|\b(?:string|int|decimal|trim|upper|lower)\(|[\s+)])++""")
"""An expression that only joins and converts fields and texts. It has no effect, and gives the same value each time."""


def trace_key(config: Config, key: str, steps: Sequence[StepSpec]) -> str | None:
    """Returns the template that gives a message before these steps the value that `key` has after them, or None."""
    traced: str | None = key
    for at in reversed(range(len(steps))):
        if traced is None or is_unchanged(traced, steps[: at + 1]):
            break
        if steps[at].effect.body == "read":  # of another format
            return None
        if not is_unchanged(traced, [steps[at]]):
            traced = _trace_step(config, traced, steps[at])
    return None if traced is None or reads_variables(traced) else traced


def find_key_behind(config: Config, key: str, steps: Sequence[StepSpec]) -> str | None:
    """Returns the template that gives a message after these steps the value that `key` has before them, or None."""
    copies = (f"{{{path}}}" for step in steps for path in _list_copies(config, step))
    return next((later for later in (key, *copies) if trace_key(config, later, steps) == key), None)


def _trace_step(config: Config, key: str, step: StepSpec) -> str | None:
    """Replaces each field of a key that this step changes by its expression. Returns None unless all are copies."""
    copies = _list_copies(config, step)
    changed = {field for field in _PLACEHOLDER.findall(key) if not is_unchanged(f"{{{field}}}", [step])}
    if not changed <= copies.keys():
        return None
    return _PLACEHOLDER.sub(lambda found: f"{{{copies[found[1]]}}}" if found[1] in changed else found[0], key)


def _list_copies(config: Config, step: StepSpec) -> dict[str, str]:
    """Returns the expression of each path into which a step always copies a value, as `map` and `set` do."""
    effect = step.effect
    spec = config.maps.get(effect.map or "")
    expressions: dict[str, str] = {}
    if effect.body == "mapped" and spec is not None and not (effect.map_each or effect.map_by):
        for entry in spec.entries:
            path = ".".join(("body", *entry.path))
            if entry.role == "field" and isinstance(entry.value, Computed):
                expressions[path] = entry.value.text
            elif entry.role == "field" and isinstance(entry.value, Fixed):
                expressions[path] = json.dumps(entry.value.value, default=str)
    elif effect.body == "same" and isinstance(step.main_value, Mapping):
        expressions = {path: str(text) for path, text in step.main_value.items() if path in effect.sets}
    is_certain = step.condition is None
    return {path: text.strip() for path, text in expressions.items() if is_certain and _COPY.fullmatch(text)}
