"""The form that corrects a held item points at the present fault, and sends nothing that is broken."""

import base64
from pathlib import Path
from typing import Any

import pytest
from lxml import html
from support.page_bus import PageBus, open_page_bus

CONFIG = """esb = 2
defaults.owner = "a@example.org"
target.erp = { memory = "erp" }
[map.row]
ROW
[route.rows]
from = { memory = "rows" }
do = [{ read = "csv" }, { split = "rows" }, { map = "row" }, { write = "json" }]
to = ["erp"]
[route.copies]
from = { memory = "copies" }
to = ["erp"]
"""
NUMBER_AND_DAY = """n = 'int(body.qty)'\nday = 'date(body.day, "%d.%m.%Y")'"""


async def hold(bus: PageBus, route: str, body: str) -> str:
    """Sends a message that is held, and returns the ID of its item."""
    await bus.harness.send(route, body)
    await bus.harness.settled()
    await bus.harness.advance(1)
    held = await (await bus.client.get("/held/held")).json()
    [item] = held["messages"] + held["deliveries"]
    return item["id"]


async def read_item(bus: PageBus, name: str) -> Any:
    return html.fromstring(await bus.text(f"/ui/held/held/item/{name}"))


def list_marked(page: Any) -> list[str]:
    return [page.xpath(f"string(//label[@for='{id}'])") for id in page.xpath("//*[@aria-invalid]/@id")]


async def save_cells(bus: PageBus, name: str, *cells: str) -> None:
    form = (await read_item(bus, name)).get_element_by_id("fix-row")
    fields = [(key, value) for key, value in form.form_values() if key != "cell"]
    await bus.client.post(form.action, data=[*fields, *(("cell", cell) for cell in cells)], raise_for_status=True)


@pytest.mark.parametrize(
    ("expression", "row"),
    [
        ("int(body.qty)", "C-5,x,"),
        ("int(body.qty)", "x,x,"),
        ("int(required(body.qty))", "C-5,,"),
        ('decimal(body["qty"])', "x,x,"),
        ("6 / int(body.qty)", "C-5,0,"),
        ('date(body.qty, "%d.%m.%Y")', "C-5,31.02.2027,"),
    ],
)
@pytest.mark.soak(ci_step=5)
async def test_the_cell_that_an_expression_fails_on_is_marked(tmp_path: Path, expression: str, row: str) -> None:
    async with open_page_bus(tmp_path, CONFIG.replace("ROW", f"n = '{expression}'")) as bus:
        name = await hold(bus, "rows", f"id,qty,note\n{row}\n")
        assert list_marked(await read_item(bus, name)) == ["qty"]


async def test_the_value_that_an_expression_fails_on_is_marked_in_json(tmp_path: Path) -> None:
    steps = """{ read = "json" }, { set = { "body.share" = '6 / body.qty' } }"""
    config = CONFIG.replace('{ read = "csv" }, { split = "rows" }', steps).replace("ROW", "n = 'body.share'")
    async with open_page_bus(tmp_path, config) as bus:
        page = await read_item(bus, await hold(bus, "rows", '{"id": 7, "qty": 0}'))
    assert page.xpath("//mark/text()") == ["0"]


async def test_a_saved_correction_shows_its_own_fault_until_it_is_right(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG.replace("ROW", NUMBER_AND_DAY)) as bus:
        name = await hold(bus, "rows", "qty,day\nx,31.02.2027\n")
        await save_cells(bus, name, "5", "32.03.2027")
        wrong = await read_item(bus, name)
        await save_cells(bus, name, "5", "31.03.2027")
        right = await read_item(bus, name)
        assert not bus.harness.targets["erp"].bodies
    highlighted = "//*[@id='actions']//*[contains(@class, 'primary')]/text()"
    assert (wrong.xpath(highlighted), list_marked(wrong)) == (["Correct"], ["day"])
    assert "32.03.2027" in wrong.get_element_by_id("title").text
    assert (right.xpath(highlighted), list_marked(right)) == (["Try again"], [])
    assert "Before the correction" in right.text_content()


@pytest.mark.parametrize(
    ("body", "broken", "right"),
    [('{"n": 1}', '{"n": 2', '{"n": 2}'), ("<n>1</n>", "<n>2 & 3</n>", "<n>2</n>")],
    ids=["JSON", "XML"],
)
async def test_a_dead_letter_is_not_corrected_into_a_broken_body(
    tmp_path: Path, body: str, broken: str, right: str
) -> None:
    async with open_page_bus(tmp_path, CONFIG.replace("ROW", NUMBER_AND_DAY)) as bus:
        erp = bus.harness.targets["erp"]
        erp.answer("422")
        name = await hold(bus, "copies", body)
        form = (await read_item(bus, name)).get_element_by_id("fix-text")
        refusal = await bus.client.post(form.action, data={**form.fields, "text": broken, "release": "1"})
        page = html.fromstring(await refusal.text())
        assert (refusal.status, page.get_element_by_id("fix-text").fields["text"].strip()) == (400, broken)
        assert "see line 1, column" in page.get_element_by_id("notice").text_content()
        edit = {"id": name, "body": base64.b64encode(broken.encode()).decode()}
        assert (await bus.client.post("/held/held/edit", json=edit)).status == 400
        await bus.client.post(form.action, data={**form.fields, "text": right, "release": "1"}, raise_for_status=True)
        await bus.harness.settled()
        assert erp.bodies == [right.encode()]
