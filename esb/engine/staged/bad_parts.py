"""The limit `max_bad` of a split: counts the invalid parts of a message, and describes the first of them."""

from collections.abc import Iterable
from typing import Final

from esb.config.contracts.waivers import RULE_PREFIX, broken_rules
from esb.engine.store.outbox.rows import unpack_values
from esb.engine.store.records import NewMessage
from esb.errors import MessageError, Problem
from esb.message.csv.joined_rows import name_part

MAX_BAD: Final = "max_bad"
"""The name under which an operator waives the limit for one message."""
_NAMED_PARTS: Final = 10
_NAMED_FINDINGS: Final = 3


class TooManyBadParts(MessageError):
    """A split message is held as a whole, because more of its parts are invalid than `max_bad` allows."""

    code = "M920"


class BadParts:
    """Counts the parts of a message that would be quarantined, for the `max_bad` of a split. It also keeps the place
    and cause of the first invalid parts. A cause has no value, which might be hidden."""

    def __init__(self) -> None:
        self.total = 0
        self.bad = 0
        self._named: list[str] = []
        self._findings: list[str] = []

    def add(self, parts: Iterable[NewMessage]) -> None:
        for part in parts:
            self.total += 1
            if part.state == "quarantined":
                self.bad += 1
                if self.bad <= _NAMED_PARTS:
                    self._named.append(_describe(part))
                    self._findings += _findings(part)[:1]

    def error(self) -> TooManyBadParts:
        """Returns the error that holds the whole message, with the counts and the first invalid parts."""
        more = ", ..." if self.bad > _NAMED_PARTS else ""
        counts = f"{self.bad} of {self.total} rows are invalid ({self.bad / self.total:.1%})"
        text = f"held back whole by {MAX_BAD}: {counts}: {', '.join(self._named)}{more}"
        text = "; ".join([text, *list(dict.fromkeys(self._findings))[:_NAMED_FINDINGS]])
        return TooManyBadParts(text, errors=[Problem(TooManyBadParts.code, f"{RULE_PREFIX}{MAX_BAD}")])


def _describe(part: NewMessage) -> str:
    """Returns the place of an invalid part, with its first broken rule or its error code."""
    decisions = unpack_values(part.trace)
    causes = [*filter(None, broken_rules(decisions)), part.reason.partition(" ")[0]]
    return f"{name_part(part.part, part.trace)} ({causes[0]})"


def _findings(part: NewMessage) -> list[str]:
    """Returns a part's violations of a field list (M370) without their values. Other errors are left out, because they
    can quote a value anywhere in their text.
    """
    errors = [item for item in unpack_values(part.trace).get("errors", ()) if item.get("code") == "M370"]
    return [f"{item['place']} {item['message'].partition('; it is ')[0]}" for item in errors]
