"""The format of routes.toml: its safe defaults, and the tools that read a configuration."""

from pathlib import Path

import pytest
from click.testing import CliRunner

from esb.cli import esb
from esb.config.loader import load, load_with_problems
from esb.config.model import Config
from esb.config.tools.effective_values import effective_config, flatten
from esb.plugin.registry import load_plugins
from esb.testing.harness import write_config

REGISTRY = load_plugins()
PLAIN = """[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[route.orders]
from = { memory = "orders" }
to = ["erp"]
"""
WITH_DEFAULTS = """[bus]
{times}
[defaults]
owner = "tests@example.org"
[target.partner]
memory = "partner"
batch = {{ as = "x12"{counter} }}
[route.inbox]
from = {{ memory = "in" }}
do = [{{ acknowledge = "997"{counter} }}]
to = ["partner"]
"""


def loaded(folder: Path, text: str = PLAIN) -> Config:
    return load(write_config(folder, f"esb = 2\n{text}", {}), REGISTRY)


def test_the_name_of_an_editor_may_have_capitals(tmp_path: Path) -> None:
    text = (
        'esb = 2\n[auth.corp]\nldap = "ldaps://dc.example.org"\nbase = "DC=example,DC=org"\n'
        '[group.sales]\nname = "CN=Sales,DC=example,DC=org"\n'
        '[lookup.plants]\ncsv = "plants.csv"\nkey = "code"\neditors = ["Ann@corp"]\n'
    )
    _, problems = load_with_problems(write_config(tmp_path, text, {"lookups/plants.csv": "code\nHH\n"}), REGISTRY, {})
    assert [problem.code for problem in problems if problem.code.startswith(("E", "W65"))] == []


@pytest.mark.parametrize(
    ("times", "counter", "expected"),
    [
        ("", "", ("local", True, True)),
        ('typed_times = "utc"', ", counter = false", ("utc", False, False)),
    ],
)
def test_safe_defaults_are_on_and_an_explicit_value_wins(
    times: str, counter: str, expected: tuple[object, ...], tmp_path: Path
) -> None:
    config = loaded(tmp_path, WITH_DEFAULTS.format(times=times, counter=counter))
    batch, step = config.targets["partner"].batch, config.routes["inbox"].do[0]
    assert batch is not None
    assert (config.bus.typed_times, batch.counter, step.options.counter) == expected
    shown = {key: node.value for key, node in flatten(effective_config(config, REGISTRY))}
    keys = ("bus.typed_times", "target.partner.batch.counter", "route.inbox.do.0.counter")
    assert (shown["esb"], *map(shown.get, keys)) == (2, *expected)


@pytest.mark.parametrize("head", [None, "esb = 2", "esb = ["])
def test_eval_has_one_result_beside_a_sound_a_broken_or_no_configuration(
    head: str | None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    if head is not None:
        write_config(tmp_path, f"{head}\n{PLAIN}", {})
    output = CliRunner().invoke(esb, ["eval", "body.a / body.b", "--input", "-"], input='{"a": 10, "b": 4}')
    assert output.stdout.strip() == "2.5"


def test_eval_uses_the_time_zone_of_the_configuration_beside_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    write_config(tmp_path, f'esb = 2\n[bus]\ntime_zone = "Asia/Tokyo"\n{PLAIN}', {})
    output = CliRunner().invoke(esb, ["eval", 'formatDate(timestamp("2027-03-01T00:00:00Z"), "%H")'])
    assert output.stdout.strip() == '"09"'


def test_a_misspelt_field_switches_no_rule_of_the_house_off(tmp_path: Path) -> None:
    rule = "[rule.paid]\nwhen = 'route.ownr == \"bank\"'\ncheck = 'bus.encrypt'\n"
    file = write_config(tmp_path, f"esb = 2\n{PLAIN}", {"policy.toml": rule})
    assert "E871" in CliRunner().invoke(esb, ["check", str(file)]).output
