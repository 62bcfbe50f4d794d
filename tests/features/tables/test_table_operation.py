"""Changes of tables beside other work: rollbacks, canaries, waiting deliveries, scheduled drafts."""

import os
from base64 import b64decode
from datetime import date, timedelta

import pytest
from support.draft_api import Api
from support.table_bus import CONFIG, PLANTS, open_table_bus
from support.users import bearer
from support.waiting import until

from esb.admin.changes import applying as config_versions
from esb.admin.changes.approvals import ChangeState
from esb.config.locations import rejection_reason
from esb.engine.store import config_changes
from esb.engine.store.journal_chain import OperatorAction
from esb.features.canary.control import start_configured
from esb.features.canary.slot import CanarySlot
from esb.plugin.on_demand import table_writer

pytestmark = pytest.mark.slow


def action(what):
    return OperatorAction(what=what, actor="ada")


async def test_an_undo_takes_a_change_that_was_rolled_back_out_of_the_file(tmp_path):
    async with open_table_bus(tmp_path) as tables:
        change = (await tables.change(code="B", plant="Ulm"))["change"]
        await config_versions.roll_back(tables.bus, "", action("rollback"))
        draft = (await tables.post("/undo", table="plants", change=change))["draft"]
        assert (await tables.get("/review", draft=draft["id"]))["can_apply"]
        await tables.act("/apply", draft)
        assert (tmp_path / "lookups/plants.csv").read_bytes() == PLANTS
        assert (rejection_reason(tmp_path / "routes.toml"), tables.bus.parts[ChangeState].files_notice.text) == ("", "")


@pytest.mark.parametrize("is_older", [False, True])
async def test_a_rolled_back_row_returns_neither_with_a_draft_nor_with_a_deployment(tmp_path, is_older):
    file = tmp_path / "lookups/plants.csv"
    async with open_table_bus(tmp_path) as tables:
        await tables.change(code="B", plant="Wrong")
        draft = await tables.draft(code="C", plant="Hof") if is_older else None
        await config_versions.roll_back(tables.bus, "", action("rollback"))
        draft = (await tables.act("/merge", draft))["draft"] if is_older else await tables.draft(code="C", plant="Hof")
        assert "before the rollback" in str((await tables.get("/review", draft=draft["id"]))["warnings"])
        await tables.act("/apply", draft)
        assert (tables.plant("C"), b"Wrong" in file.read_bytes()) == ("Hof", False)
        file.write_bytes(PLANTS)
        await config_versions.reload(tables.bus)
        assert (tables.plant("C"), tables.plant("B") == "Wrong") == ("Hof", False)


async def test_a_draft_of_the_text_takes_a_rolled_back_row_out_of_its_file(tmp_path):
    async with open_table_bus(tmp_path) as tables:
        await tables.change(code="B", plant="Wrong")
        await config_versions.roll_back(tables.bus, "", action("rollback"))
        api = Api(tables.client)
        await api("apply", **await api.planned(await api.edit("[defaults]", "# a remark\n[defaults]")))
        assert ((tmp_path / "lookups/plants.csv").read_bytes(), tables.plant("B") == "Wrong") == (PLANTS, False)


async def test_a_canary_holds_changes_up_and_is_not_revived_by_them(tmp_path):
    text = CONFIG.replace("[defaults]", 'canary = { config = "next.toml", share = "50%" }\n[defaults]')
    async with open_table_bus(tmp_path, text, {"next.toml": CONFIG.replace('"body.no"', '"1"').encode()}) as tables:
        await start_configured(tables.bus)
        draft = await tables.draft(code="B", plant="Ulm")
        await tables.act("/apply", draft, status=409)
        await tables.bus.parts[CanarySlot].trial.undo(action("canary undo"))
        await tables.act("/apply", draft)
        await tables.change(code="B", plant="Hof")
    async with open_table_bus(tmp_path) as tables:
        await start_configured(tables.bus)
        assert tables.bus.parts[CanarySlot].trial.state == "undone"


@pytest.mark.parametrize("at_once", [True, False])
async def test_an_editor_does_not_update_the_deliveries_of_other_routes(tmp_path, at_once):
    async with open_table_bus(tmp_path) as tables:
        operate = {"json": {"scope": "target", "name": "erp", "reason": "x"}, "headers": bearer("otto")}
        await tables.client.post("/pause", raise_for_status=True, **operate)
        await tables.harness.send("notes", "{}")
        await tables.order(1)
        (tmp_path / "routes.toml").write_text(CONFIG.replace('to = ["erp"]', 'to = ["wms"]'))
        await config_versions.reload(tables.bus)
        outcome = await tables.act("/apply", await tables.draft(code="B", plant="Ulm"), update=at_once)
        change = {"table": "plants", "change": outcome["change"]}
        assert (await tables.get("/affected", **change))["outdated"] == 1 - at_once
        assert (await tables.post("/update", **change))["count"] == 1 - at_once
        await tables.client.post("/resume", raise_for_status=True, **operate)
        await tables.harness.advance(5)
        assert set(tables.sent()) == {None, "Ulm"}


