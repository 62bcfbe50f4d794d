"""Two nodes on a broker with random faults: nothing is lost, and the first arrivals of a key keep their order (R25)."""

import asyncio
import os
import random
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest
from support import held_items
from support.memory_broker import Cluster
from support.nodes import PLAIN, Node, node
from support.store_builders import read_backlog
from support.waiting import be_slow, delay_fault, pace, until

from esb.admin.store.dead_letter_queries import Selection
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.sqlite.inflight_journal import encode_key
from esb.engine.store.startup import count_crashes
from esb.errors import Rejected, StoreError, Unavailable
from esb.features.cluster.nodes.group_node import GroupNode
from esb.testing.harness import Double

pytestmark = pytest.mark.slow

FAST = '[retry.patient]\ntransient = {{ first = "5ms", cap = "20ms", jitter = "50%" }}\n'
SEEDS = [
    0,
    *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(1, int(os.environ.get("ESB_SEEDS", "4")))),
]
"""More of them find rarer faults: `ESB_SEEDS=200` with `--tier soak`, a second each."""


@pytest.fixture(autouse=True)
def no_connections(monkeypatch: pytest.MonkeyPatch) -> None:
    """The broker is in memory: no other part of a node connects to the address in its configuration either."""

    async def refuse(**options: Any) -> None:
        raise ConnectionError("this test has no broker to connect to")

    monkeypatch.setattr("aio_pika.connect", refuse)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("order", ["", 'order_by = "{{body.k}}"\npartitions = 2'], ids=["any order", "order"])
