"""Where the table is found, and the last one that ran."""

from pathlib import Path

import pytest
from support.small_configs import BEGIN, registry, written

from esb.config import file_paths
from esb.config import locations as places
from esb.config.loader import load
from esb.errors import ConfigError

CONFIG = BEGIN + '[bus]\ndata = "store"\n[route.orders]\nfrom = { http = "POST /orders" }\nto = ["erp"]\n'


def test_the_configuration_is_found_by_argument_then_environment_then_current_folder(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(file_paths, "SYSTEM_WIDE", tmp_path / "etc.toml")
    for name in ("named.toml", "environment.toml", "routes.toml", "etc.toml"):
        (tmp_path / name).write_text("esb = 2\n")
    environ = {"ESB_CONFIG": "environment.toml"}
    assert file_paths.find_config(Path("named.toml"), environ) == Path("named.toml")
    assert file_paths.find_config(None, environ) == Path("environment.toml")
    assert file_paths.find_config(None, {}) == Path("routes.toml")
    (tmp_path / "routes.toml").unlink()
    assert file_paths.find_config(None, {}) == tmp_path / "etc.toml"


def test_a_missing_configuration_is_reported_with_what_to_do(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(file_paths, "SYSTEM_WIDE", tmp_path / "etc.toml")
    with pytest.raises(ConfigError, match="E103 there is no routes.toml here"):
        file_paths.find_config(None, {})
    with pytest.raises(
        ConfigError, match="configuration not found: nowhere.toml. Hint: this is the path from -f. Correct it there"
    ):
        file_paths.find_config(Path("nowhere.toml"), {})
    with pytest.raises(ConfigError, match="this is the path from ESB_CONFIG. Correct it there"):
        file_paths.find_config(None, {"ESB_CONFIG": "nowhere.toml"})


def test_the_last_good_configuration_comes_back_with_its_includes_and_contracts(tmp_path: Path) -> None:
    main = "include = ['routes.d/*.toml']\n" + CONFIG
    file = written(tmp_path, main, routes_d__more='[route.more]\nfrom = { http = "POST /m" }\nto = "erp"\n')
    (tmp_path / "contracts").mkdir()
    (tmp_path / "contracts" / "order@1.json").write_text("{}")
    good = load(file, registry())
    places.save_last_good(good)
    file.write_text('esb = 2\n[bus]\ndata = "store"\nthis is no TOML\n')
    (tmp_path / "contracts" / "order@1.json").write_text("broken")
    kept = places.read_last_good(file)
    assert kept is not None
    again = load(file, registry(), text_overrides=kept.texts, snapshot_folder=kept.folder)
    assert again.hash == good.hash
    assert set(again.routes) == {"orders", "more"}
    assert again.folder == tmp_path
    assert again.data_folder == tmp_path / "store"
    assert again.snapshot_folder is not None
    assert (again.snapshot_folder / "contracts" / "order@1.json").read_text() == "{}"


def test_an_include_from_elsewhere_is_kept_too(tmp_path: Path) -> None:
    elsewhere = tmp_path / "shared" / "more.toml"
    elsewhere.parent.mkdir()
    elsewhere.write_text('[route.more]\nfrom = { http = "POST /m" }\nto = "erp"\n')
    (tmp_path / "here").mkdir()
    file = written(tmp_path / "here", f"include = ['{elsewhere}']\n" + CONFIG)
    good = load(file, registry())
    places.save_last_good(good)
    elsewhere.unlink()
    kept = places.read_last_good(file)
    assert kept is not None
    assert load(file, registry(), text_overrides=kept.texts).hash == good.hash


def test_a_configuration_that_never_ran_has_no_last_good_one(tmp_path: Path) -> None:
    assert places.read_last_good(written(tmp_path, CONFIG)) is None


def test_the_stores_folder_is_read_from_a_broken_configuration_too(tmp_path: Path) -> None:
    file = tmp_path / "routes.toml"
    assert file_paths.data_folder(file) == tmp_path / "var"
    file.write_text("esb = 2\n[bus]\n  data = '/srv/esb'\n[route.x\n")
    assert file_paths.data_folder(file) == Path("/srv/esb")


def test_the_plugins_folder_is_known_before_the_configuration_is_read(tmp_path: Path) -> None:
    file = written(tmp_path, 'esb = 2\n[bus]\nplugins = "adapters"\n')
    assert file_paths.plugins_folder(file) == tmp_path / "adapters"
    file.write_text("no TOML")
    assert file_paths.plugins_folder(file) is None
