"""With `[bus] encrypt` the broker sees no value of a message, and a node without the right key loses nothing."""

import json
from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest
from support.encryption import NEW_KEY, OLD_KEY, cipher_of, encrypting
from support.marked_bus import marked
from support.marked_files import marks_in_files, whole_marks
from support.memory_broker import Cluster, MemoryBroker
from support.nodes import BEGIN, Node, controlled, node
from support.servers.rabbit import Rabbit
from support.waiting import until

from esb import Rejected, Reply
from esb.admin.control_bus import create_control_bus
from esb.admin.messages.message_view import show_message
from esb.features.cluster.rabbitmq import encrypted_frames
from esb.features.cluster.rabbitmq.control_channel import RabbitMQControlChannel
from esb.features.cluster.rabbitmq.encrypted_frames import HEALTH_COMPONENT, UNREADABLE_REASON, FrameCipher
from esb.features.cluster.rabbitmq.wire_format import DeliveryReceipt
from esb.message.csv.joined_rows import DeliveryRows, Layout
from esb.plugin.sources import Incoming

URL = "amqp://127.0.0.1:1/"
QUEUE = "g.target.erp"
CONFIG = BEGIN + (
    '[target.erp]\nfile = "out"\nname = "{{body.who}}"\n'
    '[route.orders]\nfrom = {{ memory = "nodes" }}\ndo = [{{ read = "json" }}]\nto = ["erp"]\n'
)
BODY = json.dumps({"who": marked("body")})


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Cluster:
    """A broker in memory. No other part of a node connects either."""

    async def refuse(**options: Any) -> None:
        raise ConnectionError("this test has no broker to connect to")

    made = Cluster(1)
    made.calm = True
    monkeypatch.setattr("aio_pika.connect", refuse)
    monkeypatch.setattr("esb.features.cluster.nodes.group_node.RabbitMQBroker", made.node)
    for place in ("RESEND_DELAY_S", "CHECK_INTERVAL_S"):
        monkeypatch.setattr(f"esb.features.cluster.nodes.consumer.{place}", 0.01)
    return made


@pytest.fixture
def frames(monkeypatch: pytest.MonkeyPatch) -> list[bytes]:
    """All frames that the broker in memory gets."""
    seen, publish = list[bytes](), MemoryBroker.publish

    async def record(broker: MemoryBroker, queue: str, body: bytes, media_type: str) -> None:
        seen.append(body)
        await publish(broker, queue, body, media_type)

    monkeypatch.setattr(MemoryBroker, "publish", record)
    return seen


def with_keys(folder: Path, name: str, keys: Sequence[str], text: str = CONFIG) -> str:
    return encrypting(text, folder / name, *keys) if keys else text


def keyed_node(folder: Path, name: str, keys: Sequence[str]) -> AbstractAsyncContextManager[Node]:
    return node(folder, URL, with_keys(folder, name, keys), "g", name)


@asynccontextmanager
async def origin(folder: Path, cluster: Cluster, keys: Sequence[str]) -> AsyncIterator[Node]:
    """A node whose deliveries only others get."""
    async with keyed_node(folder, "a", keys) as one:
        await until(lambda: cluster.queues[QUEUE].consumers)
        await one.bus.cluster.node.broker.stop(QUEUE)
        yield one


async def has_state(one: Node, uid: str, state: str) -> bool:
    return await one.state(uid) == state


def problem(one: Node) -> str:
    health = one.bus.services.healths.get(HEALTH_COMPONENT)
    return "" if health is None else health.reason


@pytest.mark.slow
@pytest.mark.parametrize(
    ("first", "second"),
    [
        ([OLD_KEY], [OLD_KEY]),
        ([OLD_KEY], [NEW_KEY, OLD_KEY]),
        ([NEW_KEY, OLD_KEY], [OLD_KEY, NEW_KEY]),
        ([], [OLD_KEY]),
    ],
    ids=["the same key", "the other node has rotated", "this node has rotated", "this node has no key yet"],
)
async def test_deliveries_and_their_outcomes_pass_between_nodes(
    cluster: Cluster, frames: list[bytes], tmp_path: Path, first: list[str], second: list[str]
) -> None:
    async with origin(tmp_path, cluster, first) as one, keyed_node(tmp_path, "b", second) as two:
        two.targets["erp"].answer(Reply(body=marked("answer").encode()), Rejected(marked("reason")))
        for state in ("done", "dead"):
            incoming = Incoming(body=BODY.encode(), headers={"x-who": marked("header")})
            sent = await one.bus.inbound.inject("orders", incoming)
            await until(partial(has_state, one, sent.id, state))
            shown = await show_message(create_control_bus(one.bus), {"id": sent.id, "body": "1"})
            assert ("Qzanswer7" if state == "done" else "Qzreason7") in str(shown)
        assert two.targets["erp"].bodies == [BODY.encode()]
        assert (problem(one), problem(two), one.targets["erp"].received) == ("", "", [])
    assert bool(whole_marks(b"".join(frames))) == (not first)


