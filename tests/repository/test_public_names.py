"""The public names are those of `esb.__all__`. All others may change."""

import subprocess
import sys
import tomllib

import pytest
from generators.plugin_pages import read_tiers
from support.paths import ROOT

import esb
from esb import errors
from esb.plugin import hookspecs
from esb.plugin.registry import load_plugins
from esb.plugin.validation import HOOK_KINDS


def test_the_public_names_are_complete_and_sorted_within_each_tier() -> None:
    tiers = read_tiers(esb)
    assert [tier.title for tier in tiers] == ["Essential", "Kits", "Advanced"]
    assert esb.__all__ == [name for tier in tiers for name in sorted(tier.names)]
    assert len(set(esb.__all__)) == len(esb.__all__)
    assert all(hasattr(esb, name) for name in esb.__all__)


def test_every_hook_is_documented_and_known_to_the_loader() -> None:
    specs = {name for name in vars(hookspecs) if name.startswith("esb_")}
    assert specs == {*HOOK_KINDS, "esb_authenticators", "esb_functions", "esb_secrets"}
    assert all(getattr(hookspecs, name).__doc__ for name in specs)


def test_every_error_class_is_one_tree_with_a_code_of_its_own() -> None:
    classes = [item for item in vars(errors).values() if isinstance(item, type) and issubclass(item, Exception)]
    assert all(issubclass(item, errors.EsbError) for item in classes)
    assert all(item.__doc__ for item in classes)


def test_every_package_is_shipped() -> None:
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["setuptools"]
    for package in ("esb", "esb_plugins"):
        assert package in settings["packages"]
        assert "**/*.py" in settings["package-data"][package]


def test_shipped_plugins_are_never_refused() -> None:
    assert [plugin.name for plugin in load_plugins().plugins if plugin.refused] == []


@pytest.mark.slow
def test_the_public_names_are_listed_before_their_first_use_and_imported_by_it() -> None:
    code = """
import sys, esb
assert set(esb.__all__) <= set(dir(esb)) and not hasattr(esb, "Missing")
assert [name for name in sys.modules if name.startswith("esb")] == ["esb"]
from esb import *
assert set(esb.__all__) <= set(globals()) and Message is sys.modules["esb.message.message"].Message
"""
    subprocess.run([sys.executable, "-c", code], check=True)
