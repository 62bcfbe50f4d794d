"""A lookup uses only rows of its own database."""

import asyncio
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from support.command_bus import CommandBus
from support.small_configs import registry
from support.waiting import until

from esb.config.loader import load
from esb.config.model import Config
from esb.config.saved_results import select_database_lookups
from esb.config.sections.tables.lookups import read_queries
from esb.config.tools.diff import compare_configs
from esb.engine.bus import open_bus

CONFIG = """
esb = 2
secrets.db = "env:DB"
[lookup.names]
url = "sqlite:dev.db"
sql = "SELECT k, v FROM t"
key = "k"
value = "v"
"""


@pytest.fixture
def project(tmp_path: Path) -> CommandBus:
    for name in ("dev", "prod"):
        (tmp_path / f"routes.{name}.toml").write_text(f'lookup.names.url = "sqlite:{name}.db"')
        with closing(sqlite3.connect(tmp_path / f"{name}.db")) as db:
            db.execute(f"CREATE TABLE t AS SELECT 'a' AS k, '{name}' AS v")
    return CommandBus(tmp_path, CONFIG)


def config_of(project: CommandBus, environment: str = "") -> Config:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("ESB_ENV", environment)
        return load(project.folder / "routes.toml", registry())


def values(config: Config) -> list[str]:
    return [value for lookup in config.lookups.values() for value in lookup.rows.values()]


def test_each_database_keeps_its_own_rows(project: CommandBus) -> None:
    project.json("lookups")
    assert (values(config_of(project, "dev")), values(config_of(project, "prod"))) == (["dev"], [])
    project.json("lookups", "--env", "prod")
    project.json("lookups")
    assert (values(config_of(project)), values(config_of(project, "prod"))) == (["dev"], ["prod"])


def test_a_secret_address_is_another_database_in_each_environment(project: CommandBus, monkeypatch) -> None:
    monkeypatch.setenv("DB", "sqlite:prod.db")
    for name in ("dev", "prod"):
        (project.folder / f"routes.{name}.toml").write_text('lookup.names.url = "secret:db"')
    project.json("lookups", "--env", "prod")
    assert (values(config_of(project, "dev")), values(config_of(project, "prod"))) == ([], ["prod"])


def test_rows_of_an_earlier_version_are_used_only_for_their_database(project: CommandBus) -> None:
    (project.folder / "lookups").mkdir()
    (project.folder / "lookups" / "names.sql.csv").write_text('"k","v"\n"a","prod"\n')
    assert values(config_of(project, "prod")) == ["prod"]
    [query] = read_queries(config_of(project, "prod").raw_values)
    (project.folder / "lookups" / "names.origin.sql.csv").write_text(query.database_id)
    assert (values(config_of(project)), values(config_of(project, "prod"))) == ([], ["prod"])


def test_a_plan_names_another_database_but_no_move_to_a_connection(project: CommandBus) -> None:
    project.json("lookups")
    before = config_of(project)
    text = CONFIG.replace('url = "sqlite:dev.db"', 'connection = "db"') + '[connection.db]\nsql = "sqlite:///./dev.db"'
    (project.folder / "routes.toml").write_text(text)
    moved = config_of(project)
    assert (values(moved), compare_configs(before, moved)) == (["dev"], [])
    (project.folder / "routes.toml").write_text(text.replace("dev.db", "prod.db"))
    assert [f"{item.kind} {item.text}" for item in compare_configs(moved, config_of(project))] == [
        "connection address: sqlite:///./prod.db, was sqlite:///./dev.db",
        "lookup url: sqlite:prod.db, was sqlite:dev.db",
        "lookup rows: not read yet (messages wait until esb lookups or the bus has read it), was read",
    ]


async def test_a_bus_applies_its_rows_although_another_environment_has_read(project: CommandBus, monkeypatch) -> None:
    monkeypatch.setenv("ESB_ENV", "prod")
    async with open_bus(config_of(project, "prod"), registry()) as bus:
        await asyncio.to_thread(project.json, "lookups", "--env", "dev")
        await until(lambda: values(bus.config) == ["prod"])


@pytest.mark.slow
@pytest.mark.parametrize("flags", [(), pytest.param(("--workers", "2"), marks=pytest.mark.soak)])
async def test_an_apply_reads_another_database_first(project: CommandBus, flags: tuple[str, ...], monkeypatch) -> None:
    monkeypatch.setenv("DB", "unused")
    await asyncio.to_thread(project.json, "lookups")
    async with project.running_beside(*flags):
        (project.folder / "routes.toml").write_text(CONFIG.replace("dev.db", "prod.db"))
        applied = await asyncio.to_thread(project.json, "apply", "--yes")
        config = config_of(project)
    assert (values(config), config.hash) == (["prod"], applied["table"])


@pytest.mark.parametrize("address", ['url = "sqlite:dev.db"\nevery = "1m"', 'connection = "db"'])
def test_an_environment_can_take_the_rows_from_a_file(project: CommandBus, address: str) -> None:
    text = CONFIG.replace('url = "sqlite:dev.db"', address) + '[connection.db]\nsql = "sqlite:///./dev.db"'
    (project.folder / "routes.toml").write_text(text)
    (project.folder / "routes.test.toml").write_text('lookup.names.csv = "names.csv"')
    (project.folder / "lookups").mkdir()
    (project.folder / "lookups" / "names.csv").write_text("k,v\na,sample\n")
    assert values(config_of(project, "test")) == ["sample"]


def test_an_environment_can_take_the_rows_of_a_file_from_a_database(project: CommandBus) -> None:
    (project.folder / "routes.toml").write_text('esb = 2\nlookup.names = { csv = "n.csv", delimiter = ";", key = "k" }')
    (project.folder / "routes.prod.toml").write_text(
        'lookup.names = { sql = "SELECT k FROM t", url = "sqlite:prod.db" }'
    )
    assert list(select_database_lookups(config_of(project, "prod"))) == ["names"]


def test_a_lookup_with_a_file_and_an_empty_query_is_not_refreshed(project: CommandBus) -> None:
    (project.folder / "routes.toml").write_text('esb = 2\nlookup.names = { csv = "names.csv", sql = "", key = "k" }')
    (project.folder / "lookups").mkdir()
    (project.folder / "lookups" / "names.csv").write_text("k,v\na,sample\n")
    assert project.json("lookups") == []
