"""A bus without a broker or further workers: each null object behaves like a cluster of one process."""

from __future__ import annotations

import asyncio
import inspect
from pathlib import Path
from typing import Any

import pytest
from support.small_configs import BEGIN, loaded

from esb.clock import SystemClock
from esb.engine.delivery.target_limits import LocalLimits
from esb.engine.ingress.forwarding import NoForwarding
from esb.engine.routing.reply_correlation import PendingReplies
from esb.engine.standalone import (
    LocalKeys,
    LocalLeases,
    NoTopicBridge,
    SingleWorker,
    StandaloneMembership,
    StandaloneNode,
)
from esb.engine.store.opening import open_store
from esb.errors import Busy, EsbError
from esb.features.cluster.nodes.group_node import GroupNode
from esb.features.cluster.nodes.idempotency_keys import IdempotencyKeys
from esb.features.cluster.nodes.leases import Leases
from esb.features.cluster.nodes.member_list import Member
from esb.features.cluster.nodes.membership import Membership
from esb.features.cluster.nodes.topic_bridge import TopicBridge
from esb.features.workers.message_forwarding import MessageForwarding
from esb.features.workers.ownership import Ownership
from esb.features.workers.shared_limits import SharedLimits
from esb.features.workers.worker_group import WorkerGroup
from esb.plugin.interfaces import Incoming, Share

ROUTE = '[route.orders]\nfrom = { memory = "in" }\nto = ["erp"]\n'
PAIRS = [
    (StandaloneNode, GroupNode),
    (StandaloneMembership, Membership),
    (SingleWorker, WorkerGroup),
    (NoForwarding, MessageForwarding),
    (NoTopicBridge, TopicBridge),
    (LocalLeases, Leases),
    (LocalKeys, IdempotencyKeys),
    (LocalLimits, SharedLimits),
]


def parameters(method: Any) -> list[str]:
    return list(inspect.signature(method).parameters)


@pytest.mark.parametrize(("null", "real"), PAIRS, ids=lambda item: item.__name__)
def test_a_null_object_has_the_methods_of_the_part_that_it_replaces(null: type, real: type) -> None:
    methods = {name: item for name, item in vars(null).items() if inspect.isfunction(item) and name[0] != "_"}
    assert methods
    for name, method in methods.items():
        assert parameters(method) == parameters(getattr(real, name)), name


async def test_a_single_worker_owns_every_key_and_runs_every_source(tmp_path: Path) -> None:
    worker = SingleWorker(tmp_path)
    assert worker.key_owner("any") == worker.number
    assert worker.store_folder(1) == worker.folder == tmp_path
    assert worker.own_folder is None
    async with worker.lease("source", 1, lambda: None) as lease, worker.share("source") as share:
        assert isinstance(lease, Share)
        assert share.takes("any file")
    worker.save_checkpoint("source", b"12")
    assert worker.read_checkpoint("source") is None
    with pytest.raises(Busy):
        await worker.request(2, "hello", str)


async def test_a_single_worker_accepts_every_message() -> None:
    forwarding, message = NoForwarding(), Incoming(body=b"{}")
    assert forwarding.owner_before_planning("orders", message) is None
    assert forwarding.owner_after_planning("orders", message, "4711") is None
    assert [type(item) for item in await forwarding.forward(2, "orders", "http", [message])] == [Busy]


async def test_a_standalone_node_reads_from_the_outbox_and_owns_all_state(tmp_path: Path) -> None:
    config, clock = loaded(BEGIN + ROUTE), SystemClock()
    async with open_store(tmp_path / "var", clock=clock) as store:
        replies = PendingReplies(clock)
        node = StandaloneNode(store, clock, replies, SingleWorker(tmp_path), Ownership(config, 1))
        source = node.lane_source(config.targets["erp"])
        assert source.is_local
        assert source.pending_replies is replies
        assert source.owns_key("any")
        assert all(node.owns_state(route, None) for route in config.routes)
        await node.recover_sent(())
        await node.wait_until_unique()
        assert await node.reclaim("erp") == 0
        decided = asyncio.Event()
        node.share_idempotency_keys(decided).wake()
        assert decided.is_set()


async def test_a_standalone_member_pauses_in_its_own_store_and_reaches_nobody(tmp_path: Path) -> None:
    async with open_store(tmp_path / "var", clock=SystemClock()) as store:
        me = Member("a", "one")
        membership = StandaloneMembership(me, store)
        await membership.load()
        await membership.run()
        assert membership.state_of(me) == "here"
        assert (await membership.request("GET", "/status", b"{}")).replies == {}
        await membership.set_pause("target", "erp", reason="test")
        await membership.clear_pause("target", "erp")
        assert membership.member_list.active_notice("target", "erp") is None


async def test_without_a_broker_there_are_no_topics_of_other_buses() -> None:
    bridge = NoTopicBridge()
    assert not bridge.waiting
    with pytest.raises(EsbError, match="this bus has none"):
        bridge.listen("orders", "other", "#")


async def test_the_limits_of_one_process_let_each_worker_of_a_lane_deliver() -> None:
    spec = loaded(BEGIN + ROUTE).targets["erp"]
    limits = LocalLimits(SystemClock())
    slots = limits.slots(spec)
    for _ in range(100):
        slots.release(await slots.acquire())
    await limits.token_bucket(spec).acquire()
