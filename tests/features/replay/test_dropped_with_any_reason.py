"""A user's reason changes nothing, even when it is one of the bus's own sentences."""

import pytest
from support.own_sentences import REASONS
from support.reason_bus import ROWS, cases, config, send

from esb.admin.control_bus import create_control_bus
from esb.admin.messages.message_view import show_message
from esb.features.replay.defaults import list_repeatable
from esb.features.replay.send_again import send_message_again
from esb.testing.harness import open_harness


@pytest.mark.slow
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
