"""A configuration copies files from shared folders, and keeps them until somebody updates them."""

import json
from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from support.small_configs import registry

from esb.cli import esb
from esb.config.loader import load

CONFIG = """esb = 2
include = ["*.part.toml"]
[bus]
library = ["../shared", "../other"]
plugins = "adapters"
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[route.acme]
template = "partner"
with = { name = "acme" }
"""
PARTNER = """# version 1.2
[template.partner]
params = { name = {} }
route = { from = { file = "${name}" }, do = [{ read = "json" }, { check = "order@1" }], to = ["erp"] }
"""
SHARED = {
    "partner.part.toml": PARTNER,
    "routes.toml": "esb = 2",
    "contracts/order@1.json": "{}",
    "maps/order.xsl": '<?xml version="1.0"?>\n<!-- version 3 -->\n<xsl:stylesheet version="1.0"/>',
    "plugins/fax.py": '__version__ = "0.9"\n',
}


@pytest.fixture
def shared(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    for name, text in {**{f"shared/{name}": text for name, text in SHARED.items()}, "bus/routes.toml": CONFIG}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    (tmp_path / "other" / "maps").mkdir(parents=True)
    (tmp_path / "other" / "maps" / "order.xsl").write_text("<!-- version 1 -->")
    monkeypatch.chdir(tmp_path / "bus")
    return tmp_path / "shared"


def typed(line: str) -> Result:
    return CliRunner().invoke(esb, line.split()[1:], prog_name="esb")


def states() -> dict[str, tuple[str, str]]:
    found = json.loads(typed("esb library list --json").stdout)
    return {item["name"]: (item["version"], item["state"]) for item in found}


def test_a_shared_file_has_its_version_and_the_first_folder_wins(shared: Path) -> None:
    assert states() == {
        "contracts/order@1.json": ("1", "not taken"),
        "maps/order.xsl": ("3", "not taken"),
        "partner.part.toml": ("1.2", "not taken"),
        "plugins/fax.py": ("0.9", "not taken"),
    }


def test_a_copied_file_is_part_of_the_configuration_and_stays_until_it_is_updated(shared: Path) -> None:
    assert typed("esb check").exit_code == 2, "the template is not there yet"
    taken = typed("esb library update partner.part.toml contracts/* plugins/*")
    assert taken.stdout.splitlines() == ["contracts/order@1.json 1", "partner.part.toml 1.2", "adapters/fax.py 0.9"]
    first = load(Path("routes.toml"), registry())
    (shared / "partner.part.toml").write_text(PARTNER.replace("1.2", "1.3"))
    (shared / "contracts" / "order@1.json").write_text('{"type": "object"}')
    assert load(Path("routes.toml"), registry()).hash == first.hash
    assert states()["partner.part.toml"] == ("1.3", "changed there")
    assert typed("esb library diff partner.part.toml").stdout.splitlines()[3:5] == ["-# version 1.2", "+# version 1.3"]
    assert typed("esb library update contracts/*").stdout == "contracts/order@1.json 1\n"
    second = load(Path("routes.toml"), registry())
    assert typed("esb library update").stdout == "partner.part.toml 1.3\n"
    assert len({first.hash, second.hash, load(Path("routes.toml"), registry()).hash}) == 3
    assert typed("esb library update").stdout == ""


def test_a_copy_that_was_changed_here_is_not_overwritten(shared: Path) -> None:
    typed("esb library update maps/*")
    copy = Path("maps/order.xsl")
    copy.write_text("mine")
    (shared / "maps" / "order.xsl").write_text("theirs")
    ended = typed("esb library update maps/order.xsl")
    assert (ended.exit_code, copy.read_text()) == (1, "mine")
    assert "maps/order.xsl has changes of its own and is not replaced" in ended.stderr
    copy.unlink()
    typed("esb library update maps/order.xsl")
    assert copy.read_text() == "theirs"
    for folder in (shared, shared.parent / "other"):
        (folder / "maps" / "order.xsl").unlink()
    assert states()["maps/order.xsl"] == ("", "gone there")


WRONG = {
    'library = ["../nowhere"]': "there is no folder ../nowhere, which [bus] library names",
    "": 'routes.toml names no shared folder. Write [bus] library = ["/srv/esb-library"]',
}


@pytest.mark.parametrize(("line", "expected"), WRONG.items())
def test_a_missing_shared_folder_is_reported(line: str, expected: str, shared: Path) -> None:
    Path("routes.toml").write_text(f"esb = 2\n[bus]\n{line}\n")
    ended = typed("esb library list")
    assert (ended.exit_code, ended.stderr) == (2, f"{expected}\n")


def test_a_name_that_is_not_shared_is_reported(shared: Path) -> None:
    assert (
        typed("esb library update maps/ordr.xsl").stderr
        == "there is no maps/ordr.xsl. To see the shared files, type: esb library list\n"
    )
