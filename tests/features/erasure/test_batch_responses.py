"""The response to a batch may repeat the data of all its members."""

import json

import pytest
from msgspec.structs import replace
from support.subject_bus import call, files_with, finish, open_subject_bus, remains, send, small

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


@pytest.mark.slow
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


@pytest.mark.slow
async def test_the_receipt_names_the_reason_for_which_a_batch_was_halved(tmp_path):
    async with open_subject_bus(tmp_path, CONFIG) as bus:
        await send_pair(bus, Rejected(f"no customer {ANN}-id"), repeat_mails, repeat_mails)
        assert ANN not in json.dumps(await call(bus, "export", subject=OTHER))
        assert remains(await call(bus, "erase", subject=SUBJECT)) == {"route.orders": ["attempt.params"]}


@pytest.mark.slow
async def test_a_member_under_a_hold_keeps_its_records(tmp_path):
    async with open_subject_bus(tmp_path, CONFIG) as bus:
        await send_pair(bus, fail, repeat_mails)
        await call(bus, "hold", subject=OTHER, name="case-1", reason="lawsuit")
        (before,) = (await call(bus, "export", subject=OTHER))["exported"]
        journey = await bus.bus.store.query(read_journey, before["id"])
        assert "responses to batches" in places(await call(bus, "erase", subject=SUBJECT))
        assert (await call(bus, "export", subject=OTHER))["exported"] == [before]
        assert await bus.bus.store.query(read_journey, before["id"]) == journey


@pytest.mark.slow
@pytest.mark.parametrize("is_repeated", [False, True])
async def test_the_copy_that_a_hold_has_kept_is_erased_after_its_release(tmp_path, is_repeated):
    async with open_subject_bus(tmp_path, CONFIG) as bus:
        await send_pair(bus, fail, repeat_mails)
        await call(bus, "hold", subject=OTHER, name="case-1", reason="lawsuit")
        for _ in range(2):
            assert (await call(bus, "erase", subject=SUBJECT))["counts"]["waiting"] == 1
        await call(bus, "release", name="case-1", reason="closed")
        await (call(bus, "erase", subject=SUBJECT) if is_repeated else bus.bus.maintenance.run_once())
        assert files_with(tmp_path / "var", ANN) == []
        assert (await call(bus, "holds"))["erasures"] == []


async def test_the_response_is_erased_when_retention_has_deleted_the_member_of_the_subject(tmp_path):
    other = '[route.pay]\nfrom = { memory = "pay" }\nto = ["erp"]'
    async with open_subject_bus(tmp_path, f"{CONFIG}{other}") as bus:
        bus.targets["erp"].answer(lambda it: replace(repeat_mails(it), note=f"200 {ANN}-id has eczema"))
        for _ in range(2):
            await bus.send("pay", json.dumps({"ok": True, "mail": BOB}))
        await bus.advance(60)
        assert files_with(tmp_path / "var", "eczema")
        assert remains(await call(bus, "erase", subject=SUBJECT)) == {}
        assert files_with(tmp_path / "var", "eczema") == []


async def test_the_copy_of_another_dead_letter_loses_the_response(tmp_path):
    text = small('batch = { count = 2, wait = "10m", each = "reply[i].ok" }\ndead_letters = "failed"')
    async with open_subject_bus(tmp_path, f'{text}[target.failed]\nmemory = "failed"') as bus:
        await send_pair(bus, repeat_mails, bob=False)
        await call(bus, "erase", subject=SUBJECT)
        await finish(bus)
        assert (len(bus.targets["failed"].bodies), files_with(tmp_path / "var", ANN)) == (1, [])


@pytest.mark.slow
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
