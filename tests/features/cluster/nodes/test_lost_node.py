"""A node whose disk is gone: `esb nodes forget` says and records what is lost, and its messages can be sent again."""

import json
import shutil
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest
from support.encryption import encrypting
from support.fault_proxy import Proxy
from support.nodes import BEGIN, Node, controlled
from support.page_client import confirm
from support.servers.rabbit import Rabbit
from support.waiting import until

from esb import Rejected
from esb.features.cluster.losses import read_losses
from esb.features.cluster.nodes.store_mark import StoreMark
from esb.features.cluster.store import cluster_keys
from esb.testing.harness import Double

HOLDING = (
    BEGIN
    + """
[target.erp]
memory = "erp"
[target.crm]
memory = "crm"
[route.later]
from = {{ memory = "later" }}
do = [{{ delay = "1h" }}]
to = ["erp"]
[route.refused]
from = {{ memory = "refused" }}
to = ["crm"]
[route.orders]
from = {{ memory = "orders" }}
do = [{{ read = "json", bad = "quarantine" }}]
to = ["erp"]
"""
)
ONCE = (
    BEGIN
    + """
[retry.careful]
unknown = {{ as = "park" }}
[target.erp]
memory = "erp"
[target.bank]
memory = "bank"
retry = "careful"
[route.orders]
from = {{ memory = "orders" }}
do = [{{ read = "json" }}]
once = "{{body.id}}"
to = ["erp", "bank"]
[route.rows]
from = {{ memory = "rows" }}
do = [{{ read = "json" }}, {{ split = "body.rows", once = "{{body.id}}" }}]
to = ["erp", "bank"]
[route.lists]
from = {{ memory = "lists" }}
once = "{{body.id}}"
do = [{{ read = "json" }}, {{ split = "body.rows" }}]
to = ["erp", "bank"]
"""
)
MESSAGES = {"orders": '{"id": 1}', "rows": '{"rows": [{"id": 2}]}', "lists": '{"id": 3, "rows": [{"n": 1}]}'}
HELD = "3 waiting for erp, 2 dead letters for crm, 1 quarantined in orders"


def members(node: Node) -> dict[str, bool]:
    return {item.name: item.stopped for item in node.bus.cluster.membership.member_list.members.values()}


async def count(node: Node, rows: str) -> int:
    return await node.bus.store.query(lambda db: db.execute(f"SELECT count(*) FROM {rows}").fetchone()[0])


async def has(node: Node, rows: str, wanted: int) -> None:
    async def is_reached() -> bool:
        return await count(node, rows) == wanted

    await until(is_reached)


def refusing() -> dict[str, Double]:
    async def refuse(delivery: Any) -> None:
        raise Rejected("no such customer")

    doubles = {"erp": Double("erp"), "crm": Double("crm")}
    doubles["crm"].deliver = refuse
    return doubles


async def lose_node(stack: AsyncExitStack, folder: Path, url: str, text: str, *names: str) -> list[Node]:
    """Running nodes with these names, beside a stopped node "gone" that holds messages."""
    group = f"g{uuid4().hex[:8]}"
    nodes = [await stack.enter_async_context(controlled(folder, url, text, group, n, refusing())) for n in names]
    async with controlled(folder, url, text, group, "gone", refusing()) as gone:
        await until(lambda: all("gone" in members(node) for node in nodes))
        for route in ["later"] * 3 + ["refused"] * 2 + ["orders"]:
            await gone.send("{no json", route)
        await has(gone, "delivery WHERE state = 'dead'", 2)
    await until(lambda: all(members(node)["gone"] for node in nodes))
    return nodes


async def test_forget_names_the_loss_and_every_node_keeps_it_until_the_node_is_back(
    broker: Rabbit, tmp_path: Path
) -> None:
    async with AsyncExitStack() as stack:
        one, two = await lose_node(stack, tmp_path, broker.url, HOLDING, "a", "b")
        shown, notice = await confirm(one.bus, "/ui/system", "Forget the node…")
        assert HELD in shown and HELD in notice and "gone" not in members(one)
        assert HELD in (await two.type("actions")).stdout
        await until(lambda: two.bus.store.query(read_losses))
        account = await two.type("account")
        assert account.exit_code == 0 and account.stderr.endswith("balanced, without what was lost\n")
        assert account.stdout.count("! lost with node gone, as of 20") == 1 and HELD in account.stdout
        (loss,) = (await one.ask("/account"))["lost"]
        assert [item["count"] for item in loss["counts"]] == [3, 2, 1], "two nodes report it, and it counts once"

        async def is_back() -> bool:
            return not (await one.ask("/account"))["lost"]

        async with controlled(tmp_path, broker.url, HOLDING, one.bus.config.bus.name, "gone"):
            await until(is_back)


