"""An erasure and a hold find the messages that have not got their key, or the receipt names them."""

import json

import pytest
from support.subject_bus import (
    BEGIN,
    KEYS,
    READ,
    call,
    files_with,
    finish,
    open_subject_bus,
    person,
    remains,
    send,
    small,
)

from esb import Reply
from esb.admin.store import message_keys
from esb.features.erasure import erasing
from esb.features.erasure.store.subject import Subject

ANN, BOB = "Qzann7", "Qzbob7"
SUBJECT = f"customer={ANN}-id"
ORDERS = f'{BEGIN}[target.erp]\nmemory = "erp"\n[route.orders]\nfrom = {{ memory = "orders" }}\n'
ROW = f'[route.row]\nfrom = {{ route = true }}\ndo = [{READ}]\n{KEYS}\nto = ["erp"]\n'


def splitting(steps, is_handed):
    """A route whose rows get their keys at the split, or in the next route."""
    keys, to = ("", "route:row") if is_handed else (f", {KEYS}", "erp")
    do = f'do = [{steps}, {{ split = "body.rows"{keys} }}, {{ write = "json" }}]'
    return f'{ORDERS}{do}\nretain = {{ dead = "30d" }}\nto = ["{to}"]\n{ROW * is_handed}'


@pytest.mark.slow
@pytest.mark.parametrize("is_handed", [False, True])
async def test_a_row_that_cannot_be_read_is_held_and_erased_with_its_file(tmp_path, is_handed):
    async with open_subject_bus(tmp_path, splitting('{ read = "csv" }', is_handed)) as bus:
        file = await bus.send("orders", f"customer,n\n{BOB}-id,1\n{ANN}-id,2,extra\n{BOB}-id,3,extra\n")
        await bus.settled()
        await call(bus, "hold", subject=SUBJECT, name="case-1", reason="lawsuit")
        for _ in range(3):
            bus.clock.advance(200 * 86400)
            await finish(bus)
        await call(bus, "release", name="case-1", reason="closed")
        row, whole = (await call(bus, "erase", subject=SUBJECT))["items"]
        assert (row["stays"], whole["id"]) == ("it is held: release or discard it", file.id)


async def test_a_row_that_lacks_another_key_is_found_by_the_one_that_it_has(tmp_path):
    split = '{ split = "body.rows", keys = { order = "{body.order}", customer = "{body.customer}" } }'
    async with open_subject_bus(tmp_path, small(steps=split, route="")) as bus:
        await send(bus, "file", rows=[person(ANN), person(BOB, order=1)])
        await bus.settled()
        await call(bus, "erase", subject=SUBJECT)
        assert files_with(tmp_path / "var", ANN) == []


@pytest.mark.slow
@pytest.mark.parametrize("is_handed", [False, True])
async def test_an_erasure_waits_for_a_file_that_is_not_split_yet(tmp_path, is_handed):
    text = splitting(f'{READ}, {{ ask = ["crm"], into = "body.crm", timeout = "1h" }}', is_handed)
    async with open_subject_bus(tmp_path, f'{text}[target.crm]\nhttp = "POST http://127.0.0.1:1/"') as bus:
        bus.targets["crm"].answer("down", Reply(body=b"{}", media_type="application/json"))
        await bus.send("orders", json.dumps({"rows": [person(ANN), person(BOB)]}))
        await bus.settled()
        assert (await call(bus, "erase", subject=SUBJECT))["counts"]["waiting"] == 1
        await bus.advance(60)
        await finish(bus)
        assert files_with(tmp_path / "var", ANN) == []
        assert BOB in json.dumps(await call(bus, "export", subject=f"customer={BOB}-id"))


