"""The reasons in the comments `# GUESS` and `# GAP`."""

from typing import Final

from esb.features.new_map.expression import Expression, spell

ONE_ITEM: Final = "no sample has a second item"
ONE_VALUE: Final = "one value does not prove this rule"
_MAX_REASON_CHARS: Final = 80
_BETWEEN_REASONS: Final = "; and "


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
