"""An applied table stays: through kills, reloads, restarts and a read-only folder."""

import asyncio
import shutil
from pathlib import Path

import pytest
from support.table_bus import CONFIG, PLANTS, make_read_only, open_table_bus

from esb.admin.changes import applying as config_versions
from esb.config.locations import differs_from_disk
from esb.dry_run.impact import impact_on
from esb.engine.store.journal_chain import OperatorAction
from esb.features.tables import changes

pytestmark = pytest.mark.slow

CHANGED = PLANTS.replace(b"Bonn", b"Ulm")


@pytest.mark.parametrize("case", ["plain", "read-only", "rolled back"])
async def test_a_kill_at_each_step_leaves_the_old_or_the_new_table_everywhere(tmp_path, monkeypatch, case):
    """A copy of the folder before each rename, and after each commit, is what a kill there would leave."""
    live, copies, rename = tmp_path / "live", [], Path.rename
    live.mkdir()
    if case == "read-only":
        make_read_only(monkeypatch)

    def copy():
        copies.append(
            shutil.copytree(live, tmp_path / str(len(copies)), ignore=shutil.ignore_patterns("*-shm", "*reserve*"))
        )

    async with open_table_bus(live) as tables:
        if case == "rolled back":
            (live / "routes.toml").write_text(CONFIG.replace('"ops"', '"wrong"'))
            await config_versions.reload(tables.bus)
            await config_versions.roll_back(tables.bus, "", OperatorAction(what="rollback", actor="ada"))
        draft, write = await tables.draft(code="B", plant="Ulm"), tables.bus.store.write

        async def write_and_copy(change):
            is_of_table = getattr(change, "func", change).__module__.startswith("esb.features.tables.")
            if is_of_table:
                copy()
            result = await write(change)
            if is_of_table:
                copy()
            return result

        with monkeypatch.context() as patch:
            patch.setattr(Path, "rename", lambda path, to: copy() or rename(path, to))
            patch.setattr(tables.bus.store, "write", write_and_copy)
            await tables.act("/apply", draft)
    found = []
    for folder in copies:
        async with open_table_bus(folder) as tables:
            is_new, history = tables.plant() == "Ulm", await tables.get("/history", table="plants")
            assert changes.read_disk(tables.bus.config, "plants.csv") == (CHANGED if is_new else PLANTS)
            assert (len(history["history"]), len(history["table"]["drafts"])) == (is_new, not is_new)
            assert tables.bus.config.defaults.owner == "ops"
            found.append(is_new)
    assert found == sorted(found) and min(found.count(True), found.count(False)) >= 3


async def test_a_change_in_a_read_only_folder_lives_in_the_store_until_it_is_exported(tmp_path, monkeypatch):
    make_read_only(monkeypatch)
    file = tmp_path / "lookups/plants.csv"
    async with open_table_bus(tmp_path) as tables:
        await tables.change(code="B", plant="Hof")
        assert "exports the table" in (await tables.change(code="B", plant="Ulm"))["notes"][0]
        assert file.read_bytes() == PLANTS and not differs_from_disk(tables.bus.config, tables.bus.registry)
        (tmp_path / "routes.toml").write_text(CONFIG + "# newer\n")
        await config_versions.reload(tables.bus)
        assert tables.plant() == "Ulm"
    shutil.rmtree(tmp_path / "var/changed-tables")
    async with open_table_bus(tmp_path) as tables:
        assert tables.plant() == "Ulm"
        for content, in_store in ((PLANTS + b"H;Hof;3\r\n", True), (CHANGED, False)):
            file.write_bytes(content)
            await tables.check()
            assert (await tables.get("/rows", table="plants"))["table"]["in_store"] == in_store
            assert ("table.file.plants.csv" in tables.bus.services.healths) == in_store


async def test_reloads_during_an_apply_do_not_take_the_table_back(tmp_path):
    async with open_table_bus(tmp_path) as tables:
        applying = asyncio.ensure_future(tables.change(code="B", plant="Ulm"))
        while not applying.done():
            plan = await config_versions.reload(tables.bus)
            assert plan.before == plan.after
        assert (applying.result()["state"], tables.plant()) == ("applied", "Ulm")


async def test_another_file_name_alone_is_an_effect(tmp_path):
    text = CONFIG.replace('"{message.id}.json"', """'{lookup("plants", "K")}-{message.id}.json'""")
    async with open_table_bus(tmp_path, text) as tables:
        bus = tables.bus
        await tables.order(1)
        review = await tables.get("/review", draft=(await tables.draft(code="K", plant="Kiel"))["id"])
        assert [item["kind"] for item in review["effects"]] == ["otherwise"]
        (tmp_path / "routes.toml").write_text(text.replace("}.json", "}.txt"))
        renamed = await config_versions.load_config(bus)
        impact = await impact_on([bus.store.folder], 10, (bus.config, bus.registry), renamed, frozenset({"orders"}))
        assert [group.what for group in impact.groups] == ["the name at erp"]
