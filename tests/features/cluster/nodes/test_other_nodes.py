"""A node's state about the deliveries of another node never blocks or loses one of them (R23)."""

import asyncio
import shutil
import threading
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from esb_plugins.adapters.sql.target import TableTarget
from msgspec.structs import replace
from support import held_items
from support.memory_broker import Cluster
from support.nodes import PLAIN, Node, controlled, node
from support.servers.databases import sqlite_file
from support.waiting import until

from esb.admin.store.dead_letter_queries import Selection
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.records import Settlement, SettlementResult
from esb.engine.store.restored_copy import save_file_numbers
from esb.engine.store.staged import topic_events
from esb.engine.store.store import Store
from esb.errors import Rejected, StoreError, StoreFull, Unavailable
from esb.features.cluster.nodes.homes import Homes
from esb.features.cluster.nodes.membership import Membership
from esb.features.cluster.rabbitmq.interfaces import ReceivedFrame, Unconfirmed
from esb.features.cluster.rabbitmq.wire_format import (
    DeliveryReceipt,
    decode_deliveries,
    encode_deliveries,
    encode_receipts,
)
from esb.features.cluster.store import broker_sent
from esb.message.message import Delivery
from esb.plugin.sources import Incoming
from esb.plugin.targets import Reply

URL = "amqp://127.0.0.1:1/"
QUEUE = "g.target.erp"


@pytest.fixture(autouse=True)
def no_connections(monkeypatch: pytest.MonkeyPatch) -> None:
    """The broker is in memory: no other part of a node connects to the address in its configuration either."""

    async def refuse(**options: Any) -> None:
        raise ConnectionError("this test has no broker to connect to")

    monkeypatch.setattr("aio_pika.connect", refuse)


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Cluster:
    made = Cluster(1)
    made.calm = True
    monkeypatch.setattr("esb.features.cluster.nodes.group_node.RabbitMQBroker", made.node)
    for place in ("publisher", "sent_deliveries", "receipts"):
        monkeypatch.setattr(f"esb.features.cluster.nodes.{place}.RETRY_DELAY_S", 0.01)
    monkeypatch.setattr("esb.features.cluster.nodes.write_retry.RETRY_DELAY_S", 0.01)
    for place in ("RESEND_DELAY_S", "CHECK_INTERVAL_S"):
        monkeypatch.setattr(f"esb.features.cluster.nodes.consumer.{place}", 0.01)
    # What is forgotten stays so: no later round comes to its rescue within a test.
    monkeypatch.setattr("esb.features.cluster.nodes.consumer.MAX_HOLD_S", 3600.0)
    monkeypatch.setattr("esb.engine.maintenance.MAINTENANCE_INTERVAL_S", 3600.0)
    return made


@asynccontextmanager
async def pair(folder: Path, cluster: Cluster, text: str = PLAIN) -> AsyncIterator[tuple[Node, Node]]:
    """Two nodes; what the first accepts the second delivers."""
    async with AsyncExitStack() as stack:
        one = await stack.enter_async_context(node(folder, URL, text, "g", "a"))
        two = await stack.enter_async_context(node(folder, URL, text, "g", "b"))
        await until(lambda: len(cluster.queues[QUEUE].consumers) == 2)
        await one.bus.cluster.node.broker.stop(QUEUE)  # type: ignore[union-attr]
        yield one, two


async def _state(one: Node, uid: str, state: str) -> bool:
    return await one.state(uid) == state


@pytest.mark.slow
async def test_a_released_dead_letter_reaches_the_node_at_which_it_failed_r23(cluster: Cluster, tmp_path: Path) -> None:
    async with pair(tmp_path, cluster) as (one, two):
        two.targets["erp"].answer(Rejected("no"))
        sent = await one.send("{}")
        await until(lambda: two.targets["erp"].received)

        await until(lambda: _state(one, sent.id, "dead"))
        await held_items.release(one.bus.store, "dead", Selection(), OperatorAction(what="release"))
        one.bus.outbound.wake()
        await until(lambda: _state(one, sent.id, "done"))


