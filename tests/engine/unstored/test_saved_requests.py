"""A request that only reads is saved once, before its reply."""

import asyncio
import json

import pytest
from support.reading_shop import (
    ABOUT,
    ENRICH,
    FOUND,
    OWN,
    REPLY,
    ROUTES,
    TO_PRICE,
    open_shop,
    send,
    store_reads_first,
)

from esb.engine.delivery.flow_control import Pause
from esb.engine.ingress.reading_requests import STOPPED
from esb.engine.store.journeys import read_journey
from esb.errors import StoreError, StoreFull


async def test_a_request_has_one_commit_and_each_delivery_its_own_time(tmp_path):
    route = f"{OWN}do = [{ENRICH}, {ENRICH.replace('price', 'spare').replace('local.p', 'local.q')}, {REPLY}]"
    async with open_shop(tmp_path, route) as harness:

        def answer_after_a_second(delivery):
            harness.clock.advance(1)
            return FOUND

        harness.targets["price"].answer(answer_after_a_second)
        harness.targets["spare"].answer(answer_after_a_second)
        await harness.settled()
        store = harness.bus.store
        commits = store.commit_count
        journey = await store.read(read_journey, (await send(harness)).id)
        assert store.commit_count == commits + 1
        assert [round(item.ended_at - journey.message.accepted_at) for item in journey.deliveries] == [1, 2]


async def test_no_result_is_given_without_its_record(tmp_path):
    async with open_shop(tmp_path, ROUTES["enrich"]) as harness:

        def fill_disk(delivery):
            harness.bus.store.writer.refusal = StoreFull("the disk is full")
            return FOUND

        harness.targets["price"].answer(fill_disk)
        for _ in range(2):
            with pytest.raises(StoreError):
                await send(harness)
        assert len(harness.targets["price"].received) == 1
        harness.bus.store.writer.refusal = None


async def test_a_request_that_is_cancelled_is_saved_and_not_sent(tmp_path):
    async with open_shop(tmp_path, ROUTES["call"]) as harness:
        flow = harness.bus.outbound.lanes["price"].flow
        flow.stop(Pause("maintenance", by="anna"))
        caller = send(harness)
        await harness.settled()
        caller.cancel()
        await asyncio.wait([caller])
        flow.resume()
        await harness.advance(1)
        ends = await harness.bus.store.read(lambda db: db.execute("SELECT state, reason FROM message").fetchall())
        assert (ends, harness.targets["price"].received) == ([("expired", "its caller has gone")] * 2, [])


async def test_a_large_body_is_sent_and_saved(tmp_path):
    body = json.dumps(["x" * 2_000_000]).encode()
    async with open_shop(tmp_path, ROUTES["handover"]) as harness:
        harness.targets["price"].answer(FOUND)
        journey = await harness.bus.store.read(read_journey, (await send(harness, body)).id)
        assert harness.targets["price"].bodies == [body] == [harness.bus.store.bodies.read(journey.body_file)]


async def test_each_repeat_of_a_source_id_has_its_own_result_and_record(tmp_path):
    async with open_shop(tmp_path, ROUTES["target"]) as harness:
        harness.targets["price"].answer(FOUND, FOUND)
        results = [await harness.send("price", b"", about=ABOUT, source_id="1") for _ in range(2)]
        assert len({result.id for result in results if not result.duplicate}) == 2


@pytest.mark.parametrize("is_of_route", [False, True], ids=["target", "route"])
async def test_a_request_does_not_pass_an_earlier_message_of_its_order_key(tmp_path, is_of_route):
    order = 'order_by = "{source.query.sku}"\n'
    route = f'{TO_PRICE.replace("3s", "1m")}{order if is_of_route else ""}to = ["price"]'
    async with open_shop(tmp_path, route, "" if is_of_route else order) as harness:
        harness.targets["price"].answer("500", FOUND, FOUND, FOUND)
        write = send(harness, b"write", method="POST")
        await harness.settled()
        read = send(harness, b"read")
        assert (await send(harness, b"other key", query={"sku": "B2"})).reply.status == 200
        await harness.run_until_done(10, asyncio.gather(write, read))
        assert harness.targets["price"].bodies == [b"other key", b"write", b"read"]


@pytest.mark.parametrize("name", ["target", "call"])
async def test_a_request_that_an_earlier_release_has_left_open_expires_at_the_start(tmp_path, monkeypatch, name):
    with monkeypatch.context() as earlier_release:
        store_reads_first(earlier_release)
        async with open_shop(tmp_path, ROUTES[name]) as harness:
            harness.bus.outbound.lanes["price"].flow.stop(Pause("maintenance", by="anna"))
            caller = send(harness)
            await harness.settled()
            caller.cancel()
    async with open_shop(tmp_path, ROUTES[name]) as harness:
        await harness.advance(1)
        ends = await harness.bus.store.read(lambda db: set(db.execute("SELECT state, reason FROM message")))
        assert (ends, harness.targets["price"].received) == ({("expired", STOPPED)}, [])
