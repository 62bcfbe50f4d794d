"""A corrected row, file or message does not repeat the writes of the one that it corrects."""

import json

import pytest
from support import held_items
from support.message_outcomes import balanced

from esb import Delivery
from esb.admin.control_bus import create_control_bus
from esb.admin.held.dead_letter_commands import discard_held, release_held, show_held
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.retention import delete_bodies
from esb.engine.store.sqlite.uid_index import find_row
from esb.plugin.sources import Incoming
from esb.plugin.targets import Reply
from esb.testing.harness import Harness, open_harness

pytestmark = pytest.mark.slow

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[target.create]
http = "POST http://127.0.0.1:1/create"
[target.confirm]
http = "POST http://127.0.0.1:1/confirm"
[target.out]
http = "POST http://127.0.0.1:1/out"
[route.r]
from = { memory = "r" }
do = [STEPS, { write = "json" }]
to = ["out"]
"""
ROWS = '{ read = "csv" }, { split = "rows" }, { set = { "local.n" = "int(body.n)" } }'
WRITES = """{ enrich = "create", with = "{body.id}", into = "local.order" },
{ enrich = "confirm", with = "{local.order.no} {body.terms}", into = "local.confirmed" }"""
CALL = '{ enrich = "route:order", with = "{body}", into = "local.made" }'
CALLED = f'[route.order]\nfrom = {{ route = true }}\ndo = [{{ read = "json" }}, {WRITES}, {{ reply = "yes" }}]\n'
ONCE = 'once = "{body.id}"\n'
OK = Reply(status=200, body=b'{"no": 7}')

each_way = pytest.mark.parametrize("key", [ONCE, ""], ids=["once", "no key"])


def config_text(key: str, *, is_called: bool = False) -> str:
    return CONFIG.replace("STEPS", f"{ROWS}, {CALL if is_called else WRITES}") + key + CALLED * is_called


def script(bus: Harness, *confirmations: str | Reply) -> None:
    bus.targets["create"].answer(*[OK] * 9)
    bus.targets["confirm"].answer(*confirmations, *[OK] * 9)


async def drop(bus: Harness, *rows: str, head: str = "id,terms,n") -> None:
    text = "\n".join([head, *rows, ""])
    await bus.send("r", text, about={"name": "orders.csv", "path": "in/orders.csv", "size": len(text)})
    await bus.advance(1)


def created(bus: Harness) -> str:
    return "".join(sorted(body.decode().strip('"') for body in bus.targets["create"].bodies))


def sent(bus: Harness) -> str:
    return "".join(sorted(json.loads(body)["id"] for body in bus.targets["out"].bodies))


async def reasons(bus: Harness, kind: str = "quarantine") -> list[str]:
    return [item.reason for item in await held_items.found(bus.bus.store, kind)]


async def refuse_one(bus: Harness) -> str:
    """Sends a file of three rows, and returns the id of the row whose confirmation is refused."""
    script(bus, OK, "422")
    await drop(bus, "a,x,1", "b,x,1", "c,x,1")
    (name,) = set("abc") - set(sent(bus))
    return name


def corrected(name: str, row: str = "{},y,1") -> list[str]:
    return [row.format(name) if other == name else f"{other},x,1" for other in "abc"]


async def release_newest(bus: Harness, **more: str) -> None:
    newest = (await held_items.found(bus.bus.store, "quarantine"))[-1]
    await release_held(create_control_bus(bus.bus), {"kind": "quarantine", "ids": [newest.id], **more})
    await bus.advance(1)


@each_way
@pytest.mark.parametrize("is_called", [False, True], ids=["own writes", "called route"])
async def test_a_row_that_is_corrected_three_times_creates_one_order(key: str, is_called: bool) -> None:
    async with open_harness(config_text(key, is_called=is_called)) as bus:
        script(bus, OK, "422", OK, "422")
        await drop(bus, "a,x,1", "b,x,1", "c,x,1")
        (name,) = set("abc") - set(sent(bus))
        for row in ("{},refused,1", "{},y,no number", "{},y,1"):
            assert len(await reasons(bus)) == 1
            await drop(bus, *corrected(name, row))
        assert (created(bus), sent(bus), await reasons(bus)) == ("abc", "abc", [])
        assert b"7 y" in bus.targets["confirm"].bodies[-1]
        assert await balanced(bus)


@each_way
async def test_a_correction_that_changes_a_finished_write_waits_for_a_choice(key: str) -> None:
    async with open_harness(config_text(key).replace('with = "{body.id}"', 'with = "{body.id}{body.n}"')) as bus:
        name = await refuse_one(bus)
        await drop(bus, *corrected(name, "{},y,2"))
        (reason,) = await reasons(bus)
        assert "create has taken a request that would now be different" in reason
        (shown,) = (await show_held(create_control_bus(bus.bus), {"kind": "quarantine"}))["letters"]
        assert f"{name}2" in str(shown["release"]["changed"][0]["differences"])
        await release_newest(bus, choice="keep-answers")
        assert (created(bus), sent(bus)) == ("a1b1c1", "abc")


@each_way
@pytest.mark.parametrize("is_pruned", [False, True])
async def test_a_discarded_row_passes_on_its_writes_or_its_correction_waits(key: str, is_pruned: bool) -> None:
    async with open_harness(config_text(key)) as bus:
        name = await refuse_one(bus)
        (held,) = await held_items.found(bus.bus.store, "quarantine")
        await discard_held(create_control_bus(bus.bus), {"kind": "quarantine", "all": True, "reason": "comes again"})
        if is_pruned:
            await bus.bus.store.write(lambda work: delete_bodies(work, [find_row(work.db, held.id)]))
        await drop(bus, *corrected(name))
        assert (created(bus), name in sent(bus)) == ("abc", not is_pruned)
        assert ("no longer stored" in str(await reasons(bus) + await reasons(bus, "parked"))) == is_pruned


@pytest.mark.parametrize(("place", "is_known"), [(0, False), (3, True)])
async def test_a_file_with_a_further_row_waits_unless_the_places_show_the_correction(
    place: int, is_known: bool
) -> None:
    async with open_harness(config_text("")) as bus:
        rows = corrected(await refuse_one(bus))
        await drop(bus, *rows[:place], "d,x,1", *rows[place:])
        assert (created(bus), len(sent(bus))) == (("abcd", 4) if is_known else ("abc", 2))
        assert len(await reasons(bus)) == (not is_known)
        assert ("which rows correct them" in str(await reasons(bus, "parked"))) != is_known


@pytest.mark.parametrize("is_sorted", [False, True])
async def test_returned_rows_inherit_unless_the_sender_has_sorted_them(is_sorted: bool) -> None:
    async with open_harness(config_text("")) as bus:
        script(bus, "422")
        await drop(bus, "a,x,1", "b,x,no")
        held = await held_items.found(bus.bus.store, "quarantine")
        rows = [
            f'{name},y,1,{line},"{item.reason.replace(chr(34), "")}"'
            for name, line, item in zip("ab", "23", held, strict=True)
        ]
        await drop(bus, *sorted(rows, reverse=is_sorted), head="id,terms,n,line,reason")
        assert (created(bus), sent(bus)) == (("a", "") if is_sorted else ("ab", "ab"))
        assert ("which rows correct them" in str(await reasons(bus, "parked"))) == is_sorted


@pytest.mark.parametrize(("name", "line", "has_written"), [("a", 2, True), ("b", 3, False)])
async def test_a_returned_row_with_a_changed_reason_repeats_no_write(name: str, line: int, has_written: bool) -> None:
    """A search and replace of the wrong value changes the reason too."""
    async with open_harness(config_text("")) as bus:
        script(bus, "422")
        await drop(bus, "a,x,1", "b,x,no")
        await drop(bus, f"{name},y,1,{line},other words (line {line})", head="id,terms,n,line,reason")
        assert (created(bus), sent(bus)) == (("a", "") if has_written else ("ab", "b"))
        assert ("have made writes" in str(await reasons(bus, "parked"))) == has_written


async def test_a_called_message_that_failed_before_its_first_write_holds_no_correction() -> None:
    check = '{ set = { "local.terms" = "int(body.terms)" } }'
    async with open_harness(config_text("", is_called=True).replace(WRITES, f"{check}, {WRITES}")) as bus:
        script(bus)
        await drop(bus, "a,x,1", "b,1,1")
        await drop(bus, "a,1,1,2,other words (line 2)", head="id,terms,n,line,reason")
        assert (created(bus), sent(bus)) == ("ab", "ab")


async def refuse_first_version(delivery: Delivery) -> str:
    return "422" if json.loads(await delivery.body())["n"] == "1" else "ok"


@each_way
async def test_a_row_that_corrects_a_dead_letter_keeps_its_writes(key: str) -> None:
    async with open_harness(config_text(key)) as bus:
        script(bus)
        bus.targets["out"].answer(*[refuse_first_version] * 9)
        await drop(bus, "a,x,1", "b,x,5")
        await drop(bus, "a,x,2", "b,x,5")
        assert await reasons(bus) == await reasons(bus, "dead") == []
        assert (created(bus), json.loads(bus.targets["out"].bodies[-1])["n"]) == ("ab", "2")


HANDED = '[route.first]\nfrom = { memory = "first" }\nto = ["route:r"]\n'


@pytest.mark.parametrize("is_early", [False, True], ids=["after the refusal", "before the first write"])
@pytest.mark.parametrize("route", ["r", "first"])
async def test_the_release_of_a_message_with_the_key_of_a_held_one_keeps_its_writes(route: str, is_early: bool) -> None:
    text = CONFIG.replace("STEPS", '{ read = "json" }, ' + WRITES) + ONCE
    text = text.replace('memory = "r"', "route = true") + HANDED if route == "first" else text
    async with open_harness(text) as bus:
        bus.targets["create"].answer(*["down for 10s"] * is_early)
        script(bus, "422")
        for terms in "xy":
            message = Incoming(body=json.dumps({"id": "a", "terms": terms}).encode(), can_reject=False)
            await bus.bus.inbound.acceptor_for_bus(route, route).many([message])
            await bus.advance(1)
        await bus.advance(120)
        await release_newest(bus)
        assert (len({item.id for item in bus.targets["create"].received}), sent(bus)) == (1, "a")


async def test_a_new_message_with_the_source_id_of_a_held_one_makes_its_own_writes() -> None:
    steps = '{ read = "json" }, ' + WRITES.replace("{body.id}", "next number")
    async with open_harness(CONFIG.replace("STEPS", steps)) as bus:
        script(bus, "422")
        for name in "ab":
            message = Incoming(body=json.dumps({"id": name, "terms": name}).encode(), source_id="1", can_reject=False)
            await bus.bus.inbound.acceptor_for_bus("r", "r").many([message])
            await bus.advance(1)
        await release_newest(bus)
        assert (len(bus.targets["create"].received), sent(bus)) == (2, "b")


@pytest.mark.parametrize("returned", ["ac", "acd"], ids=["some rows", "one is another row"])
async def test_a_returned_row_does_not_take_the_place_of_a_row_that_is_missing(returned: str) -> None:
    async with open_harness(config_text("")) as bus:
        script(bus, "422", "422")
        await drop(bus, "a,x,no", "b,x,1", "c,x,1")
        why = dict(zip("abc", (reason.replace('"', "") for reason in await reasons(bus)), strict=True))
        rows = [f'{name},y,1,{"abcd".index(name) + 2},"{why.get(name, "")}"' for name in returned]
        await drop(bus, *rows, head="id,terms,n,line,reason")
        assert (created(bus), sent(bus), len(await reasons(bus))) == ("bc", "", 3)
        assert "which rows correct them" in str(await reasons(bus, "parked"))


async def test_a_row_that_waits_for_pruned_writes_keeps_its_key() -> None:
    async with open_harness(config_text(ONCE)) as bus:
        name = await refuse_one(bus)
        (held,) = await held_items.found(bus.bus.store, "quarantine")
        await discard_held(create_control_bus(bus.bus), {"kind": "quarantine", "all": True, "reason": "comes again"})
        await bus.bus.store.write(lambda work: delete_bodies(work, [find_row(work.db, held.id)]))
        for _ in range(2):
            await drop(bus, *corrected(name))
            (reason,) = await reasons(bus)
            assert "no longer stored" in reason
        await release_newest(bus)
        await drop(bus, *corrected(name))
        assert (sent(bus), await reasons(bus)) == ("abc", [])


async def test_a_file_that_broke_off_is_still_known_after_an_operator_has_repaired_it() -> None:
    async with open_harness(config_text("")) as bus:
        script(bus)
        await drop(bus, "a,x,1", "b,x,1", 'c,"x,1')
        (held,) = await held_items.found(bus.bus.store, "quarantine")
        await held_items.edit(bus.bus.store, held.id, b"id,terms,n\na,x,1\nb,x,1\nc,x,1\n", OperatorAction(what="edit"))
        await release_newest(bus)
        assert created(bus) == "abc"
        await drop(bus, "a,x,1", "b,x,1", "c,x,1")
        assert (created(bus), len(await reasons(bus, "parked"))) == ("abc", 3)


async def test_the_first_returned_row_is_known_when_it_comes_alone() -> None:
    async with open_harness(config_text("")) as bus:
        script(bus, "422", "422")
        await drop(bus, "a,x,1", "b,x,1")
        reason = (await reasons(bus))[0].replace('"', "")
        await drop(bus, f'a,y,1,2,"{reason}"', head="id,terms,n,line,reason")
        assert (created(bus), sent(bus), len(await reasons(bus))) == ("ab", "a", 1)
