"""A known source message id with another body is no repeat (R2)."""

from typing import Any

import pytest
from support import held_items

from esb import Incoming, Position
from esb.admin.store.dead_letter_queries import Selection
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.testing.harness import Harness, open_harness

pytestmark = pytest.mark.slow

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[target.x]
memory = "x"
[route.r]
from = { memory = "r" }
to = ["x"]
"""
NO_DIGESTS = "UPDATE ledger SET sha256 = NULL"
NO_BODIES = "UPDATE message SET body = NULL"


async def change_store(bus: Harness, statement: str) -> None:
    await bus.settled()
    await bus.bus.store.write(lambda transaction: transaction.db.execute(statement).rowcount)


async def quarantined(bus: Harness) -> list[str]:
    await bus.settled()
    assert (await bus.bus.store.query(check_accounting_now)).balanced
    return [item.reason for item in await held_items.found(bus.bus.store, "quarantine")]


@pytest.mark.parametrize(
    ("statement", "more"),
    [
        ("SELECT 1", {}),
        (NO_DIGESTS, {}),
        (NO_BODIES, {}),
        ("DELETE FROM ledger", {}),
        ("SELECT 1", {"position": Position("p", 1)}),
        ("SELECT 1", {"once": "k"}),
    ],
)
async def test_another_body_is_quarantined_once_and_can_be_released_r2(statement: str, more: dict[str, Any]) -> None:
    async with open_harness(CONFIG) as bus:
        first = await bus.send("r", "old", source_id="1", **more)
        await change_store(bus, statement)
        second = await bus.send("r", "new", source_id="1", **more)
        assert not second.duplicate
        assert second.id != first.id
        for body, known in (("new", second), ("old", first)):
            repeat = await bus.send("r", body, source_id="1", **more)
            assert (repeat.id, repeat.duplicate) == (known.id, True)
        [reason] = await quarantined(bus)
        assert first.id in reason
        assert bus.targets["x"].bodies == [b"old"]
        await held_items.release(bus.bus.store, "quarantine", Selection(), OperatorAction(what="release"))
        bus.bus.outbound.wake()
        await bus.settled()
        assert bus.targets["x"].bodies == [b"old", b"new"]


async def test_the_bodies_within_one_commit_are_compared_r2() -> None:
    async with open_harness(CONFIG) as bus:
        accept = bus.bus.inbound.acceptor_for_bus("r", "r")
        await accept.many([Incoming(body=body, source_id="1") for body in (b"a", b"b", b"a", b"b", b"c")])
        assert len(await quarantined(bus)) == 2
        assert bus.targets["x"].bodies == [b"a"]


@pytest.mark.parametrize(
    ("statements", "body", "more"),
    [
        ((), '{"b":2, "a":1}', {}),
        ((), "changed", {"may_differ": True}),
        ((NO_DIGESTS, NO_BODIES), "unknown", {}),
    ],
)
async def test_a_repeat_may_have_other_bytes_r2(statements: tuple[str], body: str, more: dict[str, Any]) -> None:
    async with open_harness(CONFIG) as bus:
        await bus.send("r", '{"a":1,"b":2}', source_id="1", **more)
        for statement in statements:
            await change_store(bus, statement)
        assert (await bus.send("r", body, source_id="1", **more)).duplicate
        assert await quarantined(bus) == []
