"""Maps are built by clicks from the contract of their target, and lines go to their places."""

import re
from pathlib import Path

import pytest
from playwright.async_api import Browser, Page, expect
from support.page_bus import open_tab
from support.page_steps import press
from support.workbench import INVOICE, NOTE_PARTS, NOTE_ROUTE, write_note_contract
from support.workbench_page import LAPTOP, choose_file, row, settle

from esb.features.workbench.folder_site import serve_folder

pytestmark = pytest.mark.asyncio(loop_scope="module")
HEAD = 'esb = 2\n[defaults]\nowner = "Accounts"\n\n'
NOTE_MAPS = """[map.note]
"let invoice" = 'body.Invoice'

[map.note.Note]
"c:Number" = 'invoice["@no"]'
"c:Remark" = 'invoice.Remark'
"c:Kind" = { text = "goods" }
"c:Buyer"."c:Name" = 'invoice.Partner[@role=buyer].Name'
"c:Line" = { each = 'invoice.Position', map = "line" }

[map.line]
"c:Sku" = 'item.Article'
"c:Quantity"."#text" = 'string(item.Amount)'
"c:Quantity"."@unit" = 'item.Amount["@unit"]'
"""
WRITE_FIELD = """async ([text, path, rule]) => {
  const { writeField } = await import(document.querySelector("script[src*=workbench]").src.replace("workbench.js", "workbench-lines.js"));
  return writeField(text, "m", path, rule).text;
}"""


async def take_next_missing(tab: Page, name: str, offer: str) -> None:
    await settle(tab)
    await tab.get_by_role("button", name=re.compile(r"\d missing")).click()
    await expect(tab.locator("#choice h3")).to_have_text(name)
    await tab.locator("#choice").get_by_role("button", name=offer).first.click()


async def test_a_valid_result_is_made_by_clicks_and_keys_from_a_schema(browser: Browser, tmp_path: Path) -> None:
    (file := tmp_path / "routes.toml").write_text(HEAD + NOTE_ROUTE)
    write_note_contract(tmp_path)
    async with serve_folder(file, "invoices") as links, open_tab(browser, links.page_url, viewport=LAPTOP) as tab:
        await tab.goto(links.issue("me"))
        await choose_file(tab, "File of a sample", "invoice.xml", INVOICE)
        await expect(row(tab, "result", "c:Buyer")).to_contain_text("1 missing")
        names = ["Note", "c:Number", "c:Kind", "c:Buyer", "c:Line", "c:Remark"]
        await expect(tab.locator("#result .name")).to_have_text(names)
        for key in ("Alt+3", "ArrowDown", "Enter"):
            await tab.keyboard.press(key)
        await expect(tab.locator("#choice")).to_contain_text("The number of the <b>note</b>.")
        await expect(tab.locator("#choice .offer")).to_have_count(5)
        await settle(tab, "target")
        for key in ("Tab", "Tab", "Enter"):
            await tab.keyboard.press(key)
        await expect(row(tab, "result", "c:Number")).to_contain_text('✓"R-2041"')
        await expect(tab.locator("#result")).to_be_focused()

        await take_next_missing(tab, "c:Kind", "goods")
        await take_next_missing(tab, "c:Name", "buyer")
        await take_next_missing(tab, "c:Line", "Position")
        await take_next_missing(tab, "c:Sku", "item.Article")
        await take_next_missing(tab, "c:Quantity", "string(item.Amount)")
        await expect(row(tab, "result", "@unit")).to_contain_text("missing")
        await take_next_missing(tab, "@unit", "@unit")
        await row(tab, "result", "c:Remark").click()
        await row(tab, "fields", "Remark").click()
        await expect(tab.locator("#verdict")).to_have_text("✓ valid for note@1")
        await settle(tab, "valid")
        await press(tab, "Save")
        await expect(tab.locator("#message")).to_contain_text("Saved routes.toml")
    assert NOTE_MAPS in file.read_text()


