"""The response to a batch may repeat the data of all its members."""

from __future__ import annotations

import json

import pytest
from support.subject_bus import call, files_with, open_subject_bus, send, small

from esb import Receipt, Rejected, Reply, Unavailable
from esb.engine.store.journeys import read_journey

ANN, BOB = "Qzann7", "Qzbob7"
SUBJECT, OTHER = f"customer={ANN}-id", f"customer={BOB}-id"
CONFIG = small('batch = { count = 2, wait = "10m", each = "reply[i].ok" }')


def repeat_mails(delivery):
    text = json.dumps([{"ok": row["ok"], "mail": row["mail"]} for row in json.loads(delivery.content)])
    return Receipt(note=f"200 {text}", reply=Reply(status=200, body=text.encode(), media_type="application/json"))


def fail(delivery):
    raise Unavailable("answered 503", evidence=delivery.content)


async def send_pair(bus, *answers, ann=True, bob=True):
    bus.targets["erp"].answer(*answers)
    await send(bus, ANN, ok=ann)
    await send(bus, BOB, ok=bob)
    await bus.advance(60)


def places(receipt):
    return [place["name"] for place in receipt["not_reached"]]


@pytest.mark.parametrize("ann", [False, True])
@pytest.mark.parametrize("bob", [False, True])
async def test_the_response_is_not_exported_and_is_erased_at_the_other_members(tmp_path, ann, bob):
    async with open_subject_bus(tmp_path, CONFIG) as bus:
        await send_pair(bus, fail, repeat_mails, ann=ann, bob=bob)
        assert BOB not in json.dumps(await call(bus, "export", subject=SUBJECT))
        await call(bus, "erase", subject=SUBJECT)
        assert files_with(tmp_path / "var", ANN) == []
        (other,) = (await call(bus, "export", subject=OTHER))["exported"]
        assert other["state"] == ("done" if bob else "dead")


async def test_the_receipt_names_the_reason_for_which_a_batch_was_halved(tmp_path):
    async with open_subject_bus(tmp_path, CONFIG) as bus:
        await send_pair(bus, Rejected(f"no customer {ANN}-id"), repeat_mails, repeat_mails)
        assert ANN not in json.dumps(await call(bus, "export", subject=OTHER))
        assert "attempts" in places(await call(bus, "erase", subject=SUBJECT))


async def test_a_member_under_a_hold_keeps_its_records(tmp_path):
    async with open_subject_bus(tmp_path, CONFIG) as bus:
        await send_pair(bus, fail, repeat_mails)
        await call(bus, "hold", subject=OTHER, name="case-1", reason="lawsuit")
        (before,) = (await call(bus, "export", subject=OTHER))["exported"]
        journey = await bus.bus.store.query(read_journey, before["id"])
        assert "responses to batches" in places(await call(bus, "erase", subject=SUBJECT))
        assert (await call(bus, "export", subject=OTHER))["exported"] == [before]
        assert await bus.bus.store.query(read_journey, before["id"]) == journey


async def test_a_batch_with_results_by_place_is_repeated_with_all_its_members(tmp_path):
    async with open_subject_bus(tmp_path, CONFIG) as bus:
        await send_pair(bus, "down for 10m")
        assert (await call(bus, "erase", subject=SUBJECT))["counts"]["waiting"] == 1
        await bus.advance(1000)
        assert [len(json.loads(body)) for body in bus.targets["erp"].bodies] == [2]


async def test_a_member_does_not_store_the_response_about_another_route(tmp_path):
    async with open_subject_bus(tmp_path, f'{CONFIG}[route.pay]\nfrom = {{ memory = "pay" }}\nto = ["erp"]') as bus:
        bus.targets["erp"].answer(fail, repeat_mails)
        uid = await send(bus, ANN, ok=True)
        await bus.send("pay", json.dumps({"ok": True, "mail": BOB}))
        await bus.advance(60)
        (delivery,) = (await bus.bus.store.query(read_journey, uid)).deliveries
        assert (delivery.state, len(delivery.attempt_rows)) == ("delivered", 1)
        assert BOB not in repr(delivery)
