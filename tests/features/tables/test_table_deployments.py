"""A deployment does not undo the edits of a table unseen."""

import shutil

import pytest
from msgspec.structs import replace
from support.table_bus import CONFIG, FILES, PLANTS, make_read_only, open_table_bus

from esb.admin.changes import applying
from esb.admin.control_bus import ControlBus, create_control_bus
from esb.admin.monitoring.health import list_problems
from esb.admin.store.config_history import requested_plan
from esb.config import store_key
from esb.config.sections.tables.table_uses import TableUse
from esb.engine.store.journal_chain import OperatorAction
from esb.errors import ConfigError
from esb.features.tables import changes, history
from esb.features.tables.open_edits import OpenEdits, describe_taken_back
from esb.features.tables.row_edits import list_edits, name_cells, restore_edits
from esb.features.tables.table import TableFile

pytestmark = pytest.mark.slow

NEWER = PLANTS + b"H;Hof;3\r\n"


def read_rows(kind, rows):
    text = "k,v\n" + "".join(f"{key},{value}\n" for key, value in rows.split())
    return TableFile(TableUse(kind, "t.csv", (), {"key": "k", "when": ["k"]}), text.encode())


def read_versions(kind, versions):
    files = [read_rows(kind, rows) for rows in versions.split(">")]
    edits = [edit for at in range(1, len(files)) for edit in list_edits(files[at - 1], files[at], str(at), [])]
    return edits, [name_cells(files[-1], cells) for _, cells in files[-1].rows if kind == "decision"]


@pytest.mark.quick
@pytest.mark.parametrize(
    ("kind", "versions", "returned", "deliberate"),
    [
        ("lookup", "a1 b1 > a2 b1", "a1 b2", "b1"),
        ("lookup", "a1 > a2 > a3", "a2", "a4"),
        ("lookup", "a1 > a1 b1", "a2", "a1 b2"),
        ("lookup", "a1 b1 > a1", "a1 b1", "a1 b2"),
        ("decision", "a1 a2 > a1 a3", "a1 a2", "a1 a4"),
        ("decision", "a1 b1 c1 d1 > d1 a1 b1 c1", "a1 b1 c1 d1 e1", "a1 d1 b1 c1"),
    ],
)
def test_a_contained_edit_is_missing_only_if_its_row_is_as_before(kind, versions, returned, deliberate):
    edits, order = read_versions(kind, versions)
    known = OpenEdits(contained=edits, order=order)
    assert known.restore(read_rows(kind, returned)).missing
    assert not known.restore(read_rows(kind, deliberate)).missing


@pytest.mark.quick
@pytest.mark.parametrize(
    ("kind", "versions", "deployed", "restored", "missing"),
    [
        ("lookup", "a1 b1 > a2 b1", "a1 b3", "a2 b3", "1"),
        ("lookup", "a1 b1 > a2 b1", "b1 a2", "b1 a2", ""),
        ("lookup", "a1 b1 > a2 b1", "b1", "b1 a2", "1"),
        ("lookup", "a1 > a2", "a3", "a2", "1"),
        ("lookup", "a1 b1 > a1 > a1 c1", "a1 b1 d1", "a1 d1 c1", "12"),
        ("lookup", "a1 b1 > a2 b1 > a2 b2", "a2 b1", "a2 b2", "2"),
        ("lookup", "a1 > a2 > a1", "a2", "a1", "2"),
        ("lookup", "a1 > a2 > a1", "a3", "a3", ""),
        ("lookup", "a1 > a1 b1 > a1 b2", "b2 a1", "b2 a1", ""),
        ("lookup", "a1 b1 > b1 a1", "a1 b1", "a1 b1", ""),
        ("decision", "a1 b1 > b1 a1", "a1 b2 c1", "b2 a1 c1", "1"),
        ("decision", "a1 z1 > a1 b1 z1", "a2 z1", "a2 b1 z1", "1"),
        ("decision", "a1 z1 > a1 b1 z1", "a1 z1 b1", "a1 b1 z1", "1"),
        ("decision", "a1 z1 > a1 b1 z1", "a1 c1 b1 z1", "a1 c1 b1 z1", ""),
        ("decision", "a1 b1 c1 > c1 a1 b1 > c1 b1 a1", "c1 b1 a1", "c1 b1 a1", ""),
        ("decision", "a1 a2 > a1 a3", "a1 a2", "a1 a3", "1"),
        ("decision", "a1 > a2 a1", "a1", "a2 a1", "1"),
        ("decision", "a1 a2 > a1", "a4", "a4", ""),
    ],
)
def test_edits_are_made_again_in_another_file(kind, versions, deployed, restored, missing):
    found = restore_edits(read_rows(kind, deployed), *read_versions(kind, versions))
    assert " ".join(map("".join, found.rows)) == restored
    assert {edit.change for edit in found.missing} == set(missing)


