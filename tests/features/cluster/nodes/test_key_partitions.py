"""Each partition of keys has one owner at any time, also when nodes or the broker fail (R27)."""

from types import SimpleNamespace
from typing import Any

import pytest

from esb.engine.peers import GroupNotice
from esb.features.cluster.nodes.key_partitions import KeyPartitions
from esb.features.cluster.nodes.member_list import GroupMember, MemberList
from esb.features.cluster.owner_targets import PARTITION_COUNT
from esb.features.cluster.rabbitmq.topology import Topology


class Locks:
    """The locks of a broker, for all nodes. `life` counts the connections of one."""

    def __init__(self, kept: dict[str, str]) -> None:
        self.connection_count = 1
        self.kept = kept

    async def is_held(self, name: str) -> bool:
        return name in self.kept

    async def acquire(self, name: str, mark: str) -> str:
        return self.kept.setdefault(name, mark)


class Peers:
    """The others, all of them there but for those who are `away`."""

    def __init__(self, me: str, others: str) -> None:
        self.member_list = MemberList(GroupMember(me, me))
        self.member_list.members = {name: GroupMember(name, name) for name in others}
        self.away = ""

    def state_of(self, member: GroupMember) -> str:
        return "silent" if member.id in self.away else "up"


class Store:
    async def query(self, call: Any) -> Any:
        return []


def nodes(kept: dict[str, str], names: str = "ab") -> dict[str, KeyPartitions]:
    found = {}
    for name in names:
        broker: Any = SimpleNamespace(permanent_locks=Locks(kept))
        peers: Any = Peers(name, names.replace(name, ""))
        store: Any = Store()
        found[name] = KeyPartitions(store, broker, Topology("g"), peers, lambda *_, **__: None, lambda: None)
    return found


async def check_all(*nodes: KeyPartitions) -> None:
    for _ in range(2):
        for node in nodes:
            await node._update()


@pytest.fixture(autouse=True)
def at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("esb.features.cluster.nodes.key_partitions.START_DELAY_S", -1e12)
    monkeypatch.setattr("esb.features.cluster.nodes.key_partitions.REBALANCE_INTERVAL_S", -1.0)


async def test_each_node_owns_its_partitions_and_all_nodes_agree() -> None:
    one, two = nodes({}).values()
    await check_all(one, two)
    assert one.owners == two.owners
    assert set(one.owners) == set(range(PARTITION_COUNT))
    assert set(one.owners.values()) == {"a", "b"}


async def test_the_partitions_of_a_node_pass_to_others_only_when_it_is_removed() -> None:
    one, two = nodes({}).values()
    await check_all(one, two)
    peers: Any = one._membership
    peers.away = "b"
    await check_all(one)
    assert set(one.owners.values()) == {"a", "b"}
    peers.member_list.apply_notice(GroupNotice("node", "b", 1.0, True, "removed", None, "ann"))
    await check_all(one)
    assert set(one.owners.values()) == {"a"}
    two._broker.permanent_locks.connection_count += 1
    await check_all(two)
    assert two.owners == one.owners, "it hears so when it comes back"


async def test_all_nodes_agree_again_after_the_broker_lost_its_state() -> None:
    kept: dict[str, str] = {}
    one, two = nodes(kept).values()
    peers: Any = one._membership
    peers.away = "b"
    await check_all(one)
    assert set(one.owners.values()) == {"a"}
    peers.away = ""
    await check_all(one, two, one, two)
    assert set(one.owners.values()) == {"a", "b"}, "who comes later gets its part"
    kept.clear()
    for node in (one, two):
        node._broker.permanent_locks.connection_count += 1
    await check_all(two, one, two)
    assert one.owners == two.owners
    [new] = nodes(kept, "c").values()
    await check_all(new)
    assert new.owners == one.owners
