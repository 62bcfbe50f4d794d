"""The grid of partners marks what the review refuses, and an approval tests the login as Probe does."""

from contextlib import asynccontextmanager

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer
from playwright.async_api import expect
from support.as2_bus import key_files
from support.certificates import Authority
from support.page_bus import check_accessibility, open_page_bus, open_tab, take_screenshots
from support.page_steps import press, sign_in
from support.partner_rows import CONFIG, FILES, HEADER
from support.table_bus import TableBus, open_table_bus
from support.users import bearer

from esb.features.drafts.queries import read_draft

TOKEN = "the-right-token"
AS2 = """
[template.as2.target]
as2 = "https://${host}/as2"
us = "MILL"
them = "${id}"
key = "secret:as2"
certificate = "certificates/bolt.pem"
ca = "ca.pem"
safe_to_repeat = true
"""
PARTNERS = (CONFIG + AS2).replace('["web"]', '["web", "as2"]').replace('/in"\n', '/in"\nca = "ca.pem"\n')
PARTNERS = PARTNERS.replace("[secrets]", '[secrets]\nas2 = "file:secrets/as2"')
PARTNERS = PARTNERS.replace('{ file = "partners/${name}" }', '{ memory = "${name}" }')


@asynccontextmanager
async def serve_partner(folder, status=200):
    """Serves HTTPS, and answers a request that has the right token with this status. Yields the host."""

    async def respond(request):
        return web.Response(status=status if request.headers.get("Authorization") == f"Bearer {TOKEN}" else 401)

    app = web.Application()
    app.router.add_route("*", "/{path:.*}", respond)
    server = TestServer(app)
    await server.start_server(ssl=Authority(folder).issue("partner").server())
    try:
        yield f"127.0.0.1:{server.port}"
    finally:
        await server.close()


def files_for(host, token=TOKEN):
    return {**FILES, **key_files(), f"secrets/partners/core@{host}": token.encode()}


@pytest.mark.slow
@pytest.mark.soak(ci_step=1)
@pytest.mark.parametrize(
    ("template", "token", "status", "verdict"),
    [
        ("web", "a-wrong-token", 200, "fails"),
        ("web", TOKEN, 200, "works"),
        ("web", TOKEN, 405, "unproven"),
        ("as2", TOKEN, 200, "unproven"),
    ],
)
async def test_an_approval_and_probe_judge_a_login_alike(tmp_path, template, token, status, verdict):
    async with (
        serve_partner(tmp_path, status) as host,
        open_page_bus(tmp_path, PARTNERS, files_for(host, token), real=["core"]) as bus,
    ):
        tables = TableBus(bus.harness, bus.client)
        draft = await tables.draft("partners.csv", id="BOLT2", name="core", template=template, host=host)
        submitted = (await tables.act("/apply", draft))["draft"]
        outcome = await tables.act("/approve", submitted, "abe", 409 if verdict == "fails" else 200)
        if verdict == "fails":
            assert ("401" in outcome["title"] + outcome.get("detail", ""), "core" in tables.bus.config.rows) == (
                True,
                False,
            )
            return
        assert ("the login of target core is untested" in str(outcome["warnings"])) == (verdict == "unproven")
        probed = await (
            await bus.client.post("/probe", json={"target": "connection.core"}, headers=bearer("ada"))
        ).json()
        assert (probed["ok"], probed["is_proven"]) == (True, verdict == "works")


@pytest.mark.slow
async def test_an_approval_refuses_an_as2_partner_with_our_own_certificate(tmp_path):
    async with serve_partner(tmp_path) as host:
        files = {**files_for(host), "certificates/bolt.pem": key_files()["certificates/mill.pem"]}
        async with open_page_bus(tmp_path, PARTNERS, files, real=["core"]) as bus:
            tables = TableBus(bus.harness, bus.client)
            draft = await tables.draft("partners.csv", id="CORE", name="core", template="as2", host=host)
            refusal = await tables.act("/approve", (await tables.act("/apply", draft))["draft"], "abe", 409)
    assert "certificate is our own" in str(refusal)


