"""Maps are built in a browser: suggested in an empty folder, and by hand from a dead letter."""

import json
from pathlib import Path

import pytest
from playwright.async_api import Browser, Page, expect
from support.page_bus import check_accessibility, open_page_bus, open_tab
from support.page_steps import press
from support.waiting import until
from support.workbench import BOOKING, CONFIG, INVOICE
from support.workbench_page import LAPTOP, choose_file, row, settle

from esb.config.loader import load
from esb.features.workbench.folder_site import serve_folder
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_config_harness

pytestmark = pytest.mark.asyncio(loop_scope="module")


async def use_tables_of_the_folder(tab: Page) -> None:
    text, chips = tab.get_by_label("Text of the map"), tab.locator("#files button")
    suggested = await text.input_value()
    for name, first in (("fresh", ""), ("units", "MTR")):
        await text.press("Control+End")
        await press(tab, "New lookup")
        await tab.keyboard.type(f"{name}\n")
        await expect(tab.locator("#grid input").first).to_have_value(first)
        await tab.locator("#grid input").first.fill("edited")
        await press(tab, "Map")
        await text.fill(suggested)
        await expect(chips).to_have_text(["Map"])
    await press(tab, "Use a lookup")
    await tab.get_by_label('item.Amount["@unit"]').check()
    await tab.get_by_role("dialog").get_by_role("combobox").first.select_option("units.csv")
    await tab.get_by_role("dialog").get_by_label("Column with the result").select_option("uom")
    await settle(tab, "existing-table")
    await press(tab, "Use the table")
    await expect(row(tab, "result", "unit")).to_contain_text('"m"')
    await press(tab, "Save")
    await expect(tab.locator("#message")).to_contain_text("Saved routes.toml. Next")
    await text.fill(suggested)


async def break_the_test_and_suggest_again(tab: Page) -> None:
    text, message = tab.get_by_label("Text of the map"), tab.locator("#message")
    kept = await text.input_value()
    await text.fill(own := kept.replace("number =", "mine = '1'\nnumber ="))
    await press(tab, "Save")
    await expect(message).to_contain_text("1 test of the route will fail with this change: invoices-invoice.")
    await press(tab, "Suggest")
    await expect(tab.locator("#own-text del").filter(has_text="mine")).to_have_text("mine = '1'")
    await expect(tab.locator("#suggested-text")).to_contain_text("number =")
    await settle(tab, "replace")
    await press(tab, "Keep my map")
    await expect(text).to_have_value(own)
    await press(tab, "Suggest")
    await press(tab, "Use the suggestion")
    await expect(message).to_contain_text("of yours")
    assert "mine" not in await text.input_value()
    await press(tab, "Undo")
    await expect(text).to_have_value(own)
    await text.fill(kept)
    await press(tab, "Save")
    await expect(message.locator(".ok")).to_contain_text("Saved routes.toml. Next")


async def click_fields_of_xml_with_namespaces(tab: Page) -> None:
    line = "<c:Line><Art>{}</Art></c:Line>"
    wanted = f'<Note xmlns="urn:n" xmlns:c="urn:c" c:no="R-2041">{line.format("OAK-20")}{line.format("GLUE-5")}</Note>'
    await tab.goto("/ui/workbench?route=notes")
    await settle(tab)
    await choose_file(tab, "File of a sample", "invoice.xml", INVOICE)
    await choose_file(tab, "File of the wanted result", "note.xml", wanted)
    for missing, field in (("@c:no", "@no"), ("c:Line", "Position"), ("Art", "Article")):
        await settle(tab)
        await row(tab, "result", missing).click()
        await row(tab, "fields", field).click()
    await expect(tab.locator("#verdict")).to_contain_text("as wanted")
    await settle(tab, "namespaces")


async def test_two_samples_become_a_route_that_delivers_with_its_lookup(browser: Browser, tmp_path: Path) -> None:
    file = tmp_path / "routes.toml"
    (tmp_path / "lookups").mkdir()
    (tmp_path / "lookups/units.csv").write_text("code;note;uom\nMTR;length;m\nLTR;volume;l\n")
    async with serve_folder(file) as links, open_tab(browser, links.page_url, viewport=LAPTOP) as tab:
        await tab.goto(links.issue("me"))
        await tab.get_by_label("Name").fill("invoices")
        await press(tab, "Begin")
        await settle(tab, "empty")
        (tmp_path / "large.xml").write_bytes(b"x" * 10_000_001)
        await tab.get_by_label("File of a sample").set_input_files(tmp_path / "large.xml")
        await expect(tab.locator("#message")).to_contain_text("a sample may have 10,000,000")
        await choose_file(tab, "File of a sample", "invoice.xml", INVOICE)
        await choose_file(tab, "File of the wanted result", "booking.json", BOOKING)
        await expect(row(tab, "fields", "Remark")).to_contain_text("<img src=x onerror=alert(1)>")
        await settle(tab)
        await press(tab, "Suggest")
        await expect(tab.locator("#verdict")).to_have_text("2 differences")
        await settle(tab, "suggested")
        await use_tables_of_the_folder(tab)
        await press(tab, "Use a lookup")
        await tab.get_by_label('item.Amount["@unit"]').check()
        await press(tab, "Create the lookup")
        await expect(tab.locator("#verdict")).to_contain_text("as wanted")
        await expect(row(tab, "fields", "Name", 0)).to_contain_class("is-unused")
        await expect(row(tab, "fields", "Name", 1)).not_to_contain_class("is-unused")

        await press(tab, "Add a sample")
        await tab.get_by_role("dialog").get_by_label("Text").fill(INVOICE.replace("LTR", "KGM"))
        await press(tab, "Use it")
        await press(tab, "Add the row")
        await tab.keyboard.type('Kilo, "net"')
        await expect(row(tab, "result", "unit", 1)).to_contain_text(r'"Kilo, \"net\""')
        await tab.set_viewport_size({"width": 768, "height": 900})
        await settle(tab, "lookup")
        for pane in ("#fields", "#grid", "#result"):
            await expect(tab.locator(pane)).to_be_in_viewport(ratio=0.99)

        await tab.reload()
        await expect(tab.locator("#samples button")).to_have_text(["invoice.xml", "sample 1"])
        await tab.locator("#samples button").first.click()
        await expect(tab.locator("#verdict")).to_contain_text("as wanted")
        await press(tab, "Keep as a test")
        await expect(tab.locator("#message")).to_contain_text("Saved routes.toml, 1 lookup, and 1 test")
        await break_the_test_and_suggest_again(tab)
        await click_fields_of_xml_with_namespaces(tab)

    registry = load_plugins()
    config = load(file, registry, include_tests=True)
    assert [test.name for test in config.tests] == ["invoices-invoice"]
    async with open_config_harness(config, registry, tmp_path) as bus:
        await bus.send("invoices", INVOICE.replace("MTR", "KGM"))
        await bus.settled()
        assert json.loads(bus.targets["invoices-out"].bodies[0]) == json.loads(
            BOOKING.replace("Meter", r"Kilo, \"net\"")
        )


