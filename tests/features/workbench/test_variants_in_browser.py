"""The refused variants of a sample are mended or kept in a browser."""

from pathlib import Path

import pytest
from playwright.async_api import Browser, expect
from support.page_bus import check_accessibility, open_tab, take_screenshots
from support.page_steps import press
from support.workbench_page import settle

from esb.config.loader import load
from esb.features.workbench.folder_site import serve_folder
from esb.plugin.registry import load_plugins
from esb.testing.config_tests import run_tests

pytestmark = pytest.mark.asyncio(loop_scope="module")
CONFIG = """esb = 2
[bus]
time_zone = "UTC"
[defaults]
owner = "tests@example.org"
[target.erp]
file = "out"
[route.orders]
from = { file = "in", done = "done" }
do = [{ read = "json", shape = "order@1" }, { map = "order" }, { write = "json" }]
to = ["erp"]
[map.order]
id = '[body.id]'
mail = '[body.mail]'
note = '[body.note]'
[[test]]
name = "usual"
route = "orders"
given = { text = '{"id": 7, "mail": "a@example.org", "note": "soon"}' }
expect = { delivered = { erp = 1 } }
"""
"""The fields are in lists, because an optional field that stands alone gives null."""
SCHEMA = '{"properties": {"id": {"type": "integer"}, "mail": {"type": "string"}, "note": {"type": "string"}}}'


async def test_one_refusal_is_kept_and_the_others_are_made_optional(browser: Browser, tmp_path: Path) -> None:
    (file := tmp_path / "routes.toml").write_text(CONFIG)
    (tmp_path / "contracts").mkdir()
    (tmp_path / "contracts/order@1.json").write_text(SCHEMA)
    async with serve_folder(file, "orders") as links, open_tab(browser, links.page_url) as tab:
        await tab.goto(links.issue("me"))
        await tab.wait_for_selector("#bench[data-ready]:not([data-busy])")
        await press(tab, "Variants")
        variants = tab.get_by_role("region", name="Refused variants")
        await expect(variants).to_contain_text("3 causes of a refusal")
        await check_accessibility(tab)
        await take_screenshots(tab, "workbench-variants")
        await variants.get_by_role("group", name="id is absent").get_by_text("Keep the refusal").click()
        await expect(variants).to_contain_text("2 causes of a refusal")
        await variants.get_by_role("group", name="mail is absent").get_by_text("Show it").click()
        await expect(tab.locator("#faults")).to_contain_text("body.mail is missing")
        await variants.get_by_text("Make all 2 optional").click()
        await expect(variants).to_contain_text("no new cause of a refusal")
        await press(tab, "Save")
        await expect(tab.locator("#message .ok")).to_contain_text("Saved routes.toml. Next")
    assert "id = '[body.id]'\nmail = '[optional(body.mail)]'\nnote = '[optional(body.note)]'" in file.read_text()
    results = await run_tests(load(file, load_plugins(), include_tests=True), load_plugins())
    assert [(result.name, result.failures) for result in results] == [("usual", ()), ("orders-id-is-absent", ())]


async def test_the_list_asks_for_a_schema_and_a_kept_refusal_is_no_error(browser: Browser, tmp_path: Path) -> None:
    refusal = """[[test]]\nname = "no id"\nroute = "orders"\ngiven = { text = '{"mail": "a", "note": "b"}' }
expect = { state = "quarantined" }\n[[test]]"""
    (file := tmp_path / "routes.toml").write_text(
        CONFIG.replace(', shape = "order@1"', "").replace("[[test]]", refusal)
    )
    (tmp_path / "order.json").write_text(SCHEMA)
    async with serve_folder(file, "orders") as links, open_tab(browser, links.page_url) as tab:
        await tab.goto(links.issue("me"))
        await expect(chips := tab.locator("#samples button")).to_have_text(["usual", "no id"])
        await expect(chips.last).to_contain_class("ok")
        await chips.last.click()
        await expect(tab.locator("#verdict")).to_have_text("✓ refused, as its test expects")
        await press(tab, "Variants")
        await expect(field := tab.get_by_label("Choose the schema")).to_be_attached()
        await settle(tab, "no-shape")
        await field.set_input_files(tmp_path / "order.json")
        await expect(tab.locator("#variants")).to_contain_text("2 causes of a refusal, besides 1 that tests expect")
        text = tab.locator("#text")
        await text.fill((await text.input_value()).replace("'[body.id]'", "'optional(body.id)'"))
        await expect(chips.last).to_contain_class("attention")
        await expect(tab.locator("#notes")).to_contain_text("A test expects a refusal")
