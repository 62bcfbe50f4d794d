"""Plain outcomes wait a moment while many messages arrive, and never hold up anything else."""

import asyncio

import pytest
from support.store_builders import accept, check_books, delivery, opened

from esb.engine.store import write_queue
from esb.engine.store.records import Settlement


async def held_outcome(store):
    """An outcome that waits, although a later message is on disk already."""
    stored = await asyncio.gather(*(accept(store, "a") for _ in range(write_queue.BUSY_WRITES)))
    outcome = store.settle(Settlement(delivery=stored[0].deliveries[0], state="delivered"))
    other = await accept(store, "a")
    assert not outcome.done()
    assert not store.is_idle
    return outcome, other.deliveries[0]


@pytest.fixture
def long_hold(monkeypatch):
    monkeypatch.setattr(write_queue, "HOLD_S", 3600.0)


@pytest.mark.slow
@pytest.mark.usefixtures("long_hold")
@pytest.mark.parametrize("cause", ["job", "dead letter", "large batch"])
async def test_a_waiting_outcome_is_committed_before_any_other_write(tmp_path, cause):
    async with opened(tmp_path) as store:
        outcome, other = await held_outcome(store)
        if cause == "job":
            await store.write(lambda transaction: None)
        elif cause == "dead letter":
            await store.settle(Settlement(delivery=other, state="dead"))
        else:
            await asyncio.gather(*(accept(store, "a") for _ in range(write_queue.LARGE_BATCH_WRITES)))
        assert outcome.result().state == "done"
        await check_books(store)


@pytest.mark.usefixtures("long_hold")
async def test_a_store_that_is_closed_commits_the_waiting_outcomes(tmp_path):
    async with opened(tmp_path) as store:
        outcome, _ = await held_outcome(store)
    assert outcome.result().state == "done"


async def test_an_outcome_is_committed_when_its_time_is_over(tmp_path, monkeypatch):
    monkeypatch.setattr(write_queue.WriteQueue, "_is_busy", lambda queue: True)
    async with opened(tmp_path) as store:
        [row] = (await accept(store, "a")).deliveries
        assert (await store.settle(Settlement(delivery=row, state="delivered"))).state == "done"


async def ordered(store, key):
    return (await accept(store, delivery("a", order_key=key))).deliveries


@pytest.mark.usefixtures("long_hold")
async def test_the_outcome_of_an_ordered_delivery_waits_until_the_next_of_its_key_arrives(tmp_path):
    async with opened(tmp_path) as store:
        await held_outcome(store)
        [first] = await ordered(store, "k")
        outcome = store.settle(Settlement(delivery=first, state="delivered"))
        await ordered(store, "other")
        assert not outcome.done()
        assert len(await ordered(store, "k")) == 1
        assert outcome.result().state == "done"
        await check_books(store)


@pytest.mark.usefixtures("long_hold")
@pytest.mark.parametrize("is_stored_first", [True, False])
async def test_the_outcome_of_an_ordered_delivery_does_not_wait_while_another_waits_for_it(tmp_path, is_stored_first):
    async with opened(tmp_path) as store:
        await held_outcome(store)
        [first] = await ordered(store, "k")
        follower = asyncio.ensure_future(ordered(store, "k"))
        await (follower if is_stored_first else asyncio.sleep(0))
        result = await store.settle(Settlement(delivery=first, state="delivered"))
        assert len([*result.promoted, *await follower]) == 1
        await check_books(store)
