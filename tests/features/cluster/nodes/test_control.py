"""The admin API of a group: one node answers for all, silent nodes are named, and a pause applies to all (R19, R27)."""

import asyncio
import json
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from uuid import uuid4

from support.fault_proxy import Proxy
from support.nodes import PLAIN, Node, controlled, group
from support.servers.rabbit import Rabbit
from support.waiting import delay_fault, until

from esb.admin.control_bus import create_control_bus
from esb.engine.delivery.expected_misses import DataEvidence
from esb.features.cluster.rabbitmq.interfaces import ControlMessage
from esb.features.replay.job import has_failed_elsewhere
from esb.plugin.targets import Receipt, Reply


def known(node: Node) -> dict[str, bool]:
    """The others by name, and whether they were stopped."""
    assert node.bus.cluster.membership is not None
    return {item.name: item.stopped for item in node.bus.cluster.membership.member_list.members.values()}


def reason(node: Node) -> str:
    """Why its target stands still."""
    pause = node.bus.outbound.lanes["erp"].flow.pause
    return "" if pause is None else pause.reason


def deaf(node: Node) -> Callable[[], Awaitable[None]]:
    """It hears nothing more, as a process that stands still, until what is given is called: then it hears all."""
    assert node.bus.cluster.node is not None
    line, heard = node.bus.cluster.node.control_channel, list[ControlMessage]()
    before = line.on_message

    async def later(item: ControlMessage) -> None:
        heard.append(item)

    line.on_message = later

    async def wake() -> None:
        line.on_message = before
        await asyncio.gather(*(before(item) for item in heard))

    return wake


async def test_one_node_answers_for_the_group_with_merged_accounts_r19(broker: Rabbit, tmp_path: Path) -> None:
    async with AsyncExitStack() as stack:
        one, two, three = await group(stack, tmp_path, broker.url, "a", "b", "c")
        sent = [await node.send("{}") for node in (one, two, three) for _ in range(20)]

        async def settled() -> bool:
            account = await one.ask("/account")
            return account["balanced"] and not sum(book["left"] for book in account["books"])

        await until(settled)
        account = await one.ask("/account")
        assert {book["book"]: book["came"] for book in account["books"]} == {"messages": 60, "deliveries": 60}
        assert "absent" not in account
        status = await two.ask("/status")
        assert status["routes"][0]["accepted"] == 60
        by = {
            f"{item.id}": node.bus.cluster.membership.member_list.local.name
            for node in (one, two, three)
            for item in node.targets["erp"].taken
        }
        for item in (sent[0], sent[-1]):
            journey = (await three.ask(f"/trace/{item.id}"))["journeys"][0]
            assert journey["node"] == ("a" if item is sent[0] else "c")
            assert journey["deliveries"][0]["node"] == by[f"{item.id}.erp"]


async def test_a_plan_and_a_replay_say_whose_messages_they_did_not_look_at(broker: Rabbit, tmp_path: Path) -> None:
    async with AsyncExitStack() as stack:
        one, two = await group(stack, tmp_path, broker.url, "a", "b")
        for node in (one, two):
            node.targets["erp"].answer("422")
        sent = await one.send("{}")
        file = one.bus.config.file
        file.write_text(
            file.read_text().replace('{ read = "json" }', '{ read = "json" }, { set = { "body.x" = "1" } }')
        )
        output = (await one.type("plan")).stdout
        assert "the last message would change" in output
        assert "! only the messages of this node were checked. For b run esb plan there" in output
        await until(lambda: _is_dead(one, sent.id))
        plan = json.loads((await one.type("plan", "--json")).stdout)
        assert plan["others"] == ["b"]
        shown = await one.type(
            "held", "replay", "--kind", "dead", "--all", "--through", f"plan:{plan['hash']}", "--diff"
        )
        assert "For b run the same command there" in shown.stdout, shown.output


