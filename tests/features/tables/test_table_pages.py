"""The pages of tables without a browser: rights, links, uploads, missing rows and stated times."""

import html
import re
from collections.abc import AsyncIterator
from pathlib import Path
from urllib.parse import urljoin

import pytest
from aiohttp import FormData
from support import table_bus
from support.page_bus import PageBus, open_page_bus
from support.table_shop import FILES, PARTNERS, shop_config
from support.users import sign_in

pytestmark = pytest.mark.slow

TABLE = "/ui/tables/partners.csv"
CHANGED = PARTNERS.replace("Acme,erp", "Acme,wms")


@pytest.fixture
async def bus(tmp_path: Path) -> AsyncIterator[PageBus]:
    async with open_page_bus(tmp_path, shop_config(), FILES) as opened:
        yield opened


async def submit(bus: PageBus, page: str, action: str, file: str | None = None, **typed: str) -> str:
    """Posts a form of a page with its hidden fields, and gives the next page."""
    form = re.findall(rf'action="{TABLE}/{action}">(.*?)</form>', page, re.DOTALL)[0]
    hidden = {name: html.unescape(value) for name, value in re.findall(r'"hidden" name="(\w+)" value="([^"]*)"', form)}
    data = FormData(hidden | typed)
    if file is not None:
        data.add_field("file", file.encode(), filename="mine.csv")
    return await (await bus.client.post(f"{TABLE}/{action}", data=data)).text()


async def upload(bus: PageBus, user: str, file: str) -> str:
    await sign_in(bus.client, "", user)
    return await submit(bus, await bus.text(TABLE), "upload", file)


async def test_an_upload_without_a_change_or_with_a_fault_says_so(bus: PageBus) -> None:
    assert "mine.csv was not taken: the first row lacks" in await upload(bus, "edith", "a;b\n1;2\n")
    assert "the file is empty" in await upload(bus, "edith", "")
    page = await upload(bus, "edith", await bus.text(f"{TABLE}/download"))
    assert "changes no row of the table" in page
    assert "Draft by" not in page
    assert "<h1>Edit partners.csv" in await upload(bus, "edith", PARTNERS.replace("wms", "wsm"))


@pytest.mark.parametrize("user", ["vera", "anna"])
async def test_only_an_editor_of_the_table_changes_it(bus: PageBus, user: str) -> None:
    form = {"csrf": await sign_in(bus.client, "", user), "edits": '[{"op":"remove","row":1}]', "cells": '{"key":"x"}'}
    assert f"{TABLE}/edit" not in await bus.text("/ui/tables")
    for action in ("cells", "add"):
        assert (await bus.client.post(f"{TABLE}/{action}", data=form)).status == 403


async def test_each_link_that_an_editor_sees_leads_to_a_page(bus: PageBus) -> None:
    await bus.harness.send("returns", b'{"id": 7, "partner": "acme"}')
    review = await upload(bus, "emil", CHANGED)
    assert "would go to wms, not to erp" in review
    await submit(bus, review, "apply", reason="moved")
    await upload(bus, "emil", PARTNERS)
    waiting, seen = {"/"}, set()
    while waiting:
        seen.add(path := waiting.pop())
        response = await bus.client.get(path)
        assert response.status == 200, path
        if response.content_type == "text/html" and not path.startswith("/ui/help"):
            waiting |= set(map(html.unescape, re.findall(r'<a [^>]*href="(/[^"]*)"', await response.text()))) - seen
    assert {"edit", "review", "history", "messages"} <= {path.partition("?")[0].rpartition("/")[2] for path in seen}


async def test_a_stated_time_is_in_the_zone_of_the_bus_and_a_refusal_keeps_the_reason(bus: PageBus) -> None:
    page = await submit(bus, await upload(bus, "edith", CHANGED), "apply", reason="next year", at="soon")
    assert "Nothing was done" in page
    assert 'value="next year"' in page
    page = await submit(bus, page, "apply", reason="next year", at="2099-01-01T06:00")
    assert "This change is applied at 2099-01-01 06:00" in page
    assert "The draft is discarded" in await submit(bus, await submit(bus, page, "reject"), "discard")