@pytest.mark.parametrize(
    ("cells", "column"),
    [
        ({"name": "Acme Ltd"}, "name"),
        ({"template": "wbe"}, "template"),
        ({"host": "https://acme.example"}, "host"),
        ({"host": "acme.example:99999"}, "host"),
        ({"was": "gone"}, "was"),
    ],
)
async def test_an_edit_marks_the_cell_that_the_review_refuses(tmp_path, cells, column):
    async with open_table_bus(tmp_path, CONFIG, FILES) as tables:
        edited = await tables.post("/edit", table="partners.csv", edits=[{"op": "set", "row": 1, "cells": cells}])
        assert (1, column) in [(item["row"], item["column"]) for item in edited["errors"]]
        assert (await tables.get("/review", draft=edited["draft"]["id"]))["errors"] == edited["errors"]


async def test_the_grid_shows_an_error_of_any_review_until_it_is_corrected(tmp_path):
    async with open_table_bus(tmp_path) as tables:
        draft = (await tables.post("/edit", table="terms.csv", edits=[{"op": "move", "row": 1}]))["draft"]
        stored = await tables.bus.store.query(read_draft, "table", draft["id"])
        errors = (await tables.get("/review", draft=draft["id"]))["errors"]
        assert await tables.bus.store.query(read_draft, "table", draft["id"]) == stored
        shown = await tables.get("/rows", table="terms.csv", draft=draft["id"], only="errors")
        assert (draft["error_count"], shown["errors"], [row["id"] for row in shown["rows"]]) == (0, errors, [1])
        assert shown["draft"]["error_count"] == len(errors)
        edited = await tables.act("/edit", draft, edits=[{"op": "set", "row": 2, "cells": {"days": "3"}}])
        assert edited["errors"] == errors
        edited = await tables.act("/edit", edited["draft"], edits=[{"op": "move", "row": 2}])
        assert edited["errors"] == []


async def test_the_columns_of_partners_are_explained_by_their_templates(tmp_path):
    text = CONFIG.replace('["web"]', '["web", "tcp"]') + '[template.tcp]\ntarget.mllp = "${host}:${port}"\n'
    text += 'params.port = { type = "number", default = 2575, about = "the port of its server" }\n'
    rows = HEADER.replace("was", "port") + "acme,web,ACME,acme.example,,\n"
    async with open_table_bus(tmp_path, text, {**FILES, "lookups/partners.csv": rows.encode()}) as tables:
        columns = {item["name"]: item for item in (await tables.get("/rows", table="partners.csv"))["columns"]}
    assert all(item["about"] for item in columns.values())
    assert columns["template"]["choices"] == ["web", "tcp"]
    assert columns["port"]["about"] == "the port of its server; a number; empty means 2575; only for tcp"


@pytest.mark.slow
@pytest.mark.asyncio(loop_scope="module")
async def test_a_partner_is_typed_approved_probed_and_paused_in_a_browser(browser, tmp_path):
    async with (
        serve_partner(tmp_path) as host,
        open_page_bus(tmp_path, PARTNERS, files_for(host, "a-wrong-token"), real=["core"], sources=True) as bus,
        open_tab(browser, bus.url) as editor,
        open_tab(browser, bus.url) as tab,
    ):
        await sign_in(editor, "/ui/tables/partners.csv/edit", "edda")
        await press(editor, "Add row")
        for column, text in (("name", "core"), ("id", "CORE"), ("host", f"https://{host}")):
            await editor.get_by_label(f"{column}, row 3").fill(text)
        await editor.get_by_label("Choose template").nth(2).focus()
        await editor.get_by_label("Choose template").nth(2).select_option("web")
        await expect(editor.get_by_label("host, row 3")).to_have_attribute("aria-invalid", "true")
        await take_screenshots(editor, "partner-grid")
        await editor.get_by_label("host, row 3").fill(host)
        await editor.get_by_role("link", name="Review changes").click()
        await editor.get_by_label("Reason").fill("a new partner")
        await press(editor, "Send for approval")
        await expect(editor.locator("#waits")).to_be_visible()
        await sign_in(tab, editor.url, "abe")
        await press(tab, "Approve and apply", "401")
        (tmp_path / f"secrets/partners/core@{host}").write_text(TOKEN)
        await press(tab, "Approve and apply", "The change is applied")
        await press(tab, "Sign out")
        await sign_in(tab, "/ui/connections/core", "ada")
        await expect(tab.locator("#row")).to_contain_text(host)
        await press(tab, "Probe", "core responds.")
        await check_accessibility(tab)
        await take_screenshots(tab, "partner-page")
        await tab.get_by_label("Reason").fill("their stocktaking")
        await press(tab, "Pause", "is paused")
        await expect(tab.locator("#state")).to_contain_text("paused")
        await press(tab, "Resume", "is resumed")
