"""The pages lead from a fault to its table, and say what is left to do after a change."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from lxml import html
from support.table_bus import TableBus, open_table_bus
from support.users import bearer, sign_in

from esb import Rejected
from esb.features.tables import held_items

pytestmark = pytest.mark.slow


@pytest.fixture
async def tables(tmp_path: Path) -> AsyncIterator[TableBus]:
    async with open_table_bus(tmp_path) as opened:
        yield opened


async def read(tables: TableBus, path: str, user: str = "edda") -> str:
    return await (await tables.client.get(path, headers=bearer(user), raise_for_status=True)).text()


async def test_the_lists_of_tables_and_of_held_messages_offer_a_missing_row(tables: TableBus) -> None:
    for number in (1, 2):
        await tables.order(number, partner="new")
    for path, user in (("/ui/tables", "edda"), ("/ui/held/parked", "ada")):
        page = await read(tables, path, user)
        assert "2 messages wait for it" in page
        assert page.count("Add this row") == 1
    for path, user in (("/ui/tables", "abe"), ("/ui/held/parked", "vera"), ("/ui/held/dead", "ada")):
        assert "has no row for" not in await read(tables, path, user)


async def test_a_count_is_a_minimum_if_not_all_held_messages_were_searched(tables: TableBus, monkeypatch) -> None:
    monkeypatch.setattr(held_items, "MAX_SEARCHED", 2)
    for number in (1, 2):
        await tables.order(number, partner="new")
    assert "At least" not in await read(tables, "/ui/tables/partners.csv")
    await tables.order(3, partner="other")
    page = await read(tables, "/ui/tables/partners.csv")
    assert "At least 2 messages wait" in page
    assert "Further missing rows" in page


async def test_edit_continues_an_own_draft_with_a_notice_but_no_undo(tables: TableBus) -> None:
    applied = await tables.change("partners.csv", key="b", to="erp")
    await tables.post("/undo", table="partners.csv", change=applied["change"])
    grid = await tables.client.get("/ui/tables/partners.csv/edit", headers=bearer("edda"))
    assert "draft" not in grid.url.query
    own = await tables.post("/edit", table="partners.csv", edits=[{"op": "remove", "row": 1}])
    await sign_in(tables.client, "", "edda")
    grid = await tables.client.get("/ui/tables/partners.csv/edit")
    assert grid.url.query["draft"] == own["draft"]["id"]
    assert "Its rows so far: 1 removed" in await grid.text()


async def test_a_route_links_its_own_tables(tables: TableBus) -> None:
    link = 'href="/ui/tables/plants.csv"'
    assert link in await read(tables, "/ui/routes/orders", "vera")
    assert link not in await read(tables, "/ui/routes/notes", "vera")


async def test_effects_without_a_target_are_sentences_too(tables: TableBus) -> None:
    await tables.order(1, partner="b")
    await tables.order(2, code="X")
    for table, cells, sentence in (
        ("partners.csv", {"key": "b", "to": "", "drop": "closed"}, "be dropped (closed) instead of going to wms"),
        ("partners.csv", {"key": "b", "to": "wms", "drop": ""}, "go to wms instead of being dropped (closed)"),
        ("plants.csv", {"code": "X", "plant": "Ulm", "size": "1"}, "no longer fail, and go to erp"),
    ):
        draft = await tables.draft(table, **cells)
        (effect,) = (await tables.get("/review", "ada", draft=draft["id"]))["effects"]
        assert effect["text"] == f"1 of the last 2 messages would {sentence}"
        await tables.act("/apply", draft)


async def test_the_page_after_a_change_leads_to_dropped_messages(tables: TableBus) -> None:
    await tables.change("partners.csv", key="b", to="", drop="closed")
    await tables.order(4712, partner="b")
    await tables.change("partners.csv", key="b", to="wms", drop="")
    page = await read(tables, "/ui/tables/partners.csv/messages?mistake=1")
    assert "Process 1 message again" in page
    assert "order 4712" in page


async def test_an_edit_ends_with_done_and_only_an_undo_opens_the_earlier_messages(tables: TableBus) -> None:
    after = "/ui/tables/partners.csv/messages"
    await tables.order(1, partner="b")
    applied = await tables.change("partners.csv", key="b", to="erp")
    page = html.fromstring(await read(tables, after)).find(".//main")
    assert page.xpath(".//h1/text() | .//h2/text()") == ["Done", "Were the old rows a mistake?"]
    assert not page.forms and not page.find_class("failing")
    assert "Process 1 message again" in await read(tables, page.xpath("//*[@id='delivered']//@href")[0])

    await tables.order(2, partner="b")
    undone = await tables.post("/undo", table="partners.csv", change=applied["change"])
    await tables.act("/apply", undone["draft"])
    assert "Process 1 message again" in await read(tables, after)


async def test_the_advice_for_one_held_message_is_in_the_singular(tables: TableBus) -> None:
    await tables.order(1, code="X")
    assert "try again, or discard it." in await read(tables, "/ui/routes/orders", "ada")


@pytest.mark.parametrize(("refusals", "end"), [(2, "The replay has sent 2"), (3, "Not everything has arrived")])
async def test_an_editor_sees_how_the_replay_of_a_change_ends(tables: TableBus, refusals: int, end: str) -> None:
    tables.harness.targets["erp"].answer(*[Rejected("plant")] * refusals)
    for number in (1, 2):
        await tables.order(number)
    await tables.post("/replay", table="plants.csv", change=(await tables.change(code="B", plant="Ulm"))["change"])
    after = "/ui/tables/plants.csv/messages"
    while "The replay is running" in (page := await read(tables, after)):
        assert ">Refresh<" in page
        assert "Try again" not in page
        await tables.harness.advance(1)
    assert end in page
    assert ">Refresh<" not in page
    await tables.change(code="K", plant="Hof")
    assert "The replay" not in await read(tables, after)


async def test_after_a_change_one_target_can_be_repaired_alone(tables: TableBus) -> None:
    await tables.change("partners.csv", key="b", to="wms", map="order")
    await tables.order(1)
    await tables.order(2, partner="b")
    await tables.change(code="B", plant="Ulm", size="2")
    page = html.fromstring(await read(tables, "/ui/tables/plants.csv/messages?earlier=1&mistake=1"))
    [address] = page.xpath("//*[@id='one-target']/a[.='erp']/@href")
    await sign_in(tables.client, "", "edda")
    [form] = html.fromstring(await (await tables.client.get(address)).text()).xpath("//form[.//*[@name='again']]")
    await tables.client.post(form.action, data={**dict(form.form_values()), "add": "1"}, raise_for_status=True)
    await tables.harness.advance(5)
    assert (tables.sent(), len(tables.harness.targets["wms"].bodies)) == (["Bonn", "Ulm"], 1)
