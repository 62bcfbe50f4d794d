"""A route's business key finds the parts of a JSON message if only they have its field."""

import json

import pytest
from support.page_bus import open_page_bus

CONFIG = """esb = 2
defaults.owner = "a@example.org"
target.erp = { memory = "erp" }
[route.orders]
from = { memory = "orders" }
keys = { order = "{body.id}", sku = "{body.sku}" }
do = [{ read = "json" }, STEPS, { write = "json" }]
to = ["erp"]
"""
SPLIT = '{ split = "body.lines" }'


@pytest.mark.parametrize(
    "steps",
    [SPLIT, f'{{ set = {{ "body.seen" = "true" }} }}, {SPLIT}', f'{SPLIT}, {{ set = {{ "body.n" = "1 / body.id" }} }}'],
    ids=["at once", "behind a step", "held"],
)
async def test_a_key_belongs_to_the_whole_message_or_else_to_its_parts(tmp_path, steps):
    async with open_page_bus(tmp_path, CONFIG.replace("STEPS", steps)) as bus:
        order = {"id": 4711, "lines": [{"id": 1, "sku": "OAK"}, {"id": 0, "sku": "GLUE"}]}
        await bus.harness.send("orders", json.dumps(order))
        await bus.harness.settled()
        for text, keys in (("sku=GLUE", [{"sku": "GLUE"}]), ("order=4711", [{"order": "4711"}]), ("order=1", [])):
            found = (await (await bus.client.get("/search", params={"q": text})).json())["found"]
            assert [item["keys"] for item in found] == keys
