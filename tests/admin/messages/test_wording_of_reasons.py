"""A user's reason changes nothing, even when it is one of the bus's own sentences."""

import json

import pytest
from support import held_items
from support.own_sentences import REASONS
from support.reason_bus import ROWS, SPLIT, cases, config, send

from esb import Delivery, Rejected
from esb.admin.control_bus import create_control_bus
from esb.admin.held.dead_letter_commands import show_held
from esb.admin.messages.next_steps import error_class_of
from esb.testing.harness import open_harness

pytestmark = pytest.mark.slow


async def test_a_dropped_part_leaves_its_key_to_the_corrected_part() -> None:
    async with open_harness(config(f'once = "{{body.id}}"\n{cases("drop")}', SPLIT)) as bus:
        await send(bus, ROWS)
        await send(bus, [{**row, "why": -1} for row in ROWS])
        assert len(bus.targets["erp"].bodies) == len(REASONS)


async def test_a_group_is_made_when_a_step_has_dropped_all_its_parts() -> None:
    drops = "".join(f"{{ keep = 'body.why != {at}', reason = {json.dumps(why)} }}," for at, why in enumerate(REASONS))
    async with open_harness(config('to = ["erp"]', f'{SPLIT} {drops} {{ gather = "split" }},')) as bus:
        await send(bus, *([row] for row in ROWS))
        assert bus.targets["erp"].bodies == [b"[]"] * len(REASONS)


async def read_next_step(bus, uid: str) -> str:
    return (await show_held(create_control_bus(bus.bus), {"kind": "held", "ids": [uid]}))["next"]


async def test_a_parked_message_has_one_class_and_one_next_step() -> None:
    async with open_harness(config(cases("park"))) as bus:
        for uid in await send(bus, *ROWS):
            record = await held_items.show(bus.bus.store, uid)
            assert error_class_of(record) == "unroutable", record.letter.reason
            assert (await read_next_step(bus, uid)).startswith("remove the cause"), record.letter.reason


async def test_a_rejected_delivery_has_the_class_of_its_attempt() -> None:
    def reject(delivery: Delivery) -> None:
        raise Rejected(reasons.pop())

    reasons = list(REASONS)
    policy = 'retry = "patient"\n[retry.patient]\npermanent = { pause_after = "100 in a row" }'
    async with open_harness(config('to = ["erp"]', target=policy)) as bus:
        bus.targets["erp"].answer(*[reject] * len(REASONS))
        for uid in await send(bus, *ROWS):
            record = await held_items.show(bus.bus.store, f"{uid}.erp")
            assert (record.letter.state, error_class_of(record)) == ("dead", "permanent"), record.letter.reason


async def test_a_value_that_a_placeholder_refuses_is_no_timeout() -> None:
    async with open_harness(config('to = ["erp"]\nonce = "order {body.id}"')) as bus:
        (uid,) = await send(bus, {"id": [1, 2]})
        record = await held_items.show(bus.bus.store, uid)
        assert "plugin" not in await read_next_step(bus, uid)
    assert (record.code, error_class_of(record)) == ("M261", "expression")
