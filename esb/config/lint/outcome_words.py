"""Checks the outcomes in the options of steps, and the values of `miss` that look like an outcome."""

import re
from collections.abc import Mapping
from functools import partial
from typing import Any, Final

from msgspec.structs import fields

from esb.config.lint.fields.table_columns import table_of
from esb.config.model import Config
from esb.config.sections.short_forms import parse_or_report, parse_outcome
from esb.config.specs.components import StepSpec
from esb.config.toml.diagnostics import Diagnostics, message_prefix
from esb.plugin.steps import OUTCOME_WORDS, is_outcome

_SPELLINGS: Final = frozendict(
    error="errors?|fail|eror",
    null="null",
    park="park(ed|ing)?|prak",
    quarantine="q[ua]+r+[ae]nt[aie]+ne?d?",
    drop="drop(p?ed)?|dorp|discard(ed)?",
    dead="dead([ _-]?letter)?",
    reply=r"(reply|repy|replay|respond)[ :=_-]*\d+.*|reply",
)
"""The texts that are taken for an attempt at each word. Similarity is no measure: "dark" and "deal" are values."""
_REASON: Final = "not found"
_OWN_REASON: Final = re.compile(r"^(quarantine|park|drop|dead):? .*")
"""A word with a reason behind it, as only `reply` takes one. "Park Lane" is a value."""


def step_outcomes(step: StepSpec, config: Config) -> dict[str, Any]:
    """The outcomes in the options of a step by their keys, as they are written."""
    miss = step.option("miss")
    options = fields(step.options) if step.component.outcomes else ()
    names = {option.encode_name: option.name for option in options}
    found = {key: getattr(step.options, names[key]) for key in step.component.outcomes}
    return found | ({"miss": miss} if is_outcome(miss) and not _is_row(miss, step, config) else {})


def check_outcome_words(step: StepSpec, config: Config, diagnostics: Diagnostics) -> None:
    """Reports each invalid outcome of the step, and a `miss` that is a value but may be meant as an outcome."""
    outcomes = step_outcomes(step, config)
    miss = step.option("miss")
    for key, value in outcomes.items():
        if value not in (further := step.component.outcomes.get(key, ())):
            parse = partial(parse_outcome, value, (*OUTCOME_WORDS, *further))
            parse_or_report(parse, (*step.place, key), diagnostics)
    is_clear = "miss" in outcomes and not _may_be_response(miss, step, config)
    if is_clear or miss in ("error", "null"):
        return
    doubt = _find_doubt(miss, step, config)
    if doubt is None:
        return
    shown, advice = doubt
    value = f", or default = {shown} for the value" if hasattr(step.options, "default") else ""
    meaning = "is used as an outcome, not as a value," if "miss" in outcomes else "is used as the value"
    message = f"{message_prefix(step.place)}{shown} {meaning} when nothing is found"
    diagnostics.block(
        (*step.place, "miss"),
        "W367",
        message,
        f"write {advice} for the outcome{value}",
        waive_if="it does what you mean",
    )


def _is_row(miss: Any, step: StepSpec, config: Config) -> bool:
    """Whether a `miss` is a table with a column of the step's lookup, and so a default row rather than an outcome."""
    return isinstance(miss, Mapping) and any(name in table_of(step, config)[1] for name in miss)


def _may_be_response(miss: Any, step: StepSpec, config: Config) -> bool:
    """Whether a step's `miss` option, such as `{ park = "x" }`, may be meant as a fallback value for a missing
    response, and not as an action such as parking. Nothing shows the fields of a target's response, and one word is
    more like a value than like a reason.
    """
    is_short = isinstance(miss, Mapping) and any(" " not in text for word, text in miss.items() if word != "reply")
    return is_short and not table_of(step, config)[1]


def _find_doubt(miss: Any, step: StepSpec, config: Config) -> tuple[str, str] | None:
    """Detects a step's `miss` option that looks like a misspelt outcome, such as "park" or "drop". Returns it as it is
    written together with the right spelling, or None for any other value.
    """
    is_table = isinstance(miss, Mapping) and len(miss) == 1
    text, reason = next(iter(miss.items())) if is_table else (miss, "")
    if not isinstance(text, str):
        return None
    spelt = _OWN_REASON.sub(r"\1", text).strip().lower()
    word = next((word for word, form in _SPELLINGS.items() if re.fullmatch(form, spelt)), None)
    if word is None or (is_table and not is_outcome({word: reason})):
        return None
    if is_table:
        why = reason if len(reason.split()) > 1 else _REASON
        key = "bad" if _is_row({word: reason}, step, config) else "miss"
        return f'{{ {text} = "{reason}" }}', f'{key} = {{ {word} = "{why}" }}'
    if word == "reply":
        return f'"{text}"', 'miss = "reply 404"'
    is_plain = word in ("error", "null", "park")
    return f'"{text}"', f'miss = "{word}"' if is_plain else f'miss = {{ {word} = "{_REASON}" }}'
