"""The four actions on a held item: which of them can work for its cause, and which one is advised. Pure functions."""

from collections.abc import Mapping
from typing import Final, Literal

from msgspec import Struct

from esb.message.causes import Cause

HeldAction = Literal["correct", "try-again", "send-anyway", "discard"]

ACTIONS: Final[Mapping[str, tuple[HeldAction, ...]]] = {
    # Stored causes. Where every release counts as consent, there is no "try-again".
    "conflict": ("send-anyway", "correct", "discard"),
    "corrected": ("discard", "send-anyway"),
    "doubted": ("try-again", "send-anyway", "correct", "discard"),
    "duplicate": ("discard", "send-anyway"),
    "no-case": ("try-again", "correct", "discard"),
    "no-table": ("try-again", "correct", "discard"),
    "no-target": ("try-again", "discard"),
    "order-unknown": ("send-anyway", "correct", "discard"),
    "outdated": ("send-anyway", "correct", "try-again", "discard"),
    "poison": ("correct", "send-anyway", "discard"),
    "rejected": ("correct", "try-again", "discard"),
    "resembled": ("correct", "try-again", "discard"),
    "returned": ("discard", "send-anyway"),
    "seems-corrected": ("send-anyway", "correct", "discard"),
    "unconfirmed": ("discard", "send-anyway"),
    "undeleted": ("try-again", "discard"),
    "unstored": ("discard",),
    "whole-list": ("discard", "try-again"),
    # Other facts.
    "asked-once": ("send-anyway", "correct", "discard"),
    "broken-rule": ("correct", "try-again", "send-anyway", "discard"),
    "changed-write": ("send-anyway", "correct", "discard"),
    "failed": ("try-again", "correct", "discard"),
    "invalid": ("correct", "try-again", "discard"),
    "no-reading": ("try-again", "correct", "discard"),
    "parked-by-case": ("try-again", "correct", "discard"),
    "replaced": ("discard", "correct", "send-anyway"),
    "same-id": ("send-anyway", "correct", "try-again", "discard"),
    "seems-duplicate": ("correct", "send-anyway", "discard"),
    "undecided": ("try-again", "correct", "send-anyway", "discard"),
    "unknown-outcome": ("send-anyway", "discard"),
}
"""The actions for each hold, the most likely one first. A hold is the stored cause of an item, or stands in for one."""

OVERWRITING_HOLDS: Final = frozenset({"order-unknown", "outdated", "replaced"})
"""To send such an item anyway is to overwrite a value that may be newer."""

DOUBT_HOLDS: Final = frozenset({"asked-once", "doubted", "no-reading"})
"""A doubt holds such an item. Every release accepts an "asked-once", and none accepts a "no-reading"."""

_DATA_CLASSES: Final = ("decode", "encode", "invalid", "expression")
_NEEDLESS_HOLDS: Final = ("corrected", "duplicate", "replaced", "unstored")
"""The target has the content of such an item or a newer one, or the item cannot be sent at all."""
_PASSING_CLASSES: Final = frozenset({"transient", "throttled"})
_CONTENT_STATUSES: Final = (400, 422)
"""With any other status a target refuses the address or the login, or has the record already."""
_CONTENT_CODES: Final = (
    *("M210", "M211", "M212", "M217", "M230", "M231", "M232", "M250", "M251", "M254", "M255", "M257", "M258", "M259"),
    *("M261", "M262", "M293", "M344", "M351", "M353", "M361", "M370", "M371", "M387", "M389", "M430"),
)
"""The errors about a value of the message. Any other may as well need a change of the configuration or of a table, or
the whole file again, as a wrong control total does."""


class Circumstances(Struct, frozen=True, kw_only=True):
    """The facts about a held item, apart from why it is held, that decide which action to advise."""

    code: str = ""
    status: int | None = None
    """The status of the target's last response."""
    attempts: frozenset[str] = frozenset()
    """The error classes of the attempts of a delivery, or of the failed requests of a message."""
    maybe_sent: bool = False
    has_body: bool = True
    has_target: bool = False
    """Whether the running configuration has the target of a delivery."""
    lacks_value: bool = False
    """Whether a case needs a field that has no value."""
    may_be_response: bool = False
    """Whether the wrong value may come from the response of another system."""


def name_hold(cause: Cause, state: str, error_class: str, *, rule: str = "", maybe_sent: bool = False) -> str:
    """Classifies why an item is held, as a key of ACTIONS. `rule` is a rule that the item has broken and that can be
    waived.
    """
    if cause in ACTIONS:
        return cause
    if rule:
        return "broken-rule"
    if error_class == "permanent":
        return "rejected"
    if state == "parked" and (maybe_sent or error_class == "unknown"):
        return "unknown-outcome"
    if state == "unmatched":
        return "undecided"
    return "invalid" if error_class in _DATA_CLASSES else "failed"


def list_actions(hold: str) -> tuple[HeldAction, ...]:
    """Returns the actions that can work for a hold, the most likely one first. A node of another release may name no
    hold, or an unknown one. Such an item gets all actions.
    """
    return ACTIONS.get(hold, ACTIONS["undecided"])


def advise(hold: str, facts: Circumstances) -> HeldAction | None:
    """Returns the action to recommend for a held item, or None. There is none if the right action depends on something
    which only a person knows or does, such as whether a second invoice corrects the first, or whether a login has been
    repaired.
    """
    if hold in _NEEDLESS_HOLDS:
        return "discard"
    if not facts.has_body:
        return None
    if hold == "no-target":
        return "try-again" if facts.has_target else None
    if hold == "rejected":
        return "correct" if facts.status in _CONTENT_STATUSES else None
    if hold not in ("broken-rule", "failed", "invalid", "parked-by-case"):
        return None
    if facts.attempts:
        is_outage = hold in ("failed", "invalid") and facts.attempts <= _PASSING_CLASSES
        return "try-again" if is_outage and not facts.maybe_sent else None
    is_wrong_value = facts.lacks_value or facts.code in _CONTENT_CODES
    return "correct" if is_wrong_value and not facts.may_be_response else None