@pytest.mark.slow
@pytest.mark.parametrize("keys", [[], [NEW_KEY]], ids=["missing", "wrong"])
async def test_a_node_without_the_key_returns_deliveries_and_says_so(
    cluster: Cluster, frames: list[bytes], tmp_path: Path, keys: list[str]
) -> None:
    async with origin(tmp_path, cluster, [OLD_KEY]) as one:
        async with keyed_node(tmp_path, "b", keys) as two:
            sent = await one.send(BODY)
            await until(lambda: len(frames) >= 5)
            assert problem(two).startswith(f"S670 another node encrypts with the key {cipher_of(OLD_KEY).key_id}")
            assert (two.targets["erp"].received, await one.state(sent.id)) == ([], "open")
        async with keyed_node(tmp_path, "b", [*keys, OLD_KEY]) as two:
            await until(partial(has_state, one, sent.id, "done"))
            assert [(item.body, item.attempt) for item in two.targets["erp"].received] == [(BODY.encode(), 1)]
        assert await one.balanced()


@pytest.mark.slow
async def test_a_frame_whose_key_is_given_up_is_sent_again_with_the_new_one(cluster: Cluster, tmp_path: Path) -> None:
    async with origin(tmp_path, cluster, [OLD_KEY]) as one:
        sent = await one.send(BODY)
        await until(one.forwarded)
    async with keyed_node(tmp_path, "b", [NEW_KEY]) as two, keyed_node(tmp_path, "a", [NEW_KEY, OLD_KEY]) as one:
        await until(partial(has_state, one, sent.id, "done"))
        assert two.targets["erp"].bodies + one.targets["erp"].bodies == [BODY.encode()]


async def test_an_unreadable_frame_is_saved_encrypted(cluster: Cluster, tmp_path: Path) -> None:
    async with keyed_node(tmp_path, "a", [OLD_KEY]) as one:
        await one.bus.cluster.node.broker.publish("g.dead-frames", BODY.encode(), "")
        await until(lambda: "broker.dead-frames" in one.bus.services.healths)
    assert marks_in_files(tmp_path / "a" / "var" / "dead-frames") == {}


def test_a_receipt_that_cannot_be_decrypted_still_gives_its_outcome(monkeypatch: pytest.MonkeyPatch) -> None:
    receipt, said = DeliveryReceipt(7, "uid", 2, "dead", reason="no such customer", reply=b"no"), []
    reader = FrameCipher(cipher_of(OLD_KEY), lambda *health: said.append(health[1]))
    own, other = (FrameCipher(cipher_of(key)).encode_receipts("b", "a", [receipt]) for key in (OLD_KEY, NEW_KEY))
    for frame in (other, own[:-1] + bytes([own[-1] ^ 1])):
        assert reader.decode_receipts(frame).receipts == [
            DeliveryReceipt(7, "uid", 2, "dead", reason=UNREADABLE_REASON)
        ]
    assert (reader.decode_receipts(own).receipts, said) == ([receipt], ["degraded", "degraded"])
    monkeypatch.setattr(encrypted_frames, "RECOVERY_S", -1.0)
    reader.decode_receipts(own)
    assert said[2:] == ["up"]


async def test_control_messages_are_encrypted_and_a_node_without_the_key_still_sees_the_others(
    broker: Rabbit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    seen, receive = dict[str, bytes](), RabbitMQControlChannel._receive

    async def record(channel: RabbitMQControlChannel, message: Any) -> None:
        seen[message.type] = seen.get(message.type, b"") + message.body
        await receive(channel, message)

    monkeypatch.setattr(RabbitMQControlChannel, "_receive", record)
    group, text = f"g{uuid4().hex[:8]}", CONFIG + 'once = "{{body.who}}"\nduplicate = "drop"\n'
    async with AsyncExitStack() as stack:

        async def join(name: str, *keys: str) -> Node:
            made = controlled(tmp_path, broker.url, with_keys(tmp_path, name, keys, text), group, name)
            joined = await stack.enter_async_context(made)
            await joined.is_up()
            return joined

        one, two = await join("a", OLD_KEY, NEW_KEY), await join("b", NEW_KEY, OLD_KEY)
        await until(lambda: one.bus.cluster.node.has_other_nodes and two.bus.cluster.node.has_other_nodes)
        first = await one.send(BODY)
        await until(partial(has_state, one, first.id, "done"))
        repeat = await two.send(BODY)
        await until(partial(has_state, two, repeat.id, "dropped"))
        assert "Qzbody7" in str(await two.ask(f"/messages/{first.id}?body=1"))
        await one.bus.pauses.pause("target", "erp", marked("pause"))
        await until(lambda: two.bus.outbound.lanes["erp"].flow.is_paused)
        three = await join("c")
        await until(lambda: len(three.bus.cluster.membership.member_list.members) == 2)
        assert problem(three).startswith("S670")
    assert {"news", "keys", "question", "answer"} <= seen.keys()
    assert whole_marks(b"".join(seen.values())) == set()


def test_a_receipt_that_cannot_be_decrypted_still_names_the_rows_that_were_refused() -> None:
    rows = DeliveryRows("uid", [0, 1], Layout(True, 0, [9, 9], checksum=1234), stride=1, notes=["Jane", ""])
    receipt = DeliveryReceipt(7, "uid", 1, "delivered", left_rows={1: False}, part=rows)
    frame = FrameCipher(cipher_of(NEW_KEY)).encode_receipts("b", "a", [receipt])
    (outline,) = FrameCipher(cipher_of(OLD_KEY)).decode_receipts(frame).receipts
    assert outline.left_rows == {1: False}
    assert outline.part.numbers(7) == [7, 8]
    assert (outline.part.layout.checksum, list(outline.part.notes)) == (0, [])
