"""A repeat gets the same result whichever store has its first message (R3)."""

import asyncio
import json
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from hashlib import sha256
from pathlib import Path
from typing import Any

import msgspec
import pytest
from support import held_items
from support.encryption import encrypting
from support.former_keys import storing_former_keys
from support.waiting import until

from esb import Incoming, Reply
from esb.admin.store.data_folder import save_worker_count
from esb.admin.store.dead_letter_queries import Selection
from esb.config.loader import load
from esb.engine.bus import Bus, open_bus
from esb.engine.reload import switch_config
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.records import Acceptance, NewBody, NewMessage
from esb.errors import Busy, Conflict
from esb.features.workers.ownership import Ownership
from esb.features.workers.repeats.by_key import AskedKeys, to_asked
from esb.features.workers.supervisor import worker_config
from esb.features.workers.worker_group import WorkerGroup
from esb.message.values.filled_key import FilledKey
from esb.plugin.registry import load_plugins
from esb.testing.harness import Double, with_doubles, write_config

pytestmark = pytest.mark.slow

BY_ID = """esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[route.orders]
from = { memory = "orders" }
do = [{ read = "json" }]
to = ["erp"]
"""
BY_KEY = BY_ID + 'once = "{body.no}"\n'
ORDERED = BY_KEY.replace('memory = "erp"', 'memory = "erp"\norder_by = "all"')
NUMBERS = range(12)


@asynccontextmanager
async def workers(
    folder: Path, text: str, count: int, erp: Double, numbers: Sequence[int] = ()
) -> AsyncIterator[list[Bus]]:
    """Runs the workers with these `numbers`, by default all."""
    registry = load_plugins()
    config = load(write_config(folder, text, {}), registry)
    save_worker_count(folder / "var", count)
    async with AsyncExitStack() as stack:
        buses = []
        for number in numbers or range(1, count + 1):
            doubled = with_doubles(worker_config(config, number, count), {"erp": erp})
            group = WorkerGroup(number, count, folder / "var")
            buses.append(await stack.enter_async_context(open_bus(doubled, registry, workers=group, durable=False)))
        yield buses


def order(number: object, note: str = "", indent: int | None = None, **fields: Any) -> Incoming:
    return Incoming(body=json.dumps({"no": number, "note": note}, indent=indent).encode(), **fields)


async def accept(bus: Bus, messages: Sequence[Incoming]) -> Sequence[Any]:
    return await bus.inbound.acceptor_for_bus("orders", "route.orders").many(messages)


async def count(buses: Sequence[Bus], condition: str = "true") -> int:
    query = f"SELECT count(*) FROM message WHERE {condition}"
    return sum([await bus.store.read(lambda db: db.execute(query).fetchone()[0]) for bus in buses])


@pytest.mark.parametrize(("is_encrypted", "note"), [(False, ""), (True, "large" * 60_000)], ids=["plain", "encrypted"])
async def test_keys_hold_when_a_worker_is_added(tmp_path: Path, is_encrypted: bool, note: str) -> None:
    text = encrypting(BY_KEY, tmp_path) if is_encrypted else BY_KEY
    async with workers(tmp_path, text, 1, Double("erp")) as [one]:
        first = await accept(one, [order(n, note) for n in NUMBERS])
    async with workers(tmp_path, text, 2, Double("erp")) as buses:
        for fields in ({}, {"indent": 1}, {"only_repeat": True}):
            again = await accept(buses[0], [order(n, note, **fields) for n in NUMBERS])
            assert [(item.id, item.duplicate) for item in again] == [(item.id, True) for item in first]
        assert {type(item) for item in await accept(buses[1], [order(n, "other") for n in NUMBERS])} == {Conflict}
        assert await count(buses) == len(NUMBERS)


async def test_source_ids_hold_when_a_worker_is_removed_and_a_reused_one_is_held_once(tmp_path: Path) -> None:
    messages = [order(n, source_id=str(n)) for n in NUMBERS]
    reused = [order(n, "other", source_id=str(n)) for n in NUMBERS]
    async with workers(tmp_path, BY_ID, 2, Double("erp")) as buses:
        await accept(buses[0], messages + reused[:6])
    async with workers(tmp_path, BY_ID, 1, Double("erp"), numbers=(1, 2)) as buses:
        again = await accept(buses[0], messages + reused)
        assert [item.duplicate for item in again] == [True] * 18 + [False] * 6
        assert all(item.duplicate for item in await accept(buses[0], reused))
        assert await count(buses, "state = 'quarantined'") == len(NUMBERS)


