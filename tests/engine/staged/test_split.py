"""Nothing is gathered from a split that ended early, until somebody has corrected the message."""

import json
from typing import Any

import pytest
from support import held_items

from esb.admin.store.dead_letter_queries import Selection
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.testing.harness import Harness, open_harness

CONFIG = """
esb = 2
[bus]
name = "orders"
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[route.orders]
from = { memory = "orders" }
do = [READ, { set = { "body.seen" = "true" } }, { gather = "split" }]
to = ["erp"]
"""
LINES = '{ read = "json" }, { split = "body.lines" }'
ROWS = '{ read = "csv" }, { split = "rows" }'
ACTION = OperatorAction(what="test")
DAY_S = 86_400


@pytest.fixture(autouse=True)
def rare_rechecks(monkeypatch: pytest.MonkeyPatch) -> None:
    """The tests let days pass, and the clock stops at each check of an incomplete group."""
    monkeypatch.setattr("esb.engine.staged.aggregator.INCOMPLETE_RECHECK_S", DAY_S / 2)


def gathered(bus: Harness) -> list[list[Any]]:
    return [[part.get("n") for part in json.loads(body)] for body in bus.targets["erp"].bodies]


async def quarantined(bus: Harness) -> list[Any]:
    return list(await held_items.found(bus.bus.store, "quarantine"))


async def release(bus: Harness, letter: Any, body: bytes) -> None:
    await held_items.edit(bus.bus.store, letter.id, body, ACTION)
    await held_items.release(bus.bus.store, "quarantine", Selection(ids=[letter.id]), ACTION)
    bus.bus.outbound.wake()
    await bus.settled()


@pytest.mark.parametrize(
    ("read", "broken", "whole"),
    [
        (LINES, '{"lines": [{"n": "1"}, {"n": "2"}, {"n": "3', '{"lines": [{"n": "1"}, {"n": "2"}, {"n": "3"}]}'),
        (LINES, '{"lines": null}', '{"lines": [{"n": "1"}, {"n": "2"}, {"n": "3"}]}'),
        (LINES, '{"lines": {"n": "1"}}', '{"lines": [{"n": "1"}, {"n": "2"}, {"n": "3"}]}'),
        (ROWS, 'n\n1\n2\n"3\n', "n\n1\n2\n3\n"),
    ],
    ids=["cut off", "null", "one line", "csv"],
)
@pytest.mark.slow
async def test_a_corrected_message_is_gathered_once_with_all_its_parts(read: str, broken: str, whole: str) -> None:
    async with open_harness(CONFIG.replace("READ", read)) as bus:
        await bus.send("orders", broken)
        await bus.settled()
        [letter] = await quarantined(bus)
        await bus.advance(3 * DAY_S)
        assert gathered(bus) == []
        await release(bus, letter, whole.encode())
        assert gathered(bus) == [["1", "2", "3"]]
        await bus.advance(3 * DAY_S)
        assert gathered(bus) == [["1", "2", "3"]]
        assert await quarantined(bus) == []
        assert (await bus.bus.store.query(check_accounting_now)).balanced


async def test_a_corrected_part_waits_for_the_rest_of_its_message() -> None:
    text = CONFIG.replace("READ", LINES + ', { set = { "body.double" = "body.n * 2" } }')
    async with open_harness(text) as bus:
        await bus.send("orders", '{"lines": [{"n": "one"}, {"n": 2}, {"n": 3')
        await bus.settled()
        part, whole = sorted(await quarantined(bus), key=lambda letter: "passed on" in letter.reason)
        await release(bus, part, b'{"n": 1}')
        assert gathered(bus) == []
        await release(bus, whole, b'{"lines": [{"n": 1}, {"n": 2}, {"n": 3}]}')
        assert gathered(bus) == [[1, 2, 3]]


@pytest.mark.slow
async def test_the_parts_of_a_discarded_message_are_not_kept() -> None:
    async with open_harness(CONFIG.replace("READ", LINES)) as bus:
        await bus.send("orders", '{"lines": [{"n": 1}, {"n": 2')
        await bus.settled()
        await held_items.discard(bus.bus.store, "quarantine", Selection(), ACTION)
        await bus.advance(2 * DAY_S)
        assert gathered(bus) == []
        assert await bus.bus.store.read(lambda db: db.execute("SELECT count(*) FROM item").fetchone()[0]) == 0
        assert (await bus.bus.store.query(check_accounting_now)).balanced


async def test_a_corrected_part_of_a_discarded_message_is_sent() -> None:
    text = CONFIG.replace("READ", LINES + ', { set = { "body.double" = "body.n * 2" } }')
    async with open_harness(text) as bus:
        await bus.send("orders", '{"lines": [{"n": "one"}, {"n": 2')
        await bus.settled()
        part, whole = sorted(await quarantined(bus), key=lambda letter: "passed on" in letter.reason)
        await held_items.discard(bus.bus.store, "quarantine", Selection(ids=[whole.id]), ACTION)
        await release(bus, part, b'{"n": 1}')
        assert gathered(bus) == [[1]]
