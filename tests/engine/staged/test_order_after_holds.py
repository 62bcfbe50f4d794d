"""The order of a key behind a possible duplicate, before a topic, and after the repair of a broken list (R14)."""

import base64
import json

import pytest
from support.mllp_peers import line_to, message
from support.ordered_routes import admin, check_ended
from support.ports import free_port

from esb.testing.harness import Harness, open_harness

HEAD = 'esb = 2\ndefaults.owner = "tests@example.org"\n'
ORDERED = 'target.erp = { memory = "erp", order_by = "{body.key}" }\n'
PUT = 'target.erp = { http = "PUT http://127.0.0.1:9/prices/{body.key}" }\n'
SINGLES = '[route.r]\nfrom = { memory = "r" }\ndo = [{ read = "json" }]\nto = ["erp"]\n'
LISTS = """[route.lists]
from = { memory = "lists" }
do = [{ read = "xml" }, { split = "body.rows.row" }, { write = "json" }]
to = ["erp"]
"""


def price(name: str) -> str:
    return json.dumps({"key": name[0], "n": name[1:]})


def sent(bus: Harness) -> list[str]:
    return ["{key}{n}".format_map(json.loads(body)) for body in bus.targets["erp"].bodies]


async def list_held(bus: Harness) -> list[dict[str, str]]:
    await bus.settled()
    return (await admin(bus, "/held/{kind}/show", kind="quarantine"))["letters"]


async def repair(bus: Harness, body: str) -> None:
    [held] = await list_held(bus)
    await admin(
        bus, "/held/{kind}/edit", kind="quarantine", id=held["id"], body=base64.b64encode(body.encode()).decode()
    )
    await admin(bus, "/held/{kind}/release", kind="quarantine", ids=[held["id"]])


async def test_a_resent_hl7_message_holds_up_no_later_one_and_is_sent_last_if_released() -> None:
    port = free_port()
    feed = f'[route.adt]\nfrom = {{ mllp = "127.0.0.1:{port}" }}\norder_by = "all"\nto = ["erp"]\n'
    first, later = message("1"), message("2")
    resent = first.replace(b"|20260301|", b"|20260301083002|")
    async with open_harness(HEAD + 'target.erp = { memory = "erp" }\n' + feed, sources=True) as bus:
        async with line_to(port) as line:
            for body in (first, resent, later):
                await line.ask(body)
        [held] = await list_held(bus)
        assert bus.targets["erp"].bodies == [first, later]
        await admin(bus, "/held/{kind}/release", kind="quarantine", ids=[held["id"]])
        assert bus.targets["erp"].bodies == [first, later, resent]
        await check_ended(bus)


async def test_the_order_of_a_publisher_keeps_the_place_of_its_held_message_at_the_subscriber() -> None:
    routes = """[route.r]
from = { memory = "r" }
order_by = "{body.key}"
do = [{ read = "json" }, { set = { "body.n" = "int(body.n)" } }, { write = "json" }]
to = ["topic:t"]
[route.sub]
from = { topic = "t" }
do = [{ read = "json" }]
to = ["erp"]
"""
    async with open_harness(HEAD + ORDERED + routes, sources=True) as bus:
        for name in ("ax", "a2", "b1", "a3"):
            await bus.send("r", price(name))
        await repair(bus, price("a1"))
        assert sent(bus) == ["b1", "a1", "a2", "a3"]


ROWS = "<rows>" + "".join(f"<row><key>{key}</key><n>1</n></row>" for key in "abc") + "</rows>"
OVERWRITING = {"default": PUT, "written": PUT.replace('" }', '", order_by = "{body.key}" }')}


async def send_broken_list_and_newer_price(bus: Harness) -> None:
    await bus.send("lists", ROWS.replace("<key>b</key>", "<key>b</kye>"))
    await bus.settled()
    await bus.send("r", price("c2"))


@pytest.mark.parametrize("target", OVERWRITING.values(), ids=OVERWRITING)
async def test_the_rest_of_a_broken_list_overwrites_no_newer_value(target: str) -> None:
    async with open_harness(HEAD + target + LISTS + SINGLES) as bus:
        await send_broken_list_and_newer_price(bus)
        await repair(bus, ROWS)
        assert sent(bus) == ["a1", "c2", "b1"]
        [outdated] = (await admin(bus, "/held/{kind}/show", kind="dead"))["letters"]
        assert outdated["reason"].startswith("outdated: it would overwrite a newer value")


@pytest.mark.parametrize("target", [ORDERED, 'target.erp = { memory = "erp" }\n'], ids=["ordered", "unordered"])
async def test_a_broken_list_before_an_ordered_target_says_that_its_rest_loses_its_place(target: str) -> None:
    async with open_harness(HEAD + target + LISTS + SINGLES) as bus:
        await send_broken_list_and_newer_price(bus)
        [held] = await list_held(bus)
        assert held["reason"].endswith("its other rows will arrive after newer ones") == (target == ORDERED)
