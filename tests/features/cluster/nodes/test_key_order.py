"""Deliveries of one key at the delivering node: their turns, their repeats, and their return to the origin (R25)."""

import asyncio
from collections.abc import Iterable

import pytest
from msgspec.structs import replace
from support.waiting import until_tasks_wait

from esb.engine.store.records import StoredDelivery
from esb.features.cluster.nodes.consumer import split_blocked
from esb.features.cluster.nodes.key_order import KeyOrder
from esb.features.cluster.nodes.unacked_frames import UnackedFrames
from esb.features.cluster.rabbitmq.interfaces import ReceivedFrame
from esb.features.cluster.rabbitmq.topology import Topology
from esb.features.cluster.rabbitmq.wire_format import WireDelivery, from_wire
from esb.features.cluster.store.broker_sent import SendingState


def parcel(row: int, key: str | None = None, attempts: int = 0) -> WireDelivery:
    return WireDelivery(
        row, f"m{row}", 1, 0, "orders", "source", 0.0, 0.0, attempts, False, None, {}, {}, "", 0, b"{}", key
    )


def rows(*numbers: int) -> list[StoredDelivery]:
    return [from_wire(parcel(number), "erp", number) for number in numbers]


def numbers(found: Iterable[StoredDelivery | WireDelivery]) -> list[int]:
    return [item.row for item in found]


def test_one_delivery_of_a_key_runs_at_a_time_and_keys_do_not_wait_for_each_other() -> None:
    turns: list[int] = []
    lines = KeyOrder(lambda row: turns.append(row.row))
    for key, row in zip("aab", rows(1, 2, 3), strict=True):
        lines.add(key, row)
    assert turns == [1, 3]
    lines.finish("a", 2)
    assert turns == [1, 3], "who only waits has no turn to give on"
    lines.finish("a", 1)
    assert turns == [1, 3, 2]
    lines.finish("a", 2)
    lines.add("a", rows(4)[0])
    assert turns == [1, 3, 2, 4], "an empty line begins anew"


def test_a_delivery_that_was_given_up_loses_its_turn() -> None:
    turns: list[int] = []
    lines = KeyOrder(lambda row: turns.append(row.row))
    for row in rows(1, 2, 3, 4):
        lines.add("a", row)
    assert numbers(lines.remove_waiting("a", lambda row: row.row in (1, 2, 4))) == [2, 4], (
        "1 has its turn, and keeps it"
    )
    lines.finish("a", 1)
    assert turns == [1, 3]


@pytest.mark.parametrize(
    ("standing", "fresh", "behind"),
    [
        (["open", "open", "open"], [1, 2, 3], []),
        (["over", "open", "open"], [2, 3], []),
        (["back", "open", "open"], [3], [2]),  # 1 is tried again later, so 2 of the same key must not go before it
        (["over", "back", "open"], [3], []),
        (["over", "over", "over"], [], []),
    ],
)
def test_deliveries_behind_a_returned_one_are_returned_too(
    standing: list[SendingState], fresh: list[int], behind: list[int]
) -> None:
    parcels = [parcel(1, "a"), parcel(2, "a"), parcel(3, "b")]
    found = split_blocked(parcels, standing)
    assert (numbers(found[0]), numbers(found[1])) == (fresh, behind)


async def test_a_frame_is_acknowledged_when_its_last_outcome_has_reached_the_origin_r24() -> None:
    acknowledged: list[int] = []

    async def acknowledge(frame: ReceivedFrame) -> None:
        acknowledged.append(frame.tag)

    unpacked = UnackedFrames(acknowledge)
    first = [number for number, _ in unpacked.add(ReceivedFrame("q", b"", 1, 1, False), "n", [parcel(1), parcel(2)])]
    unpacked.mark_settled(first[0])
    unpacked.mark_reported(first[0])
    await until_tasks_wait()
    assert acknowledged == []
    again = list(unpacked.add(ReceivedFrame("q", b"", 2, 2, True), "n", [parcel(2), parcel(3)]))
    assert numbers(item for _, item in again) == [3], "2 is in hand already: it is not delivered twice at once"
    await until_tasks_wait()
    assert acknowledged == [1]
    for number in (first[1], again[0][0]):
        assert not unpacked.idle
        unpacked.mark_settled(number)
        unpacked.mark_reported(number)
    await until_tasks_wait()
    assert acknowledged == [1, 2]
    assert unpacked.idle


def test_a_key_has_the_same_partition_at_every_node_and_start() -> None:
    queues = Topology("plant").target_queues("erp", 8)
    assert [queues.queue_for(key) for key in ("a", "d", "g")] == [f"plant.target.erp.{n}" for n in (2, 1, 5)]
    assert len({queues.queue_for(str(key)) for key in range(100)}) == 8
    assert Topology("plant").target_queues("erp").queue_for("a") == "plant.target.erp"


async def test_an_outdated_copy_does_not_replace_the_one_that_the_origin_waits_for_r23() -> None:
    frames = UnackedFrames(lambda frame: asyncio.sleep(0))
    copies = [replace(parcel(1), due=due) for due in (2.0, 1.0)]
    [(number, _)] = frames.add(ReceivedFrame("q", b"", 1, 1, False), "n", copies)
    assert frames.get(number)[1].due == 2.0
