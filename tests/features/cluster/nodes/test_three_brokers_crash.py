"""The crash run on three RabbitMQ nodes: a majority keeps every queue, and without one the bus waits."""

import asyncio
from pathlib import Path

import pytest
from support.cluster_run import ClusterRun, broker_dies
from support.servers.rabbit import cluster
from support.waiting import prolong_fault


@pytest.mark.timeout(600)
@pytest.mark.rabbitmq
@pytest.mark.parametrize(
    ("loses_majority", "pause"),
    [pytest.param(False, 0.5, id="one"), pytest.param(True, 0.1, id="two", marks=pytest.mark.soak)],
)
async def test_nothing_is_lost_when_a_leader_freezes_and_one_or_two_of_three_brokers_die(
    loses_majority: bool, pause: float, tmp_path: Path
) -> None:
    with cluster(tmp_path / "brokers") as brokers:
        hosts = ",".join(f"127.0.0.1:{node.port}" for node in brokers)
        run = ClusterRun(tmp_path / "nodes", f"amqp://guest:guest@{hosts}/?heartbeat=2", pause=pause, enough=2_000)

        async def leader_stands_still(run: ClusterRun) -> None:
            """It keeps its connections, and says nothing for longer than the heartbeat."""
            queues = await asyncio.to_thread(brokers[0].ctl, "list_queues", "name", "leader")
            (line,) = [line for line in queues.splitlines() if ".target.one" in line]
            (leader,) = [node for node in brokers if node.node in line]
            leader.pause()
            await prolong_fault(8)
            leader.go_on()

        async def two_die(run: ClusterRun) -> None:
            for node in brokers[:2]:
                await asyncio.to_thread(node.kill)
            await prolong_fault(2)
            for node in brokers[:2]:
                await asyncio.to_thread(node.launch)
            for node in brokers[:2]:
                await asyncio.to_thread(node.ready)

        faults = [leader_stands_still, broker_dies(brokers[0], by="kill")]
        if loses_majority:
            faults.append(two_die)
        await run.run([*faults, lambda run: run.acknowledging(200)], patience=300)
        run.judge(200)