async def problems(tables):
    await tables.check()
    found = await list_problems(create_control_bus(tables.bus))
    return [item["reason"] for item in found if item["component"].startswith(("deployment", "table"))]


async def deploy(tables, content, name="plants.csv"):
    (tables.bus.config.folder / "lookups" / name).write_bytes(content)
    await applying.reload(tables.bus)
    return await problems(tables)


@pytest.mark.parametrize("decision", ["restore", "accept"])
@pytest.mark.parametrize("is_read_only", [False, True])
async def test_a_file_without_an_edit_is_a_problem_until_one_decision(tmp_path, monkeypatch, decision, is_read_only):
    if is_read_only:
        make_read_only(monkeypatch)
    async with open_table_bus(tmp_path, CONFIG) as tables:
        change = (await tables.change(code="B", plant="Ulm"))["change"]
        (problem,) = await deploy(tables, NEWER)
        assert f"change {change} by edda" in problem
    async with open_table_bus(tmp_path) as tables:
        assert await deploy(tables, NEWER) == [problem]
        assert (tables.plant(), tables.plant("H")) == ("Ulm", "Hof")
        entry, _ = (await tables.get("/history", table="plants"))["history"]
        assert [row["before"] for row in entry["changes"]] == [{"plant": "Ulm"}]
        await tables.post(f"/{decision}", "nils", 403, table="plants.csv")
        await tables.post(f"/{decision}", table="plants")
        await tables.post(f"/{decision}", status=400, table="plants")
        await applying.reload(tables.bus)
        assert await problems(tables) == []
        assert (tables.plant(), tables.plant("H")) == ("Ulm" if decision == "restore" else "Bonn", "Hof")
        assert bool(await deploy(tables, PLANTS)) == (decision == "restore")


async def test_a_decision_is_refused_for_a_file_that_its_caller_has_not_seen(tmp_path):
    async def read_deployment():
        return (await tables.get("/history", table="plants"))["table"]["deployment"]

    async with open_table_bus(tmp_path) as tables:
        await tables.change(code="B", plant="Ulm")
        await deploy(tables, NEWER)
        seen = await read_deployment()
        await deploy(tables, NEWER.replace(b"Bonn", b"Jena"))
        for decision in ("/restore", "/accept"):
            await tables.post(decision, status=409, table="plants", deployment=seen)
        await tables.post("/accept", table="plants", deployment=await read_deployment())
        assert tables.plant() == "Jena"


@pytest.mark.parametrize("newline", [b"\r\n", b"\n"])
async def test_a_row_may_change_again_after_a_deployed_file_had_its_edit(tmp_path, newline):
    async with open_table_bus(tmp_path) as tables:
        await tables.change(code="B", plant="Ulm")
        assert await deploy(tables, PLANTS.replace(b"Bonn", b"Ulm").replace(b"\r\n", newline)) == []
        assert await deploy(tables, PLANTS.replace(b"Bonn", b"Jena")) == []
        assert await deploy(tables, PLANTS) == []
        assert tables.plant() == "Bonn"


def let_the_file_win(patch):
    """Lets a deployed file replace the edits, as it could before 2.0."""
    patch.setattr("esb.config.stored_tables.list_edited", lambda data: [])
    patch.setattr("esb.features.tables.open_edits.keep_edits", lambda config: {})


async def keep_only_the_history(tables):
    """Leaves the data folder as 0.7.0 wrote it."""
    shutil.rmtree(tables.bus.config.folder / "var/open-edits")
    await tables.bus.store.write(lambda transaction: transaction.db.execute("DELETE FROM draft").rowcount)