async def test_one_node_replays_the_dead_letters_of_the_group_once(broker: Rabbit, tmp_path: Path) -> None:
    async with AsyncExitStack() as stack:
        one, two = await group(stack, tmp_path, broker.url, "a", "b")
        for node in (one, two):
            node.targets["erp"].answer("422", "422")
        sent = [await node.send("{}") for node in (one, two)]
        await until(lambda: _is_dead(one, sent[0].id))
        await until(lambda: _is_dead(two, sent[1].id))
        for node in (one, two):
            node.targets["erp"].forget()
        assert (await one.ask("/held/dead/preview"))["counts"] == {"same": 2}
        assert [(item["kind"], item["count"]) for item in (await one.ask("/held/held"))["groups"]] == [("dead", 2)]
        [group_of_both] = (await two.ask("/held/dead"))["groups"]
        assert (await one.ask(f"/held/dead/preview?group={group_of_both['group']}"))["counts"] == {"same": 2}
        for node in (one, two):
            assert (await node.ask("/replays", name="both", kind="dead", all=True, wait="1h"))["selected"] == 2

        async def is_done() -> bool:
            return (await two.ask("/replays/both"))["phase"] == "done"

        await until(is_done)
        taken = [item.id for node in (one, two) for item in node.targets["erp"].taken]
        assert sorted(taken) == sorted(f"{item.id}.erp" for item in sent)

        for node in (one, two):
            node.targets["erp"].answer(*["422"] * 8)
        for _ in range(4):  # three in a row stop the replay with one left
            again = await one.send("{}")
            await until(partial(_is_dead, one, again.id))
        await one.ask("/replays", name="fails", kind="dead", all=True, wait="1h")
        await until(lambda: has_failed_elsewhere(create_control_bus(two.bus), "fails"))
        assert not await has_failed_elsewhere(create_control_bus(two.bus), "both")


async def _has_delivered_all(node: Node) -> bool:
    return await node.unsettled() == 0


async def _is_dead(node: Node, uid: str) -> bool:
    return await node.state(uid) == "dead"


async def test_a_silent_node_is_named_until_it_is_removed(broker: Rabbit, tmp_path: Path) -> None:
    async with AsyncExitStack() as stack:
        one, two = await group(stack, tmp_path, broker.url, "a", "b")
        assert two.bus.cluster.membership is not None
        name = two.bus.config.bus.name
        async with controlled(tmp_path, broker.url, PLAIN, name, "c") as three:
            await three.send("{}")
            await until(lambda: _has_delivered_all(three))  # else forgetting it would lose a message, and ask first
            await until(lambda: known(one) == {"b": False, "c": False})
        await until(lambda: known(one) == {"b": False, "c": True})
        found = await one.type("account")
        assert found.exit_code == 0
        assert "! node c was stopped at 20" in found.stderr
        assert "balanced" in found.stderr
        deaf(two)
        found = await one.type("status")
        assert found.exit_code == 0
        assert "! no reply from node b since 20" in found.stderr
        assert (await one.type("nodes", "forget", "b")).exit_code == 2, "it spoke just now: it may be only slow"
        assert (await one.type("nodes", "forget", "c", "--reason", "scrapped")).exit_code == 0
        assert known(one) == {"b": False}
        assert "node c" not in (await one.type("account")).stderr


async def test_a_node_remembers_missing_members_and_catches_up_on_their_notices_r27(
    broker: Rabbit, tmp_path: Path
) -> None:
    name = f"g{uuid4().hex[:8]}"
    async with controlled(tmp_path, broker.url, PLAIN, name, "a") as one:
        async with controlled(tmp_path, broker.url, PLAIN, name, "b"):
            await until(lambda: known(one) == {"b": False})
        await until(lambda: known(one) == {"b": True})
        done = await one.type("pause", "target", "erp", "--reason", "maintenance")
        assert done.exit_code == 0
        assert "node b was stopped" in done.stderr
    async with controlled(tmp_path, broker.url, PLAIN, name, "a") as one:
        assert known(one) == {"b": True}
    async with controlled(tmp_path, broker.url, PLAIN, name, "b") as two:
        assert known(two) == {"a": False}, "it was gone when that one stopped"
        assert reason(two) == ""
        async with controlled(tmp_path, broker.url, PLAIN, name, "a") as one:
            assert reason(one) == "maintenance", "kept over its restart"
            await until(lambda: reason(two) == "maintenance")
            await two.ask("/resume", scope="target", name="erp")
            assert reason(one) == reason(two) == ""


async def test_a_login_refused_at_one_node_pauses_the_target_for_all_and_a_success_resumes_it_r27(
    broker: Rabbit, tmp_path: Path
) -> None:
    text = PLAIN + '[retry.patient]\nauth = {{ pause = "target", probe = "1s" }}\n'
    async with AsyncExitStack() as stack:
        one, two = await group(stack, tmp_path, broker.url, "a", "b", text=text)
        one.targets["erp"].answer(*["401"] * 4)
        two.targets["erp"].answer(*["401"] * 4)
        for node in (one, two):
            for _ in range(4):
                await node.send("{}")
        await until(lambda: reason(one).startswith("login refused") and reason(two).startswith("login refused"))
        await until(lambda: reason(one) == reason(two) == "")


