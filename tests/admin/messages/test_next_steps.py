"""The next step that `esb trace` and the lists name for a parked message."""

import pytest

from esb.admin.messages.next_steps import message_next_step


def test_a_message_without_a_case_needs_a_case():
    assert message_next_step("m1", "unmatched", "orders", "", "no-case") == (
        "add a case to route orders, then esb held release m1"
    )


@pytest.mark.parametrize("cause", ["", "duplicate"])
def test_a_message_that_is_parked_for_another_reason_needs_a_decision(cause):
    assert message_next_step("m1", "unmatched", "orders", "", cause) == (
        "decide by its reason: esb held release m1, or esb held discard m1 --why REASON"
    )
