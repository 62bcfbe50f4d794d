"""Checks the outcomes in the options of steps, and the values of `miss` that look like an outcome."""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import partial
from typing import Any, Final

from esb.config.lint.table_columns import table_of
from esb.config.model import Config, StepSpec
from esb.config.sections.short_forms import parse_or_report, parse_outcome
from esb.config.toml.diagnostics import Diagnostics, message_prefix
from esb.plugin.steps import OUTCOME_WORDS, is_outcome

_SPELLINGS: Final = {
    "error": "errors?|fail|eror",
    "null": "null",
    "park": "park(ed|ing)?|prak",
    "quarantine": "q[ua]+r+[ae]nt[aie]+ne?d?",
    "drop": "drop(p?ed)?|dorp|discard(ed)?",
    "dead": "dead([ _-]?letter)?",
    "reply": r"(reply|repy|replay|respond)[ :=_-]*\d+.*|reply",
}
"""The texts that are taken for an attempt at each word. Similarity is no measure: "dark" and "deal" are values."""


def step_outcomes(step: StepSpec, config: Config) -> dict[str, Any]:
    """The outcomes in the options of a step by their keys, as they are written."""
    miss = step.option("miss")
    found = {key: getattr(step.options, key) for key in step.component.outcomes}
    return found | ({"miss": miss} if is_outcome(miss) and not _is_row(miss, step, config) else {})


def check_outcome_words(step: StepSpec, config: Config, diagnostics: Diagnostics) -> None:
    """Reports each invalid outcome of the step, and a `miss` that is a value but may be meant as an outcome."""
    outcomes, miss = step_outcomes(step, config), step.option("miss")
    for key, value in outcomes.items():
        if value not in (further := step.component.outcomes.get(key, ())):
            parse_or_report(partial(parse_outcome, value, (*OUTCOME_WORDS, *further)), (*step.place, key), diagnostics)
    if "miss" in outcomes or miss in ("error", "null") or (doubt := _find_doubt(miss, step, config)) is None:
        return
    shown, outcome = doubt
    value = f", or default = {shown} for the value" if hasattr(step.options, "default") else ""
    message = f"{message_prefix(step.place)}{shown} is used as the value when nothing is found"
    diagnostics.warn((*step.place, "miss"), "W367", message, f"write {outcome} for the outcome{value}")


def _is_row(miss: Any, step: StepSpec, config: Config) -> bool:
    return isinstance(miss, Mapping) and any(name in table_of(step, config)[1] for name in miss)


def _find_doubt(miss: Any, step: StepSpec, config: Config) -> tuple[str, str] | None:
    """A value that looks like an outcome, as it is written, and the way to write that outcome."""
    is_table = isinstance(miss, Mapping) and len(miss) == 1
    text, reason = next(iter(miss.items())) if is_table else (miss, "")
    if not isinstance(text, str):
        return None
    word = next((word for word, form in _SPELLINGS.items() if re.fullmatch(form, text.strip().lower())), None)
    if word is None or (is_table and not is_outcome({word: reason})):
        return None
    if is_table:
        key = "bad" if _is_row({word: reason}, step, config) else "miss"
        return f'{{ {text} = "{reason}" }}', f'{key} = {{ {word} = "{reason}" }}'
    if word == "reply":
        return f'"{text}"', 'miss = "reply 404"'
    return f'"{text}"', f'miss = "{word}"' if word in ("error", "null", "park") else f'miss = {{ {word} = "why" }}'
