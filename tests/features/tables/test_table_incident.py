"""An editor without any other right corrects a wrong plant in a browser, at a bus that `esb run` has started."""

import asyncio
import json
import subprocess
from pathlib import Path
from typing import Any

import openpyxl
import pytest
from playwright.async_api import Browser, Page, expect
from support.command_bus import CommandBus
from support.http_peer import answer, peer
from support.page_bus import check_accessibility, open_tab, take_screenshots
from support.page_steps import press, sign_in
from support.ports import free_port
from support.table_shop import PLANTS, shop_config, write_tables
from support.waiting import until

pytestmark = [pytest.mark.asyncio(loop_scope="module"), pytest.mark.timeout(900), pytest.mark.slow]
DEAD, WAITING = (4711, 4712), (4713, 4714, 4715)


async def follow(tab: Page, name: str) -> None:
    await tab.get_by_role("main").get_by_role("link", name=name).first.click()


async def look(tab: Page, name: str, text: str) -> None:
    """Waits for a text. The pages are the same for both kinds of file, so axe-core checks them for one."""
    await expect(tab.get_by_role("main")).to_contain_text(text)
    await tab.wait_for_load_state()
    if ".xlsx" not in tab.url:
        await check_accessibility(tab)
        await take_screenshots(tab, f"table-{name}")


async def save_with_libreoffice(file: Path, folder: Path, *options: str) -> None:
    profile = f"-env:UserInstallation={(file.parent / 'profile').as_uri()}"
    command = ["soffice", profile, "--headless", *options, "--convert-to", "xlsx", "--outdir", str(folder), str(file)]
    await asyncio.to_thread(subprocess.run, command, check=True, capture_output=True)


async def correct_in_grid(tab: Page) -> None:
    await follow(tab, "Edit")
    cell = tab.get_by_label("plant, row 2")
    await cell.fill("11OO")
    await cell.press("Enter")
    await expect(cell).to_have_accessible_description('"11OO" is not an integer')
    await tab.keyboard.press("ArrowUp")
    await tab.keyboard.type("1100")
    await follow(tab, "Review changes")


async def correct_in_workbook(tab: Page, folder: Path) -> None:
    async with tab.expect_download() as download:
        await follow(tab, "Download xlsx")
    file = folder / (await download.value).suggested_filename
    await (await download.value).save_as(file)
    book = openpyxl.load_workbook(file)
    book.active["B3"] = 1100
    book.save(file)
    await save_with_libreoffice(file, folder / "saved")
    await tab.locator("[type=file]").set_input_files(folder / "saved" / file.name)
    await press(tab, "Upload")


async def have_it_approved(edith: Page, anna: Page, reason: str, *, is_first: bool = False) -> None:
    await edith.get_by_label("Reason").fill(reason)
    await edith.get_by_label("Also update").uncheck()
    await press(edith, "Send for approval")
    await expect(edith.locator("#waits")).to_contain_text("waits for approval by anna")
    await expect(edith.get_by_role("button", name="Approve")).to_have_count(0)
    await anna.goto("/")
    if is_first:
        await look(anna, "list", "waits for your approval")
    await follow(anna, "Draft by edith")
    if is_first:
        await look(anna, "approval", reason)
    await press(anna, "Approve and apply", "applied")
    await edith.reload()


async def call(bus: CommandBus, *words: str) -> Any:
    return await asyncio.to_thread(bus.json, *words)


async def cause_the_incident(bus: CommandBus) -> None:
    async def send(orders: tuple[int, ...]) -> None:
        for order in orders:
            await asyncio.to_thread(bus.accepted, "orders", json.dumps({"id": order, "code": "HH"}))

    async def are_dead() -> bool:
        return len((await call(bus, "held", "list", "--kind", "dead"))["deliveries"]) == len(DEAD)

    await send(DEAD)
    await until(are_dead)
    await call(bus, "pause", "target", "erp", "--reason", "unknown plant")
    await send(WAITING)


def stored_plant(file: Path) -> int:
    if file.suffix == ".xlsx":
        return openpyxl.load_workbook(file).active["B3"].value
    return {PLANTS.replace("9999", str(plant)).encode(): plant for plant in (1100, 9999)}[file.read_bytes()]


@pytest.mark.parametrize("name", ["plants.csv", pytest.param("plants.xlsx", marks=pytest.mark.libreoffice)])
@pytest.mark.soak(ci_step=2)
async def test_a_wrong_plant_is_corrected_approved_sent_and_undone(browser: Browser, tmp_path: Path, name: str) -> None:
    port, file = free_port(), tmp_path / "lookups" / name
    write_tables(tmp_path)
    if file.suffix == ".xlsx":
        source = file.with_suffix(".csv").rename(tmp_path / "plants.csv")
        await save_with_libreoffice(source, file.parent, "--infilter=CSV:59,34,76")
    async with peer(*[answer(422, "unknown plant 9999")] * len(DEAD)) as erp:
        config = shop_config(f'admin = "127.0.0.1:{port}"', f'http = "POST {erp.url()}"\nsafe_to_repeat = true', name)
        bus, origin = CommandBus(tmp_path, config), f"http://127.0.0.1:{port}"
        async with bus.running_beside(), open_tab(browser, origin) as edith, open_tab(browser, origin) as anna:
            await cause_the_incident(bus)
            await sign_in(anna, "/", "anna")
            await sign_in(edith, "/", "edith")
            await follow(edith, name)
            await look(edith, "rows", "5 times")
            await (correct_in_grid(edith) if file.suffix == ".csv" else correct_in_workbook(edith, tmp_path))
            await look(edith, "review", "9999 → 1100")
            await expect(edith.locator("#effect")).to_contain_text("5 of the last 5")
            await expect(edith.locator("#effect")).to_contain_text("order 4713")
            await have_it_approved(edith, anna, "Hamburg is plant 1100", is_first=True)
            assert stored_plant(file) == 1100

            await follow(edith, "Correct earlier messages")
            await look(edith, "after", "3 deliveries would still go out with the old values")
            await press(edith, "Process again what waits", "3")
            await call(bus, "resume", "target", "erp")
            await press(edith, "Try again", "2")
            await until(lambda: len(erp.seen) >= len(DEAD + DEAD + WAITING))
            arrived = sorted((json.loads(item.body) for item in erp.seen[len(DEAD) :]), key=lambda item: item["order"])
            assert arrived == [{"order": order, "plant": 1100} for order in DEAD + WAITING]

            await follow(edith, "History")
            await press(edith, "Undo…", "undoes the change")
            await have_it_approved(edith, anna, "The move is put off")
            await look(edith, "history", "1100 → 9999")
            await expect(edith.locator(".table-change")).to_contain_text(["Edited by edith, approved by anna"] * 2)
            assert stored_plant(file) == 9999
