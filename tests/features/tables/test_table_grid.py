"""The grid in a browser: keys, pasting, moving, and edits that cannot be saved at once."""

import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from playwright.async_api import Browser, Page, Route, expect
from support import table_depots
from support.page_bus import PageBus, check_accessibility, open_page_bus, open_tab, take_screenshots
from support.page_steps import press, sign_in
from support.table_shop import FILES, PARTNERS, shop_config
from support.users import bearer

pytestmark = [pytest.mark.asyncio(loop_scope="module"), pytest.mark.timeout(600), pytest.mark.slow]
GRID = "/ui/tables/partners.csv/edit"
MARKUP = "</textarea><img src=x onerror=alert(1)> E100"


@asynccontextmanager
async def open_grid(browser: Browser, folder: Path, table: str = PARTNERS) -> AsyncIterator[tuple[PageBus, Page]]:
    async with (
        open_page_bus(folder, shop_config(), {**FILES, "lookups/partners.csv": table}) as bus,
        open_tab(browser, bus.url, permissions=["clipboard-read", "clipboard-write"]) as tab,
    ):
        await sign_in(tab, GRID, "edith")
        yield bus, tab


async def read_draft(bus: PageBus, tab: Page) -> Any:
    await expect(tab.locator("#saved")).to_have_text("Draft saved")
    query = {"table": "partners.csv", "draft": re.findall(r"draft=(\w+)", await tab.evaluate("location.href"))[0]}
    return await (await bus.client.get("/tables/rows", params=query | {"limit": 200}, headers=bearer("edith"))).json()


async def column(bus: PageBus, tab: Page, at: int) -> list[str]:
    return [row["cells"][at] for row in (await read_draft(bus, tab))["rows"]]


async def keys(tab: Page, names: str) -> None:
    for name in names.split():
        await tab.keyboard.press(name)


async def paste(tab: Page, text: str) -> None:
    await tab.evaluate("text => navigator.clipboard.writeText(text)", text)
    await keys(tab, "Control+v")


async def test_rows_are_typed_chosen_pasted_moved_and_removed_and_stay_text(browser: Browser, tmp_path: Path) -> None:
    async with open_grid(browser, tmp_path) as (bus, tab):
        await tab.get_by_label("key, row 1").focus()
        await keys(tab, "x Escape ArrowRight F2 Space A G Enter Tab w s m Enter")
        await expect(tab.get_by_label("to, row 2")).to_have_accessible_description(re.compile("wsm"))
        await expect(tab.locator("#saved")).to_have_text("1 error to correct")
        await check_accessibility(tab)
        await take_screenshots(tab, "table-grid")
        await tab.get_by_label("Choose to").nth(1).focus()
        await tab.get_by_label("Choose to").nth(1).select_option("erp")
        await keys(tab, "Control+Enter")
        await paste(tab, "a\tb\tc\td\te\r\n")
        await expect(tab.locator("#remark")).to_contain_text("Nothing was pasted")
        await paste(tab, "name\tkey\r\nDora\t007\r\n")
        await expect(tab.locator("#remark")).to_contain_text("“name” would land in another column")
        await paste(tab, f'Key \tNAME\r\n007\tDora\twms\t"two\n""lines"""\r\nemu\tEmu\twms\t{MARKUP}\r\n')
        await keys(tab, "Control+ArrowUp ArrowDown Alt+Delete")
        assert await column(bus, tab, 0) == ["acme", "007", "emu", "cora"]
        await keys(tab, "Control+z")
        assert await column(bus, tab, 1) == ["Acme AG", "Dora", "Bolt", "Emu", "Cora"]
        await tab.goto(GRID)
        await expect(tab.get_by_label("note, row 4")).to_have_value(MARKUP)
        await tab.get_by_label("note, row 5").click()
        await tab.keyboard.type("=1+1")
        await keys(tab, "Control+s")
        await expect(tab.locator("#changes")).to_contain_text(MARKUP)
        await tab.get_by_label("Reason").fill("new partners")
        await press(tab, "Apply", "applied")
        await tab.get_by_role("link", name="Back to the table").click()
        await expect(tab.locator(".sheet")).to_contain_text(MARKUP)
        await expect(tab.locator(".sheet :is(a, img)")).to_have_count(0)
    assert (tmp_path / "lookups/partners.csv").read_text() == (
        'key,name,to,note\nacme,Acme AG,erp,\n007,Dora,wms,"two\n""lines"""\nbolt,Bolt,erp,\n'
        f"emu,Emu,wms,{MARKUP}\ncora,Cora,erp,=1+1\n"
    )


