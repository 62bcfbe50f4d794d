"""Repeated XML elements are the same key with and without attributes, and no program gets a list as Python prints it."""

from typing import Any

import pytest
from esb_plugins.adapters.http.polling.poll_state import state_after
from support import held_items

from esb.admin.store import message_queries
from esb.errors import Conflict
from esb.expressions import Environment
from esb.testing.harness import open_harness

PLAIN = "<O><Ref>A1</Ref><Ref>B2</Ref><N>1</N></O>"
MARKED = '<O><Ref k="v">A1</Ref><Ref k="w">B2</Ref><N>2</N></O>'
SHEET = """<stylesheet version="1.0" xmlns="http://www.w3.org/1999/XSL/Transform"><param name="p"/>
<template match="/"><value-of select="$p"/></template></stylesheet>"""


def config(route: str = "", step: str = "", target: str = "") -> str:
    return f"""esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
{target}
[route.orders]
from = {{ memory = "orders" }}
do = [{{ read = "xml" }}, {step}]
to = ["erp"]
{route}
"""


@pytest.mark.parametrize("value", ["body.O.Ref", "[body.O.Ref, body.O.N]"])
async def test_each_element_finds_the_message(value: str) -> None:
    async with open_harness(config(f'keys = {{ ref = "{{{value}}}" }}')) as bus:
        await bus.send("orders", MARKED)
        await bus.settled()
        assert [
            len(await bus.bus.store.query(message_queries.messages, key=f"ref={ref}")) for ref in ("A1", "B2", "C3")
        ] == [1, 1, 0]


async def test_attributes_do_not_change_a_once_key() -> None:
    async with open_harness(config('once = "{body.O.Ref}"')) as bus:
        await bus.send("orders", PLAIN)
        with pytest.raises(Conflict):
            await bus.send("orders", MARKED)
        await bus.send("orders", MARKED.replace("B2", "C3"))
        await bus.settled()
        assert len(bus.targets["erp"].bodies) == 2


@pytest.mark.slow
async def test_attributes_do_not_change_an_order_key() -> None:
    async with open_harness(config(target='order_by = "{body.O.Ref}"')) as bus:
        bus.targets["erp"].answer("500")
        for body in (PLAIN, MARKED):
            await bus.send("orders", body)
            await bus.settled()
        await bus.advance(600)
        assert bus.targets["erp"].bodies[-2:] == [PLAIN.encode(), MARKED.encode()]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("step", "count"),
    [
        ('{ gather = "{body.O.Ref}", until = { count = "2", max_age = "1h" }, into = "last" }', 1),
        ('{ resequence = "{body.O.N}", key = "{body.O.Ref}" }', 2),
    ],
)
async def test_attributes_do_not_change_a_group(step: str, count: int) -> None:
    async with open_harness(config(step=step)) as bus:
        for body in (PLAIN, MARKED):
            await bus.send("orders", body)
        await bus.advance(1)
        assert len(bus.targets["erp"].bodies) == count


@pytest.mark.slow
@pytest.mark.parametrize(
    "step",
    [
        '{ run = ["/bin/echo", "{body.O.Ref}"] }',
        '{ run = ["/bin/cat"], env = { REF = "{body.O}" } }',
        '{ xslt = "maps/o.xsl", params = { p = "body.O.Ref" } }',
    ],
)
async def test_a_list_or_a_map_is_no_argument(step: str) -> None:
    async with open_harness(config(step=step), files={"maps/o.xsl": SHEET}) as bus:
        await bus.send("orders", MARKED)
        await bus.settled()
        [letter] = await held_items.found(bus.bus.store, "quarantine")
        assert "join" in letter.reason


def test_a_poll_remembers_the_highest_text() -> None:
    programs: Any = {"since": Environment(variables=("item", "state")).compile("item.id")}
    items = [{"id": {"@k": "v", "#text": text}} for text in ("9", "7")]
    assert state_after(programs, {"state": {}}, items, {}) == {"since": "9"}
