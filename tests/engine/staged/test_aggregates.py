"""A round of a step with state, the ends of its messages and its result are one transaction (R21)."""

from pathlib import Path

import pytest
from support.store_builders import accept, check_books, message, opened, rows_of, state_of

from esb.engine.store.staged import aggregates
from esb.engine.store.staged.aggregates import AggregationCommit, AggregationGroup, GroupItem, GroupKey
from esb.engine.store.staged.open_messages import read_staged
from esb.engine.store.staged.stages import OpenMessage, StageProgress
from esb.engine.store.store import Store
from esb.errors import StoreError

NAME = GroupKey("orders", "gather", "a", 1)


async def staged(store: Store, count: int) -> list[OpenMessage]:
    for _ in range(count):
        await accept(store, stage="fold:1")
    return await store.read(read_staged, "fold", 10, 0, store.bodies.file)


def taken(row: OpenMessage) -> StageProgress:
    return StageProgress(message=row, state="gathered", reason="gathered into x")


async def test_a_turn_ends_its_messages_and_makes_the_new_one_with_its_deliveries(tmp_path: Path) -> None:
    async with opened(tmp_path) as store:
        first, second = await staged(store, 2)
        round = AggregationGroup(name=NAME, number=first.row, state=b"s", due=5.0, held=1, since=1.0)
        item = GroupItem(number=first.row, step="gather", place=1, message=first.row, value=b"1")
        await store.staged.save_aggregation(AggregationCommit(progress=[taken(first)], groups=[round], items=[item]))
        assert await store.read(aggregates.read_groups, [NAME]) == {NAME: round}
        assert await store.read(aggregates.read_items, round) == [item]
        assert await store.read(aggregates.next_due_time) == 5.0
        [reported] = await store.read(aggregates.read_open_groups)
        assert (reported.rounds, reported.held, reported.since) == (1, 1, 1.0)
        made = message("erp", made="gathered", route="orders")
        over = AggregationGroup(name=NAME, number=first.row)
        due = await store.staged.save_aggregation(
            AggregationCommit(progress=[taken(second)], made=[(second.row, made)], groups=[over], emptied=[over])
        )
        assert [row.uid for row in due] == [made.uid]
        assert await store.read(aggregates.read_groups, [NAME]) == {}
        assert await store.read(aggregates.read_items, round) == []
        assert [await state_of(store, row.uid) for row in (first, second)] == ["gathered", "gathered"]
        await check_books(store)


async def test_a_turn_with_a_message_that_stands_elsewhere_changes_nothing(tmp_path: Path) -> None:
    async with opened(tmp_path) as store:
        first, second = await staged(store, 2)
        await store.staged.save_progress(taken(second))
        round = AggregationGroup(name=NAME, number=first.row, state=b"s", held=2)
        with pytest.raises(StoreError, match="is in another state"):
            await store.staged.save_aggregation(
                AggregationCommit(progress=[taken(first), taken(second)], groups=[round])
            )
        assert await state_of(store, first.uid) == "open"
        await check_books(store)
    assert rows_of(tmp_path, "SELECT count(*) FROM state") == [(0,)]


async def test_the_parts_of_a_whole_are_waited_for_until_none_is_on_its_way(tmp_path: Path) -> None:
    async with opened(tmp_path) as store:
        await accept(store, stage="split:1")
        [whole] = await store.staged.open_messages(10)
        parts = [
            message(made="part", part=1, parent=whole.uid, route=whole.route, stage="fold:2"),
            message(made="part", part=2, parent=whole.uid, route=whole.route, state="quarantined", reason="bad"),
        ]
        await store.staged.save_progress(StageProgress(message=whole, made=parts, stage="parts:2", next_index=2))
        assert await store.read(aggregates.read_split_messages, 10, 0, store.bodies.file) == (None, [])
        [part] = await store.read(read_staged, "fold", 10, 0, store.bodies.file)
        await store.staged.save_progress(taken(part))
        _, [ready] = await store.read(aggregates.read_split_messages, 10, 0, store.bodies.file)
        assert ready.uid == whole.uid
        error, _, [lost] = await store.read(aggregates.read_lost_parts, whole.row)
        assert (error, lost.part, lost.state, lost.reason) == ("", 2, "quarantined", "bad")
