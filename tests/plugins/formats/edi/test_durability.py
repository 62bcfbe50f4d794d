"""An acknowledgement counts as delivered only when the store has it."""

import pytest
from support.durable_targets import failing_counters
from support.interchanges import functional_ack, problems, ship, shipping

from esb.testing.harness import open_harness


@pytest.mark.slow
async def test_the_target_reconcile_waits_for_the_commit_of_the_store():
    async with open_harness(shipping('acknowledged_within = "1h"'), real=["acks"]) as bus:
        await ship(bus)
        with failing_counters():
            await ship(bus, functional_ack(1), route="in")
            assert bus.bus.store.backlog.has_waiting("acks")
        assert await bus.run_until_done(600)
        await bus.advance(7200)
        assert not await problems(bus)
