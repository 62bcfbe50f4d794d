"""Each right of a table, with it and without it."""

import pytest
from support.table_bus import CONFIG, open_table_bus
from support.users import bearer

from esb.admin.access.rights import Principal, authorize
from esb.admin.endpoints import list_endpoints
from esb.cli.output import CommandError

SIGNED = CONFIG.replace(
    "[defaults]", 'approve = 2\napprovers = "board"\n[auth.board]\napi-key = "file:keys"\n[defaults]'
)


@pytest.mark.slow
async def test_only_editors_and_admins_change_a_table(tmp_path):
    async with open_table_bus(tmp_path) as tables:
        change = {"table": "plants.csv", "change": (await tables.change(code="B", plant="Ulm"))["change"]}
        draft = await tables.draft(by="ada", code="B", plant="Hof")
        for user in ("nils", "abe", "vera", "otto"):
            await tables.post("/edit", user, 403, table="plants.csv", user="edda", user_role="admin")
            await tables.post("/undo", user, 403, **change)
            for path in ("/edit", "/apply", "/approve", "/reject", "/discard", "/merge"):
                await tables.act(path, draft, user, 403)
            for path in ("/update", "/replay"):
                await tables.post(path, user, 200 if user == "otto" else 403, **change)
        await tables.post("/edit", "ada", 403, table="route.notes")
        await tables.act("/edit", draft, "abe", 403, table="terms.csv")
        await tables.act("/apply", draft, status=400, reason=" ")
        await tables.act("/discard", draft)
        await tables.get("/review", status=404, draft=draft["id"])


@pytest.mark.slow
async def test_an_editor_reads_only_own_tables_and_a_viewer_no_hidden_column(tmp_path):
    async with open_table_bus(tmp_path, CONFIG.replace("[bus]", '[bus]\nhide = ["size", "partner"]')) as tables:
        assert [item["name"] for item in (await tables.get("", "abe"))["tables"]] == ["terms.csv"]
        for path in ("/rows", "/download", "/history", "/missing"):
            for user, terms, plants in (("nils", 403, 403), ("vera", 200, 403), ("edda", 200, 200)):
                await tables.get(path, user, terms, table="terms.csv")
                await tables.get(path, user, plants, table="plants.csv")
        assert (await tables.client.get("/metrics", headers=bearer("edda"))).status == 403
        await tables.order(1, partner="Zaunkoenig")
        assert [row["cells"] for row in (await tables.get("/missing", table="partners"))["missing"]] == [{}]
        await tables.order(2)
        draft = await tables.draft(code="B", plant="Ulm")
        for user in ("edda", "ada"):
            (effect,) = (await tables.get("/review", user, draft=draft["id"]))["effects"]
            assert bool(effect["details"]) == (user == "ada")


@pytest.mark.slow
async def test_the_effect_of_a_change_shows_no_hidden_value(tmp_path):
    async with open_table_bus(tmp_path, CONFIG.replace("[bus]", '[bus]\nhide = ["no"]')) as tables:
        tables.harness.targets["erp"].answer("422 no")
        await tables.order("Zaunkoenig")
        draft = await tables.draft("partners", key="a", map="")
        review = await tables.get("/review", "ada", draft=draft["id"])
        change = (await tables.act("/apply", draft))["change"]
        affected = await tables.get("/affected", "ada", table="partners", change=change)
        assert review["effects"] and affected["held"] and "Zaunkoenig" not in f"{review} {affected}"


@pytest.mark.slow
async def test_an_approval_is_by_a_second_person_and_for_the_submission_that_was_seen(tmp_path):
    async with open_table_bus(tmp_path) as tables:
        await tables.act("/apply", await tables.draft("terms", "abe", total=">= 0", days="1"), "abe", 400)
        seen = (await tables.change("terms", total=">= 0", days="14"))["draft"]
        for user in ("edda", "ada"):
            await tables.act("/approve", seen, user, 403)
        later = (await tables.act("/apply", seen, at=str(tables.bus.clock.now() + 60)))["draft"]
        await tables.act("/approve", seen, "abe", 409)
        approved = (await tables.act("/approve", later, "abe"))["draft"]
        edited = (await tables.act("/edit", approved, edits=[{"op": "remove", "row": 1}]))["draft"]
        assert (approved["state"], edited["state"], edited["approver"]) == ("scheduled", "open", "")
        await tables.act("/approve", edited, "abe", 409)
        rejected = (await tables.act("/reject", (await tables.act("/apply", edited))["draft"], "abe"))["draft"]
        await tables.act("/approve", (await tables.act("/apply", rejected))["draft"], "abe")
        (change,) = (await tables.get("/history", table="terms"))["history"]
        assert (change["authors"], change["approver"], change["reason"]) == (["edda"], "abe", "moved")


@pytest.mark.slow
async def test_a_bus_with_signatures_changes_only_tables_that_have_approvers(tmp_path):
    text = SIGNED.replace('editors = ["edda"]', "editors = []")
    async with open_table_bus(tmp_path, text, {"keys": b""}) as tables:
        await tables.post("/edit", "ada", 403, table="plants")
        await tables.act("/approve", (await tables.change("terms", total=">= 0", days="14"))["draft"], "abe")
    async with open_table_bus(tmp_path) as tables:
        assert tables.bus.config.decisions["terms"].rules[1].gives == {"days": "14"}


@pytest.mark.parametrize("text", [SIGNED, CONFIG.replace('["abe"]', '["abel"]')], ids=["no approvers", "no user"])
async def test_rights_that_cannot_work_are_refused(tmp_path, text):
    with pytest.raises(CommandError, match="E940"):
        async with open_table_bus(tmp_path, text, {"keys": b""}):
            pass


async def test_an_admin_cannot_offer_a_change_as_a_worker_does(tmp_path):
    async with open_table_bus(tmp_path) as tables:
        await tables.post("/exchange", "ada", 403, newest={}, offers=[])


def test_the_admin_key_cannot_claim_to_be_a_user_who_has_signed_in():
    (approve,) = [item for item in list_endpoints() if item.path == "/tables/approve"]
    key = Principal(role="admin", sees_payloads=True, is_remote=True)
    assert not authorize(key, approve, {"user": "abe"}).get("user")


async def test_the_audit_log_names_a_withdrawal_and_the_changed_table(tmp_path):
    async with open_table_bus(tmp_path) as tables:
        draft = await tables.draft("terms.csv", total=">= 100", days="45")
        for user in ("edda", "abe"):
            submitted = await tables.act("/apply", draft)
            draft = (await tables.act("/reject", submitted["draft"], user))["draft"]
        await tables.change(code="B", plant="Beuel")
        actions = (await (await tables.client.get("/actions", headers=bearer("ada"))).json())["actions"]
        assert {(item["actor"], item["what"], item["object"]) for item in actions} >= {
            ("edda", "withdraw draft", "table terms.csv"),
            ("abe", "reject draft", "table terms.csv"),
            ("edda", "table", "table plants.csv"),
        }
        page = await tables.client.get("/ui/audit", headers=bearer("ada"))
        assert 'href="/ui/tables/plants.csv">table plants.csv<' in await page.text()
