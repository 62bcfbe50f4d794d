"""An erasure neither loses nor repeats a message of another person."""

import asyncio
import json
from pathlib import Path

import pytest
from support.subject_bus import BEGIN, KEYS, READ, call, files_with, finish, open_subject_bus, person, send, small
from support.waiting import until

from esb import Delivery, MaybeSent, Reply
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.testing.harness import Harness

ANN, BOB = "Qzann7", "Qzbob7"
SUBJECT = f"customer={ANN}-id"
RESPONSE = Reply(body=b"{}", media_type="application/json")
PAIRS = 'batch = { count = 2, wait = "10m" }'


async def erase(bus: Harness) -> list[str]:
    """The reasons of the messages that stay."""
    return [item["stays"] for item in (await call(bus, "erase", subject=SUBJECT))["items"] if item["stays"]]


async def assert_erased(bus: Harness) -> None:
    await finish(bus)
    assert files_with(bus.bus.store.folder, ANN) == []
    assert (await bus.bus.store.query(check_accounting_now)).balanced


@pytest.mark.slow
@pytest.mark.parametrize("is_in_flight", [False, True])
async def test_a_batch_that_the_target_may_have_is_repeated_unchanged(tmp_path: Path, is_in_flight: bool) -> None:
    begun, ends = asyncio.Event(), asyncio.Event()

    async def time_out(delivery: Delivery) -> None:
        begun.set()
        await ends.wait()
        raise MaybeSent("no response")

    async with open_subject_bus(tmp_path, small(PAIRS)) as bus:
        bus.targets["erp"].answer(time_out)
        for mark in (ANN, BOB):
            await send(bus, mark)
        await begun.wait()
        if not is_in_flight:
            ends.set()
            await bus.settled()
        assert await erase(bus) == ["a target may have it in a batch with messages of other people"]
        ends.set()
        await bus.advance(60)
        first, second = bus.targets["erp"].received
        assert (first.id, first.body) == (second.id, second.body)
        await assert_erased(bus)


async def test_the_rest_of_a_batch_that_a_lane_has_in_memory_keeps_its_id(tmp_path: Path) -> None:
    async with open_subject_bus(tmp_path, small(f'{PAIRS}\nlimit = "1/h"')) as bus:
        erp, lane = bus.targets["erp"], bus.bus.outbound.lanes["erp"]
        erp.answer("503")
        for mark in (ANN, BOB):
            await send(bus, mark)
        await until(lambda: erp.received and lane.is_idle)
        bus.clock.advance(60)
        bus.bus.outbound.wake()
        window = bus.bus.outbound.relay.windows["erp"]
        await until(lambda: len(window.rows) == 2 and not window.reading)
        assert await erase(bus) == []

        async def has_sent() -> bool:
            bus.clock.advance(3600)
            return bool(erp.taken)

        await until(has_sent)
        first, second = erp.received
        assert (second.id, json.loads(second.body)) == (first.id, [person(BOB)])


async def test_a_shared_message_is_still_known_by_a_key_with_the_value(tmp_path: Path) -> None:
    text = small(steps=f'{{ split = "body.rows", {KEYS} }}', route='once = "{header.file}"')
    async with open_subject_bus(tmp_path, text) as bus:
        rows, headers = json.dumps({"rows": [person(ANN), person(BOB)]}), {"file": f"from {ANN}-id on"}
        await bus.send("orders", rows, headers=headers)
        await bus.settled()
        receipt = await call(bus, "erase", subject=SUBJECT)
        await bus.send("orders", rows, headers=headers)
        await bus.settled()
        assert len(bus.targets["erp"].bodies) == 2
        assert "store.ledger" in [place["name"] for place in receipt["remains"]]


async def test_a_file_with_the_key_is_shared_when_its_parts_have_keys_of_that_name(tmp_path: Path) -> None:
    steps = f'{{ ask = ["crm"], into = "body.crm", timeout = "1h" }}, {{ split = "body.rows", {KEYS} }}'
    text = small('[target.crm]\nhttp = "POST http://127.0.0.1:1/"', steps, 'keys = { customer = "{header.by}" }')
    async with open_subject_bus(tmp_path, text) as bus:
        bus.targets["crm"].answer("down", RESPONSE, RESPONSE)
        await bus.send("orders", json.dumps({"rows": [person(BOB)]}), headers={"by": f"{ANN}-id"})
        await bus.settled()
        assert await erase(bus) == ["it is not delivered yet"]
        await bus.advance(60)
        assert [json.loads(body) for body in bus.targets["erp"].bodies] == [person(BOB)]


def handing_over(first: str, second: str, to: str = 'to = ["archive", "route:next"]') -> str:
    orders = small('[target.archive]\nmemory = "archive"', first).replace('to = ["erp"]', to)
    return f'{orders}[route.next]\nfrom = {{ route = true }}\ndo = [{READ}, {second}]\n{KEYS}\nto = ["erp"]'


@pytest.mark.slow
@pytest.mark.parametrize("steps", [('{ split = "body.rows" }', ""), ("", f'{{ split = "body.rows", {KEYS} }}')])
async def test_a_file_is_shared_when_its_parts_get_keys_in_another_route(
    tmp_path: Path, steps: tuple[str, str]
) -> None:
    async with open_subject_bus(tmp_path, handing_over(*steps)) as bus:
        bus.targets["archive"].answer("down for 10m")
        await send(bus, ANN, rows=[person(BOB)])
        await bus.settled()
        assert BOB not in json.dumps(await call(bus, "export", subject=SUBJECT))
        await erase(bus)
        await bus.advance(1000)
        assert [BOB.encode() in body for body in bus.targets["archive"].bodies] == [True]
        await assert_erased(bus)


