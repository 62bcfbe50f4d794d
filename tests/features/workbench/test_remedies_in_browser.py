"""Errors and guesses are settled with buttons."""

import re
import tomllib
from pathlib import Path

import pytest
from playwright.async_api import Browser, expect
from support.page_bus import check_accessibility, open_tab, take_screenshots
from support.page_steps import press
from support.workbench import CONFIG, INVOICE

from esb.features.workbench.folder_site import serve_folder

pytestmark = pytest.mark.asyncio(loop_scope="module")
LINES = """[map.invoice]  # \N{GRINNING FACE}
note = 'body.Invoice.Note'
phones = '[body.Invoice.Phone, body.Invoice.Fax]'
cities = 'body.Invoice.Partner.City'
# GUESS day: also fits: body.Invoice.Issued
day = { text = "17.03.2027" }
kind = { text = "bill" }  # GUESS kind: a constant
"""


async def test_buttons_mend_all_errors_and_guesses_and_can_be_undone(browser: Browser, tmp_path: Path) -> None:
    (file := tmp_path / "routes.toml").write_text(CONFIG.replace("[map.invoice]\n", LINES).replace("memory", "file"))
    async with serve_folder(file) as links, open_tab(browser, links.page_url) as tab:
        await tab.goto(links.issue("me"))
        await tab.goto("/ui/workbench?route=invoices")
        await tab.wait_for_selector("#bench[data-ready]:not([data-busy])")
        upload = {"name": "invoice.xml", "mimeType": "text/plain", "buffer": INVOICE.encode()}
        await tab.get_by_label("File of a sample").set_input_files(upload)
        text, faults = tab.get_by_label("Text of the map"), tab.locator("#faults .fault")
        await expect(faults).to_have_count(5)
        await expect(
            tab.get_by_text("a constant").locator("visible=true").and_(tab.locator(":not(textarea)"))
        ).to_have_count(1)
        await check_accessibility(tab)
        await take_screenshots(tab, "workbench-remedies")
        before = await text.input_value()
        for label, remaining in (("Make all 2 optional", 3), ("Undo", 5)):
            await press(tab, label)
            await expect(faults).to_have_count(remaining)
        await expect(text).to_have_value(before)
        for label, remaining in (
            ("Make all 2 optional", 3),
            ("Take all items", 2),
            ("Take the other rule", 1),
            ("Keep it", 0),
        ):
            await press(tab, label)
            await expect(faults).to_have_count(remaining)
        assert "day = 'body.Invoice.Issued'\nkind = { text = \"bill\" }\n" in await text.input_value()
        await expect(tab.locator("#result")).to_contain_text("Bonn")
        await text.press("Control+z")
        await expect(faults).to_have_count(1)


STEPS = {
    'do = [\n  { read = "xml" },  # ] write = \n  { write = "json" },\n]': ["read", "map", "write"],
    'do = [{ read = "xml" }]': ["read", "map"],
    '[[route.in.do]]\nread = "xml"\n[[route.in.do]]\nwrite = "json"': ["read", "map", "write"],
    'about = "No steps"': ["map"],
}


async def test_a_button_gives_a_route_its_first_map(browser: Browser, tmp_path: Path) -> None:
    route = '[route.in]\nfrom = { file = "in" }\nto = ["books"]\n'
    head = 'esb = 2\ndefaults.owner = "Accounts"\ntarget.books.file = "out"\n'
    (file := tmp_path / "routes.toml").write_text(f"{head}{route}{next(iter(STEPS))}\n")
    async with serve_folder(file) as links, open_tab(browser, links.page_url) as tab:
        await tab.goto(links.issue("me"))
        await tab.goto("/ui/workbench?route=in")
        await tab.wait_for_selector("#bench[data-ready]:not([data-busy])")
        upload = {"name": "a.xml", "mimeType": "text/plain", "buffer": b"<Order><City>Bonn</City></Order>"}
        await tab.get_by_label("File of a sample").set_input_files(upload)
        await tab.locator("#fields").get_by_text("Bonn").click()
        await press(tab, "Add a map")
        await expect(tab.get_by_label("Text of the map")).to_have_value(re.compile(r"City = 'body.Order.City'"))
        await expect(tab.locator("#result")).not_to_contain_text("Order")
        await expect(tab.locator("#result")).to_contain_text("Bonn")
        script = "text => import('/static/workbench-lines.js').then(lines => lines.withFirstMap(text, 'in', 'm'))"
        for steps, wanted in STEPS.items():
            made = tomllib.loads(await tab.evaluate(script, route + steps))
            assert [next(iter(step)) for step in made["route"]["in"]["do"]] == wanted and made["map"] == {"m": {}}
