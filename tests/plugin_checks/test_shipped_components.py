"""Every shipped source, target and codec passes `esb plugin check`."""

from __future__ import annotations

import re

import pytest
from dry_runs import run_command

from esb.plugin.registry import load_plugins
from esb.testing.plugin_checks import check_shipped

SHIPPED = sorted(key for key in load_plugins().components if key[0] != "step")
WITHOUT_PEER = {"memory", "timer", "topic", "any_of"}
"""These have no other side."""


@pytest.mark.parametrize(("kind", "name"), SHIPPED)
def test_a_shipped_component_keeps_every_rule(kind: str, name: str) -> None:
    findings = check_shipped(kind, name)
    assert [f"{item.rule}: {item.detail}" for item in findings if not item.passed] == []
    untried = [item.detail for item in findings if not item.tried]
    assert (
        name in WITHOUT_PEER or [text for text in untried if re.search("no sample|_peer|needs|not opened", text)] == []
    )


def test_a_shipped_component_is_checked_by_its_name() -> None:
    code, output = run_command("plugin", "check", "codec:json")
    assert (code, "ok\tcodec json\tits example is accepted" in output) == (0, True)
    code, output = run_command("plugin", "check", "codec:jsn")
    assert (code, "E203 there is no codec jsn" in output) == (1, True)
