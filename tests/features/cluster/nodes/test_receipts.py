"""Receipts on their way to the node that keeps the row: in frames that a broker takes (R23)."""

import asyncio
from pathlib import Path
from typing import Any

import pytest
from support.store_builders import opened

from esb.features.cluster.nodes.receipts import Receipts
from esb.features.cluster.rabbitmq.topology import Topology
from esb.features.cluster.rabbitmq.wire_format import DeliveryReceipt, decode_receipts

LARGEST = 16 << 20
"""What RabbitMQ 4 takes as one message."""


class Taking:
    """Stands in for a broker that takes everything."""

    def __init__(self) -> None:
        self.frames: list[bytes] = []

    async def wait_until_ready(self) -> None:
        """It is there."""

    async def publish(self, queue: str, body: bytes, media_type: str) -> None:
        self.frames.append(body)


async def sent(
    folder: Path, answers: list[bytes], request: bytes | None = None
) -> tuple[list[bytes], dict[int, bytes | None]]:
    """The frames in which outcomes with these answers go home, and what arrives, by row."""
    broker: Any = Taking()
    async with opened(folder) as store:
        receipts = Receipts(store, broker, Topology("g"))
        left, gone = len(answers), asyncio.Event()

        def home() -> None:
            nonlocal left
            left -= 1
            if not left:
                gone.set()

        for row, answer in enumerate(answers):
            receipt = DeliveryReceipt(row=row, uid="u", attempts=0, state="delivered", reply=answer, sent=request)
            receipts.add("n", receipt, home)
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(receipts.write_pending()), group.create_task(receipts.send_stored())]
            await gone.wait()
            for task in tasks:
                task.cancel()
    return broker.frames, {item.row: item.reply for frame in broker.frames for item in decode_receipts(frame).receipts}


@pytest.mark.slow
async def test_answers_of_targets_never_make_a_frame_that_the_broker_refuses(tmp_path: Path) -> None:
    frames, arrived = await sent(tmp_path, [b"x" * 1_000_000] * 40)
    assert max(len(frame) for frame in frames) < LARGEST
    assert arrived == dict.fromkeys(range(40), b"x" * 1_000_000)


async def test_small_receipts_share_a_frame(tmp_path: Path) -> None:
    frames, arrived = await sent(tmp_path, [b"x"] * 600)
    assert [len(decode_receipts(frame).receipts) for frame in frames] == [256, 256, 88]
    assert list(arrived) == list(range(600))


async def test_an_answer_too_large_for_the_broker_is_left_out_and_its_outcome_is_returned(tmp_path: Path) -> None:
    frames, arrived = await sent(tmp_path, [b"x" * LARGEST, b"y"])
    assert max(len(frame) for frame in frames) < LARGEST
    assert arrived == {0: None, 1: b"y"}


async def test_a_record_of_a_request_that_is_too_large_for_the_broker_is_left_out(tmp_path: Path) -> None:
    frames, arrived = await sent(tmp_path, [b"y"], request=b"x" * LARGEST)
    assert max(len(frame) for frame in frames) < LARGEST
    assert arrived == {0: b"y"}
