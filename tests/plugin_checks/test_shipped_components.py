"""Every shipped source, target and codec passes `esb plugin check`."""

from __future__ import annotations

import pytest
from dry_runs import run_command

from esb.plugin.registry import load_plugins
from esb.testing.plugin_checks import check_shipped

SHIPPED = sorted(key for key in load_plugins().components if key[0] != "step")


@pytest.mark.parametrize(("kind", "name"), SHIPPED)
def test_a_shipped_component_keeps_every_rule(kind: str, name: str) -> None:
    findings = check_shipped(kind, name)
    assert [f"{item.rule}: {item.detail}" for item in findings if not item.passed] == []
    assert findings[0].tried


def test_a_shipped_component_is_checked_by_its_name() -> None:
    code, output = run_command("plugin", "check", "codec:json")
    assert (code, "ok\tcodec json\tits example is accepted" in output) == (0, True)
    code, output = run_command("plugin", "check", "codec:jsn")
    assert (code, "E203 there is no codec jsn" in output) == (1, True)
