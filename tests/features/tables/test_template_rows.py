"""Edits of a table whose rows fill templates."""

import json
from contextlib import asynccontextmanager

import pytest
from support.partner_rows import CONFIG, FILES, HEADER, ROWS
from support.table_bus import open_table_bus

from esb.admin.changes import target_probe
from esb.admin.changes.applying import reload, roll_back
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.pause_table import read_pauses
from esb.errors import ConfigError
from esb.features.drafts.text.guard import guard_draft


@pytest.fixture
def logins(monkeypatch):
    """The subjects whose login was tested. A server with "down" in its address refuses it."""
    tested = []

    async def probe(spec, subject, services):
        tested.append(subject)
        return target_probe.ProbeAnswer("fails" if "down" in str(spec.main_value) else "works", "refused")

    monkeypatch.setattr(target_probe, "probe_login", probe)
    return tested


@asynccontextmanager
async def open_partners(folder, text=CONFIG):
    async with open_table_bus(folder, text, FILES) as tables:
        yield tables


async def review(tables, **cells):
    draft = await tables.draft("partners.csv", **cells)
    return draft, await tables.get("/review", draft=draft["id"])


async def approve(tables, draft, status=200):
    submitted = await tables.act("/apply", draft)
    return await tables.act("/approve", submitted["draft"], "abe", status)


async def send(tables, customer):
    await tables.harness.send("invoices", json.dumps({"customer": customer}))
    await tables.harness.settled()


async def let_wait(tables):
    tables.harness.targets["acme"].answer("503")
    await send(tables, "ACME")


def texts(problems):
    return [problem["text"] for problem in problems]


async def test_a_new_row_needs_its_secret_and_login_and_releases_its_messages(tmp_path, logins):
    async with open_partners(tmp_path) as tables:
        await send(tables, "CORE")
        draft, shown = await review(tables, id="CORE", name="core", template="web", host="core.example")
        assert texts(shown["warnings"])[0].startswith("core is new; goes to https://core.example/in")
        assert "1 held message will be released" in texts(shown["warnings"])
        submitted = (await tables.act("/apply", draft))["draft"]
        refusal = await tables.act("/approve", submitted, "abe", 409)
        assert "secrets/partners/core@core.example" in str(refusal)
        assert (logins, list(tables.bus.config.rows)) == ([], ["acme", "bolt"])
        (tmp_path / "secrets/partners/core@core.example").write_text("the-secret-of-core")
        outcome = await tables.act("/approve", submitted, "abe")
        assert logins == ["target.core", "route.core"]
        assert "1 message that lacked a row was released" in str(outcome)


async def test_a_move_shows_what_waits_and_a_refused_login_changes_nothing(tmp_path, logins):
    async with open_partners(tmp_path) as tables:
        await let_wait(tables)
        (tmp_path / "secrets/partners/acme@down.example").write_text("another-secret")
        draft, shown = await review(tables, id="ACME", host="down.example")
        [line] = texts(shown["warnings"])
        assert line.startswith("acme goes to https://down.example/in, was https://acme.example/in")
        assert "1 delivery waits" in line
        await approve(tables, draft, 409)
        assert tables.bus.config.connections["acme"].address == "https://acme.example/in"
        assert (tmp_path / "lookups/partners.csv").read_text() == ROWS


async def test_a_rollback_takes_the_location_of_the_secret_back_with_the_host(tmp_path, logins):
    async with open_partners(tmp_path) as tables:
        (tmp_path / "secrets/partners/acme@new.example").write_text("another-secret")
        await approve(tables, await tables.draft("partners.csv", id="ACME", host="new.example"))
        assert tables.bus.config.secrets["partner.acme"] == "file:secrets/partners/acme@new.example"
        await roll_back(tables.bus, "", OperatorAction(what="rollback", actor="ada", why="test"))
        assert tables.bus.config.secrets["partner.acme"] == "file:secrets/partners/acme@acme.example"