async def test_a_source_learns_that_the_first_message_is_held_in_another_store(tmp_path: Path) -> None:
    text = BY_ID + 'bad = "quarantine"\n'
    messages = [Incoming(body=b"{", source_id=str(n)) for n in NUMBERS]
    async with workers(tmp_path, text, 1, Double("erp")) as [one]:
        await accept(one, messages)
    async with workers(tmp_path, text, 2, Double("erp")) as buses:
        for bus in buses:
            assert {(await item.planned()).state for item in await accept(bus, messages)} == {"quarantined"}
        assert await count(buses) == len(NUMBERS)


async def test_a_duplicate_is_parked_but_a_message_that_is_read_again_is_not(tmp_path: Path) -> None:
    text = BY_KEY + 'duplicate = "park"\n'
    messages = [order(n, source_id=str(n)) for n in NUMBERS]
    async with workers(tmp_path, text, 1, Double("erp")) as [one]:
        await accept(one, messages)
    async with workers(tmp_path, text, 2, Double("erp")) as buses:
        for _ in range(2):
            await accept(buses[0], messages + [order(n, source_id=f"copy {n}") for n in NUMBERS])
        assert await count(buses, "state = 'unmatched'") == len(NUMBERS)
        assert await count(buses) == 2 * len(NUMBERS)


async def test_a_repeat_waits_for_the_reply_in_the_other_store(tmp_path: Path) -> None:
    text = BY_KEY.replace('memory = "orders"', 'memory = "orders", reply = { from = "erp", late = "deliver" }')
    erp = Double("erp")
    erp.answer(*[Reply(status=201, body=b"booked")] * len(NUMBERS))
    async with workers(tmp_path, text, 1, erp) as [one]:
        await one.pauses.pause("target", "erp", "stocktaking")
        first = await accept(one, list(map(order, NUMBERS)))
    async with workers(tmp_path, text, 2, erp) as [one, two]:
        assert two.outbound.lanes["erp"].flow.is_paused
        waiting = asyncio.gather(*(two.inbound.inject("orders", order(n)) for n in NUMBERS))
        await until(lambda: all(item.id in one.pending_replies._waiting for item in first))
        await one.pauses.resume("target", "erp")
        results = [*await waiting, *[await two.inbound.inject("orders", order(n)) for n in NUMBERS]]
        assert {(item.duplicate, item.reply.body) for item in results} == {(True, b"booked")}


async def test_a_message_is_refused_while_the_store_that_may_have_its_key_is_away(tmp_path: Path) -> None:
    async with workers(tmp_path, BY_KEY, 2, Double("erp")) as [one, two]:
        await accept(one, list(map(order, NUMBERS)))
        at_two = await count([two])
    async with workers(tmp_path, BY_KEY, 1, Double("erp")) as [one]:
        results = await accept(one, list(map(order, NUMBERS)))
        assert sum(isinstance(item, Busy) for item in results) == at_two > 0
        assert await count([one]) == len(NUMBERS) - at_two


async def test_a_route_that_joins_a_group_keeps_its_keys_and_gets_its_order(tmp_path: Path) -> None:
    async with workers(tmp_path, BY_KEY, 2, Double("erp")) as buses:
        await accept(buses[0], list(map(order, NUMBERS)))

        async def is_delivered() -> bool:
            return not await count(buses, "state = 'open'")

        await until(is_delivered)
    erp = Double("erp")
    async with workers(tmp_path, ORDERED, 2, erp) as buses:
        owner = buses[buses[0].parts[Ownership].group_owners["orders"] - 1]
        await asyncio.gather(*(owner.inbound.inject("orders", order(n)) for n in range(40)))
        await until(is_delivered)
        assert [json.loads(body)["no"] for body in erp.bodies] == list(range(len(NUMBERS), 40))