async def test_a_map_is_built_by_clicks_and_keys_on_a_dead_letter_and_applied(browser: Browser, tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG) as bus, open_tab(browser, bus.url, viewport=LAPTOP) as tab:
        books, keys, text = bus.harness.targets["books"], tab.keyboard, tab.get_by_label("Text of the map")
        books.answer("422", "200")
        await bus.harness.send("invoices", INVOICE)
        await bus.harness.settled()
        await tab.goto(f"/ui/held/dead/item/{books.received[0].id}")
        await tab.get_by_role("main").get_by_role("link", name="Workbench").click()
        await expect(row(tab, "result", "number")).to_contain_text("R-2041")
        await choose_file(tab, "File of the wanted result", "booking.json", BOOKING)
        questions: list[str] = []
        tab.once("dialog", lambda dialog: questions.append(dialog.message) or dialog.dismiss())
        await press(tab, "Keep as a test")
        await until(lambda: questions)
        assert "real message" in questions[0]

        await row(tab, "result", "customer").click()
        await row(tab, "fields", "Name", 1).click()
        await row(tab, "fields", "Price").click()
        await keys.type("prices")
        await row(tab, "result", "unit").click()
        await row(tab, "fields", "@unit").click()
        await press(tab, "New lookup")
        await keys.type("units\n")
        await press(tab, "Add the rows")
        await press(tab, "Map")

        await row(tab, "result", "quantity").click()
        await keys.type("decim")
        await expect(tab.locator("#help-line")).to_contain_text("an exact decimal")
        await settle(tab, "completion")
        await keys.type("\nit\n.Am\n\n")
        await keys.press("Alt+1")
        await keys.press("End")
        await keys.press("Enter")
        await expect(tab.locator("#faults")).to_contain_text("in Position 1: Article OAK-20")
        await keys.press("Control+z")
        await expect(tab.locator("#faults")).to_be_hidden()
        written = await text.input_value()
        assert (
            "customer = 'body.Invoice.Partner[@role=buyer].Name'\nprices = 'body.Invoice.Position[*].Price'" in written
        )
        assert """unit = 'lookup("units", item.Amount["@unit"])'\nquantity = 'decimal(item.Amount)'\n""" in written

        guess = "# GUESS customer: two fields fit\n"
        await text.fill(guessed := written.replace("customer =", f"{guess}customer ="))
        await press(tab, "Save as a draft")
        line = guessed.splitlines(keepends=True).index(guess) + 1
        await expect(tab.locator("#message")).to_contain_text(f"Not saved. Line {line}: customer is still a guess")
        await text.fill(written)

        await keys.press("Control+s")
        await tab.get_by_role("link", name="Show the plan").click()
        await expect(tab.locator("main")).to_contain_text("units.csv")
        await press(tab, "Apply", "is running")
        assert (tmp_path / "lookups/units.csv").read_text() == "code,value\nMTR,Meter\nLTR,Liter\n"
        await tab.goto("/ui/workbench")
        await check_accessibility(tab)
        await tab.get_by_role("link", name="invoices").click()
        await expect(tab.locator("#verdict")).to_have_text("2 differences")
        await expect(tab.locator("#save-state")).to_have_text("routes.toml")


async def test_the_order_of_lines_is_a_change_in_the_editor_and_on_disk(browser: Browser, tmp_path: Path) -> None:
    file, lines = tmp_path / "routes.toml", ("a = '1'\n", "b = '2'\n")
    first, swapped = "".join(lines), "".join(reversed(lines))
    file.write_text(CONFIG + first)
    async with serve_folder(file, "invoices") as links, open_tab(browser, links.page_url) as tab:
        text = tab.get_by_label("Text of the map")

        async def edit_and_reload(old: str, new: str) -> None:
            await settle(tab)
            await text.fill(edited := (await text.input_value()).replace(old, new))
            await settle(tab)
            await tab.reload()
            await expect(text).to_have_value(edited)

        await tab.goto(links.issue("me"))
        await edit_and_reload(first, swapped)
        file.write_text(CONFIG + swapped)
        await edit_and_reload(swapped, f"{first}c = '3'\n")
        await expect(tab.locator("#message")).to_contain_text("has changed on disk in these sections")
