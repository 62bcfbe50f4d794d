"""A flag that has a plainer name keeps its older one."""

from __future__ import annotations

import click
import pytest

from esb.cli.monitoring.messages import messages
from esb.features.replay.verb_commands import replay_messages


@pytest.mark.parametrize("flag", ["--config-hash", "--table"])
@pytest.mark.parametrize("command", [messages, replay_messages])
def test_both_flags_select_messages_by_their_configuration(command: click.Command, flag: str) -> None:
    context = command.make_context("esb", [flag, "0123abcd"], resilient_parsing=True)
    assert context.params["table"] == "0123abcd"
