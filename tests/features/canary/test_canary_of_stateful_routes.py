"""A canary over routes with requests or groups: both versions use the same answers, and a group has one version (R11,
R20)."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from esb.clock import VirtualClock
from esb.config.loader import load
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.features.canary.control import start_configured
from esb.features.canary.slot import CanarySlot
from esb.plugin.registry import load_plugins
from esb.plugin.targets import Reply
from esb.testing.harness import Harness, open_config_harness, open_harness, write_config

CONFIG = """esb = 2
[bus]
name = "b"
CANARY
[defaults]
owner = "t@example.org"
[target.catalogue]
http = "GET http://127.0.0.1:1/products/{body}"
[target.erp]
memory = "erp"
[route.r]
from = { memory = "r" }
do = [{ read = "json" }, STEPS, { set = { "body.by" = "'ONE'" } }, { write = "json" }]
to = ["erp"]
[map.order]
lines = "body"
"""
ENRICH = '{ enrich = "catalogue", with = "{body.sku}", into = "body.product" }'
GATHER = '{ gather = "{body.order}", until = { count = "3", idle = "1h" } }, { map = "order" }'


@asynccontextmanager
async def trying(steps: str, more: str, tried: str = "", word: str = "TWO") -> AsyncIterator[Harness]:
    """The running configuration sets ONE, the one that is tried another word, or has other steps."""
    text = CONFIG.replace("CANARY", f'canary = {{ config = "next.toml", {more} }}').replace("STEPS", steps)
    following = CONFIG.replace("CANARY", "").replace("STEPS", tried or steps).replace("ONE", word)
    async with open_harness(text, files={"next.toml": following}) as bus:
        await start_configured(bus.bus)
        yield bus


def bodies(bus: Harness) -> list[Any]:
    return [json.loads(body) for body in bus.targets["erp"].bodies]


def output(**tree: Any) -> Reply:
    return Reply(status=200, body=json.dumps(tree).encode())


async def lines(bus: Harness, orders: int, *numbers: int) -> None:
    for number in numbers:
        for order in range(orders):
            await bus.send("r", json.dumps({"order": f"O{order}", "n": number}))
    await bus.settled()


@pytest.mark.slow
@pytest.mark.parametrize("share", ["0%", "100%"])
async def test_steps_after_a_request_are_compared_by_the_stored_answer_r20(share: str) -> None:
    async with trying(ENRICH, f'share = "{share}", undo_if = ["output differs > 0.1%"]') as bus:
        bus.targets["catalogue"].answer(output(name="Bolt"))
        await bus.send("r", '{"sku": "A-1"}')
        await bus.settled()
        trial = bus.bus.parts[CanarySlot].trial
        assert trial is not None
        assert trial.why == "output differs > 0.1%: 1 of 1 messages have a different result"
        assert trial.evidence.impact.groups[0].details == (('by: "TWO", was "ONE"',))
        assert [body["by"] for body in bodies(bus)] == ["ONE" if share == "0%" else "TWO"]
        assert len(bus.targets["catalogue"].received) == 1, "what is only compared asks nobody"


async def test_a_request_that_only_one_configuration_makes_is_a_difference(
    caplog: pytest.LogCaptureFixture,
) -> None:
    other = ENRICH.replace("{body.sku}", "{body.name}")
    async with trying(ENRICH, 'share = "0%", undo_if = ["output differs > 0.1%"]', other) as bus:
        bus.targets["catalogue"].answer(output(name="Bolt"))
        await bus.send("r", '{"sku": "A-1", "name": "bolt"}')
        await bus.settled()
        trial = bus.bus.parts[CanarySlot].trial
        assert trial is not None
        assert (trial.state, trial.evidence.compared, trial.evidence.impact.unknown) == ("undone", 1, 1)
        assert "could not be compared" not in caplog.text


@pytest.mark.slow
async def test_a_request_under_way_at_a_stop_keeps_its_configuration_and_is_compared_later_r11(tmp_path: Path) -> None:
    clock, registry = VirtualClock(), load_plugins()
    text = CONFIG.replace("CANARY", 'canary = { config = "next.toml", share = "100%", undo_if = [] }')
    following = CONFIG.replace("CANARY", "").replace("ONE", "TWO").replace("STEPS", ENRICH)
    config = load(write_config(tmp_path, text.replace("STEPS", ENRICH), {"next.toml": following}), registry)
    async with open_config_harness(config, registry, tmp_path / "kept", clock=clock) as bus:
        await start_configured(bus.bus)
        bus.targets["catalogue"].answer("down for 1h")
        await bus.send("r", '{"sku": "A-1"}')
        await bus.settled()
        assert bodies(bus) == []
    async with open_config_harness(config, registry, tmp_path / "kept", clock=clock) as bus:
        await start_configured(bus.bus)
        bus.targets["catalogue"].answer(output(name="Bolt"))
        await bus.advance(60)
        assert [body["by"] for body in bodies(bus)] == ["TWO"]
        assert bus.bus.parts[CanarySlot].trial is not None
        assert bus.bus.parts[CanarySlot].trial.evidence.impact.counts == {"body": 1}


@pytest.mark.slow
@pytest.mark.parametrize("answer", [Reply(status=404), "422"])
async def test_a_missing_answer_is_compared_too(answer: Reply | str) -> None:
    async with trying(ENRICH, 'share = "100%", undo_if = ["errors > 0.1%"]') as bus:
        bus.targets["catalogue"].answer(answer)
        await bus.send("r", '{"sku": "A-1"}')
        await bus.settled()
        trial = bus.bus.parts[CanarySlot].trial
        assert trial is not None
        assert (trial.state, trial.evidence.impact.same) == ("tried", 1), "both end in the same way"


@pytest.mark.slow
async def test_parts_that_ask_are_compared_each_by_its_answer() -> None:
    steps = f'{{ split = "body" }}, {ENRICH}'
    async with trying(steps, 'share = "0%", undo_if = []') as bus:
        bus.targets["catalogue"].answer(output(name="Bolt"), output(name="Nut"))
        await bus.send("r", '[{"sku": "A-1"}, {"sku": "A-2"}]')
        await bus.settled()
        assert bus.bus.parts[CanarySlot].trial is not None
        assert bus.bus.parts[CanarySlot].trial.evidence.impact.counts == {"body": 2}


@pytest.mark.slow
async def test_the_messages_of_one_group_are_planned_by_one_configuration_r11() -> None:
    steps = f"""{{ set = {{ "body.by" = "'ONE'" }} }}, {GATHER}"""
    async with trying(steps, 'share = "50%", undo_if = []') as bus:
        await lines(bus, 20, 1, 2, 3)
        for body in bodies(bus):
            assert [line["by"] for line in body["lines"]] == [body["by"]] * 3
        assert {body["by"] for body in bodies(bus)} == {"ONE", "TWO"}
        assert (await bus.bus.store.query(check_accounting_now)).balanced


async def test_a_gathered_message_is_compared_as_it_went_out() -> None:
    of_three = """{ set = { "body.full" = 'true' }, if = 'size(body.lines) == 3' }"""
    async with trying(GATHER, 'share = "0%", undo_if = []', f"{GATHER}, {of_three}", "ONE") as bus:
        await lines(bus, 1, 1, 2, 3)
        assert bus.bus.parts[CanarySlot].trial is not None
        (group,) = bus.bus.parts[CanarySlot].trial.evidence.impact.groups
        assert (group.count, group.details) == (1, ("full: true",))


@pytest.mark.slow
async def test_a_step_that_only_the_tried_configuration_has_keeps_its_state_until_it_is_undone_r21() -> None:
    async with trying('{ remove = ["body.x"] }', 'share = "100%", undo_if = []', GATHER) as bus:
        await lines(bus, 2, 1, 2, 3)
        assert [len(body["lines"]) for body in bodies(bus)] == [3, 3]
        await lines(bus, 1, 1, 2)
        assert len(bodies(bus)) == 2
        assert bus.bus.parts[CanarySlot].trial is not None
        await bus.bus.parts[CanarySlot].trial.undo(OperatorAction(what="canary undo", why="in a test"))
        await bus.advance(10)
        assert [len(body["lines"]) for body in bodies(bus)] == [3, 3, 2], "the running configuration has no such step"
        assert (await bus.bus.store.query(check_accounting_now)).balanced
