"""A user's reason changes nothing, even when it is one of the bus's own sentences."""

from __future__ import annotations

import json
from typing import Any

from support import held_items
from support.own_sentences import REASONS

from esb import Delivery, Rejected
from esb.admin.control_bus import create_control_bus
from esb.admin.messages.message_view import show_message
from esb.admin.messages.next_steps import dead_letter_next_step, error_class_of
from esb.features.replay.send_again import send_message_again
from esb.features.replay.trials import list_repeatable
from esb.testing.harness import Harness, open_harness

ROWS = [{"id": number, "why": number} for number in range(len(REASONS))]
SPLIT = '{ split = "body" },'


def config(route: str, steps: str = "", target: str = "") -> str:
    return f"""
esb = 1
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
{target}
[route.orders]
from = {{ memory = "orders" }}
do = [{{ read = "json" }}, {steps} {{ write = "json" }}]
{route}
"""


def cases(outcome: str) -> str:
    """Cases that end a message with the reason whose number it has."""
    ends = "".join(f"{{ when = 'body.why == {at}', {outcome} = {json.dumps(why)} }}," for at, why in enumerate(REASONS))
    return f'cases = [{ends} {{ otherwise = true, to = ["erp"] }}]'


async def send(bus: Harness, *bodies: Any) -> list[str]:
    uids = [(await bus.send("orders", json.dumps(body))).id for body in bodies]
    await bus.advance(1)
    return uids


async def test_a_dropped_message_can_be_sent_again() -> None:
    async with open_harness(config(cases("drop"))) as bus:
        uids = await send(bus, *ROWS)
        await bus.apply_config(config('to = ["erp"]'))
        control = create_control_bus(bus.bus)
        for uid, reason in zip(uids, REASONS, strict=True):
            message = await show_message(control, {"id": uid})
            assert (message["reason"], list_repeatable(message)) == (reason, {uid: ""})
            await send_message_again(control, {"id": uid, "reason": "the rule is removed"})
        await bus.settled()
        assert len(bus.targets["erp"].bodies) == len(REASONS)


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


async def test_a_parked_message_has_one_class_and_one_next_step() -> None:
    async with open_harness(config(cases("park"))) as bus:
        for uid in await send(bus, *ROWS):
            record = await held_items.show(bus.bus.store, uid)
            assert error_class_of(record) == "unroutable", record.letter.reason
            assert dead_letter_next_step(record).startswith("decide by its reason"), record.letter.reason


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