@pytest.mark.slow
@pytest.mark.parametrize("is_split", [False, True])
async def test_messages_from_before_their_key_are_found_exported_held_and_erased(tmp_path, is_split):
    def config(keys):
        return (
            small(steps=f'{{ split = "body.rows"{", " * bool(keys)}{keys} }}', route="")
            if is_split
            else small(route=keys)
        )

    async with open_subject_bus(tmp_path, config("")) as bus:
        for mark in (ANN, BOB):
            await send(bus, mark, rows=[person(mark)])
        await bus.settled()
        await bus.apply_config(config(KEYS))
        found = await call(bus, "find", subject=SUBJECT)
        assert (found["counts"]["messages"], found["counts"]["shared"], found["not_seen"]) == (1, is_split, [])
        exported = json.dumps(await call(bus, "export", subject=SUBJECT))
        assert (ANN in exported, BOB in exported) == (True, False)
        assert not await bus.bus.store.query(message_keys.has_name, "customer")
        held = await call(bus, "hold", subject=f"customer={BOB}-id", name="case-1", reason="lawsuit")
        assert held["holds"][0]["messages"] == 1 + is_split
        assert remains(await call(bus, "erase", subject=SUBJECT)) == {}
        assert files_with(tmp_path / "var", ANN) == []


async def test_messages_that_the_key_cannot_find_are_named(tmp_path):
    other = '[route.scans]\nfrom = { memory = "scans" }\nto = ["erp"]'
    async with open_subject_bus(tmp_path, f'{ORDERS}to = ["erp"]\n{other}') as bus:
        for route, body in (("orders", "<order/>"), ("orders", json.dumps(person(ANN))), ("scans", "a letter")):
            await bus.send(route, body)
        await bus.settled()
        await bus.apply_config(small() + other)
        for verb, more in {"find": {}, "export": {}, "hold": {"name": "case-1", "reason": "lawsuit"}}.items():
            unseen = (await call(bus, verb, subject=f"customer={BOB}-id", **more))["not_seen"]
            assert [place["name"] for place in unseen] == ["messages of orders", "messages of scans"]
        assert set(remains(await call(bus, "erase", subject=SUBJECT))) == {"keys.orders"}


async def test_a_search_without_time_for_older_messages_names_the_command_that_computes_their_keys(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(erasing, "FIND_KEYS_S", -1)
    async with open_subject_bus(tmp_path, small(route="")) as bus:
        await send(bus, ANN)
        await bus.settled()
        await bus.apply_config(small())
        assert "esb subject keys customer" in (await call(bus, "find", subject=SUBJECT))["not_seen"][0]["what"]
        assert await call(bus, "keys", name="customer") == {"saved": {"orders": 1}, "not_seen": []}
        assert (await call(bus, "find", subject=SUBJECT))["counts"]["messages"] == 1


@pytest.mark.slow
async def test_the_name_of_a_shared_file_leaves_the_row_of_another_person_when_that_is_delivered(tmp_path):
    async with open_subject_bus(tmp_path, splitting(READ, is_handed=False)) as bus:
        bus.targets["erp"].answer("down for 10m")
        await bus.send("orders", json.dumps({"rows": [person(ANN), person(BOB)]}), about={"name": f"{ANN}-id eczema"})
        await bus.settled()
        assert (await call(bus, "erase", subject=SUBJECT))["counts"]["waiting"] >= 1
        await bus.advance(1000)
        await finish(bus)
        assert BOB.encode() in bus.targets["erp"].bodies[0]
        assert files_with(tmp_path / "var", "eczema") == files_with(tmp_path / "var", ANN) == []


async def test_a_message_that_a_case_drops_as_erased_is_erased_too(tmp_path):
    cases = 'cases = [{ when = "body.gone", drop = "erased" }, { otherwise = true, to = ["erp"] }]'
    async with open_subject_bus(tmp_path, f"{ORDERS}do = [{READ}]\n{KEYS}\n{cases}") as bus:
        await send(bus, ANN, gone=True)
        await call(bus, "erase", subject=SUBJECT)
        assert files_with(tmp_path / "var", ANN) == []


@pytest.mark.parametrize(("before", "is_word"), [("x\\n", True), ("id%3D", True), ("n", False), ("3D", False)])
def test_an_escape_ends_a_word(before, is_word):
    assert Subject("customer", "47110").is_in(f"{before}47110") is is_word
