"""Positions by partition: one row for a partition, saved with the messages, and never past one that is not stored."""

import json
import sqlite3
from collections.abc import Iterable, Sequence
from typing import Any

import pytest
from msgspec.structs import replace

from esb import Accept, Accepted, Busy, Incoming, Position, Problem, StoreError
from esb.admin.store import message_queries
from esb.engine.store import write_queue
from esb.engine.store.outbox import lifecycle
from esb.engine.store.sqlite.body_files import MAX_INLINE_BYTES, BodyFiles
from esb.engine.store.store import Store
from esb.testing.harness import Harness, open_harness

BROKEN = Problem("M200", "the transfer broke off")
SOURCE = "route.orders"
CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[route.orders]
from = { memory = "batch" }
do = [{ read = "json" }]
to = ["erp"]
"""


def record(offset: int, partition: str = "0", **fields: Any) -> Incoming:
    body = json.dumps({"no": offset, **fields}).encode()
    return Incoming(body=body, source_id=f"{partition}:{offset}", position=Position(partition, offset))


def records(offsets: Iterable[int], partitions: int = 1) -> list[Incoming]:
    return [record(offset, str(offset % partitions)) for offset in offsets]


def acceptor(bus: Harness) -> Accept:
    return bus.bus.inbound.acceptor_for_worker("orders", SOURCE)


async def positions(bus: Harness) -> dict[str, int]:
    return dict(await bus.bus.services.positions(SOURCE))


async def count_rows(bus: Harness, table: str) -> int:
    return await bus.bus.store.read(lambda db: db.execute(f"SELECT count(*) FROM {table}").fetchone()[0])


async def delivered(bus: Harness) -> list[int]:
    await bus.settled()
    return sorted(json.loads(body)["no"] for body in bus.targets["erp"].bodies)


def kinds(results: Sequence[object]) -> list[type]:
    return [type(result) for result in results]


async def test_each_partition_has_the_offset_of_its_last_message_and_no_id_is_saved() -> None:
    async with open_harness(CONFIG) as bus:
        await acceptor(bus).many(records(range(10), partitions=3))
        await acceptor(bus)(record(20, "1"))
        assert await positions(bus) == {"0": 9, "1": 20, "2": 8}
        assert await count_rows(bus, "ledger") == 0


async def test_a_repeat_has_the_same_id_is_not_delivered_again_and_does_not_move_the_position_back() -> None:
    async with open_harness(CONFIG) as bus:
        first = await acceptor(bus).many(records(range(5)))
        again = await acceptor(bus).many(records(range(3)))
        assert [(item.id, item.duplicate) for item in again] == [(item.id, True) for item in first[:3]]
        assert await positions(bus) == {"0": 4}
        overlapping = await acceptor(bus).many(records(range(3, 7)))
        assert [item.duplicate for item in overlapping] == [True, True, False, False]
        assert (await positions(bus), await delivered(bus)) == ({"0": 6}, list(range(7)))


async def test_a_duplicate_advances_the_position() -> None:
    async with open_harness(CONFIG) as bus:
        await acceptor(bus).many([record(1), replace(record(2), once="a")])
        [by_id] = await acceptor(bus).many([replace(record(1), position=Position("0", 5))])
        assert (by_id.duplicate, await positions(bus)) == (True, {"0": 5})
        [by_key] = await acceptor(bus).many([replace(record(6), body=record(2).body, once="a")])
        assert (by_key.duplicate, await positions(bus)) == (True, {"0": 6})


async def test_an_invalid_message_is_quarantined_in_its_place_and_advances_the_position() -> None:
    async with open_harness(CONFIG) as bus:
        results = await acceptor(bus).many(
            [record(0), replace(record(1), problem=BROKEN), replace(record(2), body=b"[")]
        )
        assert (kinds(results), await positions(bus)) == ([Accepted] * 3, {"0": 2})
        assert len(await bus.bus.store.query(message_queries.messages, state="quarantined")) == 2


@pytest.mark.slow
@pytest.mark.parametrize("batch_items", [2, 1000])
async def test_no_message_passes_a_conflict_until_that_is_quarantined(
    monkeypatch: pytest.MonkeyPatch, batch_items: int
) -> None:
    async def fail(*arguments: object) -> None:
        raise StoreError("the disk has failed")

    monkeypatch.setattr(write_queue, "MAX_BATCH_ITEMS", batch_items)
    batch = [replace(record(0), once="a"), replace(record(1), once="a"), record(2), replace(record(3), once="b")]
    async with open_harness(CONFIG) as bus:
        with monkeypatch.context() as patch:
            patch.setattr(Store, "accept", fail)
            assert kinds(await acceptor(bus).many(batch)) == [Accepted, StoreError, StoreError, StoreError]
        assert (await positions(bus), await delivered(bus)) == ({"0": 0}, [0])
        assert kinds(await acceptor(bus).many(batch[1:])) == [Accepted] * 3
        assert (await positions(bus), await delivered(bus)) == ({"0": 3}, [0, 2, 3])


@pytest.mark.parametrize("has_position", [True, False])
async def test_no_message_is_stored_behind_one_that_the_store_refuses(
    monkeypatch: pytest.MonkeyPatch, has_position: bool
) -> None:
    accept = lifecycle.accept

    def fail_for_second(transaction: Any, pending_writes: Any, *, has_turns: bool) -> Any:
        if any(item.acceptance.source_id == "0:1" for item in pending_writes):
            raise sqlite3.OperationalError("out of memory")
        return accept(transaction, pending_writes, has_turns=has_turns)

    monkeypatch.setattr(lifecycle, "accept", fail_for_second)
    batch = [item if has_position else replace(item, position=None, in_order=True) for item in records(range(4))]
    async with open_harness(CONFIG) as bus:
        assert kinds(await acceptor(bus).many(batch)) == [Accepted, StoreError, StoreError, StoreError]
        assert (await positions(bus), await delivered(bus)) == ({"0": 0} if has_position else {}, [0])


async def test_no_message_is_stored_behind_a_large_body_that_cannot_be_written(monkeypatch: pytest.MonkeyPatch) -> None:
    write = BodyFiles.write

    async def fail_for_second(files: BodyFiles, body: bytes, limit: int | None = None) -> Any:
        if body.startswith(b'{"no": 1'):
            raise Busy("the disk is full")
        return await write(files, body, limit)

    batch = [record(offset, filler="x" * MAX_INLINE_BYTES) for offset in range(3)]
    async with open_harness(CONFIG) as bus:
        with monkeypatch.context() as patch:
            patch.setattr(BodyFiles, "write", fail_for_second)
            assert kinds(await acceptor(bus).many(batch)) == [Accepted, Busy, Busy]
        assert await positions(bus) == {"0": 0}
        assert [item.duplicate for item in await acceptor(bus).many(batch)] == [True, False, False]
        files = [path for path in bus.bus.store.bodies.folder.rglob("*") if path.is_file()]
        assert (await positions(bus), len(files)) == ({"0": 2}, await count_rows(bus, "body WHERE file IS NOT NULL"))


async def test_a_rejected_message_without_a_position_does_not_hold_up_those_behind_it() -> None:
    batch = [Incoming(body=record(number).body, in_order=True) for number in range(3)]
    batch[1] = replace(batch[1], problem=BROKEN)
    async with open_harness(CONFIG) as bus:
        results = await acceptor(bus).many(batch)
        assert ([isinstance(item, Accepted) for item in results], await delivered(bus)) == ([True, False, True], [0, 2])


async def test_a_message_that_is_read_again_is_not_parked_as_a_duplicate_of_its_key() -> None:
    async with open_harness(CONFIG + 'once = "{body.no}"\nduplicate = "park"\n') as bus:
        for _ in range(2):
            await acceptor(bus).many(records(range(2)))
        assert (await count_rows(bus, "message"), await delivered(bus)) == (2, [0, 1])


@pytest.mark.slow
@pytest.mark.parametrize("count", [3000, pytest.param(1_000_000, marks=pytest.mark.soak)])
async def test_records_leave_the_tables_of_ids_and_positions_at_their_size(count: int) -> None:
    async with open_harness(CONFIG) as bus:
        accept = acceptor(bus)
        await accept.many(records(range(10), partitions=10))
        before = await count_rows(bus, "ledger"), await count_rows(bus, "cursor")
        for first in range(0, count, 1000):
            assert set(kinds(await accept.many(records(range(first, first + 1000), partitions=10)))) == {Accepted}
            await bus.settled()
            bus.targets["erp"].forget()
        assert (await count_rows(bus, "ledger"), await count_rows(bus, "cursor")) == before
        assert await positions(bus) == {str(partition): count - 10 + partition for partition in range(10)}
        assert await count_rows(bus, "message") == count


async def test_a_new_message_at_a_lower_offset_moves_the_position_back() -> None:
    """The topic was made again, or another program has set the broker's offset."""
    async with open_harness(CONFIG) as bus:
        await acceptor(bus).many(records(range(10), partitions=2))
        await acceptor(bus).many([replace(record(offset), source_id=f"again:{offset}") for offset in (0, 1)])
        assert await positions(bus) == {"0": 1, "1": 9}


def fail_to_notice() -> None:
    raise OSError("the source has failed")


async def test_an_error_behind_the_commit_of_an_ordered_batch_removes_no_stored_body() -> None:
    batch = [replace(record(0), on_stored=fail_to_notice), record(1, text="x" * MAX_INLINE_BYTES)]
    async with open_harness(CONFIG) as bus:
        with pytest.raises(OSError, match="the source has failed"):
            await acceptor(bus).many(batch)
        assert (await delivered(bus), await positions(bus)) == ([0, 1], {"0": 1})


async def test_an_error_behind_the_commit_of_an_unordered_batch_stays_with_its_message() -> None:
    batch = [Incoming(body=b'{"no": 0}', on_stored=fail_to_notice), Incoming(body=b'{"no": 1}')]
    async with open_harness(CONFIG) as bus:
        assert kinds(await acceptor(bus).many(batch)) == [OSError, Accepted]
        assert await delivered(bus) == [0, 1]