async def test_a_released_message_meets_its_key_in_the_former_store(tmp_path: Path) -> None:
    async with workers(tmp_path, BY_KEY, 1, Double("erp")) as [one]:
        first = await accept(one, list(map(order, NUMBERS)))
    broken = BY_KEY.replace('read = "json"', 'read = "xml"') + 'bad = "quarantine"\n'
    async with workers(tmp_path, broken, 2, Double("erp")) as buses:
        await accept(buses[1], list(map(order, NUMBERS)))
        await held_items.release(buses[1].store, "quarantine", Selection(), OperatorAction(what="release"))
    async with workers(tmp_path, BY_KEY, 2, Double("erp")) as buses:

        async def are_dropped() -> bool:
            return await count(buses, "cause = 'duplicate'") == len(first)

        await until(are_dropped)


async def test_keys_in_their_former_spelling_are_found_at_their_owners(tmp_path: Path) -> None:
    messages = [Incoming(body=b'{"no": %d.10}' % n) for n in NUMBERS]
    async with workers(tmp_path, BY_KEY, 2, Double("erp")) as buses:
        with storing_former_keys():
            first = await accept(buses[0], messages)
    async with workers(tmp_path, BY_KEY, 2, Double("erp")) as buses:
        again = await accept(buses[0], messages)
        assert [(item.id, item.duplicate) for item in again] == [(item.id, True) for item in first]


def test_a_key_reaches_another_worker_with_its_former_spelling() -> None:
    key = FilledKey("1.10", "1.1", is_former_shared=True)
    message = NewMessage(uid="new", made="source", route="orders", accepted_at=0.0, body=NewBody())
    sent = msgspec.to_builtins(to_asked(Acceptance(message=message, key=key), has_body=False))
    assert (sent["key"], sent["other_key"], sent["is_other_shared"]) == ("1.10", "1.1", True)
    assert msgspec.convert(sent, AskedKeys).as_acceptance().key == key


async def test_a_declared_code_takes_the_key_of_its_number_only_with_the_same_body(tmp_path: Path) -> None:
    async def look_up(bus: Bus, payload: bytes) -> object:
        message = NewMessage(uid="new", made="source", route="orders", accepted_at=0.0, body=NewBody(data=b""))
        declared = Acceptance(message=message, key=FilledKey(f"{key}0", key, is_former_shared=True), payload=payload)
        [found] = await bus.cluster.other_stores.look_up([declared])
        return found.elsewhere

    async with workers(tmp_path, BY_KEY, 2, Double("erp"), numbers=[1]) as [one]:
        key = next(f"{n}.1" for n in NUMBERS if one.parts[Ownership].owner_of_key("orders", "", f"{n}.1") == 2)
        payload = sha256(order(f"{key}0").body).digest()
        assert await look_up(one, payload) is None  # it is not refused while the owner is away
        async with workers(tmp_path, BY_KEY, 2, Double("erp"), numbers=[2]):
            [first] = await accept(one, [order(f"{key}0")])
            assert (await look_up(one, payload)).uid == first.id
            assert await look_up(one, bytes(32)) is None


@pytest.mark.parametrize("first", [0, *(pytest.param(number, marks=pytest.mark.soak) for number in (1, 2))])
@pytest.mark.parametrize(("before", "after"), [(BY_KEY, ORDERED), (ORDERED, BY_KEY)], ids=["joins", "spreads"])
async def test_keys_hold_while_only_some_workers_have_moved_a_route(
    tmp_path: Path, before: str, after: str, first: int
) -> None:
    erp = Double("erp")
    async with workers(tmp_path, before, 3, erp) as buses:
        config = load(write_config(tmp_path, after, {}), buses[0].registry)
        messages = list(map(order, NUMBERS))
        await accept(buses[0], messages)
        for switching in buses[first:] + buses[:first]:
            own = worker_config(config, switching.cluster.workers.number, 3)
            await switch_config(switching, with_doubles(own, {"erp": erp}), switching.registry)
            for bus in buses * 2:
                messages += [order(len(messages) + n) for n in range(4)]
                assert not any(isinstance(item, Exception) for item in await accept(bus, messages))
        assert await count(buses) == len(messages)