async def test_a_row_with_waiting_messages_is_renamed_or_switched_off_but_not_removed(tmp_path, logins):
    async with open_partners(tmp_path) as tables:
        await let_wait(tables)
        draft, shown = await review(tables, id="ACME", name="apex")
        assert texts(shown["errors"])[0].startswith('row "acme" cannot be removed: its target has 1 waiting')
        await tables.act("/discard", draft)
        (tmp_path / "lookups/partners.csv").write_text(f"{HEADER}bolt,web,BOLT,bolt.example,,\n")
        with pytest.raises(ConfigError, match="cannot be removed"):
            await reload(tables.bus)
        (tmp_path / "lookups/partners.csv").write_text(ROWS)
        (tmp_path / "secrets/partners/apex@acme.example").write_text("the-secret-of-acme")
        done = await approve(
            tables, await tables.draft("partners.csv", id="ACME", name="apex", was="acme", off="moves")
        )
        assert tables.bus.config.names.stored("target", "apex") == "acme"
        assert (tables.bus.config.targets["acme"].off, logins) == ("moves", [])
        undo = await tables.post("/undo", table="partners.csv", change=done["change"])
        [line] = texts((await tables.get("/review", draft=undo["draft"]["id"]))["warnings"])
        assert line.startswith("acme is renamed from apex")


async def test_a_row_without_open_messages_is_removed(tmp_path, logins):
    async with open_partners(tmp_path) as tables:
        await send(tables, "BOLT")
        edited = await tables.post("/edit", table="partners.csv", edits=[{"op": "remove", "row": 2}])
        assert "bolt is removed" in texts((await tables.get("/review", draft=edited["draft"]["id"]))["warnings"])
        await approve(tables, edited["draft"])
        assert "bolt" not in tables.bus.config.targets


@pytest.mark.parametrize(
    ("cells", "text"),
    [({"was": "gone"}, 'no row "gone" is renamed'), ({"host": "other.example"}, "is not in [bus] egress")],
)
async def test_a_draft_takes_no_former_name_of_others_and_no_unlisted_host(tmp_path, cells, text):
    limited = CONFIG.replace("[bus]", '[bus]\negress = ["acme.example", "bolt.example"]')
    async with open_partners(tmp_path, limited) as tables:
        _, shown = await review(tables, id="ACME", **cells)
        assert text in texts(shown["errors"])[0]


async def test_a_draft_of_the_configuration_cannot_change_what_future_rows_make(tmp_path):
    async with open_partners(tmp_path) as tables:
        changed = CONFIG.replace('["web"]', '["web", "run"]') + '[template.run.target]\nexec = ["sh"]\n'
        with pytest.raises(ConfigError, match="a draft cannot change"):
            guard_draft(
                tmp_path / "routes.toml", tables.bus.registry, {"routes.toml": CONFIG}, {"routes.toml": changed}
            )


async def test_the_pause_of_a_row_follows_its_rename_at_a_start_an_approval_and_a_rollback(tmp_path, logins):
    async def list_paused():
        await tables.harness.settled()
        assert not any(target.bodies for target in tables.harness.targets.values())
        return [pause.name for pause in await tables.bus.store.query(read_pauses)]

    async with open_partners(tmp_path) as tables:
        await tables.bus.pauses.pause("connection", "acme", "a dispute", by="ada")
        await send(tables, "ACME")
    (tmp_path / "lookups/partners.csv").write_text(f"{HEADER}apex,web,ACME,acme.example,,acme\n")
    for name in ("apex", "axis"):
        (tmp_path / f"secrets/partners/{name}@acme.example").write_text("the-secret-of-acme")
    async with open_partners(tmp_path) as tables:
        assert await list_paused() == ["apex"]
        await approve(tables, await tables.draft("partners.csv", id="ACME", name="axis", was="apex"))
        assert await list_paused() == ["axis"]
        await roll_back(tables.bus, "", OperatorAction(what="rollback", actor="ada", why="test"))
        assert await list_paused() == ["apex"]
