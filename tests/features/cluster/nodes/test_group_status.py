"""The status of a group in an incident: dead nodes, unknown states, and the reasons of waiting deliveries (R27)."""

import asyncio
import json
import logging
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest
from support.fault_proxy import Proxy
from support.nodes import PLAIN, Node, controlled, group
from support.servers.rabbit import Rabbit
from support.waiting import until

from esb.admin.monitoring.metrics import Metrics

ONCE = PLAIN.replace("do = [{{ read", "once = '{{body.id}}'\ndo = [{{ read") + (
    '[route.files]\nfrom = {{ file = "drop", match = "*.json" }}\nto = ["erp"]\n'
)


@pytest.fixture
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    """Nodes speak, and are missed, within seconds."""
    monkeypatch.setattr("esb.features.cluster.nodes.membership.NEWS_INTERVAL_S", 0.5)
    monkeypatch.setattr("esb.features.cluster.nodes.member_list.SILENT_AFTER_S", 6.0)
    monkeypatch.setattr("esb.features.cluster.rabbitmq.broker.CHECK_INTERVAL_S", 0.2)


def mute(node: Node) -> Any:
    """It says nothing more, as a process that was killed; gives what lets it speak again."""
    assert node.bus.cluster.node is not None
    line = node.bus.cluster.node.control_channel
    before = line.broadcast

    async def nothing(kind: str, body: bytes, *, seconds: float, about: str = "") -> None:
        return

    line.broadcast = nothing  # type: ignore[method-assign]

    def speak() -> None:
        line.broadcast = before  # type: ignore[method-assign]

    return speak


async def settled(node: Node, body: str) -> None:
    """A first message has gone all the way: the broker is there, and its queues are consumed."""
    sent = await node.send(body)

    async def done() -> bool:
        return await node.state(sent.id) == "done"

    await until(done)


async def problems(node: Node) -> list[str]:
    return [item["component"] for item in (await node.ask("/status"))["problems"]]


def words(rows: Any) -> list[str]:
    return [item["waits"]["why"] for item in rows]


async def test_a_dead_node_is_reported_once_and_listed_until_it_is_back(
    broker: Rabbit, tmp_path: Path, quick: None, caplog: pytest.LogCaptureFixture
) -> None:
    async with AsyncExitStack() as stack:
        text = PLAIN.replace("[defaults]", f'homes = false\nbroker = "amqp://127.0.0.1:{broker.port}"\n[defaults]')
        one, two = await group(stack, tmp_path, broker.url, "a", "b", text=text)

        async def dead() -> bool:
            return "node b" in await problems(one)

        async def well() -> bool:
            return not await problems(one)

        await until(well)
        speak = mute(two)
        await until(dead)
        assert "! node b is down" in (await one.type("status")).stdout
        looked = (await one.type("doctor")).stdout
        assert "bad\tnode b\tsilent; last seen 20" in looked
        assert f"good\tbroker 127.0.0.1:{broker.port}\treachable, login accepted" in looked
        ready = await one.ask("/ready")
        assert (ready["state"], [item["component"] for item in ready["problems"]]) == ("ready", ["node b"])
        figures = Metrics().render(await one.ask("/status")).decode()
        assert 'esb_node_silent{node="b"} 1.0' in figures
        assert 'esb_node_silent{node="a"} 0.0' in figures
        is_reported = "node b does not respond"
        await until(lambda: is_reported in caplog.text)
        speak()
        await until(well)
        found = [item for item in caplog.records if is_reported in item.getMessage()]
        assert [item.levelno for item in found] == [logging.ERROR]


async def test_while_the_broker_is_away_no_node_counts_as_dead_or_is_removed_unless_forced(
    broker: Rabbit, tmp_path: Path, quick: None
) -> None:
    async with AsyncExitStack() as stack:
        way = await stack.enter_async_context(Proxy(broker.port).serving())
        one, _ = await group(stack, tmp_path, way.url, "a", "b", text=ONCE)
        await settled(one, '{"id": 1}')
        way.refuse(True)
        way.cut()
        await until(lambda: one.bus.cluster.node is not None and not one.bus.cluster.node.broker.connected)
        await until(lambda: one.bus.cluster.membership is not None and not one.bus.cluster.membership.connected)
        await until(lambda: one.bus.services.healths["broker"].state != "up")
        assert "b\tunknown: the broker is not available\t" in (await one.type("nodes")).stdout
        refused = await one.type("nodes", "forget", "b")
        assert (refused.exit_code, "C421" in refused.stderr) == (1, True)
        assert one.bus.cluster.membership is not None and one.bus.cluster.membership.member_list.members

        asks = await one.send('{"id": 2}')
        assert asks.id is not None
        # The error behind these words changes with each attempt to connect.
        waits = (
            "waiting for the other nodes: one of them may have the same idempotency key, "
            "and the broker is not available: "
        )
        (reason,) = words((await one.ask("/waiting"))["messages"])
        assert reason.startswith(waits)
        typed = await one.type("waiting")
        assert waits in typed.stdout and asks.id in typed.stdout
        assert typed.stderr.endswith(f"next: esb doctor -f {one.bus.config.file}\n")
        assert waits in (await one.type("messages", "show", asks.id)).stdout

        forced = await one.type("nodes", "forget", "b", "--though-it-may-live")
        assert forced.exit_code == 0, forced.output
        way.refuse(False)
        await until(lambda: one.bus.cluster.membership is not None and one.bus.cluster.membership.member_list.members)