async def test_a_scheduled_draft_that_will_fail_is_a_problem_before_its_time(tmp_path):
    async with open_table_bus(tmp_path) as tables:
        later = await tables.draft(code="K", plant="Kiel")
        later = (await tables.act("/apply", later, at=str(tables.bus.clock.now() + 3600)))["draft"]
        assert later["id"] in str((await tables.change(code="B", plant="Ulm"))["warnings"])
        await tables.check()
        assert later["id"] in await (await tables.client.get("/status", headers=bearer("vera"))).text()
        await tables.act("/merge", later)
        await tables.check()
        assert "table.drafts" not in tables.bus.services.healths


async def test_configurations_that_differ_only_by_old_rows_are_deleted(tmp_path, monkeypatch):
    monkeypatch.setattr(config_changes, "RETAINED_CHANGES", 1)
    async with open_table_bus(tmp_path) as tables:
        hashes = []
        for plant in ("Ulm", "Hof", "Kiel"):
            await tables.change(code="B", plant=plant)
            hashes.append(tables.bus.config.hash)
        assert await tables.bus.store.query(config_changes.find_outdated) == hashes[:1]


async def test_a_workbook_is_changed_and_keeps_its_owner_and_the_warning_of_the_bus(tmp_path):
    book = table_writer(".xlsx").write_table("plants", ["code", "plant", "size"], [["B", "Bonn", "2"]])
    text = CONFIG.replace("plants.csv", "plants.xlsx").replace('encoding = "windows-1252"', "")
    file, owner = tmp_path / "lookups/plants.xlsx", (os.getuid() or 4711, os.getgid() or 4711)
    async with open_table_bus(tmp_path, text, {"lookups/plants.xlsx": bytes(book)}) as tables:
        os.chown(file, *owner)
        tables.bus.parts[ChangeState].approval_warning = "applied without signatures"
        await tables.change("plants", code="007", plant="=Ulm", size="3")
        assert b64decode((await tables.get("/download", table="plants", format="file"))["content"]) == file.read_bytes()
        assert (tables.plant("007"), tables.bus.parts[ChangeState].approval_warning) == (
            "=Ulm",
            "applied without signatures",
        )
        assert (file.stat().st_uid, file.stat().st_gid) == owner


@pytest.mark.parametrize("rows", [[], [["a", "1"]]], ids=["never read", "read"])
async def test_a_lookup_from_a_database_is_shown_but_not_edited(tmp_path, rows):
    text = CONFIG + '[lookup.stock]\nsql = "SELECT k, v FROM t"\nurl = "sqlite:///stock.db"\nkey = "k"\n'
    async with open_table_bus(tmp_path, text, {"lookups/stock.sql.csv": b"k,v\na,1\n"} if rows else {}) as tables:
        assert [row["cells"] for row in (await tables.get("/rows", "ada", table="stock"))["rows"]] == rows
        await tables.post("/edit", "ada", 403, table="stock")
        assert (await tables.change(code="B", plant="Ulm"))["state"] == "applied"


async def test_a_failure_after_the_file_is_written_says_that_the_change_will_count(tmp_path):
    async with open_table_bus(tmp_path) as tables:
        (obstacle := tmp_path / "var/.last-good.part").touch()
        refusal = await tables.act("/apply", await tables.draft(code="B", plant="Ulm"), status=409)
        obstacle.unlink()
        await tables.check()
        assert tables.plant() == "Ulm" and "takes effect as soon as" in str(refusal)


async def test_a_new_holiday_closes_its_target_and_its_undo_opens_it(tmp_path):
    async with open_table_bus(tmp_path) as tables:
        today = date.fromtimestamp(tables.bus.clock.now())
        change = (await tables.change("holidays", days=f"{today - timedelta(2)}..{today + timedelta(2)}"))["change"]
        await tables.order(1, partner="b")
        await tables.harness.advance(5)
        assert not tables.harness.targets["wms"].bodies
        await tables.act("/apply", (await tables.post("/undo", table="holidays", change=change))["draft"])
        await until(lambda: tables.harness.targets["wms"].bodies)
