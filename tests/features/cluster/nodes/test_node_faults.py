"""Kills, a deadly delivery and a full disk at a node on RabbitMQ (R13, R15)."""

from pathlib import Path
from uuid import uuid4

import pytest
from support.batch_kills import killed_again_and_again, seen_once
from support.faulty_bus import (
    ended,
)
from support.full_disk import check_full_disk
from support.poison import CONFIG, DEADLY, prepared
from support.servers.rabbit import Rabbit
from support.waiting import until


@pytest.mark.timeout(300)
async def test_a_target_that_dedupes_batches_sees_each_message_once_on_rabbitmq_r13(
    tmp_path: Path, broker: Rabbit
) -> None:
    seen_once(*await killed_again_and_again(tmp_path, broker.url))


async def test_a_delivery_from_the_broker_that_kills_the_process_is_parked_after_three_crashes_r15(
    broker: Rabbit, tmp_path: Path
) -> None:
    running_bus = prepared(tmp_path)
    (tmp_path / "plugins" / "fatal.py").write_text(DEADLY)
    text = CONFIG.replace('file = "out"\nname = "{message.id}.txt"', 'deadly = "x"').replace(
        'do = [{ fatal = "x" }]\n', ""
    )
    running_bus.table.write_text(
        text.replace(
            "[bus]", f'[bus]\nname = "g{uuid4().hex[:8]}"\nhomes = false\nbroker = "amqp://127.0.0.1:{broker.port}/"'
        )
    )
    (tmp_path / "drop" / "a.txt").write_text("fatal")
    for _ in range(3):
        running_bus.start()
        assert await ended(running_bus) == 137, running_bus.tail()
    async with running_bus.running():
        (tmp_path / "drop" / "b.txt").write_text("good")

        async def left() -> list[tuple[int, int]]:
            _, status = await running_bus.ask("/status")
            return [(item["parked"], item["waiting"]) for item in status["targets"]]

        async def is_parked() -> bool:
            return await left() == [(1, 0)]

        await until(is_parked, pause=0.1)
        assert await running_bus.balanced()


async def test_a_full_disk_of_a_node_refuses_and_resumes_by_itself(broker: Rabbit, tmp_path: Path) -> None:
    await check_full_disk(tmp_path, f"amqp://127.0.0.1:{broker.port}/")
