"""A caller gets the same answer at every node, and nothing is lost or overtaken while the home of its route is away."""

import asyncio
import json
import re
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock
from uuid import uuid4

import aio_pika
import aiohttp
import pytest
from aiohttp.test_utils import TestClient, TestServer
from support.encryption import NEW_KEY, OLD_KEY, encrypting
from support.fault_proxy import Proxy
from support.nodes import BEGIN, Node, controlled
from support.ports import free_port
from support.servers.rabbit import Rabbit
from support.waiting import connect_when_open, hang, record_calls, until

from esb import Busy, Incoming, Reply
from esb.admin.api.http_api import AdminApi
from esb.admin.monitoring.metrics import Metrics
from esb.features.cluster.inbox.broker_probe import BrokerProbe
from esb.features.cluster.inbox.forwarder import HomeForwarder
from esb.features.cluster.inbox.frames import InboxFrame
from esb.features.cluster.inbox.inboxes import Inboxes
from esb.features.cluster.inbox.overtaking import ORDER_UNKNOWN, mark_if_overtaken, read_keys, save_keys
from esb.features.cluster.rabbitmq.broker import RabbitMQBroker
from esb.features.cluster.rabbitmq.interfaces import SizeRefused, Unconfirmed
from esb.features.cluster.store import deposits
from esb.testing.harness import Double

ORDERS = """
[route.orders]
from = { http = "POST /orders" }
once = "{body.id}"
do = [{ read = "json", bad = "reply 422" }]
to = ["erp"]
"""
CONFIG = f"""esb = 2
[bus]
name = "GROUP"
homes = true
[defaults]
owner = "tests@example.org"
[listener.default]
bind = "127.0.0.1:HTTP_PORT"
[target.erp]
memory = "erp"
order_by = "{{body.id}}"
partitions = 1
[route.prices]
from = {{ http = "POST /prices" }}
do = [{{ read = "json" }}]
to = ["erp"]
[route.questions]
from = {{ http = "POST /questions", reply = "from:erp" }}
do = [{{ read = "json" }}]
to = ["erp"]
{ORDERS}"""


class Group:
    """Nodes with listeners and one shared target. The node that starts first is the home."""

    def __init__(self, folder: Path, url: str) -> None:
        self.folder, self.url, self.name = folder, url, f"g{uuid4().hex[:8]}"
        self.erp = Double("erp")
        self.nodes: dict[str, Node] = {}
        self.ports = {(name, kind): free_port() for name in "ab" for kind in ("HTTP", "MLLP", "TCP")}
        self._running: dict[str, tuple[asyncio.Event, asyncio.Task[None]]] = {}

    def fill(self, name: str, text: str) -> str:
        for kind in ("HTTP", "MLLP", "TCP"):
            text = text.replace(f"{kind}_PORT", str(self.ports[name, kind]))
        return text.replace("GROUP", self.name)

    async def start(self, name: str, text: str = CONFIG, url: str = "") -> Node:
        text, stop = self.fill(name, text).replace("{", "{{").replace("}", "}}"), asyncio.Event()

        async def run() -> None:
            async with controlled(self.folder, url or self.url, text, self.name, name, {"erp": self.erp}) as node:
                self.nodes[name] = node
                await stop.wait()

        self._running[name] = stop, (task := asyncio.create_task(run()))
        node: Node = await until(lambda: task.result() if task.done() else self.nodes[name])
        homes = node.bus.cluster.node.homes
        await until(lambda: all(map(homes.home_of, homes.groups)))
        await until(lambda: node.bus.services.healths["route.prices"].state == "up")
        return node

    async def start_both(self, text: str = CONFIG, home_url: str = "") -> tuple[Node, Node]:
        home = await self.start("a", text, home_url)
        await until(lambda: not home.bus.parts[Inboxes].by_route["prices"].is_behind)
        other = await self.start("b", text)
        await self.until_home_is("up")
        return home, other

    async def stop(self, name: str) -> None:
        if name in self._running:
            stop, task = self._running.pop(name)
            self.nodes.pop(name, None)
            stop.set()
            await task

    async def until_home_is(self, state: str) -> None:
        async def has_state() -> bool:
            return (await self.nodes["b"].ask("/nodes"))["homes"][0]["state"] == state

        await until(has_state)

    async def call(self, name: str, path: str, body: Any = None) -> tuple[int, Any]:
        url, method = f"http://127.0.0.1:{self.ports[name, 'HTTP']}/{path}", "GET" if body is None else "POST"
        sent = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        async with aiohttp.request(method, url, data=sent) as response:
            return response.status, json.loads(await response.read())

    async def delivered(self, count: int) -> list[Any]:
        """The field `n` of the first deliveries. One that is repeated with its id counts once."""
        await until(lambda: len({item.id for item in self.erp.taken}) >= count)
        return [json.loads(body).get("n") for body in {item.id: item.body for item in self.erp.taken}.values()]


