"""The reasons in the comments `# GUESS` and `# GAP`, and the warnings of `esb check` for them."""

from __future__ import annotations

from typing import Final

from esb.config.marks import MapMark, read_marks
from esb.config.model import Config
from esb.config.rules import Rules, RuleVerdict
from esb.errors import Problem
from esb.features.new_map.expression import Expression, spell

ONE_ITEM: Final = "no sample has a second item"
ONE_VALUE: Final = "one value does not prove this rule"
_MAX_REASON_CHARS: Final = 80
_BETWEEN_REASONS: Final = "; and "
_ADVICE: Final = {
    "GUESS": "correct the rule if it is wrong, then remove the comment",
    "GAP": "write its rule, then remove the comment",
}


class Rival(str):
    """The reason of a GUESS for which another rule fits too.

    It carries that rule as `expression`, because only the map's writer can spell it with the map's names.
    """

    expression: Expression


def describe_rival(rule: Expression) -> Rival:
    reason = Rival(f"{spell(rule)} fits too")
    reason.expression = rule
    return reason


def join_reasons(first: str, second: str) -> str:
    """Joins the doubts of two parts of a rule into one reason. A proven part has the doubt ""."""
    return f"{first}{_BETWEEN_REASONS}{second}" if first and second else first or second


def shorten(reason: str) -> str:
    """Cuts each reason of a GUESS or GAP comment to at most 80 characters."""
    return _BETWEEN_REASONS.join(
        part if len(part) <= _MAX_REASON_CHARS else f"{part[: _MAX_REASON_CHARS - 3]}..."
        for part in reason.split(_BETWEEN_REASONS)
    )


def _warn_about_marks(config: Config, now: float) -> RuleVerdict:
    marks = ((name, mark) for name, text in config.file_texts.items() for mark in read_marks(text))
    return RuleVerdict([_as_warning(mark, str(config.file.parent / name)) for name, mark in marks])


def _as_warning(mark: MapMark, file: str) -> Problem:
    message = mark.comment.removeprefix("# ").removesuffix(": ")
    return Problem("W940", message, _ADVICE[mark.kind], file, mark.line, mark.column, mark.path, severity="warning")


RULES: Final = Rules("", _warn_about_marks)
