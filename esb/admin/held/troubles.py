"""Says what is wrong with a message without any of its values, for users who may not see payloads. Pure functions.

A trouble is made of stored facts: the cause, the error code, the field, the rule, and the reason that the configuration
gives. It has no part of the text of an error, and names no case.
"""

from collections.abc import Mapping
from typing import Final

from msgspec import Struct

from esb.config.contracts.waivers import RULE_PREFIX
from esb.config.sections.waivers import GUESS_WARNING
from esb.config.tools.error_pages import code_title
from esb.engine.routing.plan_context import CASE_STEP, decisions_to_show
from esb.errors import capitalize
from esb.message.causes import Cause
from esb.message.doubt_names import name_doubt
from esb.redaction import one_line

MAX_NAME_CHARS: Final = 200
CAUSE_TITLES: Final[Mapping[Cause, str]] = {
    "conflict": "An earlier message had the same key, but other content",
    "corrected": "A later file has corrected this row",
    "duplicate": "The same content has arrived before",
    "no-case": "The route has no case for this message",
    "no-table": "The configuration that has accepted it cannot run any more",
    "no-target": "The configuration lacked its target when it was due",
    "order-unknown": "The target may have a newer value than this one",
    "poison": "esb has crashed several times while it handled this message",
    "resembled": "A later file may have corrected this one",
    "returned": "This message was sent again, and it may have arrived before",
    "seems-corrected": "A later file may have corrected this one",
    "unstored": "The target may have received it, but esb could not store the outcome",
}
"""The causes that say everything. The reason of any other cause has facts that an operator needs."""
_OTHER_CAUSES: Final[Mapping[Cause, str]] = {
    "circuit-open": "The target has failed many times in a row",
    "discarded": "An operator has discarded it",
    "doubted": "The result is probably wrong (W481)",
    "erased": "It was erased",
    "occupied": "The receiver has not taken an earlier message yet",
    "outdated": "The target has a newer value than this one",
    "overwritten": "A newer value has replaced it",
    "rejections": "The target has refused many messages in a row",
    "repeated": "The same content has come again, and is held in its place",
    "replayed": "A replay has replaced it",
    "unconfirmed": "It is sent only if an operator agrees",
    "unmounted": "The share is not mounted (D475)",
    "unnumbered": "The counters are not available (D800)",
}
_FIELD_STARTS: Final = ("body.", "body[", "header.", "local.", "map.")


class Trouble(Struct, frozen=True, kw_only=True):
    """The facts behind the reason of a message or delivery, without any of its values.

    `field` is the place of the error, and `rule` is that of `name_rule`.
    """

    cause: Cause = ""
    code: str = ""
    field: str = ""
    rule: str = ""
    step: str = ""
    has_case: bool = False
    own_reason: str = ""

    @classmethod
    def of_message(cls, cause: Cause, trace: bytes) -> Trouble:
        """Picks the facts from the stored decision log of a message."""
        decisions = decisions_to_show(trace)
        step = "cases" if decisions.step.startswith(CASE_STEP) else decisions.step
        if decisions.errors:
            error = decisions.errors[0]
            rule = name_rule(error.code, error.message)
            return cls(cause=cause, code=error.code, field=error.place, rule=rule, step=step)
        missing = "" if decisions.cases else next(iter(decisions.missing.values()), "")
        has_case = bool(decisions.cases)
        return cls(cause=cause, field=missing, step=step, has_case=has_case, own_reason=decisions.own_reason)

    def describe(self) -> str:
        """The trouble as a sentence, such as "Field body.qty: division by zero (M257)"; "" without any fact."""
        if known := CAUSE_TITLES.get(self.cause) or _OTHER_CAUSES.get(self.cause):
            return known
        field = one_line(self.field, MAX_NAME_CHARS)
        if self.code:
            rule = self.rule and f": {one_line(self.rule, MAX_NAME_CHARS)}"
            if field.startswith(_FIELD_STARTS):
                return f"Field {field}: {describe_code(self.code)}{rule}"
            place = f", at {field}" if field else self.step and f", in the step {self.step}"
            return capitalize(describe_code(self.code)) + rule + place
        if self.own_reason:
            return one_line(self.own_reason, MAX_NAME_CHARS)
        if field:
            return f"Field {field} has no value, so the route cannot choose a target"
        if self.has_case and self.step in ("", "cases"):
            return "A case of the route has ended it"
        return self.step and f"It has ended in the step {self.step}"


def name_rule(code: str, message: str) -> str:
    """The name of the broken rule or of the doubt that an error is about; "" for any other error."""
    if code == GUESS_WARNING:
        return name_doubt(message)
    return message.removeprefix(RULE_PREFIX) if message.startswith(RULE_PREFIX) else ""


def describe_code(code: str) -> str:
    """An error code with its meaning, such as "division by zero (M257)"."""
    title = code_title(code)
    return f"error {code}" if title == code else f"{title} ({code})"
