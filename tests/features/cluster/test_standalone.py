"""A bus without a broker or further workers: each null object behaves like a cluster of one process."""

import inspect
from pathlib import Path
from typing import Any

import pytest
from support.small_configs import BEGIN, loaded

from esb.admin.control_bus import create_control_bus
from esb.clock import SystemClock
from esb.engine.delivery.target_limits import LocalLimits
from esb.engine.ingress.forwarding import NoForwarding
from esb.engine.ingress.other_stores import NoOtherStores
from esb.engine.ingress.source_runner import SourceState
from esb.engine.peers import read_node_name
from esb.engine.standalone import LocalPlacement, NoPeers, SingleWorker, StandaloneNode
from esb.engine.store.opening import open_store
from esb.errors import Busy, EsbError
from esb.features.cluster.endpoints import list_nodes
from esb.features.cluster.nodes.group_node import GroupNode
from esb.features.cluster.nodes.leases import NodePlacement
from esb.features.cluster.nodes.membership import Membership
from esb.features.workers.message_forwarding import MessageForwarding
from esb.features.workers.repeats.finder import RepeatFinder
from esb.features.workers.shared_limits import SharedLimits
from esb.features.workers.worker import WorkerPlacement
from esb.features.workers.worker_group import WorkerGroup
from esb.message.values.filled_key import FilledKey
from esb.plugin.sources import Incoming, Share
from esb.testing.harness import open_harness

ROUTE = '[route.orders]\nfrom = { memory = "in" }\nto = ["erp"]\n'
PAIRS = [
    (StandaloneNode, GroupNode),
    (NoPeers, Membership),
    (SingleWorker, WorkerGroup),
    (NoForwarding, MessageForwarding),
    (NoOtherStores, RepeatFinder),
    (LocalPlacement, NodePlacement),
    (LocalPlacement, WorkerPlacement),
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


async def test_a_single_worker_has_no_others_and_runs_every_source(tmp_path: Path) -> None:
    worker = SingleWorker(tmp_path)
    assert (worker.number, worker.count, worker.others, worker.find_retired()) == (1, 1, (), [])
    assert worker.store_folder(1) == worker.folder == tmp_path
    assert worker.own_folder is None
    placement, route = LocalPlacement(), loaded(BEGIN + ROUTE).routes["orders"]
    state = SourceState(route=route, spec=route.sources[0], name="route.orders")
    async with placement.exclusive("job", lambda: None), placement(state) as share:
        assert isinstance(share, Share)
        assert share.takes("any file")


async def test_a_single_worker_accepts_every_message() -> None:
    forwarding, message = NoForwarding(), Incoming(body=b"{}")
    assert forwarding.owner_before_planning("orders", message) is None
    assert forwarding.owner_after_planning("orders", message, FilledKey("4711")) is None
    assert [type(item) for item in await forwarding.forward(2, "orders", "http", [message])] == [Busy]


async def test_a_standalone_node_reads_from_the_outbox_and_owns_all_state() -> None:
    async with open_harness(BEGIN + ROUTE) as harness:
        config, cluster, replies = harness.bus.config, harness.bus.cluster, harness.bus.pending_replies
        node = cluster.node
        source = node.lane_source(config.targets["erp"])
        assert source.is_local
        assert source.pending_replies is replies
        assert source.owns_key("any")
        assert all(cluster.owns_state(route, None) for route in config.routes)
        await node.recover_sent(())
        await node.wait_until_unique()
        assert not node.queues
        assert not cluster.has_shared_keys("orders")
        cluster.wake_key_requests()
        assert harness.bus.staged._recheck.is_set()
        (local,) = (await list_nodes(create_control_bus(harness.bus), {}))["nodes"]
        assert (local["id"], local["state"], local["table"]) == (harness.bus.store.node, "here", config.hash)


async def test_a_standalone_member_pauses_in_its_own_store_and_reaches_nobody(tmp_path: Path) -> None:
    async with open_store(tmp_path / "var", clock=SystemClock()) as store:
        membership = NoPeers(store)
        await membership.load()
        await membership.run()
        assert (membership.name_of(store.node), membership.other_ids) == (read_node_name(), ())
        assert (await membership.request("GET", "/status", b"{}")).replies == {}
        await membership.set_pause("target", "erp", reason="test")
        await membership.clear_pause("target", "erp")
        assert membership.active_notice("target", "erp") is None


async def test_without_a_broker_there_are_no_topics_of_other_buses() -> None:
    async with open_harness(BEGIN + ROUTE) as harness:
        assert harness.bus.cluster.remote_topics is None
        harness.bus.subscriptions._remote["orders"] = ("other", "#")
        with pytest.raises(EsbError, match="this bus has none"):
            harness.bus.subscriptions.events("orders")


async def test_the_limits_of_one_process_let_each_worker_of_a_lane_deliver() -> None:
    spec = loaded(BEGIN + ROUTE).targets["erp"]
    limits = LocalLimits(SystemClock())
    slots = limits.slots(spec)
    for _ in range(100):
        slots.release(await slots.acquire())
    await limits.token_bucket(spec).acquire()
