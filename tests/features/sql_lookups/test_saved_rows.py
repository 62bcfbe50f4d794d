"""The last rows of a SQL lookup are in the data folder and its backups, and are encrypted with the store."""

import base64
import json
import os
import shutil
import time
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest
from support.command_bus import CommandBus
from support.shop_database import sell
from support.small_configs import registry

from esb.config.loader import load, load_with_problems
from esb.config.model import Config
from esb.config.saved_results import copy_results, select_database_lookups
from esb.config.tools.affected_routes import affected_routes
from esb.features.erasure.store.content_search import ContentMatch, ContentSearch
from esb.features.erasure.store.full_search import search_file
from esb.features.erasure.store.subject import Subject
from esb.features.sql_lookups.former_rows import RETENTION_S, delete_former_rows

CONFIG = """esb = 2
secrets.store = "file:store.key"
[lookup.products]
sql = "SELECT sku, name FROM product"
url = "sqlite:shop.db"
key = "sku"
value = "name"
"""


def load_rows(folder: Path) -> list[Any]:
    """Loads the rows from a copy of the project, of which this process has none in memory."""
    with TemporaryDirectory() as other:
        copy = shutil.copytree(folder, Path(other) / "copy", ignore=shutil.ignore_patterns("*.sock"))
        return list(load(copy / "routes.toml", registry()).lookups["products"].rows.values())


def load_config(shop: CommandBus) -> Config:
    return load(shop.folder / "routes.toml", registry())


@pytest.fixture
def shop(tmp_path: Path) -> CommandBus:
    sell(tmp_path, ("a", "Bolt", 1))
    (tmp_path / "store.key").touch(0o600)
    (tmp_path / "store.key").write_bytes(base64.b64encode(os.urandom(32)))
    return CommandBus(tmp_path, CONFIG)


def test_a_refresh_changes_no_file_of_the_configuration(shop: CommandBus) -> None:
    before = load(shop.folder / "routes.toml", registry()).hash
    assert [shop.json("lookups")[0]["state"] for _ in range(2)] == ["new", "the same"]
    assert load(shop.folder / "routes.toml", registry()).hash == before
    assert not (shop.folder / "lookups").exists()


@pytest.mark.slow
@pytest.mark.parametrize("flags", [(), pytest.param(("--workers", "2"), marks=pytest.mark.soak)])
def test_a_backup_has_the_rows_and_encrypts_them(shop: CommandBus, flags: tuple[str, ...]) -> None:
    shop.json("lookups")
    (shop.folder / "routes.toml").write_text(CONFIG.replace("[lookup", 'bus.encrypt = "secret:store"\n[lookup'))
    (shop.folder / "shop.db").unlink()
    with shop.running(*flags):
        shop.json("backup", str(shop.folder / "copy"))
        assert "The previous rows stay in use" in json.dumps(json.loads(shop.call("status", "--json").stdout))
    assert not [file for file in shop.folder.rglob("*") if file.is_file() and b"Bolt" in file.read_bytes()]
    shutil.rmtree(shop.folder / "var")
    assert load_rows(shop.folder) == []
    shop.json("restore", str(shop.folder / "copy"))
    assert load_rows(shop.folder) == ["Bolt"]


def test_a_check_needs_no_key_for_encrypted_rows(shop: CommandBus) -> None:
    (shop.folder / "routes.toml").write_text(CONFIG.replace("[lookup", 'bus.encrypt = "secret:store"\n[lookup'))
    shop.json("lookups")
    [file] = (shop.folder / "var" / "lookup-rows").glob("*.rows")
    assert b"Bolt" not in file.read_bytes()
    (shop.folder / "store.key").unlink()
    file.touch()
    _, problems = load_with_problems(shop.folder / "routes.toml", registry(), {})
    assert "E690" not in [problem.code for problem in problems]


def test_damaged_rows_are_reported_and_read_again(shop: CommandBus) -> None:
    shop.json("lookups")
    [file] = (shop.folder / "var" / "lookup-rows").glob("*.rows")
    file.write_bytes(b"\xc1")
    _, problems = load_with_problems(shop.folder / "routes.toml", registry(), {})
    assert any(problem.code == "E690" and "is damaged" in problem.message for problem in problems)
    shop.json("lookups")
    assert load_rows(shop.folder) == ["Bolt"]


def test_another_query_does_not_get_the_rows_of_the_former_one(shop: CommandBus) -> None:
    (shop.folder / "lookups").mkdir()
    (shop.folder / "lookups" / "products.sql.csv").write_text('"sku","name"\n"a","Old"\n')
    assert load_rows(shop.folder) == ["Old"]
    shop.json("lookups")
    assert load_rows(shop.folder) == ["Bolt"]
    (shop.folder / "routes.toml").write_text(CONFIG.replace("FROM product", "FROM product WHERE price > 5"))
    assert load_rows(shop.folder) == []


def test_only_the_owner_can_read_the_rows_and_their_backup(shop: CommandBus) -> None:
    (shop.folder / "var").mkdir(mode=0o755)
    shop.json("lookups")
    copy_results(shop.folder / "var", shop.folder)
    assert {folder.stat().st_mode & 0o777 for folder in shop.folder.rglob("lookup-rows")} == {0o700}


@pytest.mark.parametrize("has_file", [False, True])
def test_the_first_read_is_no_change_of_any_route(shop: CommandBus, has_file: bool) -> None:
    routes = (
        'defaults.owner = "a@example.org"\ntarget.out.memory = "out"\n[route.plain]\nfrom.memory = "in"\nto = ["out"]'
    )
    (shop.folder / "routes.toml").write_text(CONFIG.replace("[lookup", f"{routes}\n[lookup"))
    if has_file:
        (shop.folder / "lookups").mkdir()
        (shop.folder / "lookups" / "products.sql.csv").write_text('"sku","name"\n"a","Old"\n')
    before = load_config(shop)
    shop.json("lookups")
    assert not affected_routes(before, load_config(shop))


def test_the_rows_of_a_former_query_are_deleted_some_time_after_their_last_use(shop: CommandBus) -> None:
    def count_after_cleaning(now: float) -> int:
        config = load_config(shop)
        delete_former_rows(config.data_folder, list(select_database_lookups(config).values()), now)
        return len(list(shop.folder.rglob("*.rows")))

    shop.json("lookups")
    last_use = time.time() + 2 * RETENTION_S
    assert count_after_cleaning(last_use) == 1
    (shop.folder / "routes.toml").write_text(CONFIG.replace("FROM product", "FROM product WHERE price > 0"))
    assert count_after_cleaning(last_use + RETENTION_S + 1) == 1, "the new query has no rows yet"
    shop.json("lookups")
    assert count_after_cleaning(last_use + RETENTION_S - 1) == 2
    assert count_after_cleaning(last_use + RETENTION_S + 1) == 1
    assert load_rows(shop.folder) == ["Bolt"]


def test_the_search_of_an_erasure_finds_a_value_in_the_saved_rows(shop: CommandBus) -> None:
    shop.json("lookups")
    [file] = (shop.folder / "var" / "lookup-rows").glob("*.rows")
    assert search_file(ContentSearch(Subject("name", "Bolt")), file) == ContentMatch.FOUND
    assert search_file(ContentSearch(Subject("name", "Screw")), file) == ContentMatch.NOTHING
