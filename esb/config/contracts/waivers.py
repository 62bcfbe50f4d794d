"""Waived contract rules: an operator can waive rules for one message, which then passes the check in spite of them."""

import re
from collections.abc import Mapping, Sequence
from typing import Any, Final

from msgspec import Struct

from esb.errors import Invalid, MessageError, Problem

WAIVED_KEY: Final = "waived"
"""The key in `message.source` with the waivers of the message. Sources never set it."""
RULE_PREFIX: Final = "breaks the rule: "
"""The message of a broken `[[rule]]` begins with this."""
_INDEX: Final = re.compile(r"\[\d+\]")
FINDING_CODES = frozenset(("M231", "M232", "M370", "M371", "M372", "W481"))
"""The codes of the problems that a contract finds in a message, and of doubts. Only these can be waived."""


class Waiver(Struct, frozen=True):
    """A rule that is waived for one message."""

    rule: str
    by: str = ""
    why: str = ""

    def __str__(self) -> str:
        return f"{self.rule} is waived{' by ' if self.by else ''}{self.by}: {self.why}"


def rule_name(message: str, place: str) -> str:
    """The name under which a problem is waived: its rule, else its field, with `[]` for any index of a list."""
    return message.removeprefix(RULE_PREFIX) if message.startswith(RULE_PREFIX) else _INDEX.sub("[]", place)


def doubt_rule(doubt: str, place: str) -> str:
    """The name under which a doubt at a place of the configuration is waived for one item."""
    return f"{rule_name('', place)}:{doubt}"


def split_doubt_rule(rule: str) -> tuple[str, str]:
    """Returns the doubt and the place that `doubt_rule` has joined."""
    place, _, doubt = rule.rpartition(":")
    return doubt, place


def broken_rules(decision: Mapping[str, Any]) -> list[str]:
    """The names of the rules that a message broke, from its stored decision log, the most severe first."""
    return list(dict.fromkeys(rule_name(item["message"], item.get("place", "")) for item in decision.get("errors", ())))


def waivers_of(source: Mapping[str, Any]) -> Sequence[Waiver]:
    """The waivers of a message, from its `source`."""
    return [Waiver(**item) for item in source.get(WAIVED_KEY, ())]


def with_waivers(source: Mapping[str, Any], rules: Sequence[str], by: str = "", why: str = "") -> dict[str, Any]:
    """Returns the `source` of a message for which these rules are waived too."""
    others = [item for item in source.get(WAIVED_KEY, ()) if item["rule"] not in rules]
    return {**source, WAIVED_KEY: [*others, *({"rule": rule, "by": by, "why": why} for rule in rules)]}


def apply_waivers(error: MessageError, waivers: Sequence[Waiver]) -> tuple[list[Waiver], MessageError | None]:
    """Applies waivers to an error. Returns the waivers that were used, and the error with the remaining problems, or
    None.

    Only errors of a contract can be waived. Their `after` is the message that continues when all
    problems are waived.
    """
    if not waivers or error.after is None:
        return [], error
    by_rule = {item.rule: item for item in waivers}
    rules = {problem: rule_name(problem.message, problem.place) for problem in error.errors}
    used = [item for rule, item in by_rule.items() if rule in rules.values()]
    remaining = [problem for problem, rule in rules.items() if rule not in by_rule]
    return used, (_remaining_error(error, remaining) if used else error) if remaining else None


def _remaining_error(error: MessageError, remaining: Sequence[Problem]) -> Invalid:
    more = f" (and {len(remaining) - 1} more)" if len(remaining) > 1 else ""
    message = f"breaks rules that are not waived: {remaining[0].place}: {remaining[0].message}{more}"
    return Invalid(message, errors=remaining, place=remaining[0].place, after=error.after)