async def held(node: Node) -> list[str]:
    query = "SELECT reason FROM message WHERE state = 'quarantined' ORDER BY id"
    return await node.bus.store.query(lambda db: [reason for (reason,) in db.execute(query)])


async def has_seen_empty_inbox(home: Node) -> bool:
    inbox = home.bus.parts[Inboxes].by_route["prices"]
    return not await home.bus.store.query(read_keys, inbox.queue)


@pytest.fixture
async def group(tmp_path: Path, broker: Rabbit, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Group]:
    monkeypatch.setattr("esb.features.cluster.inbox.reader.READER_GRACE_S", 0.0)
    monkeypatch.setattr("esb.features.cluster.inbox.frames.ANSWER_TIMEOUT_S", 60.0)
    monkeypatch.setattr("esb.features.cluster.inbox.forwarder.WAIT_S", 60.0)
    made = Group(tmp_path, broker.url)
    async with AsyncExitStack() as stack:
        for name in "ab":
            stack.push_async_callback(made.stop, name)
        yield made


async def test_a_caller_gets_the_same_answer_at_every_node(group: Group, monkeypatch: pytest.MonkeyPatch) -> None:
    home, other = await group.start_both()
    group.erp.answer(*[Reply(status=201, body=b'{"stock": 7}')] * 2)
    assert [await group.call(name, "questions", {"id": 0}) for name in "ab"] == [(201, {"stock": 7})] * 2
    status, first = await group.call("b", "orders", {"id": 1})
    assert (status, first["duplicate"]) == (202, False)
    for body, status in (({"id": 1}, 202), ({"id": 1, "n": 2}, 409), (b"{", 422)):
        answer = await group.call("b", "orders", body)
        assert (answer[0], answer) == (status, await group.call("a", "orders", body))
    assert (await other.send('{"id": 1}')).duplicate
    assert (await group.call("b", f"messages/{first['id']}"))[0] == 200
    assert (await group.call("b", f"messages/{uuid4()}"))[0] == 404

    events = [Incoming(body=b'{"id": 2, "try": %d}' % n, once="event", may_differ=True) for n in (1, 2)]
    assert [(await other.bus.inbound.inject("prices", event)).duplicate for event in events] == [False, True]

    monkeypatch.setattr("esb.features.cluster.inbox.forwarder.MAX_BODY_BYTES", 600_000)
    assert (await group.call("b", "prices", {"id": 3, "n": "x" * 500_000}))[0] == 202
    status, refusal = await group.call("b", "prices", {"id": 4, "n": "x" * 700_000})
    assert (status, "send it to node a" in refusal["detail"]) == (413, True)
    assert "x" * 500_000 in await group.delivered(5)
    assert (await home.accepted(), await other.accepted()) == (5, 0)
    large = Incoming(body=b"x" * 700_000, can_reject=False)
    await other.bus.inbound.acceptor_for_bus("prices", "").many([large])
    assert ["send it to node a" in reason for reason in await held(other)] == [True]


@pytest.mark.parametrize("is_home_up", [True, pytest.param(False, marks=pytest.mark.soak)])
async def test_long_headers_hold_only_the_message_that_the_broker_refuses(
    group: Group, monkeypatch: pytest.MonkeyPatch, is_home_up: bool
) -> None:
    publish = RabbitMQBroker.publish

    async def limited(self: RabbitMQBroker, queue: str, body: bytes, media_type: str) -> None:
        if len(body) > 16 << 20:
            raise SizeRefused("PRECONDITION_FAILED")
        await publish(self, queue, body, media_type)

    monkeypatch.setattr(RabbitMQBroker, "publish", limited)
    _, other = await group.start_both()
    if not is_home_up:
        await group.stop("a")
    messages = [
        Incoming(body=b'{"id": 1, "n": %d}' % number, headers={"x-trace": "x" * size}, can_reject=False)
        for number, size in enumerate([1, 7 << 20, 10 << 20, 16 << 20, 1])
    ]
    results = await other.bus.inbound.acceptor_for_bus("prices", "").many(messages)
    assert [result for result in results if isinstance(result, Exception)] == []
    if not is_home_up:
        await group.start("a")
    assert sorted(await group.delivered(4)) == [0, 1, 2, 4]
    assert ["more than max_message_size" in reason for reason in await held(other)] == [True]


