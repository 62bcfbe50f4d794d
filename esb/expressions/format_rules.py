"""Chooses between CEL's rule and that of format 2 for one place of an expression. In format 1 it computes both, until a
message shows that they differ."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from msgspec import Struct

from esb.errors import BudgetExceeded, ExpressionError
from esb.expressions.no_value import is_absent
from esb.expressions.operators import Meter
from esb.expressions.spellings import exact_number
from esb.message.config_format import ConfigFormat
from esb.message.guesses import without_guesses
from esb.message.values.readings import is_number
from esb.message.values.value_rules import has_no_value
from esb.message.xml.element_text import element_text

_SECOND_BUDGET: Final = 100_000
"""The steps for the rule of format 2. They are not taken from the budget of the expression."""


class ConfigFormatRule(Struct, frozen=True, eq=False):
    """Picks the behaviour of configuration format 1 or 2 for one place of an expression, and records where they differ.
    `place` is the text of that place.
    """

    format: ConfigFormat
    place: str

    @property
    def is_new(self) -> bool:
        """Whether the rules of format 2 hold."""
        return self.format.version >= 2

    def note(self, difference: str) -> None:
        """Records that format 2 gives another result here."""
        self.format.note(difference, self.place)

    def note_if_absent(self, error: ExpressionError) -> ExpressionError:
        """Records a difference between the formats if `error` is an absent operand, which format 2 tolerates. Returns
        the error.
        """
        if not self.format.is_noted(self.place) and is_absent(error):
            self.note("no value in comparisons")
        return error

    def choose(self, difference: str, old: Callable[..., Any], new: Callable[..., Any]) -> Callable[..., Any]:
        """Returns `new` in format 2, and in format 1 a wrapper of `old` that records when `new` gives another result.

        Both take the same arguments. A refusal of format 1 is not noted, since it is not silent.
        """
        if self.is_new:
            return new
        is_noted = self.format.is_noted
        place = self.place

        def watched(*arguments: Any) -> Any:
            result = old(*arguments)
            if not is_noted(place) and without_guesses(_differs, result, new, arguments):
                is_empty = difference in _COMPARISONS and any(map(has_no_value, arguments[1:3]))
                self.note("no value in comparisons" if is_empty else difference)
            return result

        return watched


_COMPARISONS: Final = ("equality", "order")


def _differs(result: Any, new: Callable[..., Any], arguments: tuple[Any, ...]) -> bool:
    try:
        other = new(*(Meter(_SECOND_BUDGET) if type(value) is Meter else value for value in arguments))
    except BudgetExceeded:
        return False
    except ExpressionError:
        return True
    if is_number(result) and is_number(other):
        return result == result and exact_number(result) != exact_number(other)
    return other is not result and bool(element_text(other) != element_text(result))
