"""The cause of a held item decides on its actions."""

from typing import get_args

import pytest

from esb.admin.held.actions import ACTIONS, Circumstances, advise, name_hold
from esb.message.causes import Cause, DeliveryCause, MessageCause

NEVER_HELD = {
    "circuit-open",
    "discarded",
    "erased",
    "occupied",
    "overwritten",
    "repeated",
    "replayed",
    "unmounted",
    "unnumbered",
}


@pytest.mark.parametrize("cause", sorted({*get_args(MessageCause), *get_args(DeliveryCause)} - NEVER_HELD))
def test_each_cause_of_a_hold_has_its_own_actions(cause: Cause) -> None:
    assert name_hold(cause, "parked", "permanent") == cause
    assert "discard" in ACTIONS[cause]


@pytest.mark.parametrize(
    ("state", "error_class", "hold"),
    [
        ("dead", "permanent", "rejected"),
        ("dead", "transient", "failed"),
        ("dead", "unknown", "failed"),
        ("parked", "unknown", "unknown-outcome"),
        ("quarantined", "expression", "invalid"),
        ("quarantined", "fault", "failed"),
    ],
)
def test_without_a_cause_the_error_class_decides(state: str, error_class: str, hold: str) -> None:
    assert name_hold("", state, error_class) == hold


@pytest.mark.parametrize(
    "facts",
    [
        Circumstances(attempts=frozenset({"transient", "unknown"})),
        Circumstances(attempts=frozenset({"transient"}), maybe_sent=True),
        Circumstances(attempts=frozenset({"auth"})),
        Circumstances(code="M251", has_body=False),
        Circumstances(code="M218"),
        Circumstances(code="M290"),
        Circumstances(code="M291"),
        Circumstances(code="M350"),
    ],
)
def test_no_action_is_advised_that_may_repeat_a_delivery_or_cannot_work(facts: Circumstances) -> None:
    assert [advise(hold, facts) for hold in ("failed", "invalid")] == [None, None]