async def test_forget_asks_and_a_script_needs_yes(
    broker: Rabbit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with AsyncExitStack() as stack:
        (one,) = await lose_node(stack, tmp_path, broker.url, HOLDING, "a")
        refused = await one.type("nodes", "forget", "gone")
        assert refused.exit_code == 2 and HELD in refused.stderr and "--yes" in refused.stderr
        monkeypatch.setattr("esb.features.cluster.commands.can_ask", lambda: True)
        monkeypatch.setattr("click.confirm", lambda *_, **__: False)
        assert (await one.type("nodes", "forget", "gone")).exit_code == 1
        assert members(one) == {"gone": True} and not await count(one, "action WHERE what IN ('forget', 'lost')")
        done = await one.type("nodes", "forget", "gone", "--yes", "--json")
        assert json.loads(done.stdout)["lost"]["summary"].startswith(HELD)
        assert members(one) == {}


async def test_the_loss_of_a_node_without_a_mark_is_not_known(
    broker: Rabbit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def as_an_older_node(self: StoreMark) -> None:
        pass

    monkeypatch.setattr(StoreMark, "check", as_an_older_node)
    async with AsyncExitStack() as stack:
        (one,) = await lose_node(stack, tmp_path, broker.url, HOLDING, "a")
        done = await one.type("nodes", "forget", "gone")
        assert (done.exit_code, done.stdout) == (0, "removed gone\n") and "held is not known" in done.stderr
        assert "! lost with node gone: not known\n" in (await one.type("account")).stdout


async def send_all(node: Node) -> None:
    for route, body in MESSAGES.items():
        await node.send(body, route)


async def check_sent_again(node: Node, first_ids: set[str]) -> None:
    """Sends the lost messages again. The target that takes repeats gets them, and for the other one they are parked."""
    erp, bank = node.targets["erp"], node.targets["bank"]
    erp.forget(), bank.forget()
    await send_all(node)
    await has(node, "delivery WHERE target = 'bank' AND state = 'parked'", 3)
    await until(lambda: len(erp.taken) == 3)
    assert all(item.maybe_sent for item in erp.taken) and not bank.taken
    assert len(first_ids & {item.id for item in erp.taken}) >= 2, "the ids of the keys of messages"
    await node.send('{"id": 99}')
    await until(lambda: bank.taken)
    assert not bank.taken[0].maybe_sent and await node.balanced()


@pytest.mark.parametrize("group_is", ["three nodes", "decided by an older node", "one node without its broker"])
async def test_messages_of_a_forgotten_node_can_be_sent_again_r27(
    group_is: str, broker: Rabbit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if group_is == "decided by an older node":
        claim = cluster_keys.claim_keys
        monkeypatch.setattr(cluster_keys, "claim_keys", lambda transaction, keys, is_lost: claim(transaction, keys))
    group, doubles = f"g{uuid4().hex[:8]}", {"erp": Double("erp"), "bank": Double("bank")}
    async with AsyncExitStack() as stack:
        way = await stack.enter_async_context(Proxy(broker.port).serving())
        names = "a" if group_is.startswith("one") else "ab"
        nodes = [await stack.enter_async_context(controlled(tmp_path, way.url, ONCE, group, n, doubles)) for n in names]
        one = nodes[0]
        async with controlled(tmp_path, broker.url, ONCE, group, "gone", doubles) as gone:
            await until(lambda: all(len(members(node)) == len(nodes) for node in (*nodes, gone)))
            await send_all(gone)
            await has(gone, "delivery WHERE state = 'delivered'", 6)
        await until(lambda: members(one)["gone"])
        assert (await one.ask("/nodes/forget", name="gone"))["lost"]["counts"] == []
        await until(lambda: all("gone" not in members(node) for node in nodes))
        await check_sent_again(one, {item.id for item in doubles["erp"].taken})
        if group_is == "three nodes":
            repeat = await nodes[1].send(MESSAGES["orders"])
            await has(nodes[1], f"message WHERE uid = '{repeat.id}' AND state = 'dropped'", 1)
        elif names == "a":
            way.refuse(True)
            way.cut()
            await until(lambda: not one.bus.cluster.node.broker.connected)
            await one.send('{"id": 100}')
            await has(one, "delivery", 10)


async def test_only_the_keys_that_a_restored_node_lacks_are_free_also_with_encryption_r29(
    broker: Rabbit, tmp_path: Path
) -> None:
    group, doubles = f"g{uuid4().hex[:8]}", {"erp": Double("erp"), "bank": Double("bank")}
    encrypting(ONCE, tmp_path / "b")
    text = encrypting(ONCE, tmp_path / "a")
    async with controlled(tmp_path, broker.url, text, group, "a", doubles) as one:
        async with controlled(tmp_path, broker.url, text, group, "b", doubles) as two:
            await until(lambda: members(one) and members(two))
            await two.send('{"id": 50}')
            await has(two, "delivery WHERE state = 'delivered'", 2)
            await two.bus.cluster.node.mark.write()
            assert (await two.type("backup", str(tmp_path / "monday"))).exit_code == 0
            await send_all(two)
            await has(two, "delivery WHERE state = 'delivered'", 8)
        shutil.rmtree(tmp_path / "b" / "var")
        assert (await two.type("restore", str(tmp_path / "monday"))).exit_code == 0
        async with controlled(tmp_path, broker.url, text, group, "b", doubles) as two:
            assert two.bus.services.healths["restore"].state == "degraded", "it starts paused, and does not end"
            await two.type("resume", "bus")
            await until(lambda: any(item.scope == "restore" for item in one.bus.cluster.membership.member_list.notices))
            await check_sent_again(one, {item.id for item in doubles["erp"].taken})
            repeat = await one.send('{"id": 50}')
            await has(one, f"message WHERE uid = '{repeat.id}' AND state = 'dropped'", 1)
