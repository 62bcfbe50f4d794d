"""Every shipped source, target and codec passes `esb plugin check`."""

import re
from concurrent.futures import Future, ThreadPoolExecutor

import pytest
from support.adapter_overview import PAGE
from support.dry_runs import run_command

from esb.plugin.registry import load_plugins
from esb.testing.plugin_checks import Finding, check_shipped

pytestmark = pytest.mark.slow

SHIPPED = sorted(key for key in load_plugins().components if key[0] != "step")
TEST = "test_a_shipped_component_keeps_every_rule"
WITHOUT_PEER = {"memory", "timer", "topic", "any_of", "counter", "reconcile", "read_file", "ldap"}
"""These have no other side, or send it no message."""


@pytest.fixture(scope="module")
def checks(request: pytest.FixtureRequest) -> dict[tuple[str, str], Future[list[Finding]]]:
    """The checks of the selected tests. They mostly wait, so several run at once.

    All end before the first test, because pytest changes the environment between tests, while a check would copy it.
    """
    selected = [item.callspec.params for item in request.session.items if item.name.startswith(TEST)]
    with ThreadPoolExecutor(4) as pool:
        return {(given["kind"], given["name"]): pool.submit(check_shipped, **given) for given in selected}


@pytest.mark.parametrize(("kind", "name"), SHIPPED)
def test_a_shipped_component_keeps_every_rule(checks, kind: str, name: str) -> None:
    findings = checks[kind, name].result()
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


def test_the_table_of_adapters_has_every_source_and_target() -> None:
    counts = dict(re.findall(r"^\| \[adapter `(\w+)`\].* \| (.*) \|$", PAGE.read_text(), re.MULTILINE))
    wanted = [(kind, name) for kind, name in SHIPPED if kind != "codec" and name not in WITHOUT_PEER]
    assert [(kind, name) for kind, name in wanted if kind not in counts.get(name, "")] == [], "run make docs-adapters"