async def test_two_nodes_lose_nothing_and_keep_the_order_on_a_faulty_broker(
    order: str, seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = Cluster(seed)
    monkeypatch.setattr("esb.features.cluster.nodes.group_node.RabbitMQBroker", cluster.node)
    for place in (
        "publisher.RETRY_DELAY_S",
        "receipts.RETRY_DELAY_S",
        "consumer.RESEND_DELAY_S",
        "consumer.CHECK_INTERVAL_S",
    ):
        monkeypatch.setattr(f"esb.features.cluster.nodes.{place}", 0.01)
    monkeypatch.setattr("esb.features.cluster.nodes.write_retry.RETRY_DELAY_S", 0.01)
    chance = random.Random(seed)
    text = PLAIN.replace('memory = "erp"', f'memory = "erp"\n{order}', 1) + FAST

    async def fail_at_random(delivery: Any) -> None:
        await be_slow(chance.choice([0, 0, 0.001]))
        if not cluster.calm and chance.random() < 0.2:
            raise Unavailable("not now")

    async with AsyncExitStack() as stack:
        one = await stack.enter_async_context(node(tmp_path, "amqp://127.0.0.1:1/", text, "g", "a"))
        two = await stack.enter_async_context(
            node(tmp_path, "amqp://127.0.0.1:1/", text, "g", "b", doubles=one.targets)
        )
        taken: list[str] = []

        async def deliver(delivery: Any) -> None:
            await fail_at_random(delivery)
            taken.append(delivery.id)

        one.targets["erp"].deliver = deliver  # type: ignore[assignment,method-assign]
        sent: dict[int, list[tuple[Node, str]]] = {}
        for number in range(200):
            key = number % 6
            place = (one, two)[key % 2]
            sent.setdefault(key, []).append((place, (await place.send(f'{{"k": "{key}"}}')).id))
            if chance.random() < 0.1:
                await pace(0.002)
            if chance.random() < 0.05:
                cluster.cut()
        for _ in range(5):
            await delay_fault(0.01)
            cluster.cut()
        cluster.calm = True

        async def over() -> bool:
            return not await read_backlog(one.bus.store) and not await read_backlog(two.bus.store)

        await until(over)
        first = list(dict.fromkeys(taken))
        for line in sent.values():
            wanted = [f"{uid}.erp" for _, uid in line]
            arrived = [name for name in first if name in set(wanted)]
            assert arrived == wanted if order else sorted(arrived) == sorted(wanted)
        assert await one.balanced()
        assert await two.balanced()


SLOW = [0, 0.01, 0.05]
"""Seconds for an answer, so that frames wait in the queues."""


class Pair:
    """Two nodes that die, pause, lose frames and reclaim deliveries, and a target that refuses some for good."""

    def __init__(self, folder: Path, text: str, cluster: Cluster, chance: random.Random) -> None:
        self.taken: list[str] = []
        self.answers = [0, 0, 0.001]
        self._folder = folder
        self.texts = [text]
        self.urls = ["amqp://127.0.0.1:1/"]
        self._cluster = cluster
        self._chance = chance
        self._doubles: dict[str, Double] = {}
        self.add("erp")
        self._open: dict[str, tuple[Any, Node]] = {}

    async def _deliver(self, delivery: Any) -> None:
        await be_slow(self._chance.choice(self.answers))
        if not self._cluster.calm and self._chance.random() < 0.3:
            raise self._chance.choice([Unavailable("not now"), Unavailable("not now"), Rejected("never")])
        self.taken.append(delivery.id)

    def add(self, target: str) -> None:
        """Another target of the same mood."""
        self._doubles[target] = Double(target)
        self._doubles[target].deliver = self._deliver  # type: ignore[method-assign,assignment]

    def __getitem__(self, name: str) -> Node:
        return self._open[name][1]

    async def begin(self, name: str) -> None:
        url = self._chance.choice(self.urls)
        made = node(self._folder, url, self._chance.choice(self.texts), "g", name, self._doubles)
        self._open[name] = (made, await made.__aenter__())

    async def end(self, name: str, *, killed: bool = False) -> None:
        made, one = self._open.pop(name)
        if killed:
            one.bus.drain = _at_once  # type: ignore[method-assign]
            writer = one.bus.store.writer
            writer.enqueue_transaction = writer.enqueue_settlement = writer.enqueue_settlements = _refused
        await made.__aexit__(None, None, None)

    async def inject_fault(self) -> None:
        name = self._chance.choice("ab")
        pauses = self[name].bus.pauses
        match self._chance.randrange(8):
            case 0 | 1:
                self._cluster.cut()
            case 2:
                await pauses.pause("target", "erp", "a person says so")
            case 3:
                await pauses.resume("target", "erp")
            case 4:
                if isinstance(node := self[name].bus.cluster.node, GroupNode):
                    await node.sent_deliveries.reclaim(["erp"])
            case 5:
                await self.release(name)
            case _:
                await self.end(name, killed=self._chance.random() < 0.5)
                await self.begin(name)

    async def release(self, name: str) -> None:
        for box in ("dead", "parked"):
            await held_items.release(self[name].bus.store, box, Selection(), OperatorAction(what="release"))  # type: ignore[arg-type]
        self[name].bus.outbound.wake()

    async def over(self) -> bool:
        """Nothing waits any more, neither for the target nor for a person, who releases whatever does."""
        for name in "ab":
            for target in self[name].bus.config.targets:
                await self[name].bus.pauses.resume("target", target)
            await self.release(name)
        return not any([await self[name].unsettled() for name in "ab"])


async def _at_once() -> bool:
    return True


def _refused(*_: Any) -> asyncio.Future[Any]:
    future: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
    future.set_exception(StoreError("killed"))
    return future


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("stuck", ["", "block", "skip", "park-key"])
async def test_nothing_is_lost_when_nodes_die_and_a_target_refuses(
    stuck: str, seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster, chance = Cluster(seed), random.Random(seed)
    monkeypatch.setattr("esb.features.cluster.nodes.group_node.RabbitMQBroker", cluster.node)
    for place in (
        "publisher.RETRY_DELAY_S",
        "sent_deliveries.RETRY_DELAY_S",
        "receipts.RETRY_DELAY_S",
        "consumer.RESEND_DELAY_S",
        "consumer.CHECK_INTERVAL_S",
    ):
        monkeypatch.setattr(f"esb.features.cluster.nodes.{place}", 0.01)
    monkeypatch.setattr("esb.features.cluster.nodes.write_retry.RETRY_DELAY_S", 0.01)
    order = f'order_by = "{{{{body.k}}}}"\npartitions = 2\nwhen_stuck = "{stuck}"' if stuck else ""
    pair = Pair(tmp_path, PLAIN.replace('memory = "erp"', f'memory = "erp"\n{order}', 1) + FAST, cluster, chance)
    await pair.begin("a")
    await pair.begin("b")
    sent: dict[int, list[str]] = {}
    for number in range(150):
        key = number % 6
        pad = "x" * chance.choices([0, 70_000, 1_100_000], [94, 5, 1])[0]
        sent.setdefault(key, []).append((await pair["ab"[key % 2]].send(f'{{"k": "{key}", "pad": "{pad}"}}')).id)
        if chance.random() < 0.1:
            await pace(0.002)
        if chance.random() < 0.08:
            await pair.inject_fault()
    cluster.calm = True
    await until(pair.over)
    first = list(dict.fromkeys(pair.taken))
    for line in sent.values():
        wanted = [f"{uid}.erp" for uid in line]
        arrived = [name for name in first if name in set(wanted)]
        assert sorted(arrived) == sorted(wanted)
        if stuck in ("block", "park-key"):
            assert arrived == wanted
    for name in "ab":
        assert await pair[name].balanced()
        await pair.end(name)


KINDS = (
    "",
    'order_by = "{{body.k}}"',
    'order_by = "{{body.k}}"\npartitions = 2\nwhen_stuck = "skip"',
    'limit = "900/s"',
)


@pytest.mark.parametrize("seed", SEEDS)
async def test_nothing_is_lost_when_target_and_broker_change_with_each_start(
    seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster, chance = Cluster(seed), random.Random(seed)
    monkeypatch.setattr("esb.features.cluster.nodes.group_node.RabbitMQBroker", cluster.node)
    for place in (
        "publisher.RETRY_DELAY_S",
        "sent_deliveries.RETRY_DELAY_S",
        "receipts.RETRY_DELAY_S",
        "consumer.RESEND_DELAY_S",
        "consumer.CHECK_INTERVAL_S",
    ):
        monkeypatch.setattr(f"esb.features.cluster.nodes.{place}", 0.01)
    monkeypatch.setattr("esb.features.cluster.nodes.write_retry.RETRY_DELAY_S", 0.01)
    pair = Pair(tmp_path, "", cluster, chance)
    pair.texts = [PLAIN.replace('memory = "erp"', f'memory = "erp"\n{kind}', 1) + FAST for kind in KINDS]
    pair.urls.append("embedded")
    await pair.begin("a")
    await pair.begin("b")
    sent: list[str] = []
    for number in range(150):
        sent.append((await pair["ab"[number % 2]].send(f'{{"k": "{number % 6}"}}')).id)
        if chance.random() < 0.1:
            await pace(0.002)
        if chance.random() < 0.1:
            await pair.inject_fault()
    cluster.calm = True
    pair.urls.remove("embedded")
    pair.texts = [chance.choice(pair.texts)]
    for name in "ab":
        await pair.end(name)
        await pair.begin(name)
    await until(pair.over)
    assert {f"{uid}.erp" for uid in sent} == set(pair.taken)
    for name in "ab":
        assert await pair[name].balanced()
        await pair.end(name)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("order", ["any order", "order"])
async def test_nothing_is_lost_when_a_running_group_changes_its_queues(
    order: str, seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """R25: a line keeps its order over other partitions, whichever nodes have the configuration already."""
    cluster, chance = Cluster(seed), random.Random(seed)
    monkeypatch.setattr("esb.features.cluster.nodes.group_node.RabbitMQBroker", cluster.node)
    for place in (
        "publisher.RETRY_DELAY_S",
        "sent_deliveries.RETRY_DELAY_S",
        "receipts.RETRY_DELAY_S",
        "consumer.RESEND_DELAY_S",
        "consumer.CHECK_INTERVAL_S",
    ):
        monkeypatch.setattr(f"esb.features.cluster.nodes.{place}", 0.01)
    monkeypatch.setattr("esb.features.cluster.nodes.write_retry.RETRY_DELAY_S", 0.01)
    pair = Pair(tmp_path, "", cluster, chance)
    pair.answers = SLOW
    kinds = [f'order_by = "{{{{body.k}}}}"\npartitions = {n}' for n in (1, 2, 3)] if order == "order" else KINDS
    kinds = [*kinds, f'{kinds[-1]}\noff = "migration"']
    pair.texts = [PLAIN.replace('memory = "erp"', f'memory = "erp"\n{kind}', 1) + FAST for kind in kinds]
    await pair.begin("a")
    await pair.begin("b")
    sent: dict[int, list[str]] = {}
    for number in range(150):
        key = number % 6
        sent.setdefault(key, []).append((await pair["ab"[key % 2]].send(f'{{"k": "{key}"}}')).id)
        if chance.random() < 0.1:
            await pace(0.002)
        if chance.random() < 0.1:
            await pair["ab"[chance.randrange(2)]].take(chance.choice(pair.texts).format(group="g"))
        if chance.random() < 0.08:
            await pair.inject_fault()
    cluster.calm = True
    for name in "ab":
        await pair[name].take(pair.texts[0].format(group="g"))
    await until(pair.over)
    first = list(dict.fromkeys(pair.taken))
    for line in sent.values():
        wanted = [f"{uid}.erp" for uid in line]
        arrived = [name for name in first if name in set(wanted)]
        assert arrived == wanted if order == "order" else sorted(arrived) == sorted(wanted)
    for name in "ab":
        assert await pair[name].balanced()
        await pair.end(name)


def led_to(target: str, kind: str) -> str:
    """A configuration with this target alone."""
    return PLAIN.replace("erp", target).replace(f'memory = "{target}"', f'memory = "{target}"\n{kind}', 1) + FAST


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("kind", ["", 'order_by = "{{body.k}}"\npartitions = 2'], ids=["any order", "order"])
async def test_nothing_is_lost_when_a_running_group_adds_and_removes_targets_r11(
    kind: str, seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Waiting deliveries move to the other target. Each arrives, and only once where the broker has no faults."""
    cluster, chance = Cluster(seed), random.Random(seed)
    cluster.calm = calm = seed % 2 == 0
    monkeypatch.setattr("esb.features.cluster.nodes.group_node.RabbitMQBroker", cluster.node)
    monkeypatch.setattr("esb.engine.maintenance.MAINTENANCE_INTERVAL_S", 0.02)
    for place in (
        "publisher.RETRY_DELAY_S",
        "sent_deliveries.RETRY_DELAY_S",
        "receipts.RETRY_DELAY_S",
        "consumer.RESEND_DELAY_S",
        "consumer.CHECK_INTERVAL_S",
    ):
        monkeypatch.setattr(f"esb.features.cluster.nodes.{place}", 0.01)
    monkeypatch.setattr("esb.features.cluster.nodes.write_retry.RETRY_DELAY_S", 0.01)
    pair = Pair(tmp_path, led_to("erp", kind), cluster, chance)
    pair.answers = SLOW
    pair.add("wms")
    await pair.begin("a")
    await pair.begin("b")
    sent: list[str] = []
    for number in range(150):
        sent.append((await pair["ab"[number % 2]].send(f'{{"k": "{number % 6}"}}')).id)
        if chance.random() < 0.1:
            await pace(0.002)
        if chance.random() < 0.1:
            node = pair["ab"[chance.randrange(2)]]
            [old] = node.bus.config.targets
            [new] = {"erp", "wms"} - {old}
            await node.take(led_to(new, kind).format(group="g"), {old: new})
        if not calm and chance.random() < 0.05:
            cluster.cut()
    cluster.calm = True
    await until(pair.over)
    arrived = sorted(name.partition(".")[0] for name in pair.taken)
    assert (arrived if calm else sorted(set(arrived))) == sorted(sent)
    for name in "ab":
        assert await pair[name].balanced()
        await pair.end(name)


@pytest.mark.parametrize(("deaths", "policy"), [(1, "park"), (3, "transient")])
async def test_a_delivery_cut_off_by_a_crash_is_parked_by_policy_and_at_the_third_crash_r15_r16(
    deaths: int, policy: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = Cluster(0)
    cluster.calm = True
    monkeypatch.setattr("esb.features.cluster.nodes.group_node.RabbitMQBroker", cluster.node)
    text = PLAIN.replace('memory = "erp"', 'memory = "erp"\nretry = "careful"', 1)
    text += f'[retry.careful]\nunknown = {{{{ as = "{policy}" }}}}\n'
    pair = Pair(tmp_path, text, cluster, random.Random(0))
    begun, for_ever = asyncio.Event(), asyncio.Event()

    async def stands(delivery: Any) -> None:
        begun.set()
        await for_ever.wait()

    pair._doubles["erp"].deliver = stands  # type: ignore[method-assign,assignment]
    await pair.begin("a")
    uid = (await pair["a"].send("{}")).id
    await begun.wait()
    died = [(kind, encode_key(f"{uid}.erp").hex()) for kind in ("claim", "active")]
    for _ in range(deaths):
        await pair["a"].bus.store.write(lambda transaction: count_crashes(transaction, [], died))
    await pair.end("a", killed=True)
    begun.clear()
    await pair.begin("a")

    async def parked() -> bool:
        return await pair["a"]._count("delivery WHERE state = 'parked'") == 1

    await until(parked)
    assert not begun.is_set()
    await pair.end("a")


PARKS = PLAIN.replace('memory = "erp"', 'memory = "erp"\n{kind}', 1) + FAST + 'unknown = {{ as = "park" }}\n'
MEMBERS = (
    PLAIN.replace('memory = "erp"', 'any_of = ["one", "two"]\nby = "round-robin"\n{kind}', 1)
    + FAST
    + '[target.one]\nmemory = "one"\n[target.two]\nmemory = "two"\n'
)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(
    ("text", "kind"), [(PARKS, ""), (MEMBERS, 'order_by = "{{body.k}}"\npartitions = 2')], ids=["parks", "any of"]
)
async def test_a_delivery_that_may_have_arrived_is_repeated_only_by_an_operator_r16(
    text: str, kind: str, seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Whatever dies: a delivery is tried again only where the one who tried it has heard that it was not taken."""
    cluster, chance = Cluster(seed), random.Random(seed)
    monkeypatch.setattr("esb.features.cluster.nodes.group_node.RabbitMQBroker", cluster.node)
    for place in (
        "publisher.RETRY_DELAY_S",
        "sent_deliveries.RETRY_DELAY_S",
        "receipts.RETRY_DELAY_S",
        "consumer.RESEND_DELAY_S",
        "consumer.CHECK_INTERVAL_S",
    ):
        monkeypatch.setattr(f"esb.features.cluster.nodes.{place}", 0.01)
    monkeypatch.setattr("esb.features.cluster.nodes.write_retry.RETRY_DELAY_S", 0.01)
    monkeypatch.setattr("esb.features.cluster.nodes.group_node.STOP_TIMEOUT_S", 0.01)
    pair = Pair(tmp_path, text.replace("{kind}", kind), cluster, chance)
    begun: set[str] = set()
    twice: list[str] = []

    async def deliver(delivery: Any) -> None:
        if delivery.id in begun:
            twice.append(delivery.id)
        begun.add(delivery.id)
        await be_slow(chance.choice(SLOW))
        if not cluster.calm and chance.random() < 0.1:
            begun.discard(delivery.id)
            raise Unavailable("not now")

    for name in ("erp", "one", "two"):
        pair.add(name)
        pair._doubles[name].deliver = deliver  # type: ignore[method-assign,assignment]
    await pair.begin("a")
    await pair.begin("b")
    sent: list[str] = []
    for number in range(100):
        sent.append((await pair["ab"[number % 2]].send(f'{{"k": "{number % 6}"}}')).id)
        if chance.random() < 0.1:
            await pace(0.002)
        if chance.random() < 0.05:
            cluster.cut()
        if chance.random() < 0.04:
            name = chance.choice("ab")
            await pair.end(name, killed=chance.random() < 0.7)
            await pair.begin(name)
    cluster.calm = True

    async def nothing_goes() -> bool:
        rows = "delivery WHERE state = 'forwarded' OR (state = 'due' AND due IS NOT NULL)"
        return not any([await pair[name]._count(rows) for name in "ab"])

    await until(nothing_goes)
    assert not twice
    await until(pair.over)
    assert begun == {f"{uid}.erp" for uid in sent}
    for name in "ab":
        assert await pair[name].balanced()
        await pair.end(name)


@pytest.mark.parametrize("text", [PARKS, MEMBERS], ids=["parks", "any of"])
async def test_nodes_that_are_stopped_and_started_park_nothing_r16(
    text: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster, chance = Cluster(3), random.Random(3)
    cluster.calm = True
    monkeypatch.setattr("esb.features.cluster.nodes.group_node.RabbitMQBroker", cluster.node)
    for place in ("consumer.RESEND_DELAY_S", "consumer.CHECK_INTERVAL_S"):
        monkeypatch.setattr(f"esb.features.cluster.nodes.{place}", 0.01)
    monkeypatch.setattr("esb.features.cluster.nodes.write_retry.RETRY_DELAY_S", 0.01)
    pair = Pair(tmp_path, text.replace("{kind}", ""), cluster, chance)
    pair.answers = SLOW
    pair.add("one")
    pair.add("two")
    await pair.begin("a")
    await pair.begin("b")
    sent: list[str] = []
    for number in range(200):
        sent.append((await pair["ab"[number % 2]].send("{}")).id)
        if number % 20 == 19:
            name = chance.choice("ab")
            await pair.end(name)
            await pair.begin(name)

    async def over() -> bool:
        return not any([await pair[name]._count("delivery WHERE state IN ('due', 'forwarded')") for name in "ab"])

    await until(over)
    assert sorted(pair.taken) == sorted(f"{uid}.erp" for uid in sent)
    for name in "ab":
        await pair.end(name)
