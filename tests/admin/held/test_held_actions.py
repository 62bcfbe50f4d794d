"""The cause of a held item decides on its actions."""

from __future__ import annotations

from typing import get_args

import pytest

from esb.admin.held.actions import ACTIONS, advise, name_hold
from esb.message.causes import Cause, DeliveryCause, MessageCause

NEVER_HELD = {"circuit-open", "discarded", "erased", "occupied", "replayed", "unmounted", "unnumbered"}


@pytest.mark.parametrize("cause", sorted({*get_args(MessageCause), *get_args(DeliveryCause)} - NEVER_HELD))
def test_each_cause_of_a_hold_has_its_own_actions(cause: Cause) -> None:
    assert name_hold(cause, "parked", "permanent") == cause
    assert "discard" in ACTIONS[cause]


@pytest.mark.parametrize(
    ("state", "error_class", "advised"),
    [
        ("dead", "permanent", "correct"),
        ("dead", "transient", "try-again"),
        ("dead", "unknown", "try-again"),
        ("parked", "unknown", "send-anyway"),
        ("quarantined", "expression", "correct"),
        ("quarantined", "fault", "try-again"),
    ],
)
def test_without_a_cause_the_error_class_decides(state: str, error_class: str, advised: str) -> None:
    assert advise(name_hold("", state, error_class)) == advised


def test_a_guess_never_advises_a_discard() -> None:
    advising = {hold for hold in ACTIONS if advise(hold) == "discard"}
    assert advising == {"corrected", "duplicate", "replaced", "unstored", "whole-list"}