async def test_a_connection_is_paused_under_traffic_at_all_nodes(broker: Rabbit, tmp_path: Path) -> None:
    text = PLAIN.replace('memory = "erp"', 'connection = "erp"\nmethod = "POST"\nlimit = "10/s"')
    text += '[connection.erp]\nhttp = "http://127.0.0.1:9"\n'
    async with AsyncExitStack() as stack:
        nodes = await group(stack, tmp_path, broker.url, "a", "b", text=text)
        bodies = [b"%d" % number for number in range(10, 40)]
        await asyncio.gather(*(nodes[0].send(body.decode()) for body in bodies))
        await until(lambda: any(node.targets["erp"].taken for node in nodes))
        await nodes[0].bus.pauses.pause("connection", "erp", "weekend")
        await until(lambda: all(node.bus.outbound.lanes["erp"].connection.target is None for node in nodes))
        await nodes[1].bus.pauses.resume("connection", "erp")
        await until(lambda: sorted(body for node in nodes for body in node.targets["erp"].bodies) == bodies)


async def test_a_held_item_is_found_at_the_node_that_stores_it(broker: Rabbit, tmp_path: Path) -> None:
    async with AsyncExitStack() as stack:
        one, two = await group(stack, tmp_path, broker.url, "a", "b")
        for node in (one, two):
            node.targets["erp"].answer(*["422"] * 8)
        sent = [await node.send("{}") for node in (two, one, two, one)]

        async def all_dead() -> bool:
            return sum(item["count"] for item in (await one.ask("/held/dead"))["groups"]) == 4

        await until(all_dead)
        listed = await one.type("held", "list", "--kind", "dead")
        assert listed.stdout.startswith("dead\t4\torders\terp")
        shown = await one.type("held", "show", "--kind", "dead", "--all", "--json")
        assert {item["message"] for item in json.loads(shown.stdout)["letters"]} == {item.id for item in sent}
        trace = await one.type("trace", sent[0].id)
        assert "by node b, " in trace.stdout
        assert "attempt 1 by " in trace.stdout
        wake = deaf(two)
        late = await one.type("held", "discard", sent[0].id, "--reason", "a test")
        assert "! no reply from node b" in late.stderr
        await wake()
        assert await two.state(sent[0].id) == "dead", "nobody waits for it any more: it is not done late"
        assert (await one.type("held", "discard", sent[0].id, "--reason", "a test")).stdout == "1 discarded\n"
        assert await two.state(sent[0].id) == "dropped"
        assert (await one.type("held", "show", sent[0].id)).exit_code == 1


async def test_without_its_broker_a_node_answers_for_itself_and_says_so(broker: Rabbit, tmp_path: Path) -> None:
    async with AsyncExitStack() as stack:
        way = await stack.enter_async_context(Proxy(broker.port).serving())
        one, two = await group(stack, tmp_path, way.url, "a", "b")
        way.refuse(True)
        way.cut()
        await until(lambda: one.bus.cluster.node is not None and not one.bus.cluster.node.control_channel.connected)
        found = await one.type("status")
        assert found.exit_code == 0
        assert "! the broker is not available: data of other nodes is missing here" in found.stderr
        assert "! no reply from node b since" in found.stderr
        await one.type("pause", "target", "erp", "--reason", "by hand")
        assert reason(two) == ""
        way.refuse(False)
        await until(lambda: reason(two) == "by hand")

        async def whole() -> bool:
            return "absent" not in await one.ask("/status")

        await until(whole)


async def test_a_node_that_is_stopped_while_it_connects_ends(broker: Rabbit, tmp_path: Path) -> None:
    """aio-pika swallows a cancellation here and there: no moment of it may keep the bus from ending."""
    name = f"g{uuid4().hex[:8]}"
    for moment in range(12):
        async with asyncio.timeout(60):
            async with controlled(tmp_path, broker.url, PLAIN, name, "a"):
                await delay_fault(moment * 0.02)


async def test_data_that_one_node_has_got_counts_for_the_misses_of_all(broker: Rabbit, tmp_path: Path) -> None:
    async with AsyncExitStack() as stack:
        nodes = await group(stack, tmp_path, broker.url, "a", "b")
        one, two = (
            DataEvidence(node.bus.config.targets["erp"], node.bus.services.documents, node.bus.cluster.membership)
            for node in nodes
        )
        assert not two.exists
        one.learn(Receipt(reply=Reply(status=200)))
        await until(lambda: two.exists)
