"""A stored message is explained by planning it again, or by the bits of its decision when the body is gone (R20)."""

import json
import re
from collections.abc import AsyncIterator, Iterator
from typing import Any

import pytest

from esb.admin.control_bus import ControlBus
from esb.admin.messages.message_trace import explain_message, trace_message
from esb.admin.messages.message_view import list_messages
from esb.admin.messages.past_configs import ConfigUnavailable
from esb.admin.store_access import writable_access
from esb.testing.harness import Harness, open_harness

CONFIG = """
esb = 2
[bus]
name = "explained"
hide = ["colour"]
[defaults]
owner = "tests@example.org"
[target.bank]
memory = "bank"
[target.wms]
memory = "wms"
order_by = "{body.customer}"
[map.short]
n = "body.n"
colour = "body.colour"
[route.orders]
from = { memory = "orders" }
do = [{ read = "json" }]
keys = { order = "{body.n}" }
cases = [
  { name = "big", when = 'body.n > 100 && header["x-channel"] != "test"', to = ["bank"] },
  { name = "rest", otherwise = true, to = ["wms", "route:copies"] },
]
[route.copies]
from = { route = true }
do = [{ read = "json" }, { map = "short" }, { write = "csv", columns = ["n", "colour", "size"] }]
to = ["bank"]
[route.lines]
from = { memory = "lines" }
do = [{ read = "csv" }, { split = "rows" }]
cases = [{ name = "two", when = 'part.index == 2 && part.last', to = ["wms"] }, { otherwise = true, to = ["bank"] }]
"""
ORDER = json.dumps({"n": 7, "customer": "ACME", "colour": "red", "more": {"a": [{"b": 1}, {"c": 2}]}})


@pytest.fixture
async def bus() -> AsyncIterator[Harness]:
    async with open_harness(CONFIG) as made:
        yield made


def asked(bus: Harness) -> ControlBus:
    return ControlBus(bus.bus.config, writable_access(bus.bus.store), bus.bus)


def lines(answer: Any, kind: str) -> Iterator[tuple[str, str]]:
    return ((item["name"], item["text"]) for item in answer["lines"] if item["kind"] == kind)


async def test_a_stored_message_is_explained_from_its_first_step_to_its_targets_r20(bus: Harness) -> None:
    sent = await bus.send("orders", ORDER)
    await bus.settled()
    output = await explain_message(asked(bus), {"id": sent.id})
    assert dict(lines(output, "case")) == {"big": "false", "rest": "otherwise"}
    assert [item["name"] for item in output["lines"] if item["marked"]] == ["body.n > 100"]
    assert [name for name, _ in lines(output, "delivery")] == ["wms"]
    assert list(lines(output, "route")) == [("copies", "to bank")]
    assert (output["state"], output["by"]) == ("open", "the configuration that accepted it")


async def test_a_message_that_was_handed_over_and_a_part_are_explained_by_themselves(bus: Harness) -> None:
    await bus.send("orders", ORDER)
    await bus.send("lines", "n,customer\n1,A\n2,B\n")
    await bus.settled()
    control = asked(bus)
    _, copy = (await trace_message(control, {"id": "order=7"}))["journeys"]
    output = await explain_message(control, {"id": copy["id"]})
    assert dict(lines(output, "map")) == {
        "never used": "body.customer, body.more.a.b, body.more.a.c", "never set": "body.size",
    }  # fmt: skip
    whole, one, two = (
        await trace_message(control, {"id": (await list_messages(control, {"route": "lines"}))["messages"][-1]["id"]})
    )["journeys"]
    assert (whole["parts"], one["part"], two["part"]) == ({"done": 2}, 1, 2)
    parts = [await explain_message(control, {"id": item["id"]}) for item in (one, two)]
    assert [dict(lines(part, "case"))["two"] for part in parts] == ["false", "true"]


@pytest.mark.slow
async def test_the_configuration_that_accepted_a_message_explains_it_after_a_change_and_the_one_on_disk_when_asked(
    bus: Harness,
) -> None:
    sent = await bus.send("orders", ORDER)
    await bus.settled()
    await bus.apply_config(CONFIG.replace("body.n > 100", "body.n > 1"))
    control = asked(bus)
    assert dict(lines(await explain_message(control, {"id": sent.id}), "case"))["big"] == "false"
    assert dict(lines(await explain_message(control, {"id": sent.id, "disk": "1"}), "case"))["big"] == "true"
    await bus.apply_config(CONFIG.replace("route.orders", "route.others"))
    with pytest.raises(ConfigUnavailable, match="has no route orders"):
        await explain_message(control, {"id": sent.id, "disk": "1"})


async def test_the_decision_is_still_explained_when_the_body_is_gone_r10(bus: Harness) -> None:
    sent = await bus.send("orders", json.dumps({"n": 700, "customer": "ACME"}), headers={"x-channel": "test"})
    await bus.settled()
    await bus.apply_config(CONFIG.replace("body.n > 100", "body.n > 1"))
    bus.clock.advance(8 * 86400)
    assert (await bus.bus.store.maintenance.run({})).bodies
    control = asked(bus)
    output = await explain_message(control, {"id": sent.id})
    assert output["bare"]
    assert list(lines(output, "leaf")) == [('header["x-channel"] != "test"', "false")]
    reported = (await trace_message(control, {"id": sent.id}))["journeys"][0]["cases"]
    assert [(case["case"], case["true"]) for case in reported] == [("big", False), ("rest", True)]


async def test_hidden_values_are_hidden_in_every_line(bus: Harness) -> None:
    await bus.apply_config(
        CONFIG.replace("body.n > 100", 'body.colour == "red"').replace("{body.customer}", "{body.colour}")
    )
    sent = await bus.send("orders", ORDER, headers={"x-channel": "test"})
    output = await explain_message(asked(bus), {"id": sent.id})
    hidden = dict(side for line in output["lines"] for side in line["sides"])["body.colour"]
    assert re.fullmatch("hidden:[0-9a-f]{8}", hidden)
    assert f"order key {hidden}" in dict(lines(output, "delivery"))["wms"]
