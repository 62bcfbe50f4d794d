"""The JSON schema for editors agrees with the loader, as far as a schema can."""

import json
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from support.config_schema import fits
from support.paths import ROOT

from esb.cli import esb


@pytest.mark.parametrize(
    "name",
    [
        "routes.toml",
        "esb/config/starter/routes.toml",
        "deploy/compose/routes.toml",
        "examples/templates/routes.toml",
        "examples/templates/csv-to-http.toml",
    ],
)
def test_a_shipped_configuration_fits(name: str) -> None:
    assert fits((ROOT / name).read_text())


@pytest.mark.slow
def test_a_plugin_of_the_configuration_is_known_to_its_editor(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)

    def targets() -> set[str]:
        found: dict[str, Any] = json.loads(CliRunner().invoke(esb, ["check", "--schema"]).output)
        return {choice["title"] for choice in found["definitions"]["target"]["anyOf"]}

    plain = targets()
    (tmp_path / "routes.toml").write_text('esb = 2\n[bus]\nplugins = "adapters"\n')
    CliRunner().invoke(esb, ["plugin", "new", "fax", "--folder", "adapters"])
    assert targets() - plain == {"fax"}


def test_a_timer_fits_without_a_name_if_it_has_a_schedule() -> None:
    assert fits('[route.r]\nfrom = { every = "30s" }')
    assert not fits('[route.r]\nfrom = { body = "x" }')
