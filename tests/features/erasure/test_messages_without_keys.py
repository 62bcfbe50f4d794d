"""An erasure and a hold find the messages that have not got their key, or the receipt names them."""

from __future__ import annotations

import json

import pytest
from support.subject_bus import BEGIN, KEYS, READ, call, files_with, finish, open_subject_bus, person, send, small

from esb import Reply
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


async def test_the_receipt_names_a_route_with_messages_from_before_its_key(tmp_path):
    async with open_subject_bus(tmp_path, small(route="")) as bus:
        await send(bus, ANN)
        await bus.settled()
        await bus.apply_config(small())
        receipt = await call(bus, "erase", subject=SUBJECT)
        assert "messages of orders without the key" in [place["name"] for place in receipt["not_reached"]]


async def test_a_message_that_a_case_drops_as_erased_is_erased_too(tmp_path):
    cases = 'cases = [{ when = "body.gone", drop = "erased" }, { otherwise = true, to = ["erp"] }]'
    async with open_subject_bus(tmp_path, f"{ORDERS}do = [{READ}]\n{KEYS}\n{cases}") as bus:
        await send(bus, ANN, gone=True)
        await call(bus, "erase", subject=SUBJECT)
        assert files_with(tmp_path / "var", ANN) == []


@pytest.mark.parametrize(("before", "is_word"), [("x\\n", True), ("id%3D", True), ("n", False), ("3D", False)])
def test_an_escape_ends_a_word(before, is_word):
    assert Subject("customer", "47110").is_in(f"{before}47110") is is_word