async def test_a_part_that_gets_no_key_is_erased_with_the_file_of_the_subject(tmp_path: Path) -> None:
    cases = 'cases = [{ when = "has(body.customer)", to = ["route:next"] }, { otherwise = true, to = ["archive"] }]'
    async with open_subject_bus(tmp_path, handing_over('{ split = "body.rows" }', "", cases)) as bus:
        await send(bus, ANN, rows=[person(ANN), {"name": ANN}])
        await bus.settled()
        assert await erase(bus) == []
        await assert_erased(bus)


GROUPS = f"""{BEGIN}[target.erp]
memory = "erp"
[route.orders]
from = {{ memory = "orders" }}
do = [{READ}, {{ gather = "all", until = {{ count = "2", idle = "1h" }} }}]
to = ["route:lists"]
[route.lists]
from = {{ route = true }}
do = [{READ}]
keys = {{ customer = "{{body[0].customer}}" }}
to = ["erp"]
"""


@pytest.mark.slow
@pytest.mark.parametrize(("second", "stays"), [(BOB, ["it is not delivered yet"]), (ANN, [])])
async def test_the_result_of_a_group_with_other_people_is_shared_whatever_its_key(
    tmp_path: Path, second: str, stays: list[str]
) -> None:
    async with open_subject_bus(tmp_path, GROUPS) as bus:
        bus.targets["erp"].answer("down for 10m")
        for mark in (ANN, second):
            await send(bus, mark)
        await bus.settled()
        assert BOB not in json.dumps(await call(bus, "export", subject=SUBJECT))
        assert await erase(bus) == stays
        await bus.advance(1000)
        assert [BOB.encode() in body for body in bus.targets["erp"].bodies] == [True] * len(stays)
        await assert_erased(bus)


async def test_a_stream_that_another_business_key_names_keeps_its_next_number(tmp_path: Path) -> None:
    steps = '{ resequence = "{body.n}", key = "{body.shop}", gap = "1h" }'
    keys = 'keys = { customer = "{body.customer}", shop = "{body.shop}" }'
    async with open_subject_bus(tmp_path, small(steps=steps, route=keys)) as bus:
        for number, mark in enumerate((BOB, ANN), 1):
            await send(bus, mark, n=number, shop="north")
        await bus.settled()
        assert await erase(bus) == []
        for number in (1, 3):
            await send(bus, BOB, n=number, shop="north")
        await bus.settled()
        assert [json.loads(body)["n"] for body in bus.targets["erp"].bodies] == [1, 2, 3]


@pytest.mark.slow
async def test_the_other_parts_of_a_split_are_gathered_without_one_that_waits_for_a_response(tmp_path: Path) -> None:
    steps = f'{{ split = "body.rows", {KEYS} }}, {{ ask = ["crm"], into = "body.crm", timeout = "1h" }}, {{ gather = "split" }}'
    async with open_subject_bus(tmp_path, small('[target.crm]\nhttp = "POST http://127.0.0.1:1/"', steps, "")) as bus:
        bus.targets["crm"].answer("down", RESPONSE, RESPONSE)
        await send(bus, "file", rows=[person(ANN), person(BOB)])
        await bus.settled()
        await erase(bus)
        await bus.advance(60)
        assert [(ANN.encode() in body, BOB.encode() in body) for body in bus.targets["erp"].bodies] == [(False, True)]
        await assert_erased(bus)


STEPS = "".join(f'[target.{name}]\nhttp = "POST http://127.0.0.1:1/"\n' for name in ("stock", "unstock", "bank"))
SAGA = small(STEPS, '{ saga = [{ ask = "stock", undo = "unstock" }, { ask = "bank" }], into = "body.booked" }')
SLIP = small(STEPS).replace('["erp"]', '{ slip = "{body.slip}", allow = ["stock", "bank", "erp"] }')


@pytest.mark.slow
@pytest.mark.parametrize("text", [SAGA, SLIP], ids=["saga", "slip"])
@pytest.mark.parametrize("answer", ["503", "422"])
async def test_a_saga_or_routing_slip_ends_where_it_is_and_those_of_others_go_on(
    tmp_path: Path, text: str, answer: str
) -> None:
    async with open_subject_bus(tmp_path, text) as bus:
        bus.targets["bank"].answer(answer, "503")
        bus.targets["unstock"].answer("503")
        for mark in (ANN, BOB):
            await send(bus, mark, slip="stock,bank,erp")
            await bus.settled()
        receipt = await call(bus, "erase", subject=SUBJECT)
        assert receipt["counts"]["waiting"] == 0
        places = {place["name"] for place in receipt["not_reached"]}
        assert {"target stock", "target bank"} <= places
        assert (f"the saga of {receipt['items'][0]['id']}" in places) == (text == SAGA)
        for double in bus.targets.values():
            double.forget()
        await bus.advance(60)
        assert ANN not in repr([double.received for double in bus.targets.values()])
        assert [len(bus.targets[name].taken) for name in ("stock", "unstock", "bank", "erp")] == [0, 0, 1, 1]
        await assert_erased(bus)