async def test_a_line_goes_to_the_section_and_the_place_of_its_field(browser: Browser, tmp_path: Path) -> None:
    order = [["R"], ["R", "a"], ["R", "b"], ["R", "b", "x"], ["R", "b", "y"], ["R", "c"]]
    value, loop = {"value": "2", "order": order, "isXml": True}, {"each": "body.l", "order": order}
    each = "b = { each = 'body.l', map = \"b\" }"
    cases = [
        ("[map.m.R]\n# of c\nc = 1\n", "R.a", value, "[map.m.R]\na = 2\n# of c\nc = 1\n"),
        ("[map.m.R]\n# GAP R.a: x\n# GAP R.c: x\n", "R.b.y", value, "[map.m.R]\n# GAP R.a: x\nb.y = 2\n# GAP R.c: x\n"),
        ("[map.m.R]\n# GAP R.b: x\nc = 1\n", "R.b.x", value, "[map.m.R]\nb.x = 2\nc = 1\n"),
        ("[map.m]\n[map.m.R.b]\ny = 1\n", "R.b.x", value, "[map.m]\n[map.m.R.b]\nx = 2\ny = 1\n"),
        ("[map.m.R.b]\ny = 1\n", "R.a", value, "[map.m]\nR.a = 2\n\n[map.m.R.b]\ny = 1\n"),
        ("[map.m.R]\n[map.m.R.b]\ny = 1\n", "R.c", value, '[map.m.R]\n[map.m.R.b]\ny = 1\n\n[map.m.R.c]\n"#text" = 2\n'),
        ("[map.m.R]\na = 1  # GUESS R.a: x\nc = 1\n", "R.a", value, "[map.m.R]\na = 2\nc = 1\n"),
        ("[map.m.R]\na = '''\n1'''\n", "R.a", value, "[map.m.R]\na = '''\n1'''\n"),
        ("[map.m.R]\nb.x = 1\n# GAP R.b[].y: x\n", "R.b", loop, f"[map.m.R]\n{each}\n\n[map.b]\nx = 1\n# GAP R.b[].y: x\n"),
        (f"[map.m.R]\n{each.replace('body.l', '[]')}  # GAP R.b: x\n[map.b]\n", "R.b", loop, f"[map.m.R]\n{each}\n[map.b]\n"),
        *(
            (f"[map.m.R]\n# of x\nb.x = {rule}\nb.y = 1\nc = 1\n", "R.b", loop, f"[map.m.R]\n{each}\nc = 1\n\n[map.b]\n# of x\nx = {rule}\ny = 1\n")
            for rule in ("'''\n[1]\n\nb.z == 2'''", "[\n  '\"]\"',  # )]\n  '2',\n]  # two")
        ),
    ]  # fmt: skip
    async with serve_folder(tmp_path / "routes.toml", "m") as links, open_tab(browser, links.page_url) as tab:
        await tab.goto(links.issue("me"))
        await settle(tab)
        written = [await tab.evaluate(WRITE_FIELD, [text, path.split("."), rule]) for text, path, rule, _ in cases]
    assert written == [wanted for *_, wanted in cases]


async def test_a_choice_an_unmet_schema_and_long_marks_are_plain(browser: Browser, tmp_path: Path) -> None:
    marks = f"# GAP Note.Buyer.Name: required, or Code{', and so on' * 20}\n# GAP Note.Line[]"
    (file := tmp_path / "routes.toml").write_text(HEAD + NOTE_ROUTE.replace("# GAP Note.Line[]", marks))
    write_note_contract(tmp_path)
    name = '<element name="Name" type="string"/>'
    choice = f'<choice>{name}<element name="Code" type="string"/></choice>'
    (tmp_path / "contracts/note/parts.xsd").write_text(NOTE_PARTS.replace(name, choice))
    async with serve_folder(file, "invoices") as links, open_tab(browser, links.page_url, viewport=LAPTOP) as tab:
        await tab.goto(links.issue("me"))
        await choose_file(tab, "File of a sample", "invoice.xml", INVOICE)
        await settle(tab)
        lines, text = tab.locator(".mirror > div"), tab.locator("#text")
        short, long = [await lines.filter(has_text=word).bounding_box() for word in ("Note.Line", "Note.Buyer")]
        assert short and long and long["height"] == short["height"]
        await tab.mouse.click(short["x"] + short["width"] - 30, short["y"] + 10)
        await expect(text).to_be_focused()
        before = await text.evaluate("area => area.value.slice(0, area.selectionStart)")
        assert before.endswith("Sku: required")

        await row(tab, "result", "c:Buyer").click()
        await row(tab, "result", "c:Code").click()
        await row(tab, "fields", "Article").click()
        await expect(tab.locator("#message")).to_contain_text("Position repeats, and [0] takes only its first item")
        await expect(text).to_have_value(re.compile(r'Kind: required\n"c:Buyer"."c:Code" = .*\n# GAP Note.Line'))
        unmet = tab.locator(".fault.failing")
        await expect(unmet).to_contain_text("The result lacks what note@1 requires: Number, Kind, Line")
        await settle(tab, "unmet")
        assert "urn:c" not in await unmet.inner_text()
        await unmet.get_by_text("Text of the check").click()
        assert "urn:c" in await unmet.inner_text()


async def test_columns_are_counted_and_a_rule_that_fails_has_no_tick(browser: Browser, tmp_path: Path) -> None:
    async with serve_folder(tmp_path / "routes.toml", "rows") as links, open_tab(browser, links.page_url) as tab:
        await tab.goto(links.issue("me"))
        await choose_file(tab, "File of a sample", "invoice.xml", INVOICE)
        await settle(tab)
        await choose_file(tab, "File of the wanted result", "head", "Article;Rebate;Named;Broken\n")
        await expect(tab.locator("#verdict button")).to_have_text("4 missing")
        await take_next_missing(tab, "rows", "Position")
        text = tab.locator("#text")
        await expect(text).not_to_have_value(re.compile(r"\[body\]"))
        rules = """"let r" = 'item.Rebate'\nArticle = 'item.Article'\nRebate = 'item.Rebate'\nNamed = 'r'\nBroken = 'f()'\n"""
        await text.fill(mapped := re.sub(r"(# GAP .*\n)+", rules, await text.input_value()))
        await expect(tab.locator("#result .mapped, #result .failed")).to_have_text(["✓", "✓", *["✕ fails"] * 3])
        await settle(tab, "failing-rules")
        await text.fill(mapped.replace("Invoice.Position", "Invoice.Position.Price"))
        await expect(row(tab, "result", "rows")).to_contain_text("✕ fails")
