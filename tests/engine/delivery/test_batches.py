"""A target with `batch`: several deliveries go out in one call, and each has its own outcome."""

import json
from collections.abc import Sequence
from itertools import chain
from pathlib import Path
from typing import Any

import pytest
from support import held_items
from support.waiting import record_calls, until

from esb import Delivery, Rejected, Reply
from esb.admin.store.dead_letter_queries import Selection
from esb.config.loader import load, load_with_problems
from esb.engine.delivery.token_bucket import TokenBucket
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.journeys import list_deliveries
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.plugin.registry import load_plugins
from esb.testing.harness import Harness, open_config_harness, open_harness, write_config

REGISTRY = load_plugins()


def config_text(batch: str = 'count = 4, wait = "2s"', more: str = "concurrency = 1", top: str = "") -> str:
    return f"""
esb = 2
{top}
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
batch = {{ {batch} }}
{more}
[route.r]
from = {{ memory = "in" }}
do = [{{ read = "json" }}]
to = ["erp"]
"""


async def send(bus: Harness, *numbers: int) -> None:
    for number in numbers:
        await bus.send("r", json.dumps({"n": number}))


def calls(bus: Harness, *, taken: bool = False) -> list[list[int]]:
    """The numbers of each call."""
    target = bus.targets["erp"]
    return [[item["n"] for item in json.loads(call.body)] for call in (target.taken if taken else target.received)]


async def ends(bus: Harness) -> dict[str, int]:
    """How many deliveries there are in each state; the accounting balances."""
    books = await bus.bus.store.query(check_accounting_now)
    assert books.balanced
    sums = next(item for item in books.sums if item.book == "deliveries")
    return {name: count for name, count in sums.entries.items() if count and name not in ("planned", "adopted")}


async def test_a_full_batch_goes_out_at_once_and_the_rest_when_its_time_is_over() -> None:
    async with open_harness(config_text()) as bus:
        await send(bus, *range(6))
        await bus.settled()
        assert calls(bus) == [[0, 1, 2, 3]]
        await bus.advance(2)
        assert calls(bus) == [[0, 1, 2, 3], [4, 5]]
        assert await ends(bus) == {"delivered": 6}


async def test_a_batch_is_no_larger_than_its_size() -> None:
    async with open_harness(config_text('count = 100, size = "20B"')) as bus:
        await send(bus, *range(5))
        await bus.advance(2)
        assert calls(bus) == [[0, 1], [2, 3], [4]]


async def test_a_batch_that_is_rejected_is_halved_until_the_bad_one_is_found() -> None:
    def judge(delivery: Delivery) -> str:
        assert delivery.content is not None
        if b'"n":5}' in delivery.content:
            raise Rejected("status 422")
        return "ok"

    async with open_harness(config_text("count = 8")) as bus:
        bus.targets["erp"].answer(*[judge] * 20)
        await send(bus, *range(8))
        await bus.advance(2)
        assert calls(bus)[0] == list(range(8))
        assert sorted(chain(*calls(bus, taken=True))) == [0, 1, 2, 3, 4, 6, 7]
        assert len(calls(bus)) == 7
        assert await ends(bus) == {"delivered": 7, "dead": 1}


async def test_a_body_that_is_no_json_is_left_out_of_the_batch() -> None:
    text = config_text("count = 4").replace('do = [{ read = "json" }]\n', "")
    async with open_harness(text) as bus:
        for body in ('{"n": 0}', '{"n": 1}, {"n": 9}', '{"n": 2}', '{"n": 3}'):
            await bus.send("r", body)
        await bus.advance(5)
        assert sorted(chain(*calls(bus))) == [0, 2, 3]
        assert await ends(bus) == {"delivered": 3, "dead": 1}


async def test_the_answer_gives_each_delivery_of_a_batch_its_own_outcome() -> None:
    output = [{"ok": True}, {"ok": False}, {"ok": True}, {}]  # of the last one it says nothing
    async with open_harness(config_text("count = 4, each = 'reply.results[i].ok'")) as bus:
        bus.targets["erp"].answer(Reply(body=json.dumps({"results": output}).encode()))
        await send(bus, *range(4))
        await bus.settled()
        assert len(calls(bus)) == 1
        assert await ends(bus) == {"delivered": 2, "dead": 2}
        dead = await bus.bus.store.query(list_deliveries, state="dead")
        reasons = sorted(row.reason for row in dead)
        assert "`each` cannot be decided" in reasons[0]
        assert "`each` is false" in reasons[1]


@pytest.mark.slow
@pytest.mark.parametrize("answer", ["timeout", "503 Retry-After=10", "down"])
async def test_the_repeat_is_the_same_batch_with_the_same_id_r13(answer: str) -> None:
    async with open_harness(config_text()) as bus:
        bus.targets["erp"].answer(answer, answer)
        await send(bus, *range(4))
        await bus.settled()
        await send(bus, *range(4, 8))
        await bus.advance(60)
        again = [call for call in bus.targets["erp"].received if b'"n":0}' in call.body]
        assert len(again) >= 2
        assert len({(call.id, call.body) for call in again}) == 1
        assert await ends(bus) == {"delivered": 8}


@pytest.mark.slow
async def test_a_batch_that_a_stop_cut_off_is_the_same_after_the_start_r13(tmp_path: Path) -> None:
    registry = load_plugins()
    loaded = load(write_config(tmp_path, config_text(top='[bus]\ndrain = "10ms"'), {}), registry)
    async with open_config_harness(loaded, registry, tmp_path) as bus:
        bus.targets["erp"].answer("timeout")
        await send(bus, *range(3))
        await bus.advance(2)
        clock, doubles = bus.clock, bus.targets
    async with open_config_harness(loaded, registry, tmp_path, clock=clock, doubles=doubles) as bus:
        await send(bus, *range(10, 13))
        await bus.advance(30)
        first, *others = bus.targets["erp"].received
        again = next(call for call in others if call.id == first.id)
        assert again.body == first.body
        assert again.maybe_sent
        assert await ends(bus) == {"delivered": 6}