async def test_deliveries_in_the_broker_or_waiting_for_it_show_that_as_their_reason(
    broker: Rabbit, tmp_path: Path, quick: None
) -> None:
    async with AsyncExitStack() as stack:
        way = await stack.enter_async_context(Proxy(broker.port).serving())
        (one,) = await group(stack, tmp_path, way.url, "a", text=PLAIN.replace("[route", "concurrency = 7\n[route"))
        assert one.bus.cluster.node is not None
        queue = f"{one.bus.config.bus.name}.target.erp.0"
        await settled(one, "{}")
        await one.bus.cluster.node.broker.cancel(queue)
        await one.send("{}")

        async def forwarded() -> bool:
            return await one.forwarded() == 1

        await until(forwarded)
        assert words((await one.ask("/waiting"))["deliveries"]) == ["in the broker, or at the node that delivers it"]
        assert "in the broker" in (await one.type("waiting")).stdout.splitlines()[0], "the line of its target"
        way.refuse(True)
        way.cut()
        await until(lambda: one.bus.cluster.node is not None and not one.bus.cluster.node.broker.connected)
        await until(lambda: one.bus.services.healths["broker"].state != "up")
        await one.send("{}")
        held = words((await one.ask("/waiting"))["deliveries"])[1]
        assert held.startswith("the broker is not available: ")


async def test_a_lost_queue_is_counted_in_the_metrics(broker: Rabbit, tmp_path: Path, quick: None) -> None:
    async with AsyncExitStack() as stack:
        (one,) = await group(stack, tmp_path, broker.url, "a")
        await one.is_up()
        assert "esb_queues_gone 0.0" in Metrics().render(await one.ask("/status")).decode()
        await asyncio.to_thread(broker.delete_queue, f"{one.bus.config.bus.name}.target.erp")

        async def gone() -> bool:
            return "esb_queues_gone 1.0" in Metrics().render(await one.ask("/status")).decode()

        await until(gone)


async def test_status_reports_which_node_polls_and_which_runs_another_configuration(
    broker: Rabbit, tmp_path: Path
) -> None:
    name = f"g{uuid4().hex[:8]}"
    async with AsyncExitStack() as stack:
        one = await stack.enter_async_context(controlled(tmp_path, broker.url, ONCE, name, "a"))
        two = await stack.enter_async_context(
            controlled(tmp_path, broker.url, ONCE.replace("tests@", "new@"), name, "b")
        )
        tables = {node.bus.config.hash[:12]: node.bus.cluster.membership.member_list.local.name for node in (one, two)}

        async def is_reported() -> bool:
            output = (await two.type("status")).stdout
            return (
                "the sources of files are polled by" in output
                and "! the nodes run different configurations: " in output
            )

        await until(is_reported)
        output = (await one.type("status")).stdout
        assert "the sources of files are polled by a\n" in output or "the sources of files are polled by b\n" in output
        assert "; ".join(f"{config} on {node}" for config, node in sorted(tables.items())) in output


async def test_a_stopped_node_says_that_it_is_one_of_a_group(broker: Rabbit, tmp_path: Path) -> None:
    async with AsyncExitStack() as stack:
        one, _ = await group(stack, tmp_path, broker.url, "a", "b")
    for command in (("status",), ("waiting",), ("held", "list", "--kind", "dead")):
        output = await one.type(*command)
        assert output.exit_code == 0, output.output
        assert (
            "Other nodes of the group: b. To see the data of all nodes, run the same command there, or esb run here"
            in output.stderr
        )
    assert json.loads((await one.type("account", "--json")).stdout)["others"] == ["b"]