async def test_a_reclaimed_delivery_is_settled_also_when_its_receipt_was_lost_r23(
    cluster: Cluster, tmp_path: Path
) -> None:
    async with pair(tmp_path, cluster) as (one, _):
        home = one.bus.cluster.node.topology.receipt_queue(one.bus.store.node)  # type: ignore[union-attr]
        handler = cluster.queues[home].consumers.pop()
        sent = await one.send("{}")
        await until(lambda: cluster.queues[home].frames)
        cluster.queues[home].frames.clear()
        cluster.queues[home].consumers.append(handler)
        await until(lambda: not any(item.unacknowledged for item in cluster.queues[QUEUE].consumers))
        assert await one.bus.cluster.node.sent_deliveries.reclaim(["erp"]) == 1  # type: ignore[union-attr]
        await until(lambda: _state(one, sent.id, "done"))


@pytest.mark.slow
@pytest.mark.parametrize("is_receipt_lost", [False, True])
async def test_a_row_that_another_node_cannot_write_leaves_its_part_r23(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_receipt_lost: bool
) -> None:
    monkeypatch.setattr("support.nodes.with_doubles", lambda config, doubles: config)
    database = sqlite_file(tmp_path / "erp.db")
    database.run("CREATE TABLE stock (n INTEGER CHECK (n > 0))")
    text = PLAIN.replace('memory = "erp"', f'sql = "{database.url}"\ntable = "stock"')
    text = text.replace('read = "json"', 'read = "csv" }}, {{ split = "rows", size = 3 }}, {{ write = "json"')
    async with pair(tmp_path, cluster, text) as (one, _):
        origin = one.bus.cluster.node
        receipts = cluster.queues[origin.topology.receipt_queue(one.bus.store.node)]
        await until(lambda: receipts.consumers)
        handler = receipts.consumers.pop() if is_receipt_lost else None
        await one.send("n\n1\n-2\n3\n")
        if handler is not None:
            await until(lambda: receipts.frames)
            await until(lambda: not any(item.unacknowledged for item in cluster.queues[QUEUE].consumers))
            await until(one.forwarded)
            receipts.frames.clear()
            receipts.consumers.append(handler)
            assert await origin.sent_deliveries.reclaim(["erp"]) == 1
        (dead,) = await until(lambda: held_items.found(one.bus.store, "dead"))
        assert "the database refuses the row" in dead.reason
        assert await one.unsettled() == 1
        assert await one.balanced()
    assert database.run("SELECT n FROM stock ORDER BY n") == ["1", "3"]