@pytest.mark.slow
async def test_a_released_part_of_a_batch_has_its_own_id_so_that_the_rest_is_not_taken_for_a_repeat_r13() -> None:
    text = config_text(more='retry = "careful"\n[retry.careful]\nunknown = { as = "park" }')
    async with open_harness(text) as bus:
        bus.targets["erp"].answer("timeout")
        await send(bus, *range(4))
        await bus.settled()
        assert await ends(bus) == {"parked": 4}
        parked = await bus.bus.store.query(list_deliveries, state="parked")
        for some in ([parked[0].id], [row.id for row in parked[1:]]):
            await held_items.release(
                bus.bus.store, "parked", Selection(ids=tuple(some)), OperatorAction(what="release")
            )
            bus.bus.outbound.wake()
            await bus.advance(5)
        first, part, rest = bus.targets["erp"].received
        assert (first.id != part.id, rest.id == first.id) == (True, True)
        assert sorted(chain(*calls(bus, taken=True))) == [0, 1, 2, 3]
        assert await ends(bus) == {"delivered": 4}


@pytest.mark.slow
async def test_a_limit_counts_batches_and_a_key_has_one_delivery_in_each_r14() -> None:
    async with open_harness(config_text("count = 4", 'limit = "1/s"')) as bus:
        with record_calls(TokenBucket, "acquire") as waits:
            await send(bus, *range(12))
            seen = []
            for _ in range(3):
                await until(lambda: len(calls(bus)) > len(seen))
                await until(lambda: len(calls(bus)) == 3 or len(waits.begun) > len(waits.ended))
                seen.append(len(calls(bus)))
                bus.clock.advance(1)
        assert seen == [1, 2, 3]
        await bus.settled()
    async with open_harness(config_text("count = 4", "order_by = '{string(body.n % 2)}'")) as bus:
        await send(bus, *range(6))
        await bus.advance(10)
        assert [sorted(call) for call in calls(bus)] == [[0, 1], [2, 3], [4, 5]]


@pytest.mark.slow
async def test_a_paused_target_gets_nothing_and_the_batch_that_was_collected_waits() -> None:
    async with open_harness(config_text()) as bus:
        await send(bus, 1, 2)
        await bus.settled()
        await bus.bus.pauses.pause("target", "erp", "repairs", by="test")
        await bus.advance(10)
        assert calls(bus) == []
        await bus.bus.pauses.resume("target", "erp")
        await bus.advance(10)
        assert calls(bus) == [[1, 2]]


async def test_one_refused_login_of_a_batch_counts_once_r17() -> None:
    async with open_harness(config_text()) as bus:
        bus.targets["erp"].answer("401")
        await send(bus, *range(4))
        await bus.settled()
        assert bus.bus.outbound.lanes["erp"].flow.pause is None


class Several:
    """A target of a plugin that takes several at once in its own way."""

    def __init__(self) -> None:
        self.calls: list[list[str]] = []

    async def deliver(self, delivery: Delivery) -> None:
        raise AssertionError("one by one")

    async def deliver_many(self, batch: Sequence[Delivery]) -> Sequence[Any]:
        self.calls.append([item.id for item in batch])
        return [Rejected("not this one") if index == 1 else None for index in range(len(batch))]


async def test_a_plugin_with_batches_gets_the_deliveries_themselves() -> None:
    target = Several()
    async with open_harness(config_text()) as bus:
        await bus.settled()
        bus.bus.outbound.lanes["erp"].connection.target = target  # what the plugin's `open` gives
        await send(bus, *range(4))
        await bus.settled()
        assert [len(call) for call in target.calls] == [4]
        assert await ends(bus) == {"delivered": 3, "dead": 1}


WRONG = {
    'memory = "erp"\nbatch = { each = "nothing[i]" }': "E221",
    'file = "out"\nname = "{message.id}"\nbatch = {}': "E640",
    'memory = "erp"\nbatch = { wait = "1h" }': "E112",
    'memory = "erp"\nbatch = { count = 0 }': "E112",
    'memory = "erp"\nbatch = 5': "E112",
}


@pytest.mark.parametrize("target", WRONG)
def test_an_invalid_batch_option_is_refused_with_its_place(target: str, tmp_path: Path) -> None:
    text = f'esb = 2\n[defaults]\nowner = "a"\n[target.erp]\n{target}\n[route.r]\nfrom = {{ memory = "in" }}\nto = ["erp"]\n'
    _, problems = load_with_problems(write_config(tmp_path, text, {}), REGISTRY, {})
    assert [item.code for item in problems if item.severity == "error"] == [WRONG[target]]


def test_a_sender_that_waits_gets_no_answer_from_a_batch(tmp_path: Path) -> None:
    asking = config_text().replace('from = { memory = "in" }', 'from = { http = "POST /r", reply = "from:erp" }')
    stepping = config_text().replace(
        'do = [{ read = "json" }]', 'do = [{ read = "json" }, { ask = ["erp"], into = "body.a" }]'
    )
    for text in (asking, stepping):
        _, problems = load_with_problems(write_config(tmp_path, text, {}), REGISTRY, {})
        assert [item.code for item in problems if item.severity == "error"] == ["E640"]
