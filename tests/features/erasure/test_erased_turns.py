"""An erasure ends the turn of a message in a route with `order_by`."""

import pytest
from support.ordered_routes import HEAD, KEY, LOOK_UP, Systems, admin, check_ended, route, send

from esb.testing.harness import open_harness


@pytest.mark.slow
async def test_an_erased_message_gives_its_turn_to_the_next_one() -> None:
    async with open_harness(HEAD + route(LOOK_UP, keys=f'{KEY}\nkeys = {{ n = "{{body.n}}" }}')) as bus:
        systems = Systems(bus, refused=("a1",))
        await send(bus, "a1", "a2")
        await bus.settled()
        await admin(bus, "/subject/erase", subject="n=1")
        assert systems.calls == ["a2", "a2"]
        await check_ended(bus)


@pytest.mark.slow
async def test_the_kept_plan_of_an_erased_message_is_forgotten() -> None:
    async with open_harness(HEAD + route(keys=f'{KEY}\nkeys = {{ n = "{{body.n}}" }}')) as bus:
        systems = Systems(bus, down=("a1",))
        await send(bus, "a1", "a2", "a3")
        await admin(bus, "/subject/erase", subject="n=2")
        systems.down.clear()
        await bus.advance(60)
        assert (systems.calls, bus.bus.store.kept.count_bytes()) == (["a1", "a3"], 0)
