"""A waiver lets a quarantined message pass one rule of its contract, and is recorded with person and reason."""

import json
from typing import Any

import pytest

from esb.admin.control_bus import ControlBus
from esb.admin.held.dead_letter_commands import list_held, waive_rule
from esb.admin.messages.message_trace import explain_message
from esb.admin.messages.message_view import show_message
from esb.admin.monitoring.journal import list_actions
from esb.admin.monitoring.status import check_accounting
from esb.admin.request_parsing import BadRequest
from esb.admin.store_access import writable_access
from esb.testing.harness import Harness, open_harness

CONTRACT = """
[field]
id = { type = "text", required = true }
total = { range = "..100" }
"lines.qty" = { range = "1.." }
[[rule]]
name = "express is paid"
holds = '!body.express || body.paid'
"""
CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[route.orders]
from = { memory = "orders" }
do = [{ read = "json" }, { check = "order@1" }, { write = "json" }]
to = ["erp"]
"""
BY = {"actor": "ann", "reason": "agreed by phone"}


def control_of(bus: Harness) -> ControlBus:
    return ControlBus(bus.bus.config, writable_access(bus.bus.store), bus.bus)


async def send(bus: Harness, **body: Any) -> str:
    accepted = await bus.send("orders", json.dumps({"id": "7", **body}))
    await bus.settled()
    return accepted.id


async def waive(bus: Harness, rule: str, **which: Any) -> tuple[int, int]:
    output = await waive_rule(control_of(bus), {**BY, "rule": rule, **which})
    await bus.settled()
    return output["waived"], output["left"]


async def test_a_waiver_passes_by_its_rule_and_no_other() -> None:
    async with open_harness(CONFIG, files={"contracts/order@1.toml": CONTRACT}) as bus:
        name = await send(bus, total=500, lines=[{"qty": 1}, {"qty": 0}])
        assert await waive(bus, "express is paid", ids=[name]) == (0, 1)
        assert await waive(bus, "body.total", ids=[name]) == (1, 0)
        reported = await show_message(control_of(bus), {"id": name})
        assert (reported["state"], reported["trace"]["notes"]) == (
            "quarantined", ["body.total is waived by ann: agreed by phone"]
        )  # fmt: skip
        assert reported["reason"].startswith("breaks rules that are not waived: body.lines[1].qty: is less than 1")
        assert await waive(bus, "body.lines[].qty", ids=[name]) == (1, 0)
        assert (await show_message(control_of(bus), {"id": name}))["state"] == "done"
        assert len(bus.targets["erp"].received) == 1
        output = await explain_message(control_of(bus), {"id": name})
        [check] = [line["text"] for line in output["lines"] if "waived" in line["text"]]
        assert (
            check == "body.total is waived by ann: agreed by phone; body.lines[].qty is waived by ann: agreed by phone"
        )
        acts = (await list_actions(control_of(bus), {}))["actions"]
        assert [(act["actor"], act["what"], act["object"], act["why"]) for act in acts if act["what"] == "waive"] == [
            ("ann", "waive", f"message {name}", f"{rule}: agreed by phone")
            for rule in ("body.lines[].qty", "body.total")
        ]
        assert (await check_accounting(control_of(bus), {}))["balanced"]


async def test_messages_that_broke_one_rule_are_one_group_whatever_else_they_broke() -> None:
    async with open_harness(CONFIG, files={"contracts/order@1.toml": CONTRACT}) as bus:
        for total in (500, 600):
            await send(bus, total=total)
        await send(bus, total=700, lines=[{"qty": 0}])
        paid = await send(bus, express=True, paid=False)
        groups = (await list_held(control_of(bus), {"kind": "quarantine"}))["groups"]
        assert [(item["count"], item["rule"]) for item in groups] == [(3, "body.total"), (1, "express is paid")]
        assert await waive(bus, "body.total", group=groups[0]["group"]) == (3, 0)
        groups = (await list_held(control_of(bus), {"kind": "quarantine"}))["groups"]
        assert {(item["count"], item["rule"]) for item in groups} == {(1, "body.lines[].qty"), (1, "express is paid")}
        assert await waive(bus, "express is paid", ids=[paid]) == (1, 0)
        assert len(bus.targets["erp"].received) == 3


async def test_a_waiver_needs_its_reason() -> None:
    async with open_harness(CONFIG, files={"contracts/order@1.toml": CONTRACT}) as bus:
        name = await send(bus, total=500)
        with pytest.raises(BadRequest):
            await waive_rule(control_of(bus), {"rule": "body.total", "ids": [name], "actor": "ann"})