async def test_a_long_table_is_changed_across_pages_and_searches(browser: Browser, tmp_path: Path) -> None:
    names = [f"p{number}" for number in range(1, 121)]
    async with open_grid(browser, tmp_path, "key,to\n" + "".join(f"{name},erp\n" for name in names)) as (bus, tab):
        await tab.get_by_label("key, row 50").fill("moved")
        await keys(tab, "Control+ArrowDown")
        await expect(tab.get_by_label("key, row 51")).to_be_focused()
        await tab.get_by_label("key, row 100").focus()
        await paste(tab, "x\terp\ny\terp")
        await tab.get_by_role("searchbox", name="Find rows").fill("p120")
        await keys(tab, "Enter")
        await tab.get_by_label("key, row 121").focus()
        tab.once("dialog", lambda dialog: dialog.accept("1"))
        await press(tab, "Move to…")
        await expect(tab.get_by_label("key, row 1", exact=True)).to_have_value("p120")
        assert await column(bus, tab, 0) == [
            "p120",
            *names[:49],
            "p51",
            "moved",
            *names[51:99],
            "x",
            "y",
            *names[100:119],
        ]


async def test_no_typed_change_is_lost_or_overwrites_another(browser: Browser, tmp_path: Path) -> None:
    async with open_grid(browser, tmp_path) as (bus, tab):
        await tab.context.set_offline(True)
        await tab.get_by_label("note, row 1").fill("offline")
        await keys(tab, "Control+s")
        await expect(tab.locator("#unsaved")).to_contain_text("the bus does not answer")
        await tab.context.clear_cookies()
        await tab.context.set_offline(False)
        await press(tab, "Try again")
        await expect(tab.locator("#unsaved")).to_contain_text("you are signed out")
        await sign_in(await tab.context.new_page(), "/", "edith")
        await tab.get_by_label("note, row 1").press("Enter")
        draft = (await read_draft(bus, tab))["draft"]

        edit = {"table": "partners.csv", "draft": draft["id"], "revision": draft["revision"]}
        edit["edits"] = [{"op": "set", "row": row, "cells": {"note": "theirs"}} for row in (2, 3)]
        await bus.client.post("/tables/edit", json=edit, headers=bearer("emil"), raise_for_status=True)
        await tab.get_by_label("note, row 2").fill("mine")
        await expect(tab.locator("#unsaved")).to_contain_text('both change bolt note: yours "mine", other "theirs"')
        await take_screenshots(tab, "table-unsaved")
        await press(tab, "Keep my changes")
        await expect(tab.get_by_label("note, row 3")).to_have_value("theirs")
        assert await column(bus, tab, 3) == ["offline", "mine", "theirs"]

        (tmp_path / "lookups/partners.csv").write_text(PARTNERS.replace("Bolt,wms,", "Bolt,erp,on disk"))
        await tab.get_by_role("link", name="Review changes").click()
        await expect(tab.locator(".conflict tbody tr").first).to_have_text(re.compile("bolt.*note.*mine.*on disk"))
        await check_accessibility(tab)
        await take_screenshots(tab, "table-conflict")
        await press(tab, "Combine, and let the other side win", "builds on the other change")
        await tab.goto(GRID)
        assert await column(bus, tab, 3) == ["offline", "on disk", "theirs"]


async def test_a_paste_names_the_rows_that_it_overwrites(browser: Browser, tmp_path: Path) -> None:
    async with open_grid(browser, tmp_path) as (_, tab):
        await tab.get_by_label("key, row 2").focus()
        await paste(tab, "x\tX\twms\ny\tY\twms\nz\tZ\twms\n")
        await expect(tab.locator("#remark")).to_contain_text("has overwritten the rows 2, 3.")
        await take_screenshots(tab, "table-pasted")
        await keys(tab, "Control+z")
        await expect(tab.get_by_label("key, row 2")).to_have_value("bolt")
        await expect(tab.locator("#saved")).to_have_text("No changes")


async def test_a_pasted_certificate_fills_one_cell(browser: Browser, tmp_path: Path) -> None:
    lines = ["-----BEGIN CERTIFICATE-----", "MIID", "-----END CERTIFICATE-----"]
    one_line = " ".join(lines)
    async with open_grid(browser, tmp_path) as (_, tab):
        await tab.get_by_label("key, row 1").focus()
        await paste(tab, "\r\n".join(lines) + "\r\n")
        await expect(tab.get_by_label("key, row 1")).to_have_value(one_line)
        await expect(tab.get_by_label("key, row 2")).to_have_value("bolt")
        await paste(tab, f"{one_line}\n{one_line}\n")  # a column of a spreadsheet
        await expect(tab.get_by_label("key, row 2")).to_have_value(one_line)