async def test_an_unsent_request_ends_at_its_home_when_its_caller_leaves(group: Group) -> None:
    text = CONFIG.partition("[target.erp]")[0] + f'[target.erp]\nhttp = "* http://127.0.0.1:{free_port()}/"'
    home, _ = await group.start_both(f"""{text}
    paused = "maintenance"
    [route.prices]
    from = {{ http = "* /old/{{rest...}}", keep = "all", reply = {{ from = "erp", timeout = "10m" }} }}
    once = "{{source.url}}"
    to = ["erp"]
    """)
    caller = asyncio.ensure_future(group.call("b", "old/orders", {}))
    await until(home.accepted)
    caller.cancel()
    await until(lambda: "caller has gone" in home.bus.reading_requests.problems.list_open()["prices"].reason)


async def test_a_request_waits_for_a_home_that_is_up_again_and_does_not_read_yet(group, monkeypatch):
    _, other = await group.start_both()
    await group.stop("a")
    await group.until_home_is("stopped")
    assert (await group.call("b", "questions", {"id": 1}))[0] == 503
    inbox = other.bus.parts[Inboxes].by_route["questions"]
    monkeypatch.setattr("esb.features.cluster.inbox.reader.READER_GRACE_S", 60.0)
    inbox._unread_since -= 3600
    group.erp.answer(Reply(status=201, body=b"7"))
    with monkeypatch.context() as patch, record_calls(HomeForwarder, "many") as calls:
        patch.setattr(type(inbox), "_is_read_here", lambda self: False)
        await group.start("a")
        await group.until_home_is("up")
        assert await inbox.has_reader() is None
        caller = asyncio.ensure_future(group.call("b", "questions", {"id": 1}))
        await until(lambda: calls.begun)
    assert await caller == (201, 7)


async def test_mllp_and_tcp_reach_the_home(group: Group) -> None:
    home, other = await group.start_both(
        CONFIG.replace('order_by = "{body.id}"', 'order_by = "{source.peer}"')
        + '[route.lab]\nfrom = { mllp = "127.0.0.1:MLLP_PORT", reply = "200 after delivered" }\nto = ["erp"]\n'
        + '[route.scale]\nfrom = { tcp = "127.0.0.1:TCP_PORT", frame = "crlf", may_lose = true }\nto = ["erp"]\n'
    )
    _, writer = await connect_when_open(group.ports["b", "TCP"])
    writer.write(b"".join(b'{"n": %d}\r\n' % n for n in range(300)))
    assert await group.delivered(300) == list(range(300))
    writer.close()
    for name in "bab":
        reader, writer = await connect_when_open(group.ports[name, "MLLP"])
        writer.write(b"\x0bMSH|^~\\&|A|B|C|D|20260101||ADT^A01|7|P|2.5|||AL|AL\r\x1c\r")
        assert b"MSA|CA|7" in await reader.readuntil(b"\x1c\r")
        assert b"MSA|AA|7" in await reader.readuntil(b"\x1c\r")
        writer.close()
    assert (await home.accepted(), await other.accepted()) == (301, 0)


async def test_messages_wait_visibly_for_a_home_that_is_away_and_go_first_when_it_returns(group: Group) -> None:
    home, other = await group.start_both()
    await home.send('{"id": 1, "n": 0}', "prices")
    await group.stop("a")
    await group.until_home_is("stopped")
    sent = [("prices", {"id": 1, "n": n}) for n in range(1, 100)]
    sent[49:50] = [("orders", body) for body in ({"id": 1, "n": 50}, {"id": 1, "n": 50}, {"id": 1}, b"{")]
    answers = [await group.call("b", path, body) for path, body in sent]
    assert {status for status, _ in answers} == {202}
    assert (await group.call("b", "questions", {"id": 1}))[0] == 503

    assert "orders, prices, questions\ta\tstopped\t102" in (await other.type("nodes")).output
    assert "102 messages wait for node a" in (await other.type("status")).output
    async with TestClient(TestServer(AdminApi(other.bus, Metrics()).build_application(), port=free_port())) as client:
        assert "<td>102 messages</td>" in await (await client.get("/ui/system")).text()
    assert (await other.ask("/ready"))["state"] == "ready"

    home = await group.start("a")
    assert (await group.call("a", "prices", {"id": 1, "n": 100}))[0] == 202
    assert await group.delivered(101) == list(range(101))
    assert (len(await held(home)), await home.accepted()) == (2, 103)
    assert all([await home.state(answer["id"]) for _, answer in answers])


