"""The four actions on a held item: which of them can work for its cause, and which one is advised. Pure functions."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, Literal

from esb.message.causes import Cause

HeldAction = Literal["correct", "try-again", "send-anyway", "discard"]

ACTIONS: Final[Mapping[str, tuple[HeldAction, ...]]] = {
    # Stored causes. Where every release counts as consent, there is no "try-again".
    "conflict": ("send-anyway", "correct", "discard"),
    "corrected": ("discard", "send-anyway"),
    "doubted": ("correct", "send-anyway", "try-again", "discard"),
    "duplicate": ("discard", "send-anyway"),
    "no-case": ("try-again", "correct", "discard"),
    "no-target": ("try-again", "discard"),
    "order-unknown": ("send-anyway", "correct", "discard"),
    "outdated": ("send-anyway", "correct", "try-again", "discard"),
    "poison": ("correct", "send-anyway", "discard"),
    "rejected": ("correct", "try-again", "discard"),
    "resembled": ("correct", "try-again", "discard"),
    "seems-corrected": ("send-anyway", "correct", "discard"),
    "unconfirmed": ("discard", "send-anyway"),
    "undeleted": ("try-again", "discard"),
    "unstored": ("discard",),
    "whole-list": ("discard", "try-again"),
    # Other facts.
    "broken-rule": ("correct", "try-again", "send-anyway", "discard"),
    "changed-write": ("send-anyway", "correct", "discard"),
    "failed": ("try-again", "correct", "discard"),
    "invalid": ("correct", "try-again", "discard"),
    "parked-by-case": ("try-again", "correct", "discard"),
    "replaced": ("discard", "correct", "send-anyway"),
    "seems-duplicate": ("correct", "send-anyway", "discard"),
    "undecided": ("try-again", "correct", "send-anyway", "discard"),
    "unknown-outcome": ("send-anyway", "discard"),
}
"""The actions for each hold, the advised one first. A hold is the stored cause of an item, or stands in for one."""

OVERWRITING_HOLDS: Final = frozenset({"order-unknown", "outdated", "replaced"})
"""To send such an item anyway is to overwrite a value that may be newer."""

_DATA_CLASSES: Final = ("decode", "encode", "invalid", "expression")
_DOUBT_CODE: Final = "W481"


def name_hold(
    cause: Cause, state: str, error_class: str, *, code: str = "", rule: str = "", maybe_sent: bool = False
) -> str:
    """The key of ACTIONS for a held item. `rule` is a rule that it has broken and that can be waived."""
    if cause in ACTIONS:
        return cause
    if rule:
        return "doubted" if code == _DOUBT_CODE else "broken-rule"
    if error_class == "permanent":
        return "rejected"
    if state == "parked" and (maybe_sent or error_class == "unknown"):
        return "unknown-outcome"
    if state == "unmatched":
        return "undecided"
    return "invalid" if error_class in _DATA_CLASSES else "failed"


def list_actions(hold: str) -> tuple[HeldAction, ...]:
    """The actions that can work, the advised one first. A node of another release may name no hold, or a new one."""
    return ACTIONS.get(hold, ACTIONS["undecided"])


def advise(hold: str) -> HeldAction | None:
    """The action to highlight. A list that seems too short has none, since either action can lose rows."""
    return None if hold == "unconfirmed" else list_actions(hold)[0]
