"""Finds a `dates`, `true` or `false` of a write that certainly gets no day, or no boolean."""

from collections.abc import Sequence
from typing import Any, Final

from esb.config.map_fields import Computed, Fixed
from esb.config.model import Config
from esb.config.sections.expressions import ExpressionChecker
from esb.config.sections.unavailable import used_maps
from esb.config.specs.components import Place, StepSpec
from esb.config.specs.routes import RouteSpec
from esb.config.toml.diagnostics import Diagnostics, message_prefix
from esb.config.ways import steps_of
from esb.expressions.syntax.syntax_tree import Index, Name, Select

_KINDS: Final = frozendict({"dates": "date", "true": "bool", "false": "bool"})
"""The options, each with the type of the values that it spells."""
_TEXTS_AND_NUMBERS: Final = ("string", "int", "uint", "double", "decimal")


def check_idle_spellings(config: Config, diagnostics: Diagnostics, expressions: ExpressionChecker) -> None:
    """Reports W309 for a `dates`, `true` or `false` option of a write that never gets a date or a boolean. The write of
    a target gets the values of all its routes.
    """
    is_idle: dict[Place, bool] = {}
    for route in config.routes.values():
        steps = steps_of(route, config.targets)
        for write in (step for step in steps if step.effect.body == "written"):
            for key in _KINDS.keys() & write.options.codec_options.keys():
                is_typed = _may_read(_KINDS[key], route, steps) or _may_compute(steps, config, expressions)
                is_idle[*write.place, key] = is_idle.get((*write.place, key), True) and not is_typed
    for place in (place for place, idle in is_idle.items() if idle):
        kind = _KINDS[str(place[-1])]
        message = (
            f"{message_prefix(place)}{place[-1]} has no effect: no value has the type {kind}, "
            "and strings stay as they are"
        )
        hint = f'write types = {{ NAME = "{kind}" }} or a shape at the read'
        diagnostics.warn(place, "W309", message, hint, key=True)


def _may_read(kind: str, route: RouteSpec, steps: Sequence[StepSpec]) -> bool:
    """Whether a read step among these may parse values of the type `kind`, such as dates, and not only texts."""
    for read in (step for step in steps if step.effect.body == "read"):
        has_rows = any("times" in (source.source_fields or ()) for source in route.sources)
        lacks_days = kind == "date" and "no days" in read.codec_traits and not has_rows
        is_typed = read.effect.shape or getattr(read.options, "types", None) or read.options.codec_options.get("types")
        if is_typed or not (lacks_days or "texts" in read.codec_traits):
            return True
    return False


def _may_compute(steps: Sequence[StepSpec], config: Config, expressions: ExpressionChecker) -> bool:
    """Whether these steps may produce a date or a boolean for a later write. That is assumed of any value that is not a
    copied field, a text or a number.
    """
    if any(step.effect.sets or step.effect.body not in ("read", "mapped", "parts", "written") for step in steps):
        return True
    names = [str(name) for step in steps for own in step.maps for _, name in used_maps(own, config.maps, set())]
    values = [entry.value for name in names for entry in config.maps[name].entries]
    texts = [value.text for value in values if isinstance(value, Computed)]
    return any(isinstance(value, Fixed) and type(value.value) not in (str, int) for value in values) or not all(
        _is_copy_or_text(program.tree) for text in texts for program in expressions.parse_all(text, False)
    )


def _is_copy_or_text(node: Any) -> bool:
    is_copy = isinstance(node, (Select, Index)) and _is_copy_or_text(node.operand)
    return is_copy or node.type in _TEXTS_AND_NUMBERS or (isinstance(node, Name) and node.name in ("body", "item"))