async def test_the_count_for_a_frozen_home_has_each_accepted_message_once(
    group: Group, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The home has fetched the first two frames. Each message has an offer and a deposit."""
    monkeypatch.setattr("esb.features.cluster.inbox.reader.PREFETCH_FRAMES", 2)
    monkeypatch.setattr("esb.features.cluster.inbox.ledger.CHECK_INTERVAL_S", 3600.0)
    monkeypatch.setattr("esb.features.cluster.inbox.inboxes.COUNT_WAIT_S", 60.0)
    home, other = await group.start_both(CONFIG + 'keys = { customer = "{body.n}" }')
    monkeypatch.setattr(home.bus.parts[Inboxes].by_route["prices"], "_handle", lambda frames: hang())
    for module in ("forwarder", "ledger"):
        monkeypatch.setattr(f"esb.features.cluster.inbox.{module}.next_answer", AsyncMock(return_value=None))
    for count in (1, 2, 3):
        assert (await group.call("b", "orders", {"id": count, "n": "Qzperson7"}))[0] == 202
        for node in (other, home):
            assert (await node.ask("/nodes"))["homes"][0]["waiting"] == count
        assert (await other.ask("/account"))["inboxes"][0]["waiting"] == count
        assert (await other.type("subject", "find", "customer=Qzperson7")).exit_code == 3
        assert (await group.call("b", "questions", {"id": 1}))[0] == 503


async def test_each_body_of_a_reused_key_has_its_own_state(group: Group) -> None:
    async def post(key: str, body: str) -> str:
        url = f"http://127.0.0.1:{group.ports['b', 'HTTP']}/prices"
        async with aiohttp.request("POST", url, data=body, headers={"Idempotency-Key": key}) as response:
            assert response.status == 202
            return response.headers["Location"].removeprefix("/")

    async def read_states(node: str, locations: list[str]) -> list[str]:
        return [(await group.call(node, location))[1]["state"] for location in locations]

    async def is_idle() -> bool:
        return not await home.unsettled()

    _, other = await group.start_both()
    stored = await post("old", '{"id": 1}')
    await group.stop("a")
    await group.until_home_is("stopped")
    right = [await post("old", '{ "id":1 }'), await post("new", '{"id": 2}'), await post("new", '{"id": 2}')]
    reused = [await post("old", '{"id": 3}'), await post("new", '{"id": 4}')]
    assert await read_states("b", right + reused) == ["waiting"] * 5
    [inbox] = (await other.ask("/account"))["inboxes"]
    home = await group.start("a")
    await until_settled(other)
    await until(is_idle)
    for name, node in group.nodes.items():
        await node.bus.store.write(deposits.prune_aliases)
        assert await read_states(name, reused) == ["quarantined"] * 2
        assert await read_states(name, [stored, *right]) == ["done"] * 4
    assert inbox["waiting"] == 4


async def test_a_home_that_hung_stores_each_message_once_and_carries_out_no_refused_request(
    group: Group, monkeypatch: pytest.MonkeyPatch
) -> None:
    home, _ = await group.start_both()
    inbox, awake = home.bus.parts[Inboxes].by_route["prices"], asyncio.Event()
    handle = inbox._handle

    async def handle_later(frames: Any) -> None:
        await awake.wait()
        await handle(frames)

    async def lose(frame: Any) -> None:
        """The broker gets no acknowledgement, so every frame comes again."""

    monkeypatch.setattr(inbox, "_handle", handle_later)
    monkeypatch.setattr(home.bus.cluster.node.broker, "acknowledge", lose)
    monkeypatch.setattr("esb.features.cluster.inbox.frames.ANSWER_TIMEOUT_S", 0.2)
    sent = (("questions", {"id": 1}), ("prices", {"id": 1, "n": 1}), ("orders", b"{"))
    assert [(await group.call("b", *call))[0] for call in sent] == [503, 202, 202]
    with record_calls(inbox, "_carry_out") as requests:
        awake.set()
        await until(lambda: requests.ended and held(home))
    await group.stop("a")
    home = await group.start("a")
    await home.send('{"id": 1, "n": 2}', "prices")
    assert await group.delivered(2) == [1, 2]
    assert (len(await held(home)), await home.accepted()) == (1, 3)


@pytest.mark.parametrize("fault", ["cut", "silence"])
async def test_a_key_that_both_nodes_accepted_is_held_after_the_home_was_cut_off(
    fault: str, group: Group, broker: Rabbit, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A silent home still believes in its connection. The keys outlast a restart, but not an empty inbox."""
    monkeypatch.setattr("esb.features.cluster.inbox.frames.ANSWER_TIMEOUT_S", 0.2)
    for name in "ab":
        text = encrypting(CONFIG, group.folder / name)
    async with Proxy(broker.port).serving() as proxy:
        home, other = await group.start_both(text, home_url=proxy.url)
        await home.send('{"id": 2, "n": 0}', "prices")
        await until(lambda: has_seen_empty_inbox(home))
        proxy.refuse(True)
        proxy.black_hole = fault == "silence"
        if fault == "cut":
            proxy.cut()
        await until(lambda: home.bus.parts[Inboxes].by_route["prices"].may_have_deposits)
        for name, key, n in (("b", 1, 1), ("b", 2, 2), ("a", 1, 3), ("b", 3, 4)):
            assert (await group.call(name, "prices", {"id": key, "n": n}))[0] == 202
        await home.bus.inbound.inject("prices", Incoming(body=b'{"id": 3, "n": 5}', source_id="5"))
        proxy.cut()
        proxy.black_hole = False
        assert sorted(await group.delivered(3)) == [0, 3, 5]
        await group.stop("a")
    home = await group.start("a", text)
    await home.send('{"id": 4, "n": 6}', "prices")
    assert sorted(await group.delivered(5)) == [0, 2, 3, 5, 6]
    assert [ORDER_UNKNOWN in reason for reason in await held(home)] == [True, True]

    await group.stop("a")
    await other.send('{"id": 1, "n": 7}', "prices")
    await group.start("a", text)
    assert (await group.delivered(6))[-1] == 7


async def test_a_new_connection_counts_more_than_a_failed_login() -> None:
    broker = Mock(connected=True, is_connecting=False, takes_login=AsyncMock(return_value=False))
    broker.permanent_locks.connection_count = 1
    probe = BrokerProbe(broker, Mock(start=lambda work, name: asyncio.create_task(work)))
    assert not await probe.is_worth_waiting(), "the old connection may be silent"
    broker.permanent_locks.connection_count = 2
    assert await probe.is_worth_waiting()


async def test_a_home_that_reaches_the_broker_again_empties_its_inbox_first(
    group: Group, broker: Rabbit, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The call comes before the home has connected again, as it does at a standby."""
    monkeypatch.setattr("esb.features.cluster.inbox.frames.ANSWER_TIMEOUT_S", 0.2)
    monkeypatch.setattr("esb.features.cluster.inbox.broker_probe.FAILURE_LIFETIME_S", 0.0)
    for name in ("LOGIN_WAIT_S", "NEXT_LOGIN_WAIT_S", "RECOVERY_S"):
        monkeypatch.setattr(f"esb.features.cluster.inbox.broker_probe.{name}", 60.0)
    async with Proxy(broker.port).serving() as proxy:
        home, other = await group.start_both(home_url=proxy.url)
        proxy.refuse(True)
        proxy.cut()
        await until(lambda: home.bus.services.healths["broker"].state == "degraded")
        await home.send('{"id": 2, "n": 0}', "prices")
        assert await group.delivered(1) == [0]
        await other.send('{"id": 1, "n": 1}', "prices")
        proxy.refuse(False)
        await home.send('{"id": 1, "n": 2}', "prices")
        assert await home.accepted() == 3
        assert await group.delivered(3) == [0, 1, 2]

        monkeypatch.setattr("esb.features.cluster.inbox.broker_probe.RECOVERY_S", 0.1)
        monkeypatch.setattr(home.bus.cluster.node.broker, "check_mark", hang)
        proxy.cut()
        await until(lambda: not home.bus.cluster.node.broker.connected)
        status, _ = await group.call("a", "prices", {"id": 1, "n": 3})
        assert status == 202, "a broker that only takes logins counts as away"
        await group.stop("a")


async def test_a_node_that_is_stopped_while_it_takes_its_lock_does_not_go_on_connecting(
    group: Group, broker: Rabbit, monkeypatch: pytest.MonkeyPatch
) -> None:
    steps = []

    async def swallow_cancellation(name: str) -> bool:
        """As aio-pika does while it opens a channel."""
        steps.append("lock")
        with suppress(asyncio.CancelledError):
            await hang()
        return True

    async def check_mark() -> None:
        steps.append("mark")

    async with Proxy(broker.port).serving() as proxy:
        home, _ = await group.start_both(home_url=proxy.url)
        connected = home.bus.cluster.node.broker
        monkeypatch.setattr(connected.exclusive_locks, "acquire", swallow_cancellation)
        monkeypatch.setattr(connected, "check_mark", check_mark)
        proxy.cut()
        await until(lambda: steps and connected.is_connecting)
        await group.stop("a")
    assert steps == ["lock"]


@pytest.mark.parametrize(
    ("older", "newer", "is_held"),
    [("news", "news", True), ("news", "prices", True), ("prices", "news", True), ("logs", "logs", False)],
)
async def test_an_older_value_is_also_held_behind_a_topic(
    older: str, newer: str, is_held: bool, tmp_path: Path
) -> None:
    text = BEGIN + '[target.erp]\nmemory = "erp"\norder_by = "all"\n[target.log]\nmemory = "log"\n'
    for name, source, to in (
        ("prices", 'memory = "prices"', "erp"),
        ("news", 'memory = "news"', "topic:price"),
        ("logs", 'memory = "logs"', "topic:log"),
        ("writer", 'topic = "price"', "erp"),
        ("logger", 'topic = "log"', "log"),
    ):
        text += f'[route.{name}]\nto = ["{to}"]\n[route.{name}.from]\n{source}\n'
    async with controlled(tmp_path, "embedded", text, "shop") as home:
        await save_keys(home.bus, "inbox", newer, f"route.{newer}", [Incoming(body=b"2")])
        frame = InboxFrame(kind="deposit", route=older, source=f"route.{older}")
        message = await mark_if_overtaken(home.bus, "inbox", frame, Incoming(body=b"1", source_id="1"))
        assert (message.problem is not None) == is_held


async def test_an_offer_whose_caller_got_503_is_not_stored_later(group: Group, monkeypatch: pytest.MonkeyPatch) -> None:
    _, other = await group.start_both()
    await group.stop("a")
    broker = other.bus.cluster.node.broker
    publish = broker.publish

    async def lose_confirm(*arguments: Any) -> None:
        await publish(*arguments)
        raise Unconfirmed("the connection was lost")

    with monkeypatch.context() as patch:
        patch.setattr(broker, "publish", lose_confirm)
        patch.setattr(broker, "count", AsyncMock(return_value=(0, 1)))
        assert (await group.call("b", "prices", {"id": 1, "n": 1}))[0] == 503
    home = await group.start("a")
    await home.send('{"id": 1, "n": 2}', "prices")
    assert (await group.delivered(1), await home.accepted()) == ([2], 1)


async def test_a_stored_request_gets_202_when_its_home_falls_silent(
    group: Group, monkeypatch: pytest.MonkeyPatch
) -> None:
    home, _ = await group.start_both(CONFIG.replace("from:erp", "200 after delivered"))

    async def lose_results(answers: Any, more_s: float = 0.0) -> Any:
        answer = await answers.get()
        return None if answer.results else answer

    monkeypatch.setattr("esb.features.cluster.inbox.forwarder.next_answer", lose_results)
    status, answer = await group.call("b", "questions", {"id": 1})
    assert (status, await home.state(answer["id"])) == (202, "done")


async def test_a_home_stops_although_the_client_swallows_a_cancellation(
    group: Group, monkeypatch: pytest.MonkeyPatch
) -> None:
    home = await group.start("a")
    await home.send('{"id": 1}')
    broker, is_closing = home.bus.cluster.node.broker, asyncio.Event()
    cancel = broker.cancel

    async def swallow(queue: str) -> None:
        await cancel(queue)
        if ".inbox." in queue:
            is_closing.set()
            with suppress(asyncio.CancelledError):
                await hang()

    monkeypatch.setattr(broker, "cancel", swallow)
    await home.bus.drain()
    await is_closing.wait()
    await until(asyncio.create_task(group.stop("a")).done)


async def test_another_node_refuses_without_the_broker(group: Group, broker: Rabbit) -> None:
    await group.start("a")
    async with Proxy(broker.port).serving() as proxy:
        other = await group.start("b", url=proxy.url)
    await until(lambda: not other.bus.cluster.node.broker.connected)
    assert (await group.call("b", "prices", {"id": 1}))[0] == 503
    assert await other.accepted() == 0


MOVED = CONFIG.replace('"POST /prices"', '"POST /prices", node = "b"')
CHANGES = {
    "moved": MOVED,
    "forgotten": "",
    "without the key": CONFIG.replace("homes = true", ""),
    "without a route": MOVED.replace(ORDERS, ""),
}


@pytest.mark.parametrize("change", CHANGES)
async def test_no_change_strands_the_messages_of_an_inbox(group: Group, change: str) -> None:
    _, other = await group.start_both()
    await group.stop("a")
    await group.until_home_is("stopped")
    for n, route in enumerate(("prices", "prices", "orders")):
        await other.send(json.dumps({"id": 1, "n": n}), route)
    if change == "forgotten":
        await other.ask("/nodes/forget", name="a")
    elif change == "without the key":
        await group.stop("b")
        other = await group.start("b", CHANGES[change])
    else:
        await other.take(group.fill("b", CHANGES[change]))
    if change == "without a route":
        await other.send('{"id": 1, "n": 2}', "prices")
        await until(lambda: held(other))
        assert "there is no route orders" in (await other.type("held", "list", "--kind", "quarantine")).output
    assert await group.delivered(3) == [0, 1, 2]
    assert await other.balanced()


async def test_messages_follow_a_route_that_leaves_its_group_for_another_home(group: Group) -> None:
    _, other = await group.start_both()
    await group.stop("a")
    await other.send('{"id": 1, "n": 1}', "prices")
    apart = MOVED.replace('order_by = "{body.id}"\npartitions = 1\n', "").replace('"b" }', '"b" }\nonce = "{body.id}"')
    await other.take(group.fill("b", apart))
    await until(lambda: other.bus.cluster.node.homes.is_here("prices"))
    home = await group.start("a", apart)
    assert (await group.delivered(1), await home.accepted(), await other.accepted()) == ([1], 0, 1)


async def test_frames_are_sealed_and_wait_for_a_home_that_lacks_their_key(group: Group) -> None:
    await group.start("a", encrypting(CONFIG, group.folder / "a", OLD_KEY))
    other = await group.start("b", encrypting(CONFIG, group.folder / "b", NEW_KEY, OLD_KEY))
    await group.stop("a")
    with record_calls(other.bus.cluster.node.broker, "publish") as published:
        await other.send('{"id": 1, "n": "confidential"}')
    assert {b"confidential" in body for _, body, _ in published.ended} == {False}
    home = await group.start("a", encrypting(CONFIG, group.folder / "a", OLD_KEY))
    with pytest.raises(Busy):
        await home.send('{"id": 2}')
    assert "encrypted with a key" in (await home.type("status")).output
    await group.stop("a")
    await group.start("a", encrypting(CONFIG, group.folder / "a", NEW_KEY, OLD_KEY))
    assert await group.delivered(1) == ["confidential"]


async def losses(node: Node) -> list[Any]:
    return [item for item in (await node.ask("/status"))["problems"] if item["component"].startswith("inbox.")]


async def until_settled(node: Node) -> None:
    await until(lambda: not node.bus.parts[Inboxes].ledger.waiting.total())


@pytest.mark.parametrize("fault", ["purge", "delete"])
async def test_a_lost_inbox_is_a_problem_until_it_is_acknowledged(group: Group, fault: str) -> None:
    """The stores are encrypted, and the accepting node is down during the loss. A later message is not counted."""
    for name in "ab":
        text = encrypting(CONFIG, group.folder / name)
    _, other = await group.start_both(text)
    await group.stop("a")
    lost = [await other.send(json.dumps({"id": n})) for n in (1, 2, 2)]
    await group.stop("b")
    async with await aio_pika.connect(group.url) as connection:
        queue = await (await connection.channel()).get_queue(f"{group.name}.inbox.orders")
        await (queue.purge() if fault == "purge" else queue.delete(if_unused=False, if_empty=False))
    other = await group.start("b", text)
    await other.send('{"id": 3, "n": 3}')
    home = await group.start("a", text)
    await until_settled(other)
    await group.stop("b")
    await group.start("b", text)
    [problem] = await until(lambda: losses(home))
    assert re.search(r"2 messages of route orders, which node b accepted from \d\S+ to \d", problem["reason"])
    assert (await group.call("a", f"messages/{lost[0].id}"))[1]["state"] == "lost"
    assert "the broker has lost" in (await home.type("messages", "show", lost[0].id)).output
    account = await home.type("account")
    assert "! lost in the inbox of route orders: 2 messages" in account.output
    assert "balanced, without what was lost" in account.output
    await home.send('{"id": 1, "n": 1}')
    assert await group.delivered(2) == [3, 1]
    assert (await group.call("b", f"messages/{lost[0].id}"))[1]["state"] != "lost"
    assert (await home.type(*problem["command"].split()[1:])).exit_code == 0
    assert await losses(home) == []


async def test_an_inbox_that_was_emptied_while_its_sender_was_down_is_no_loss(
    group: Group, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(deposits, "MAX_TICKETS", 2)
    _, other = await group.start_both()
    await group.stop("a")
    for body in ('{"id": 1}', '{"id": 1}', '{"id": 1, "n": 2}', "{", '{"id": 2}'):
        await other.send(body)
    await group.stop("b")
    await group.start("a")
    await group.delivered(2)
    await group.stop("a")
    other = await group.start("b")
    await other.bus.parts[Inboxes].ledger.check()
    assert await losses(other) == []
    home = await group.start("a")
    await until_settled(other)
    await other.bus.parts[Inboxes].ledger.check()
    assert await losses(other) == []
    assert await home.bus.store.read(deposits.read_tickets, other.bus.cluster.membership.local_id) == []


@pytest.mark.parametrize("is_upgraded", [True, False])
async def test_a_stored_message_replaces_its_ticket_only_at_a_home_that_was_upgraded_since(
    group: Group, is_upgraded: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    _, other = await group.start_both()
    await group.stop("a")
    await other.send('{"id": 1}')
    monkeypatch.setattr(deposits, "read_tickets", lambda db, node: [])
    if is_upgraded:
        monkeypatch.setattr(deposits, "read_first_run", lambda db: None)
    await group.start("a")
    await until_settled(other)
    assert len(await losses(other)) == (0 if is_upgraded else 1)


async def test_a_waiting_message_has_a_status_fills_the_backlog_and_keeps_an_erasure_open(group: Group) -> None:
    text = CONFIG.replace("partitions = 1", "partitions = 1\nbacklog = { rows = 2 }")
    text = text.replace('"POST /orders" }', '"POST /orders", node = "a" }\nkeys = { customer = "{body.n}" }')
    home, other = await group.start_both(text)
    at_home = await home.send('{"id": 0, "n": "another"}')
    await group.stop("a")
    await group.until_home_is("stopped")
    answers = [await group.call("b", "orders", {"id": n, "n": "Qzperson7"}) for n in (1, 2, 3)]
    assert [status for status, _ in answers] == [202, 202, 503]
    location = f"messages/{answers[0][1]['id']}"
    assert (await group.call("b", location))[1]["state"] == "waiting"
    assert (await group.call("b", f"messages/{at_home.id}"))[0] == 503
    for command in (["messages", "show"], ["trace"]):
        shown = await other.type(*command, answers[0][1]["id"])
        assert (shown.exit_code, "waits for its home" in shown.output) == (1, True), shown.output
    assert "its data is missing here" in (await other.type("messages", "show", at_home.id)).output
    account = await other.type("account")
    assert account.exit_code == 0
    assert "waiting in the inbox of route orders, and not counted above: 2 messages" in account.output
    await other.ask("/nodes/forget", name="a")
    for words, code in ((["find"], 3), (["export"], 3), (["erase", "--yes"], 1)):
        result = await other.type("subject", *words, "customer=Qzperson7")
        assert (result.exit_code, "inbox.orders" in result.output) == (code, True), result.output
    assert "inbox.orders (2)" in result.output

    await other.take(group.fill("b", text.replace('node = "a"', 'node = "b"')))
    await until_settled(other)
    assert (await group.call("b", location))[1]["state"] not in ("waiting", "lost")
    assert (await other.ask("/account"))["inboxes"] == []
    assert (await other.type("subject", "erase", "--yes", "customer=Qzperson7")).exit_code == 0


@pytest.mark.parametrize("cause", ["order unknown", "no route"])
async def test_a_held_message_has_the_id_that_its_sender_got(group: Group, cause: str) -> None:
    home, other = await group.start_both()
    await home.bus.drain()
    await until(lambda: home.bus.parts[Inboxes].by_route["orders"]._consumers == 0)
    await save_keys(home.bus, f"{group.name}.inbox.orders", "orders", "route.orders", [Incoming(body=b'{"id": 1}')])
    await group.stop("a")
    accepted = await other.send('{"id": 1}')
    home = await group.start("a", CONFIG.replace(ORDERS, "") if cause == "no route" else CONFIG)
    await until_settled(other)
    await home.bus.store.write(deposits.prune_aliases)
    assert (await group.call("b", f"messages/{accepted.id}"))[1].get("state") == "quarantined"
