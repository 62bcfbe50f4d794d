"""The next step for a held item follows the table of actions, and its commands can be typed."""

import re
import shlex

import pytest

from esb.admin.held.actions import ACTIONS
from esb.admin.messages.next_steps import HeldFacts, held_next_step
from esb.cli.repair.dead_letters import held

VERBS = {"correct": ["edit"], "try-again": ["release", "replay"], "send-anyway": ["waive"], "discard": ["discard"]}


def next_step(hold: str, **facts) -> str:
    return held_next_step(HeldFacts(id="m1", hold=hold, route="orders", **facts))


@pytest.mark.parametrize("target", ["", "erp"])
def test_the_advised_action_comes_first_and_every_command_is_valid(target):
    for hold, actions in ACTIONS.items():
        text = next_step(hold, target=target, group="orders/it's {x}", rule="a rule").replace("FILE", "-")
        commands = [shlex.split(found) for found in re.findall(r"esb held ([^;]+)", text)]
        assert commands[0][0] in VERBS[actions[0]], text
        for verb, *words in commands:
            assert any(verb in VERBS[action] for action in actions), text
            assert held.commands[verb].make_context(verb, words).params["names"] in (("m1",), ())


def test_a_message_without_a_case_needs_a_case():
    assert next_step("no-case").startswith("add a case to route orders, then try again: esb held release m1;")


def test_a_correction_is_released_unless_that_needs_consent():
    assert next_step("rejected", target="erp", is_corrected=True) == "esb held release m1"
    assert next_step("order-unknown", is_corrected=True) == (
        "if the target has no newer value, send it anyway: esb held release m1 --overwrite"
    )


@pytest.mark.parametrize("hold", ["seems-corrected", "seems-duplicate"])
def test_a_row_that_another_file_may_have_brought_is_corrected_or_sent_only_on_a_condition(hold):
    steps = next_step(hold).split("; or ")
    assert [bool(re.search(r"(?i)\bif its? ", step)) for step in steps] == [True, True]
