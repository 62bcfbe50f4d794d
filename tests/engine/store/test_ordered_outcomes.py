"""Outcomes of ordered deliveries are saved in bulk, with the same result as one by one."""

import asyncio
import random

import pytest
from msgspec.structs import replace
from support.store_builders import NOW, accept, attempt, check_books, delivery, opened, rows_of, settle

from esb.engine.store.outbox import lifecycle
from esb.engine.store.records import Settlement

KEYS = (None, "a", "b", "ä\0", "0")
TABLES = ("message", "delivery", "sent", "account", "waiting WHERE rows")


async def work(folder, seed):
    """Accepts and settles at random until nothing is due. Returns the released rows of each commit, and all tables."""
    chance, due, released = random.Random(seed), [], []
    async with opened(folder) as store:
        for number in range(1000):
            arrivals = [
                accept(store, *[delivery(target, order_key=chance.choice(KEYS)) for target in targets], uid=f"{number}.{at}")
                for at in range(chance.randrange(6) if number < 8 else 0)
                for targets in [chance.sample(["erp", "lab"], chance.randint(1, 2))]
            ]  # fmt: skip
            due += [row for stored in await asyncio.gather(*arrivals) for row in stored.deliveries]
            if not due and number > 8:
                break
            chance.shuffle(due)
            rows, due = due[: (count := chance.randint(1, 6))], due[count:]
            notes = chance.choice([["AA"], ["AA", "CA"]])
            outcomes = [
                Settlement(delivery=row, state="delivered", note=chance.choice(notes), sent=b"x") for row in rows
            ]
            results = await store.settle_all(outcomes)
            released.append([[row.row for row in result.promoted] for result in results])
            due += [row for result in results for row in result.promoted]
        await check_books(store)
    assert rows_of(folder, "SELECT DISTINCT state FROM message") == [("done",)]
    return released, [rows_of(folder, f"SELECT * FROM {table}") for table in TABLES]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
async def test_outcomes_in_bulk_release_and_save_the_same_as_single_ones(tmp_path, monkeypatch, seed):
    with monkeypatch.context() as patch:
        patch.delattr(lifecycle, "settle")
        in_bulk = await work(tmp_path / "bulk", seed)
    monkeypatch.setattr(lifecycle, "is_simple_delivered", lambda item: False)
    assert in_bulk == await work(tmp_path / "single", seed)
    assert any(rows for commit in in_bulk[0] for rows in commit)


async def test_an_outdated_outcome_releases_nothing(tmp_path):
    async with opened(tmp_path) as store:
        [head] = (await accept(store, delivery("erp", order_key="a"))).deliveries
        await accept(store, delivery("erp", order_key="a"))
        await settle(store, head, "due", due=NOW, attempt=attempt())
        result = await settle(store, head)
        assert (result.is_outdated, list(result.promoted)) == (True, [])
        await check_books(store)


async def test_a_success_takes_the_full_way_for_each_field_that_the_bulk_way_does_not_know(tmp_path) -> None:
    async with opened(tmp_path) as store:
        (row,) = (await accept(store, "erp")).deliveries
    plain = Settlement(delivery=row, state="delivered")
    changed = {name: replace(plain, **{name: "other"}) for name in Settlement.__struct_fields__ if name != "delivery"}
    in_bulk = {name for name, settlement in changed.items() if lifecycle.is_simple_delivered(settlement)}
    assert in_bulk == {"note", "sent", "decides", "when_stuck"}