@pytest.mark.slow
async def test_rows_stay_single_while_a_refused_node_takes_deliveries_r23(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A node of 1.0 gives the rows of a part other IDs, so a target could not recognise their repeats."""
    monkeypatch.setattr("support.nodes.with_doubles", lambda config, doubles: config)
    database = sqlite_file(tmp_path / "erp.db")
    database.run("CREATE TABLE stock (sku TEXT PRIMARY KEY, n INTEGER)")
    async with node(tmp_path, URL, stock_config(database), "g", "a") as one:
        monkeypatch.setattr(Membership, "refused_members", {"b": "it is older than esb 2.0"})
        await one.send("sku,n\nA,1\nB,1\n")
        await until(lambda: database.run("SELECT count(*) FROM stock") == ["2"])
        assert await one.bus.store.query(lambda db: db.execute("SELECT * FROM joined").fetchall()) == []


def stock_config(database: Any) -> str:
    text = PLAIN.replace('memory = "erp"', f'sql = "{database.url}"\ntable = "stock"\nupsert = "sku"')
    return text.replace('read = "json"', 'read = "csv" }}, {{ split = "rows", size = 2 }}, {{ write = "json"')


@pytest.mark.slow
async def test_a_row_that_has_left_its_part_at_another_node_stays_before_newer_values_r23(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    deliver = TableTarget.deliver_pipelined

    async def fail_second_row(target: TableTarget, deliveries: Any, results: dict[int, Any]) -> None:
        monkeypatch.setattr(TableTarget, "deliver_pipelined", deliver)
        await deliver(target, {0: deliveries[0]}, results)
        results[1] = Unavailable("the row is locked")

    monkeypatch.setattr("support.nodes.with_doubles", lambda config, doubles: config)
    monkeypatch.setattr(TableTarget, "deliver_pipelined", fail_second_row)
    database = sqlite_file(tmp_path / "erp.db")
    database.run("CREATE TABLE stock (sku TEXT PRIMARY KEY, n INTEGER)")
    async with AsyncExitStack() as stack:
        one, _ = [await stack.enter_async_context(node(tmp_path, URL, stock_config(database), "g", n)) for n in "ab"]
        await one.send("sku,n\nA,1\nB,1\nA,2\nB,2\n")
        await until(lambda: database.run("SELECT n FROM stock"))
        await until(lambda: _is_settled(one))
        assert await one.balanced()
    assert database.run("SELECT n FROM stock") == ["2", "2"]


@pytest.mark.slow
async def test_a_row_that_is_erased_before_its_part_is_published_is_not_sent(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    hold_left_behind = Homes.hold_left_behind

    async def erase_first_row(homes: Homes, rows: Any) -> set[int]:
        monkeypatch.setattr(Homes, "hold_left_behind", hold_left_behind)
        await one.ask("/subject/erase", subject="sku=A", actor="ada", reason="a test")
        await until(lambda: not window.reading)
        return set()

    monkeypatch.setattr("support.nodes.with_doubles", lambda config, doubles: config)
    monkeypatch.setattr(Homes, "hold_left_behind", erase_first_row)
    database = sqlite_file(tmp_path / "erp.db")
    database.run("CREATE TABLE stock (sku TEXT PRIMARY KEY, n INTEGER)")
    text = stock_config(database).replace("size = 2", 'size = 2, keys = {{ sku = "{{body.sku}}" }}')
    async with controlled(tmp_path, URL, text, "g") as one:
        window = one.bus.outbound.relay.windows["erp"]
        await one.send("sku,n\nA,1\nB,1\n")
        await until(lambda: database.run("SELECT n FROM stock"))
    assert database.run("SELECT sku FROM stock") == ["B"]


@pytest.mark.slow
async def test_a_part_in_the_broker_whose_first_row_was_erased_goes_on_after_a_restart(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("support.nodes.with_doubles", lambda config, doubles: config)
    database = sqlite_file(tmp_path / "erp.db")
    database.run("CREATE TABLE stock (sku TEXT PRIMARY KEY, n INTEGER)")
    text = stock_config(database).replace("size = 2", 'size = 2, keys = {{ sku = "{{body.sku}}" }}')
    text = text.replace('upsert = "sku"', 'upsert = "sku"\norder_by = "none"')
    async with controlled(tmp_path, URL, text, "g") as one:
        await until(lambda: cluster.queues[QUEUE].consumers)
        await one.bus.cluster.node.broker.stop(QUEUE)
        await one.send("sku,n\nA,1\nB,1\n")
        await until(one.forwarded)
        await one.ask("/subject/erase", subject="sku=A", actor="ada", reason="a test")
    async with node(tmp_path, URL, text, "g") as one:
        await until(lambda: _is_settled(one))
        assert await one.balanced()
    assert database.run("SELECT sku FROM stock") == ["B"]


async def test_a_node_records_each_row_of_its_own_part_as_under_way(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A command may divide the part before a crash, and each of its rows may then have arrived."""
    monkeypatch.setattr("esb.features.cluster.nodes.local_deliveries.LocalDeliveries.stays_home", lambda *_: True)
    monkeypatch.setattr("support.nodes.with_doubles", lambda config, doubles: config)
    database = sqlite_file(tmp_path / "erp.db")
    database.run("CREATE TABLE stock (sku TEXT PRIMARY KEY, n INTEGER)")
    deliver = TableTarget.deliver_pipelined
    recorded: list[bool] = []

    def list_recorded() -> list[bool]:
        return [one.bus.store.inflight.is_inflight("delivery", row) for row in (1, 2)]

    async def deliver_recorded(target: TableTarget, deliveries: Any, results: Any) -> None:
        recorded.extend(list_recorded())
        await deliver(target, deliveries, results)

    monkeypatch.setattr(TableTarget, "deliver_pipelined", deliver_recorded)
    async with node(tmp_path, URL, stock_config(database), "g") as one:
        await one.send("sku,n\nA,1\nB,1\n")
        await until(lambda: recorded and not any(list_recorded()))
    assert recorded == [True, True]


async def _is_settled(one: Node) -> bool:
    return not await one.unsettled()


async def test_a_frame_that_comes_while_the_store_cannot_be_read_is_delivered_afterwards_r23(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with node(tmp_path, URL, PLAIN, "g", "a") as one:
        await until(lambda: cluster.queues[QUEUE].consumers)
        await one.bus.cluster.node.broker.stop(QUEUE)  # type: ignore[union-attr]
        sent = await one.send("{}")
        await until(lambda: cluster.queues[QUEUE].frames)
    query, failed = Store.query, []

    async def once(store: Store, call: Any, *arguments: Any, **options: Any) -> Any:
        if call is broker_sent.read_sending_states and not failed:
            failed.append(call)
            raise StoreError("the store cannot be read now")
        return await query(store, call, *arguments, **options)

    monkeypatch.setattr(Store, "query", once)
    async with node(tmp_path, URL, PLAIN, "g", "a") as one:
        await until(lambda: _state(one, sent.id, "done"))
        assert failed


async def test_a_node_goes_on_when_its_store_cannot_be_read_for_the_events_of_other_buses(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    look, failed = Store.read, []

    async def once(store: Store, call: Any, *arguments: Any, **options: Any) -> Any:
        if call is topic_events.read_subscription and not failed:
            failed.append(call)
            raise StoreError("the store cannot be read now")
        return await look(store, call, *arguments, **options)

    monkeypatch.setattr(Store, "read", once)
    async with node(tmp_path, URL, PLAIN, "g", "a") as one:
        await until(lambda: failed)
        sent = await one.send("{}")
        await until(lambda: _state(one, sent.id, "done"))


async def test_a_frame_that_the_broker_gave_up_becomes_dead_letters_also_when_the_store_was_full_r22(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with node(tmp_path, URL, PLAIN, "g", "a") as one:
        await until(lambda: cluster.queues[QUEUE].consumers)
        await one.bus.cluster.node.broker.stop(QUEUE)  # type: ignore[union-attr]
        sent = await one.send("{}")
        await until(lambda: cluster.queues[QUEUE].frames)
        settle, failed = one.bus.store.settle, []

        def once(item: Settlement) -> asyncio.Future[SettlementResult]:
            if failed:
                return settle(item)
            failed.append(asyncio.get_running_loop().create_future())
            failed[0].set_exception(StoreFull("no room"))
            return failed[0]

        monkeypatch.setattr(one.bus.store, "settle", once)
        cluster.queues["g.dead-frames"].frames.append(cluster.queues[QUEUE].frames.popleft())
        cluster.pump("g.dead-frames")
        await until(lambda: _state(one, sent.id, "dead"))
        assert failed


@pytest.mark.slow
async def test_a_delivery_settled_before_its_resend_is_not_forwarded_again_r23(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("esb.features.cluster.nodes.publisher.RETRY_DELAY_S", 5.0)
    async with node(tmp_path, URL, PLAIN, "g", "a") as one:
        broker, bodies = one.bus.cluster.node.broker, []  # type: ignore[union-attr]

        async def unsure(queue: str, body: bytes, media_type: str) -> None:
            bodies.append(body)
            cluster.queues[queue].frames.append((body, False))
            asyncio.get_running_loop().call_later(0.05, cluster.pump, queue)
            raise Unconfirmed("its confirm was lost")

        monkeypatch.setattr(broker, "publish", unsure)
        sent = await one.send("{}")
        await until(lambda: _state(one, sent.id, "done"))
        following = await one.send("{}")
        await until(lambda: _state(one, following.id, "done"))
        assert [sum(item.id.encode() in body for body in bodies) for item in (sent, following)] == [1, 1]


@pytest.mark.slow
async def test_a_routing_slip_goes_on_from_the_stop_that_another_node_delivered_r23(
    cluster: Cluster, tmp_path: Path
) -> None:
    to = 'to = {{ slip = "{{body.slip}}", allow = ["erp", "wms"] }}'
    text = PLAIN.replace('to = ["erp"]', to) + '[target.wms]\nmemory = "wms"\n'
    async with pair(tmp_path, cluster, text) as (one, two):
        two.targets["erp"].answer("down")
        sent = await one.send('{"slip": ["erp", "wms", "erp"]}')
        await until(lambda: _state(one, sent.id, "done"))
        assert [item.answer for item in two.targets["erp"].received] == ["Unavailable", "ok", "ok"]
        assert [item.id for item in two.targets["erp"].taken] == [f"{sent.id}.erp", f"{sent.id}.erp.2"]
        assert len([*one.targets["wms"].taken, *two.targets["wms"].taken]) == 1


@pytest.mark.slow
async def test_a_delivery_is_parked_when_another_node_cannot_know_which_member_may_have_it_r16(
    cluster: Cluster, tmp_path: Path
) -> None:
    members = '[target.a]\nmemory = "a"\n[target.b]\nmemory = "b"\n'
    text = PLAIN.replace('memory = "erp"', 'any_of = ["a", "b"]') + members
    async with pair(tmp_path, cluster, text) as (one, two):
        two.targets["a"].answer("down", "timeout")
        await one.send("{}")
        await until(lambda: two.targets["b"].taken)
        sent = await one.send("{}")
        await until(lambda: _parked(one))
        assert sent.id in (await held_items.found(one.bus.store, "parked"))[0].id
        assert len(two.targets["a"].received) == 2
        await held_items.release(one.bus.store, "parked", Selection(), OperatorAction(what="release"))
        one.bus.outbound.wake()
        await until(lambda: _state(one, sent.id, "done"))


async def _parked(one: Node) -> bool:
    return len(await held_items.found(one.bus.store, "parked")) == 1


async def test_an_unrepeatable_delivery_is_parked_when_the_node_dies_before_its_outcome_is_written_r16(
    cluster: Cluster, tmp_path: Path
) -> None:
    text = PLAIN + '[retry.patient]\nunknown = {{ as = "park" }}\n'
    received, held, written = list[str](), threading.Event(), threading.Event()

    def hold(work: object) -> bool:
        held.set()
        return written.wait(30)

    async with node(tmp_path, URL, text, "g", "a") as one:
        store = one.bus.store

        async def takes(delivery: Delivery) -> None:
            received.append(delivery.id)
            if not held.is_set():
                waiting.append(asyncio.ensure_future(store.write(hold)))
                await until(held.is_set)

        waiting: list[asyncio.Future[bool]] = []
        one.targets["erp"].deliver = takes  # type: ignore[assignment,method-assign]
        await one.send("{}")
        await until(lambda: received and not one.bus.outbound.lanes["erp"].load.in_flight)
        shutil.copytree(store.folder, tmp_path / "killed" / "a" / "var", ignore=shutil.ignore_patterns("*-shm", "lock"))
        save_file_numbers(tmp_path / "killed" / "a" / "var")
        frames = [body for item in cluster.queues[QUEUE].consumers for body in item.unacknowledged.values()]
        written.set()
        await asyncio.gather(*waiting)
    cluster.queues[QUEUE].frames.extend((body, True) for body in frames)
    async with node(tmp_path / "killed", URL, text, "g", "a", one.targets) as one:
        await until(lambda: _parked(one))
        assert len(received) == 1


async def test_a_lane_that_never_ran_takes_no_queue_from_the_one_that_does(cluster: Cluster, tmp_path: Path) -> None:
    """So it is where a target is switched off and on again."""
    async with node(tmp_path, URL, PLAIN, "g", "a") as one:
        await until(lambda: cluster.queues[QUEUE].consumers)
        await one.bus.cluster.node.consumer(one.bus.config.targets["erp"]).stop()  # type: ignore[union-attr]
        sent = await one.send("{}")
        await until(lambda: _state(one, sent.id, "done"))


async def test_a_pause_that_is_over_holds_up_nothing_where_no_delivery_waited_at_the_lane(
    cluster: Cluster, tmp_path: Path
) -> None:
    async with node(tmp_path, URL, PLAIN, "g", "a") as one:
        await until(lambda: cluster.queues[QUEUE].consumers)
        over = one.bus.clock.now() + 0.2
        await one.bus.pauses.pause("target", "erp", "repairs", until=over, by="test")
        sent = await one.send("{}")
        await until(lambda: _state(one, sent.id, "done"))


@pytest.mark.slow
@pytest.mark.parametrize(
    "step", ["", '{{ enrich = "route:number", with = "{{body.n}}", into = "body.n" }}, {{ write = "json" }},']
)
async def test_a_sender_gets_the_answer_of_a_target_behind_another_route_though_another_node_delivers_r6_r23(
    cluster: Cluster, tmp_path: Path, step: str
) -> None:
    text = PLAIN.replace('"nodes" }}', '"nodes", reply = "from:erp" }}').replace('to = ["erp"]', 'to = ["route:last"]')
    text = text.replace('"json" }}]', f'"json" }}}}, {step}]') + (
        '[route.last]\nfrom = {{ route = true }}\nto = ["erp"]\n[route.number]\nfrom = {{ route = true }}\n'
        'do = [{{ read = "json" }}, {{ reply = "{{body}}" }}]\n'
    )
    async with pair(tmp_path, cluster, text) as (one, two):
        two.targets["erp"].answer(Reply(status=201, body=b'{"order": 7}'))
        accepted = await one.send('{"n": 1}')
        assert accepted.reply is not None
        assert (accepted.reply.status, accepted.reply.body) == (201, b'{"order": 7}')
        assert len(two.targets["erp"].taken) == 1


@pytest.mark.slow
async def test_a_response_enters_its_route_though_another_node_delivers_r23(cluster: Cluster, tmp_path: Path) -> None:
    text = PLAIN.replace('"nodes" }}', '"nodes", reply = "from:route:booked" }}').replace(
        'to = ["erp"]',
        """to = [{{ target = "erp", do = [{{ set = {{ "local.n" = 'body.n' }} }}], response = "route:booked" }}]""",
    )
    text += "[route.booked]\nfrom = {{ route = true }}\n"
    text += 'do = [{{ read = "json" }}, {{ reply = "{{[local.n, body.order]}}" }}]\n'
    async with pair(tmp_path, cluster, text) as (one, two):
        two.targets["erp"].answer(Reply(status=201, body=b'{"order": 7}'))
        accepted = await one.send('{"n": 1}')
        assert accepted.reply is not None and accepted.reply.body == b"[1,7]"
        assert len(two.targets["erp"].taken) == 1


@pytest.mark.slow
async def test_a_delivery_that_a_dead_node_had_under_way_is_marked_as_a_possible_repeat_r16(
    cluster: Cluster, tmp_path: Path
) -> None:
    """Else a folder with `exists = "number"` would get a second file."""
    begun, over = asyncio.Event(), asyncio.Event()

    async def takes(delivery: Delivery) -> str:
        begun.set()
        await over.wait()
        return "ok"

    async with pair(tmp_path, cluster) as (one, two):
        two.targets["erp"].answer(takes)
        await one.send("{}")
        await begun.wait()
        queue = cluster.queues[QUEUE]
        for item in queue.consumers:
            item.stopped = not item.stopped
            cluster.requeue(queue, item)
        cluster.pump(QUEUE)
        await until(lambda: one.targets["erp"].taken)
        assert one.targets["erp"].taken[0].maybe_sent
        over.set()


async def test_a_delivery_that_comes_again_while_an_outdated_copy_returns_is_not_forgotten_r23(
    cluster: Cluster, tmp_path: Path
) -> None:
    text = PLAIN.replace('memory = "erp"', 'memory = "erp"\norder_by = "{{body.k}}"\npartitions = 1', 1)
    async with node(tmp_path, URL, text, "g", "a") as one:
        queue = cluster.queues[f"{QUEUE}.0"]
        await until(lambda: queue.consumers)
        consumer = queue.consumers.pop()
        await one.send('{"k": 1}')
        await until(lambda: queue.frames)
        second = await one.send('{"k": 1}')
        content = decode_deliveries(queue.frames.pop()[0])
        [first] = content.deliveries
        outdated = [replace(first, due=first.due - 1), replace(first, row=first.row + 1, uid=second.id, attempts=1)]
        queue.frames.append((encode_deliveries(content.node, "erp", [*outdated, first]), False))
        queue.consumers.append(consumer)
        cluster.pump(f"{QUEUE}.0")
        await until(lambda: _state(one, second.id, "done"))
        assert len(one.targets["erp"].received) == 2


@pytest.mark.slow
async def test_a_delivery_that_another_node_may_have_begun_is_parked_after_it_came_back_unstarted_r16(
    cluster: Cluster, tmp_path: Path
) -> None:
    begun, over = asyncio.Event(), asyncio.Event()

    async def takes(delivery: Delivery) -> str:
        begun.set()
        await over.wait()
        return "ok"

    async with pair(tmp_path, cluster, PLAIN + '[retry.patient]\nunknown = {{ as = "park" }}\n') as (one, two):
        two.targets["erp"].answer(takes)
        await one.send("{}")
        await begun.wait()
        await one.bus.pauses.pause("target", "erp", "maintenance")
        queue = cluster.queues[QUEUE]
        for item in queue.consumers:  # the second node loses its connection, and the first gets the frame
            item.stopped = item.node is not one.bus.cluster.node.broker
            cluster.requeue(queue, item)
        cluster.pump(QUEUE)
        await until(lambda: not any(item.unacknowledged for item in queue.consumers))
        await one.bus.pauses.resume("target", "erp")

        async def ended() -> Any:
            return one.targets["erp"].received or await _parked(one)

        await until(ended)
        received = list(one.targets["erp"].received)
        over.set()
        assert received == []


ORDERED = PLAIN.replace('memory = "erp"', 'memory = "erp"\norder_by = "{{body.k}}"\npartitions = 1', 1)


@pytest.mark.slow
@pytest.mark.parametrize("restarts", [False, True])
async def test_deliveries_whose_frame_the_broker_has_lost_are_sent_again_in_their_order_r23(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, restarts: bool
) -> None:
    for name, value in (("CHECK_INTERVAL_S", 0.01), ("MIN_WAIT_S", 0.5), ("WAIT_TIMEOUTS", 0)):
        monkeypatch.setattr(f"esb.features.cluster.nodes.group_node.{name}", value)
    async with AsyncExitStack() as stack:
        one = await stack.enter_async_context(node(tmp_path, URL, ORDERED, "g", "a"))
        queue = cluster.queues[f"{QUEUE}.0"]
        await until(lambda: queue.consumers)
        consumer = queue.consumers.pop()
        sent = [await one.send('{"k": 1}') for _ in range(3)]
        await until(lambda: one.bus.store.query(broker_sent.has_forwarded, "erp", f"{QUEUE}.0"))
        queue.frames.clear()
        if restarts:
            await stack.aclose()
            one = await stack.enter_async_context(node(tmp_path, URL, ORDERED, "g", "a"))
        else:
            queue.consumers.append(consumer)
        await until(lambda: _state(one, sent[-1].id, "done"))
        assert list(dict.fromkeys(item.id for item in one.targets["erp"].taken)) == [f"{item.id}.erp" for item in sent]
        assert one.targets["erp"].taken[0].maybe_sent


async def test_the_next_delivery_of_a_key_goes_on_when_the_connection_is_lost_during_the_commit_of_a_receipt_r23(
    cluster: Cluster, tmp_path: Path
) -> None:
    async with node(tmp_path, URL, ORDERED, "g", "a") as one:
        queue = cluster.queues[f"{QUEUE}.0"]
        await until(lambda: queue.consumers)
        consumer = queue.consumers.pop()
        await one.send('{"k": 1}')
        await until(lambda: queue.frames)
        second = await one.send('{"k": 1}')
        [first] = decode_deliveries(queue.frames.pop()[0]).deliveries
        queue.consumers.append(consumer)
        receipts = encode_receipts("other", [DeliveryReceipt(first.row, first.uid, first.attempts, "delivered")])
        name = one.bus.cluster.node.topology.receipt_queue(one.bus.store.node)
        [receiver] = cluster.queues[name].consumers
        handling = asyncio.ensure_future(receiver.handler(ReceivedFrame(name, receipts, 0, 0, False)))
        await asyncio.sleep(0)
        handling.cancel()
        await until(lambda: _state(one, second.id, "done"))


async def test_a_caller_gets_400_for_a_value_that_the_target_has_refused_on_another_node(
    tmp_path: Path, cluster: Cluster
) -> None:
    async def refuse(delivery: Delivery) -> Reply:
        raise Rejected("it is no number").with_invalid_values("abc")

    route = '[route.pay]\nfrom = {{ memory = "pay", reply = "200 after delivered" }}\nto = ["erp"]\n'
    async with pair(tmp_path, cluster, PLAIN + route) as (one, two):
        two.targets["erp"].answer(refuse)
        accepted = await one.bus.inbound.inject("pay", Incoming(body=b'{"n": "abc"}', about={"method": "POST"}))
    assert accepted.reply is not None
    assert (accepted.reply.status, b"the field n" in accepted.reply.body) == (400, True)
