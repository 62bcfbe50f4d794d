"""The search finds a `once` key, and a conflict shows it with the fields that differ."""

import json

import pytest
from support.encryption import encrypting
from support.page_bus import open_page_bus

from esb import Incoming
from esb.admin.control_bus import create_control_bus
from esb.admin.endpoints import find_endpoint
from esb.admin.held.dead_letter_commands import show_held
from esb.admin.messages.search import search_messages
from esb.admin.request_parsing import ONLY_ROUTES
from esb.config.specs.components import ReplySpec

HEAD = """esb = 2
defaults.owner = "it"
target.erp.memory = "erp"
[route.orders]
from = { file = "in" }
"""
ONCE = 'once = "{body.shop}-{body.no}"'
WHOLE = f'{HEAD}{ONCE}\ndo = [{{ read = "json" }}]\nto = ["erp"]\n'
HANDED = WHOLE.replace(ONCE, f'to = ["route:next"]\n[route.next]\nfrom = {{ route = true }}\n{ONCE}')
ROWS = f'{HEAD}do = [{{ read = "csv" }}, {{ split = "rows", {ONCE} }}, {{ write = "json" }}]\nto = ["erp"]\n'
JSON = '{"shop": "ULM", "no": 17, "name": "NAME"}'
CSV = "shop,no,name\nKIEL,17,Roth\nULM,17,NAME\n"
WITHOUT_RIGHT = {"kind": "held", "withhold": "1"}


async def send_both(bus, body, **options):
    inbound = bus.harness.bus.inbound
    accept = inbound._make_acceptor("orders", ReplySpec(), inbound._context)  # `send` would get the conflict back
    for name in ("Huber", "Meier"):
        bus.harness.clock.advance(1)
        await accept.many([Incoming(body=body.replace("NAME", name).encode(), can_reject=False, **options)])
        await bus.harness.settled()
    return create_control_bus(bus.harness.bus)


async def show(control, **request):
    [item] = (await show_held(control, {"kind": "held", "all": True, **request}))["letters"]
    return item


async def find(control, text, **request):
    return [hit["id"] for hit in (await search_messages(control, {"q": text, **request}))["found"]]


@pytest.mark.parametrize("is_encrypted", [False, True])
@pytest.mark.parametrize(("text", "body"), [(WHOLE, JSON), (HANDED, JSON), (ROWS, CSV)], ids=["whole", "handed", "row"])
@pytest.mark.soak(ci_step=5)
async def test_a_conflict_shows_its_facts_and_its_key_finds_both_messages(tmp_path, text, body, is_encrypted):
    async with open_page_bus(tmp_path, encrypting(text, tmp_path) if is_encrypted else text) as bus:
        control = await send_both(bus, body)
        item = await show(control)
        assert item["conflict"]["key"] == "ULM-17"
        assert item["conflict"]["differences"] == ['name: "Meier", was "Huber"']
        assert await find(control, "ulm-17") == [item["id"], item["conflict"]["first"]]
        assert await find(control, "ULM-17", **{ONLY_ROUTES: ["other"]}) == []
        assert await find(control, "ULM-17", withhold="1") == []
        withheld = json.dumps(await find_endpoint("GET", "/held/{kind}/show").run(control, WITHOUT_RIGHT))
        assert not any(value in withheld for value in ("ULM", "Huber", "Meier"))
        if is_encrypted:
            assert "Huber" in await bus.text(f"/ui/held/quarantine/item/{item['id']}")


@pytest.mark.parametrize(
    ("text", "body"),
    [(WHOLE, JSON), (WHOLE, JSON.replace('"NAME"', '{"last": "NAME"}')), (ROWS, CSV)],
    ids=["whole", "nested", "row"],
)
async def test_hidden_values_are_neither_shown_nor_found(tmp_path, text, body):
    async with open_page_bus(tmp_path, f'{text}[bus]\nhide = ["shop", "name"]') as bus:
        control = await send_both(bus, body)
        item = await show(control)
        assert item["conflict"]["differences"][0].startswith("name")
        assert [value for value in ("ULM", "Huber", "Meier") if value in json.dumps(item)] == []
        assert await find(control, "ULM-17") == []
        assert item["conflict"]["first"] in await find(control, "ULM-17", unmask="a complaint")


async def test_a_key_of_the_sender_is_shown_too(tmp_path):
    async with open_page_bus(tmp_path, f'{HEAD}to = ["erp"]') as bus:
        control = await send_both(bus, JSON, once="K-1")
        conflict = (await show(control))["conflict"]
        assert (conflict["key"], conflict["differences"]) == ("K-1", ['name: "Meier", was "Huber"'])
        assert conflict["first"] in await find(control, "K-1")
