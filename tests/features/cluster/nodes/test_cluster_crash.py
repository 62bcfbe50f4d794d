"""The crash matrix on RabbitMQ: nodes, brokers and connections die under load, and nothing is lost (R22 to R26)."""

import json
import os
import sys
from pathlib import Path

import pytest
from support.cluster_run import ClusterRun, broker_dies, cutting_off, freezing, killing
from support.fault_proxy import Proxy
from support.servers.rabbit import Rabbit, rabbit
from support.waiting import until

from esb.features.cluster.inbox.frames import ANSWER_TIMEOUT_S

pytestmark = pytest.mark.slow

SABOTAGE = """
import sys
from pathlib import Path
from esb.features.cluster.nodes.consumer import DeliveryConsumer
from esb.features.cluster.rabbitmq.consumers import Consumers

honest, acknowledge, acknowledged = DeliveryConsumer.on_frame, Consumers.acknowledge, set()

async def once(self, frame):
    # The broker closes a channel on which a frame is acknowledged twice, and then the node receives nothing to lose.
    if (key := (frame.queue, frame.channel, frame.tag)) not in acknowledged:
        acknowledged.add(key)
        await acknowledge(self, frame)

async def early(self, frame):
    await self._broker.acknowledge(frame)
    await honest(self, frame)
    if self.target == "one" and len(self._ready.rows) > 50:
        Path("../many-wait").touch()

DeliveryConsumer.on_frame, Consumers.acknowledge = early, once
from esb.cli import main
sys.argv[:1] = ["esb", "run"]
main()
"""


@pytest.mark.rabbitmq
@pytest.mark.parametrize(
    ("ends", "count"),
    [
        pytest.param(("kill",), 800, id="short", marks=pytest.mark.timeout(1500)),
        pytest.param(("kill", "kill", "stop"), 5000, id="long", marks=pytest.mark.soak),
    ],
)
async def test_kills_of_nodes_and_crashes_of_the_broker_lose_nothing_and_keep_the_order_r25(
    tmp_path: Path, ends: tuple[str, ...], count: int
) -> None:
    """Messages of 100 keys for a target that fails a tenth of the time, delivered by whichever node has the partition.
    For each end of the broker four nodes die: while the broker is there, and while it is not."""
    with rabbit(tmp_path / "broker") as own:
        run = ClusterRun(tmp_path / "nodes", own.url, enough=count, is_encrypted=True)
        deaths = [broker_dies(own, by=by, meanwhile=killing("a")) for by in ends]
        rounds = [[killing("b"), killing("a", "b"), death] for death in deaths]
        await run.run([*(event for each in rounds for event in each), lambda run: run.acknowledging(count)])
        print(f"acknowledged {len(run.acknowledged)}, events {run.events}")
        run.judge(count)
        assert len({json.loads(bodies[0])["key"] for bodies in run.peers["two"].bodies.values()}) >= 100


@pytest.mark.parametrize(
    ("rounds", "count"),
    [
        pytest.param([("kill", 2)], 400, id="short", marks=pytest.mark.timeout(1500)),
        pytest.param([("kill", 0), ("stop", 8), ("kill", 30)], 5000, id="long", marks=pytest.mark.soak),
    ],
)
async def test_with_homes_nothing_is_lost_and_no_key_ends_with_an_older_value_r25(
    broker: Rabbit, tmp_path: Path, rounds: list[tuple[str, int]], count: int
) -> None:
    """Each fault hits both nodes, so once the home and once the other. A round names the broker's end, and the seconds
    for which a node is cut off. The home is frozen until the other node leaves messages in its inbox."""
    async with Proxy(broker.port).serving() as first, Proxy(broker.port).serving() as second:
        proxies = {"a": first, "b": second}
        run = ClusterRun(
            tmp_path, broker.url, enough=count, is_encrypted=True, has_homes=True, has_plugin=True, proxies=proxies
        )
        events = []
        for by, seconds in rounds:
            events += [freezing(ANSWER_TIMEOUT_S + 1 + seconds / 2), freezing(seconds, is_home=False)]
            events += [cutting_off("a", seconds), cutting_off("b", seconds), killing("a"), killing("b")]
            events += [broker_dies(broker, by=by, meanwhile=killing("a", "b")), ClusterRun.wait_for_broker]
        await run.run([*events, lambda run: run.acknowledging(count)])
    print(f"acknowledged {len(run.acknowledged)}, held {len(run.overtaken)}, of these released {run.released}")
    run.judge(count)
    assert run.outdated() == {}


@pytest.mark.timeout(600)
async def test_the_harness_catches_a_build_that_acknowledges_frames_before_their_outcome(
    broker: Rabbit, tmp_path: Path
) -> None:
    run = ClusterRun(tmp_path, broker.url, program=(sys.executable, "-c", SABOTAGE))

    async def dies_with_deliveries(run: ClusterRun) -> None:
        run.peers["one"].withholds = True
        await until(lambda: run.peers["one"].unanswered)
        (tmp_path / "many-wait").unlink(missing_ok=True)
        await until((tmp_path / "many-wait").exists)
        await run.acknowledging(len(run.acknowledged) + 100)
        await run.kill("a", "b")
        run.peers["one"].withholds = False

    await run.run([dies_with_deliveries], patience=5)
    assert run.lost()


@pytest.mark.parametrize(
    "rounds", [1, pytest.param(int(os.environ.get("ESB_SOAK_KILLS", "60")) // 3, marks=pytest.mark.soak)]
)
async def test_kills_of_one_node_and_of_both_lose_nothing(broker: Rabbit, tmp_path: Path, rounds: int) -> None:
    run = ClusterRun(tmp_path, broker.url, seed=11)
    kills = [killing("a"), killing("b"), killing("a", "b")] * rounds
    await run.run([*kills, lambda run: run.acknowledging(500)])
    run.judge(500)
