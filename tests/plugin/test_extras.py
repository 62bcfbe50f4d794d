"""The hint for a missing library names that library, and never a package that somebody else may own."""

import re
import sys
import tomllib

import pytest
from packaging.requirements import Requirement
from support.paths import ROOT

from esb.plugin.extras import EXTRAS, install_hint
from esb.plugin.registry import load_plugins


def test_the_hints_have_the_libraries_and_bounds_of_pyproject() -> None:
    declared = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    for_developers = {"build", "test", "site", "dev"}
    assert {name: tuple(items) for name, items in declared.items() if name not in for_developers} == EXTRAS


def test_the_lock_of_the_lowest_versions_has_each_library_within_its_bounds() -> None:
    pins = dict(re.findall(r"(?m)^([\w-]+)==(\S+)", (ROOT / ".ci" / "requirements-lowest.lock").read_text()))
    core = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    needed = [Requirement(text) for texts in (core, *EXTRAS.values()) for text in texts]
    assert [item for item in needed if pins.get(item.name, "0") not in item.specifier] == [], "run: .ci/lock"


def test_every_shipped_component_needs_only_extras() -> None:
    needed = {extra for component in load_plugins().components.values() for extra in component.needs.values()}
    assert {"sftp", "yaml"} <= needed <= EXTRAS.keys()


@pytest.mark.parametrize(
    ("package", "hint"),
    [
        ("avro", "pip install 'cramjam>=2.16' 'fastavro>=1.16'"),
        ("fax-modem[usb]>=2,<3", "pip install 'fax-modem[usb]>=2,<3'"),
        ("esb-fax==1.0", "pip install esb-fax==1.0"),
    ],
)
def test_an_extra_or_a_requirement_with_a_version_gives_a_command(package: str, hint: str) -> None:
    assert install_hint(package, "faxmodem") == f"{sys.executable} -m {hint}"


@pytest.mark.parametrize(
    ("program", "command"),
    [("pip", "pip --python '/my bus/python' install"), ("uv", "uv pip install --python '/my bus/python'")],
)
def test_an_environment_without_pip_is_named_to_another_installer(program, command, tmp_path, monkeypatch) -> None:
    (tmp_path / program).touch(mode=0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(sys, "path", [str(tmp_path)])
    monkeypatch.setattr(sys, "executable", "/my bus/python")
    assert install_hint("yaml") == f"{command} 'pyyaml>=6.0.5'"


@pytest.mark.parametrize("package", ["fax", "", "esb", "esb[fax]", "ESB[fax]>=0.3", "esb >=0.3", "fax>=2 --pre"])
def test_no_name_is_guessed_for_any_other_word(package: str) -> None:
    assert install_hint(package, "faxmodem") == "install the package that has the module faxmodem"