@pytest.mark.parametrize("event", ["touch", "merge", "upgrade"])
async def test_a_rewritten_file_is_no_proof_that_git_has_the_edit(tmp_path, event):
    file = tmp_path / "lookups/plants.csv"
    async with open_table_bus(tmp_path, CONFIG) as tables:
        change = (await tables.change(code="B", plant="Ulm"))["change"]
        if event == "touch":
            file.touch()
        elif event == "merge":
            await deploy(tables, NEWER.replace(b"Bonn", b"Ulm"))
        else:
            await keep_only_the_history(tables)
        assert await problems(tables) == []
        file.write_bytes(NEWER)
        (warning,) = describe_taken_back(tables.bus.config, (await applying.load_config(tables.bus))[0])
        (problem,) = await deploy(tables, NEWER)
        assert change in warning and change in problem
        assert tables.plant() == "Ulm"
        await tables.post("/accept", table="plants")
        assert await deploy(tables, PLANTS) == []


@pytest.mark.parametrize(("days", "count"), [(89, 1), (91, 0)])
async def test_a_contained_edit_is_forgotten_after_90_days(tmp_path, monkeypatch, days, count):
    async with open_table_bus(tmp_path) as tables:
        await tables.change(code="B", plant="Ulm")
        await deploy(tables, NEWER.replace(b"Bonn", b"Ulm"))
        monkeypatch.setattr(ControlBus, "current_time", tables.bus.clock.now() + days * 86400)
        await tables.check()
        await tables.check()
        assert len(await deploy(tables, PLANTS)) == count


async def test_an_upgrade_with_a_deployment_names_only_the_edits_that_were_in_force(tmp_path, monkeypatch):
    let_the_file_win(monkeypatch)
    async with open_table_bus(tmp_path) as tables:
        await tables.change(code="B", plant="Ulm")
        await tables.change(code="K", plant="Kiel")
        await deploy(tables, PLANTS)
        change = (await tables.change(code="B", size="7"))["change"]
        await keep_only_the_history(tables)
    monkeypatch.undo()
    (tmp_path / "lookups/plants.csv").write_bytes(NEWER)
    async with open_table_bus(tmp_path) as tables:
        (problem,) = await problems(tables)
        assert change in problem
        await tables.post("/restore", table="plants")
        assert (tmp_path / "lookups/plants.csv").read_bytes() == NEWER.replace(b"Bonn;2", b"Bonn;7")


async def test_a_copy_of_the_whole_bus_is_no_deployment(tmp_path):
    (tmp_path / "old").mkdir()
    async with open_table_bus(tmp_path / "old") as tables:
        await tables.change(code="B", plant="Ulm")
    shutil.copytree(tmp_path / "old", tmp_path / "new", copy_function=shutil.copy)
    async with open_table_bus(tmp_path / "new") as tables:
        assert await deploy(tables, PLANTS)


async def test_another_edit_restores_an_edit_in_a_file_with_other_columns(tmp_path):
    async with open_table_bus(tmp_path) as tables:
        await tables.change(code="B", plant="Ulm")
        await deploy(tables, b"code;zone;size;plant\nB;west;5;Bonn\nK;west;1;Kiel\n")
        await tables.change(code="K", plant="Hof")
        assert (tmp_path / "lookups/plants.csv").read_text() == "code;zone;size;plant\nB;west;5;Ulm\nK;west;1;Hof\n"


@pytest.mark.parametrize("decision", ["restore", "accept"])
async def test_a_decision_needs_the_approval_of_its_table(tmp_path, decision):
    async with open_table_bus(tmp_path) as tables:
        await tables.act("/approve", (await tables.change("terms.csv", total=">= 0", days="5"))["draft"], "abe")
        await deploy(tables, FILES["lookups/terms.csv"], "terms.csv")
        draft = (await tables.post(f"/{decision}", table="terms"))["draft"]
        await tables.post(f"/{decision}", status=409, table="terms")
        assert await problems(tables)
        assert (await tables.get("/review", "abe", draft=draft["id"]))["can_apply"]
        await tables.act("/approve", draft, "abe")
        assert await problems(tables) == []