async def test_a_viewer_sees_both_choices_of_the_bus_for_a_short_code(browser: Browser, tmp_path: Path) -> None:
    async with (
        open_page_bus(tmp_path, table_depots.CONFIG, {"lookups/depots.csv": table_depots.DEPOTS}) as bus,
        open_tab(browser, bus.url) as tab,
    ):
        await sign_in(tab, "/ui/tables/depots.csv", "vera")
        for name, value in {"country": "DE", "postcode": "1067", "kg": "31"}.items():
            await tab.locator("#match").get_by_label(name).fill(value)
        await expect(tab.locator("#match")).to_contain_text("If postcode is a text, the message is held")
        await expect(tab.locator("#match")).to_contain_text("If postcode is a number, row 1 wins: to “leipzig”")
        await take_screenshots(tab, "depots-match")


async def test_typing_after_add_this_row_fills_its_first_empty_cell(browser: Browser, tmp_path: Path) -> None:
    async with open_grid(browser, tmp_path) as (bus, tab):
        await bus.harness.send("orders", b'{"id": 7, "code": "UL"}')
        await bus.harness.settled()
        await tab.goto("/ui/tables/plants.csv")
        await press(tab, "Add this row", "Fill in the new row")
        await expect(tab.get_by_label("plant, row 4")).to_be_focused()


async def apply_draft(tab: Page) -> None:
    await tab.get_by_label("Reason").fill("depots")
    await press(tab, "Apply", "applied")


async def test_a_depot_is_added_and_an_area_is_moved_tried_and_undone(browser: Browser, tmp_path: Path) -> None:
    config = table_depots.CONFIG.replace("[defaults]", 'hide = ["zip"]\n[defaults]')
    async with (
        open_page_bus(tmp_path, config, {"lookups/depots.csv": table_depots.DEPOTS}) as bus,
        open_tab(browser, bus.url) as tab,
    ):
        await bus.harness.send("orders", '{"country": "FR", "zip": 69001}')
        await bus.harness.settled()
        (missing,) = (await (await bus.client.get("/tables/missing?table=depots.csv", headers=bearer("ada"))).json())[
            "missing"
        ]
        assert missing["cells"] == {"country": "FR", "kg": "(empty)"}
        await sign_in(tab, f"/ui/messages/{missing['examples'][0]['id']}", "ada")
        await take_screenshots(tab, "depots-parked")
        await press(tab, "Correct")
        await expect(tab.get_by_label("postcode, row 3")).to_have_accessible_description(re.compile("cannot be shown"))
        await expect(tab.locator("#notice")).to_contain_text("Empty a condition")
        await take_screenshots(tab, "depots-new-row")
        await tab.keyboard.type("69000-69999")
        await tab.get_by_label("Choose to").focus()
        await tab.get_by_label("Choose to").select_option("lyon")
        await keys(tab, "Control+s")
        await apply_draft(tab)
        await expect(tab.locator("#notice")).to_contain_text("1 message that lacked a row was released")

        await tab.goto("/ui/tables/depots.csv/edit")
        for name, value in {"country": "DE", "postcode": "01067", "kg": "31"}.items():
            await tab.locator("#match").get_by_label(name).fill(value)
        await expect(tab.locator("#match")).to_contain_text("Row 1 wins: to “leipzig”")
        await tab.get_by_label("postcode, row 1").fill("04000-09999")
        await expect(tab.locator("#match")).to_contain_text("Row 2 wins: to “hamburg”")
        await keys(tab, "Control+ArrowDown")
        await expect(tab.get_by_label("country, row 2")).to_have_accessible_description(re.compile("row 1 matches"))
        await expect(tab.locator("#match")).to_contain_text("Row 1 wins: to “hamburg”")
        await check_accessibility(tab)
        await take_screenshots(tab, "depots-grid")
        await keys(tab, "Control+ArrowUp ArrowDown ArrowDown Control+ArrowUp Control+s")
        await expect(tab.locator("#changes")).to_contain_text("moved")
        await take_screenshots(tab, "depots-review")
        await apply_draft(tab)
        await tab.goto("/ui/tables/depots.csv/history")
        await tab.get_by_role("button", name="Undo…").first.click()
        await apply_draft(tab)
    assert (tmp_path / "lookups/depots.csv").read_text() == table_depots.DEPOTS + "FR,69000-69999,(empty),lyon,\n"


