"""Describes where a planned message ends: at its targets, or in a final state. Equal ends get equal words. Pure."""

import re
from textwrap import shorten
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from esb.config.sections.waivers import GUESS_WARNING
from esb.config.tools.error_pages import code_title
from esb.dry_run.replan import ReplanResult
from esb.engine.store.outbox.rows import fingerprint
from esb.message.causes import name_state

MAX_CAUSE_CHARS: Final = 95
"""Less than a fingerprint has, so that no cause ends within a word."""
_LIST_INDEX: Final = re.compile(r"\[\d+\]")


class Destination(Struct, frozen=True):
    """Where a planned message ends: its targets, or else its final state with code and reason."""

    targets: str = ""
    state: str = ""
    why: str = ""
    code: str = ""
    own_reason: str = ""

    def without_reason(self) -> Destination:
        """Returns a copy without the text of its reason, which may have a value of the message.

        The copy says why only by its code, or in the words of the configuration.
        """
        return replace(self, why=_name_code(self.code) or self.own_reason)

    def __str__(self) -> str:
        return f"to {self.targets}" if self.targets else f"{self.state} {self.why}".strip()

    def describe(self, go: str = "go", be: str = "be") -> str:
        """Returns the destination as a verb phrase, such as "go to erp" or "be dropped (has not paid)"."""
        if self.targets:
            return f"{go} {self}"
        return f"{be} {name_state(self.state)}" + f" ({self.why})" * bool(self.why)


def end_of(result: ReplanResult) -> Destination:
    """Returns the final state of a plan with its code and cause, in words that are equal for equal failures."""
    own_reason = shorten(result.decision.own_reason, MAX_CAUSE_CHARS, placeholder=" …")
    return Destination(state=result.state, code=result.code, why=name_cause(result), own_reason=own_reason)


def name_cause(result: ReplanResult) -> str:
    """Names why a plan has ended: by its error and the place of that, else by the beginning of its reason."""
    if not result.code:
        return shorten(fingerprint(result.reason).replace("#", "…"), MAX_CAUSE_CHARS, placeholder=" …")
    error = next(iter(result.decision.errors), None)
    if error is not None and error.code == GUESS_WARNING:
        return f"{error.code} {error.message}"
    place = _LIST_INDEX.sub("[]", error.place) if error is not None else ""
    return _name_code(result.code) + (f", at {place}" if place else "")


def _name_code(code: str) -> str:
    return f"{code} {code_title(code)}" if code else ""
