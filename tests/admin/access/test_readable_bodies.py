"""A field that the contract of one route hides locks no text of another route, unless that text may have it."""

import json
from pathlib import Path

import pytest
from support.held_causes import list_held, send
from support.page_bus import open_page_bus

from esb import Rejected

CONFIG = """esb = 2
[defaults]
owner = "ops"
[target.erp]
memory = "erp"
[route.payments]
from = { memory = "payments" }
do = [{ read = "json" }, { check = "payment@1" }]
to = ["erp"]
[route.other]
from = { memory = "other" }
to = ["erp"]
"""
FILES = {
    "contracts/payment@1.json": json.dumps({"properties": {"born": {"type": "string", "writeOnly": True}}}),
    "contracts/any@1.json": "{}",
}
ROWS = '{ read = "csv", delimiter = ";" }, { split = "rows" }, { check = "any@1" }'
POSITIONS = '{ read = "csv", delimiter = ";", header = false, columns = ["id", "born"] }, { split = "rows" }'


@pytest.mark.parametrize(
    ("steps", "body", "is_shown"),
    [
        (ROWS, "id;qty\nO-1;Zaunkoenig\n", True),
        (ROWS, "id\nZaunkoenig\n", True),
        ('{ read = "yaml" }', "name: Zaunkoenig\n", True),
        ("", "Dear Zaunkoenig\n", True),
        (ROWS, "id;born\nO-1;Zaunkoenig\n", False),
        (ROWS, "born\nZaunkoenig\n", False),
        (POSITIONS, "O-1;Zaunkoenig\n", False),
        ("", "List\nof\nall\npeople\nid;born\nO-1;Zaunkoenig\n", False),
        ('{ read = "text" }, { check = "any@1" }', "Dear Zaunkoenig\n", False),
    ],
)
@pytest.mark.soak(ci_step=4)
async def test_a_text_is_shown_unless_it_may_have_a_hidden_field(tmp_path: Path, steps, body, is_shown) -> None:
    async with open_page_bus(tmp_path, f"{CONFIG}do = [{steps}]\n", FILES) as bus:
        bus.harness.targets["erp"].answer(Rejected("no"))
        await send(bus, "other", body)
        (item,) = await list_held(bus)
        page = await bus.text(f"/ui/messages/{item['message']}")
    assert ("Zaunkoenig" in item["failing"]["text"], "Zaunkoenig" in str(item), "Zaunkoenig" in page) == (is_shown,) * 3