async def test_a_cell_says_its_meaning_and_a_misread_one_is_corrected_by_a_click(
    browser: Browser, tmp_path: Path
) -> None:
    async with (
        open_page_bus(tmp_path, table_depots.CONFIG, {"lookups/depots.csv": table_depots.DEPOTS}) as bus,
        open_tab(browser, bus.url) as tab,
    ):
        await sign_in(tab, "/ui/tables/depots.csv/edit", "edda")
        await expect(tab.get_by_label("country, row 2")).to_have_accessible_description("DE or AT")
        postcode = tab.get_by_label("postcode, row 1")
        await postcode.fill("50*")
        await expect(postcode).to_have_accessible_description(re.compile(r"exactly the text 50\*.*like a pattern"))
        await tab.get_by_label("kg, row 1").fill(">30kg")
        await tab.get_by_label("kg, row 2").fill("bis 31,5 kg")
        await tab.get_by_label("postcode, row 2").fill("<img src=x> 5*")
        await expect(tab.locator("#saved")).to_have_text("1 error to correct")
        await tab.get_by_label("postcode, row 2").fill("5*<img src=x>")
        await expect(tab.locator("#saved")).to_have_text("Draft saved")
        await expect(tab.locator(".grid img")).to_have_count(0)
        await check_accessibility(tab)
        await take_screenshots(tab, "depots-misread")
        await tab.get_by_role("button", name="Write (starts with) 50").click()
        await expect(postcode).to_have_value("(starts with) 50")
        await expect(postcode).to_have_accessible_description("starts with 50")
        await keys(tab, "Control+z")
        await tab.get_by_role("button", name="Write (exactly) 50*").click()
        await expect(postcode).to_have_accessible_description("exactly the text 50*")
        await tab.get_by_role("button", name="Write <= 31.5").click()
        await keys(tab, "Control+s")
        await expect(tab.locator("#changes")).to_contain_text("31.5 or less")
        await expect(tab.locator("#changes")).to_contain_text("looks like a limit")
        await expect(tab.locator("#changes img")).to_have_count(0)
        await check_accessibility(tab)
        await take_screenshots(tab, "depots-misread-review")


async def lose_reply(route: Route) -> None:
    await route.fetch()
    await route.abort()


async def retry_lost_save(tab: Page) -> None:
    """Saves with Enter, because the grid's own retry may hide the button first."""
    await expect(tab.locator("#unsaved")).to_contain_text("the bus does not answer")
    await keys(tab, "Enter")


async def test_a_batch_whose_reply_is_lost_is_saved_once(browser: Browser, tmp_path: Path) -> None:
    async with open_grid(browser, tmp_path) as (bus, tab):
        await tab.route(re.compile(r"/cells\??$"), lose_reply, times=1)
        await tab.get_by_label("note, row 1").fill("once")
        await retry_lost_save(tab)
        found = await read_draft(bus, tab)
        assert [draft["revision"] for draft in found["table"]["drafts"]] == [1]


async def test_two_operators_combine_their_edits_or_are_asked(browser: Browser, tmp_path: Path) -> None:
    grid = "/ui/tables/depots.csv/edit"
    rows = table_depots.DEPOTS.replace("DE | AT", "FR,69000-69999,<= 30,lyon,\nDE | AT")
    async with (
        open_page_bus(tmp_path, table_depots.CONFIG, {"lookups/depots.csv": rows}) as bus,
        open_tab(browser, bus.url, permissions=["clipboard-read", "clipboard-write"]) as tab,
        open_tab(browser, bus.url) as colleague,
    ):
        await sign_in(tab, grid, "edda")
        await sign_in(colleague, grid, "ada")
        await colleague.get_by_label("kg, row 2").fill("<= 40")
        await keys(colleague, "Control+ArrowUp Control+s")
        await apply_draft(colleague)

        await tab.get_by_label("note, row 2").focus()
        await keys(tab, "Alt+Delete Control+z")
        await expect(tab).to_have_url(re.compile("draft="))
        await expect(tab.locator("#saved")).to_have_text("No changes")
        await tab.get_by_label("note, row 2").fill("south")
        await tab.get_by_label("note, row 1").focus()
        await keys(tab, "Control+Enter")
        await expect(tab.locator("#saved")).to_have_text("Draft saved")

        await tab.route("**/cells", lose_reply, times=1)
        await paste(tab, "FR\t69001\t\thamburg\nFR\t69002\t\tleipzig")
        await retry_lost_save(tab)
        await expect(tab.locator("#saved")).to_have_text("Draft saved")
        await tab.get_by_role("link", name="Review changes").click()
        await expect(tab.locator(".conflict").first).to_contain_text("69000-69999")
        await take_screenshots(tab, "depots-conflict")
        await tab.set_viewport_size({"width": 1280, "height": 900})
        assert await tab.locator(".sheet").evaluate_all("all => all.every(one => one.scrollWidth <= one.clientWidth)")
        await press(tab, "Combine, and let this draft win", "builds on the other change")
        await apply_draft(tab)
    assert (tmp_path / "lookups/depots.csv").read_text().splitlines()[2:5] == [
        "FR,69001,,hamburg,",
        "FR,69002,,leipzig,",
        "FR,69000-69999,<= 40,lyon,south",
    ]
