"""The file of an environment overrides single values of the configuration. Each fault is reported at its line."""

from pathlib import Path

import pytest
from support.small_configs import lint_messages, registry, written

from esb.config import locations as places
from esb.config.loader import load
from esb.config.model import Config
from esb.config.tools.effective_values import effective_config, flatten
from esb.errors import ConfigError

CONFIG = """esb = 2
include = ["parts/*.toml"]
[defaults]
owner = "tests@example.org"
retain = { body = "1d" }
[var]
country = "DE"
[target.erp]
file = "out"
exists = "replace"
timeout = "5s"
[route.orders]
from = { file = "in", match = "*.csv" }
do = [{ read = "csv", delimiter = ";" }, { split = "rows" }, { write = "json" }]
to = ["erp"]
"""
PROD = """[bus]
data = "/var/lib/esb"
[auth.erp]
bearer = "secret:erp"
[secrets]
erp = "env:ERP"
[target.erp]
http = "POST https://erp.example.org/orders"
auth = "erp"
[route.orders.from]
match = "*.txt"
"""


@pytest.fixture(autouse=True)
def in_production(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ESB_ENV", "prod")


def production(folder: Path, text: str = PROD) -> Path:
    (folder / "routes.prod.toml").write_text(text)
    return written(folder, CONFIG, parts__more='[target.more]\nmemory = "more"\n')


def rendered(config: Config) -> dict[str, tuple[object, str, str]]:
    found = effective_config(config, registry())
    return {key: (value.value, value.origin, value.over) for key, value in flatten(found)}


def test_an_environment_changes_single_values_and_the_others_stay(tmp_path: Path) -> None:
    config = load(production(tmp_path), registry())
    (source,) = config.routes["orders"].sources
    assert (source.options.folder, source.options.match) == ("in", "*.txt")
    assert config.data_folder == Path("/var/lib/esb")
    assert config.auth["erp"].kind == "bearer"


def test_another_adapter_loses_the_options_of_the_old_one_and_keeps_the_keys_of_the_bus(tmp_path: Path) -> None:
    target = load(production(tmp_path), registry()).targets["erp"]
    assert (target.component.name, target.timeout, target.auth) == ("http", 5.0, "erp")


def test_an_environment_overrides_a_parameter_of_a_template(tmp_path: Path) -> None:
    made = """
[template.copy]
params = { folder = { default = "in" }, match = { default = "*" } }
route = { from = { file = "${folder}", match = "${match}" }, to = ["erp"] }
[route.copy]
template = "copy"
with = { folder = "here" }
"""
    file = production(
        tmp_path, '[route.copy.with]\nfolder = "there"\n[template.copy.params.match]\ndefault = "*.xml"\n'
    )
    file.write_text(CONFIG + made)
    config = load(file, registry())
    (source,) = config.routes["copy"].sources
    assert (source.options.folder, source.options.match) == ("there", "*.xml")
    assert rendered(config)["route.copy.from.file"][1] == "routes.prod.toml:2"
    assert rendered(config)["route.copy.from.match"][1] == "routes.prod.toml:4"


def test_every_value_shows_its_origin_and_what_it_overrides(tmp_path: Path) -> None:
    found = rendered(load(production(tmp_path), registry()))
    assert found["route.orders.from.match"] == ("*.txt", "routes.prod.toml:11", "routes.toml:13")
    assert found["route.orders.from.file"] == ("in", "routes.toml:13", "")
    assert found["target.erp.http"][1:] == ("routes.prod.toml:8", "")
    assert found["target.erp.owner"] == ("tests@example.org", "routes.toml:4", "")
    assert found["target.more.memory"] == ("more", "parts/more.toml:2", "")
    assert found["target.erp.when_stuck"] == ("block", "default", "")
    assert found["route.orders.retain.body"] == ("1d", "routes.toml:5", "")
    assert found["route.orders.retain.journey"] == ("90d", "default", "")
    assert found["route.orders.do.0.quote"] == ('"', "default", "")
    assert "route.orders.do.0.newline" not in found, "a read has no line ends to write"


FAULTS = {
    '[target.erp]\ntimeout = "5"': 'routes.prod.toml:2:11 E112 target "erp": "timeout" is wrong: "5" is not a duration. Hint: '
    'write "5s"',
    "[target.epr]\n": 'routes.prod.toml:1:9 E271 the configuration has no target "epr". Hint: did you mean "erp"?',
    '[var]\ncuontry = "AT"': 'routes.prod.toml:2:1 E271 the configuration has no var "cuontry". Hint: did you mean "country"?',
    'include = ["x.toml"]': "routes.prod.toml:1:1 E271 include cannot be changed by an environment. Hint: write it in the "
    "main configuration",
    '[bus]\nplugins = "x"': "routes.prod.toml:2:1 E271 [bus] plugins cannot be changed by an environment. Hint: write it in the "
    "main configuration",
    '[target.erp]\nexsits = "error"': 'routes.prod.toml:2:1 E110 target "erp": unknown key "exsits". Hint: did you mean "exists"?',
    "[bus": "routes.prod.toml:1:5 E101 expected ']' at the end of a table declaration. Hint: the header has no ]",
}  # fmt: skip


@pytest.mark.parametrize(("text", "expected"), FAULTS.items())
def test_a_fault_is_reported_at_its_line_of_the_environments_file(text: str, expected: str, tmp_path: Path) -> None:
    (tmp_path / "routes.prod.toml").write_text(text)
    with pytest.raises(ConfigError) as raised:
        load(written(tmp_path, CONFIG), registry())
    assert [str(problem).replace(f"{tmp_path}/", "") for problem in raised.value.problems] == [expected]


def test_an_environment_without_its_file_is_an_error() -> None:
    assert [line for line in lint_messages(CONFIG) if "E270" in line] == [
        '1:1 E270 file not found: routes.prod.toml, for the environment "prod"; --env and ESB_ENV select the environment: none is defined'
    ]


def test_a_pattern_of_include_does_not_take_the_file_of_the_environment_that_is_asked_for(tmp_path: Path) -> None:
    file = production(tmp_path)
    file.write_text(CONFIG.replace("parts/*.toml", "routes.*.toml"))
    assert load(file, registry()).targets["erp"].component.name == "http"


def test_the_last_good_configuration_comes_back_in_its_environment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = production(tmp_path, PROD.replace("/var/lib/esb", "store"))
    good = load(file, registry())
    places.save_last_good(good)
    file.with_name("routes.prod.toml").write_text('[bus]\ndata = "store"\n[target.erp]\nfile = "other"\n')
    kept = places.read_last_good(file)
    assert kept is not None
    monkeypatch.delenv("ESB_ENV")
    again = load(file, registry(), text_overrides=kept.texts, snapshot_folder=kept.folder)
    assert (again.hash, again.environment) == (good.hash, "prod")
    assert again.targets["erp"].component.name == "http"