async def test_an_applied_plan_keeps_the_edits_too_and_a_rollback_warns(tmp_path):
    async with open_table_bus(tmp_path) as tables:
        await tables.change(code="B", plant="Ulm")
        (tmp_path / "lookups/plants.csv").write_bytes(NEWER)
        plan = requested_plan(tables.bus.config, (await applying.load_config(tables.bus))[0], {})
        await applying.apply(tables.bus, plan.hash, {}, OperatorAction(what="apply", actor="ada"))
        assert (tables.plant(), tables.plant("H"), len(await problems(tables))) == ("Ulm", "Hof", 1)
        await tables.post("/restore", table="plants")
        change = (await tables.change(code="H", plant="Halle"))["change"]
        rollback = await applying.roll_back(tables.bus, "", OperatorAction(what="rollback", actor="ada"))
        assert rollback.warnings == [f"plants.csv takes back change {change} by edda"]
        assert await problems(tables) == [applying.ROLLED_BACK]


async def test_files_that_the_edited_rows_do_not_fit_are_refused_until_the_edit_is_undone(tmp_path):
    in_git = FILES["lookups/partners.csv"]
    async with open_table_bus(tmp_path) as tables:

        async def deploy_with(target):
            (tmp_path / "routes.toml").write_text(CONFIG.replace("wms", target))
            return await deploy(tables, in_git.replace(b"wms", target.encode()), "partners.csv")

        change = (await tables.change("partners.csv", key="c", to="wms"))["change"]
        with pytest.raises(ConfigError, match="the edited rows of lookups/partners.*esb tables undo"):
            await deploy_with("depot")
        await deploy_with("wms")
        await tables.act("/apply", (await tables.post("/undo", table="partners", change=change))["draft"])
        assert await deploy_with("depot") == []


async def test_the_store_alone_keeps_the_edits(tmp_path):
    async with open_table_bus(tmp_path) as tables:
        await tables.change(code="B", plant="Ulm")
        await tables.check()
    shutil.rmtree(tmp_path / "var/open-edits")
    (tmp_path / "lookups/plants.csv").write_bytes(PLANTS)
    async with open_table_bus(tmp_path) as tables:
        assert (tables.plant(), len(await problems(tables))) == ("Ulm", 1)


@pytest.mark.parametrize("is_read_only", [False, True])
async def test_an_encrypted_store_alone_keeps_the_edits(tmp_path, monkeypatch, is_read_only):
    if is_read_only:
        make_read_only(monkeypatch)
    monkeypatch.setenv("STORE_KEY", "q8Zr1vXk3Lm9Tb5Wc7Yd2Hf4Jn6Ps0GuAeRiOxKzNQw=")
    encrypted = '[secrets]\nkey = "env:STORE_KEY"\n[bus]\nencrypt = "secret:key"'
    async with open_table_bus(tmp_path, CONFIG.replace("[bus]", encrypted)) as tables:
        assert tables.bus.store.cipher.is_on
        await tables.change(code="B", plant="Ulm")
        await tables.check()
    shutil.rmtree(tmp_path / "var" / ("changed-tables" if is_read_only else "open-edits"))
    (tmp_path / "lookups/plants.csv").write_bytes(PLANTS)
    monkeypatch.setattr(store_key, "_loaded", {})  # as in a new process
    async with open_table_bus(tmp_path) as tables:
        assert tables.plant() == "Ulm"


async def test_a_new_worker_that_adopts_the_last_change_decides_nothing(tmp_path):
    async with open_table_bus(tmp_path) as tables:
        await tables.change(code="B", plant="Ulm")
        await deploy(tables, PLANTS)
        (change,) = await tables.bus.store.query(history.read_changes, "plants.csv")
        contents = await tables.bus.store.query(history.read_content, "plants.csv", change.id)
        await changes.apply_change(tables.bus, replace(change, before=change.after), contents)
        assert await problems(tables) and (tmp_path / "lookups/plants.csv").read_bytes() == PLANTS


async def test_a_lost_edit_stays_lost_until_somebody_restores_it(tmp_path, monkeypatch):
    async with open_table_bus(tmp_path) as tables:
        await tables.change(code="B", plant="Ulm")
        with monkeypatch.context() as patch:
            let_the_file_win(patch)
            (problem,) = await deploy(tables, NEWER)
    async with open_table_bus(tmp_path) as tables:
        assert (tables.plant(), await problems(tables)) == ("Bonn", [problem])
        await tables.post("/restore", table="plants")
        assert (tables.plant(), await problems(tables)) == ("Ulm", [])
