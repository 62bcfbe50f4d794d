"""A person changes the 1 into a 2: the plan shows what differs, and apply, rollback and a canary need no restart."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from support.command_bus import CommandBus
from support.waiting import block_until

from esb.dry_run.explain import example_message, explain
from esb.dry_run.replan import Replanner
from esb.engine.store.journal_chain import OperatorAction
from esb.features.canary.control import start_configured
from esb.features.canary.promotion import promote
from esb.testing.harness import open_harness

pytestmark = pytest.mark.slow

CONFIG = """esb = 1
[bus]
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[route.orders]
from = { memory = "orders" }
do = [{ read = "json" }, { set = { "body.each" = 'body.total / body.qty' } }, { write = "json" }]
to = ["erp"]
"""
MOVED = CONFIG.replace("esb = 1", "esb = 2")
EVEN, ODD = '{"total": 12, "qty": 4}', '{"total": 10, "qty": 4}'


@pytest.mark.parametrize("workers", ["1", "2"])
def test_the_status_names_the_message_the_plan_shows_it_and_apply_ends_the_problem(
    workers: str, tmp_path: Path
) -> None:
    bus = CommandBus(tmp_path, CONFIG)
    with bus.running("--workers", workers):
        _, odd = (bus.post("orders", body).stdout.strip() for body in (EVEN, ODD))
        block_until(lambda: f"Message {odd} of route orders" in bus.call("status").output)
        (tmp_path / "routes.toml").write_text(MOVED)
        plan = bus.json("plan")
        assert (plan["changes"][0]["said"], plan["refused"]) == ("esb: 2, was 1", False)
        assert [(group["kind"], group["examples"]) for group in plan["impact"]["groups"]] == [("body", [odd])]
        assert bus.call("apply", plan["hash"]).exit_code == 0
        assert bus.json("status")["problems"] == []
        assert "depends on the format" in bus.call("explain", odd).output, "it keeps the format that accepted it"
        assert "depends on the format" not in bus.call("explain", odd, "--disk").output


async def test_a_reload_changes_the_results_in_both_directions() -> None:
    async with open_harness(CONFIG) as bus:
        for text in (CONFIG, MOVED, CONFIG):
            await bus.apply_config(text)
            await bus.send("orders", ODD)
            await bus.settled()
        assert [body.rpartition(b":")[2] for body in bus.targets["erp"].bodies] == [b"2}", b"2.5}", b"2}"]


async def test_a_canary_tries_format_2_and_is_promoted(tmp_path: Path) -> None:
    text = CONFIG.replace("[bus]", '[bus]\ncanary = { config = "next.toml", share = "100%", undo_if = [] }')
    async with open_harness(text, files={"next.toml": MOVED}, folder=tmp_path) as bus:
        await start_configured(bus.bus)
        await bus.send("orders", ODD)
        await bus.settled()
        assert bus.targets["erp"].bodies == [b'{"total":10,"qty":4,"each":2.5}']
        await promote(bus.bus, OperatorAction(what="promote"))
        assert bus.bus.services.format.version == 2


@pytest.mark.parametrize(
    ("steps", "body"),
    [
        ('{ read = "json" }, { keep = "body.total / body.qty > 1", reason = "cheap" }', ODD),
        ('{ read = "xml" }, { map = "row" }, { write = "csv", decimal = ",", delimiter = ";" }', "<a><n>1.50</n></a>"),
    ],
)
async def test_a_preview_and_a_real_message_do_not_hide_a_difference_from_each_other(steps: str, body: str) -> None:
    text = re.sub("do = .*", f"do = [{steps}]", CONFIG) + '[map.row]\nn = "body.a.n"\n'
    async with open_harness(text) as bus:
        live = Replanner(bus.bus.config, bus.bus.planners.all(), bus.bus.services.codec, bus.bus.watchdog)
        for notes in (0, 1):
            explained = await explain(live, example_message("orders", body.encode(), {}, 0.0))
            assert [line.kind for line in explained.lines].count("format") == 1
            assert len(bus.bus.notices.list_open()) == notes
            await bus.send("orders", body)
            await bus.settled()