async def test_add_this_row_releases_a_parked_message(bus: PageBus) -> None:
    await bus.harness.send("returns", b'{"id": 7, "partner": "dora"}')
    await bus.harness.settled()
    await sign_in(bus.client, "", "ada")
    message = (await (await bus.client.get("/held/parked")).json())["messages"][0]["id"]
    for path in (f"/ui/messages/{message}", f"/ui/held/parked/item/{message}"):
        assert "Add this row" in await bus.text(path)
    token = await sign_in(bus.client, "", "edith")
    for _ in range(2):
        await submit(bus, await bus.text(TABLE), "add")
    draft = (await (await bus.client.get(f"{TABLE}/cells")).json())["table"]["drafts"][0]
    edits = '[{"op": "set", "row": 4, "cells": {"to": "wms"}}]'
    form = {"csrf": token, "draft": draft["id"], "revision": draft["revision"], "edits": edits}
    await bus.client.post(f"{TABLE}/cells", data=form, raise_for_status=True)
    await submit(bus, await bus.text(f"{TABLE}/review?draft={draft['id']}"), "apply", reason="new partner")
    await bus.harness.settled()
    assert len(bus.harness.targets["wms"].bodies) == 1
    assert "Add this row" not in await bus.text(TABLE)


async def test_two_drafts_show_each_other_and_the_second_is_combined_with_the_first(
    bus: PageBus, tmp_path: Path
) -> None:
    first = await upload(bus, "emil", CHANGED)
    second = await submit(bus, await bus.text(TABLE), "upload", PARTNERS.replace("since May", "ended"))
    assert all(text in second for text in ("The other draft", "<ins>wms</ins>", "<ins>ended</ins>"))
    await submit(bus, first, "apply", reason="moved")
    refused = await submit(bus, second, "apply", reason="ended")
    assert "Applied meanwhile" in refused
    await submit(bus, await submit(bus, refused, "merge"), "apply", reason="ended")
    assert (tmp_path / "lookups/partners.csv").read_text() == CHANGED.replace("since May", "ended")


async def test_a_draft_that_an_approved_one_has_overtaken_says_combine(tmp_path: Path) -> None:
    config = shop_config().replace('editors = ["edith", "emil"]', 'editors = ["edith", "emil"], approvers = ["anna"]')
    async with open_page_bus(tmp_path, config, FILES) as bus:
        for user, file in (("emil", CHANGED), ("edith", PARTNERS.replace("since May", "ended"))):
            await submit(bus, await upload(bus, user, file), "apply", reason="asked for")
        await sign_in(bus.client, "", "anna")
        first, second = dict.fromkeys(re.findall(rf'href="({TABLE}/review[^"]*)"', await bus.text(TABLE)))
        await submit(bus, await bus.text(first), "approve")
        await sign_in(bus.client, "", "ada")
        for path in ("/ui/tables", TABLE, second, "/status"):
            text = await bus.text(path)
            assert "combine" in text, path
            assert not re.search(r"waits for (\w+ )?approval", text), path


async def test_each_kind_of_table_has_its_rows_its_grid_and_its_download(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, table_bus.CONFIG, table_bus.FILES) as bus:
        await sign_in(bus.client, "", "ada")
        for name, cell in {"terms.csv": "= 100", "holidays.txt": "Christmas", "route.notes": "erp"}.items():
            assert name in await bus.text("/ui/tables")
            for page in ("", "/edit", "/download"):
                assert cell in await bus.text(f"/ui/tables/{name}{page}")
        pictures = re.findall(r'src="([^"]+\.png)"', await bus.text("/ui/help/tasks/edit-tables.md"))
        responses = [await bus.client.get(urljoin("/ui/help/tasks/", path)) for path in pictures]
        assert [response.content_type for response in responses] == ["image/png"] * 2


@pytest.mark.parametrize("note", ["", "<" * 2000], ids=["short rows", "long notes"])
async def test_the_page_of_a_route_stays_small_and_leads_to_its_table(note: str, tmp_path: Path) -> None:
    text = """esb = 2
defaults.owner = "ops"
target.erp.memory = "erp"
[route.r]
from = { memory = "in" }
cases = { table = "partners.csv", on = "header.partner", otherwise = "park" }
"""
    rows = "key,to,note\n" + "".join(f"P{number},erp,{note}\n" for number in range(1000))
    async with open_page_bus(tmp_path, text, {"lookups/partners.csv": rows}) as bus:
        page = await bus.text("/ui/routes/r")
    assert len(page.encode()) < 300_000
    assert f'more rows than this page shows. <a href="{TABLE}">' in page
