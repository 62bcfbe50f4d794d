"""Each row of a file is found by its key and sent once, whoever corrects it (R3, R5)."""

import json
from typing import Any

import pytest
from esb_plugins.file_kit.rejected_files import format_rejected
from support import held_items

from esb.admin.store import message_queries
from esb.admin.store.dead_letter_queries import Selection
from esb.admin.store.message_queries import HeldQueue
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.testing.harness import Harness, open_harness

ACTION = OperatorAction(what="test")
KEYS, ONCE = 'keys = { order = "{body.id}" }', 'once = "{body.id}"'
FAULTY, CORRECTED = "id,n\n1,5\n2,many\n3,7\n", "id,n\n1,5\n2,6\n3,7\n"
CUT_OFF = 'id,n\n1,5\n2,6\n"3,7\n'


def config(route: str = "", split: str = '"rows"', read: str = "csv", after: str = "") -> str:
    return f"""
esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[route.orders]
from = {{ memory = "orders" }}
do = [{{ read = "{read}" }}, {{ split = {split} }}, {{ set = {{ "body.n" = "int(body.n)" }} }}, {after}
  {{ write = "json" }}]
to = ["erp"]
{route}
"""


async def drop(bus: Harness, text: str, name: str = "orders.csv") -> str:
    accepted = await bus.send(
        "orders", text.encode("latin-1"), about={"name": name, "path": f"drop/{name}", "size": len(text)}
    )
    await bus.advance(1)
    assert (await bus.bus.store.query(check_accounting_now)).balanced
    return accepted.id


def sent(bus: Harness) -> str:
    return "".join(sorted(json.loads(body)["id"] for body in bus.targets["erp"].bodies))


async def states(bus: Harness, key: str) -> list[str]:
    return sorted(row.state for row in await bus.bus.store.query(message_queries.messages, key=key))


async def held(bus: Harness, box: HeldQueue = "quarantine") -> list[Any]:
    return await held_items.found(bus.bus.store, box)


async def release(bus: Harness, text: str = "", box: HeldQueue = "quarantine") -> None:
    for letter in await held(bus, box) if text else ():
        await held_items.edit(bus.bus.store, letter.id, text.encode(), ACTION)
    await held_items.release(bus.bus.store, box, Selection(), ACTION)
    bus.bus.outbound.wake()
    await bus.settled()
    assert (await bus.bus.store.query(check_accounting_now)).balanced


@pytest.mark.parametrize(
    ("text", "body"),
    [
        (config(KEYS), FAULTY),
        (config(KEYS).replace('"csv"', '"json", many = true'), '{"id": "1", "n": 1}\n{"id": "2"}\n'),
        (config(KEYS).replace('"csv"', '"csv", types = { n = "int" }'), FAULTY),
        (config("""keys = { order = '{body["id"]}', file = "{source.name}" }"""), FAULTY),
        (config(split=f'"rows", {KEYS}'), FAULTY),
        (config(KEYS, '"body"', "json"), '[{"id": "1", "n": 1}, {"id": "2"}]'),
        (config("", f'"body.all", {KEYS}', "json"), '{"all": [{"id": "1", "n": 1}, {"id": "2"}]}'),
        (config(KEYS, '"body.All.One"', "xml"), "<All><One><id>1</id><n>1</n></One><One><id>2</id></One></All>"),
    ],
    ids=["route", "lines", "types", "brackets", "split", "array", "list", "xml"],
)
@pytest.mark.slow
async def test_good_and_bad_rows_are_found_by_their_keys(text: str, body: str) -> None:
    async with open_harness(text) as bus:
        await drop(bus, body)
        assert (await states(bus, "order=1"), await states(bus, "2")) == (["done"], ["quarantined"])


async def test_a_key_that_the_whole_message_lacks_names_the_split() -> None:
    async with open_harness(config(ONCE, '"body.all"', "json")) as bus:
        await drop(bus, '{"all": [{"id": "1", "n": 1}]}')
        assert "beside split" in (await held(bus))[0].reason


@pytest.mark.slow
async def test_a_list_is_found_by_each_item_until_its_message_is_deleted() -> None:
    route = 'keys = { order = "{body.rows.map(r, r.id)}" }\nretain = { body = "1m", journey = "1m" }'
    async with open_harness(config(route)) as bus:
        await drop(bus, CORRECTED)
        [whole] = await bus.bus.store.query(message_queries.messages, key="order=2")
        assert (whole.state, whole.keys) == ("split", {"order": "1, 2, 3"})
        for _ in range(4):  # the parts go first, the bodies before the journeys
            await bus.advance(3700)
            await bus.bus.store.maintenance.run({"orders": bus.bus.config.routes["orders"].retain})
        assert await bus.bus.store.read(lambda db: db.execute("SELECT * FROM keyed").fetchall()) == []


async def test_an_edited_row_is_found_by_its_new_and_its_old_key() -> None:
    async with open_harness(config(KEYS)) as bus:
        await drop(bus, FAULTY)
        await release(bus, "id,n\n9,6\n")
        assert (await states(bus, "9"), await states(bus, "2")) == (["done"], ["done"])


async def test_known_rows_are_not_stored_again_however_they_are_written() -> None:
    async with open_harness(config(ONCE)) as bus:
        await drop(bus, CORRECTED + "1,5\n")
        await drop(bus, '"n","id"\r\n"5","1"\r\n6,2\r\n')
        newest, *others = await bus.bus.store.query(message_queries.messages)
        assert (sent(bus), len(others), newest.reason) == ("123", 4, "2 of 2 rows are duplicates")


@pytest.mark.slow
async def test_a_row_is_new_again_after_once_for() -> None:
    async with open_harness(config(f'{ONCE}\nonce_for = "1m"')) as bus:
        await drop(bus, CORRECTED)
        await bus.advance(61)
        await drop(bus, CORRECTED)
        assert sent(bus) == "112233"


async def test_a_corrected_row_replaces_the_one_in_quarantine() -> None:
    async with open_harness(config(f"{ONCE}\n{KEYS}")) as bus:
        await drop(bus, FAULTY)
        assert len(await bus.bus.store.staged.rejected_parts(await drop(bus, FAULTY))) == 1
        await drop(bus, CORRECTED)
        assert (sent(bus), await states(bus, "2")) == ("123", ["done", "superseded", "superseded"])


async def test_bad_and_changed_rows_that_are_polled_again_are_held_once() -> None:
    async with open_harness(config(ONCE)) as bus:
        for _ in range(3):
            await bus.send("orders", FAULTY + "1,99\n")
            await bus.settled()
        assert (sent(bus), len(await held(bus)), len(await bus.bus.store.query(message_queries.messages))) == (
            "13",
            2,
            7,
        )


@pytest.mark.slow
@pytest.mark.parametrize(("route", "row", "box"), [("", "1,9", "quarantine"), ('duplicate = "park"', "1,5", "parked")])
async def test_a_held_repeat_is_sent_when_it_is_released(route: str, row: str, box: HeldQueue) -> None:
    async with open_harness(config(f"{ONCE}\n{route}")) as bus:
        await drop(bus, f"{CORRECTED}{row}\n")
        assert sent(bus) == "123"
        await release(bus, box=box)
        assert sent(bus) == "1123"


async def test_rows_with_an_empty_key_are_no_duplicates_of_each_other() -> None:
    async with open_harness(config(ONCE)) as bus:
        await drop(bus, "id,n\n,5\n,5\n")
        assert ["once" in letter.reason for letter in await held(bus)] == [True, True]


@pytest.mark.slow
async def test_only_new_rows_are_gathered() -> None:
    async with open_harness(config(ONCE, after='{ gather = "split" },')) as bus:
        await drop(bus, CORRECTED)
        await drop(bus, CORRECTED + "4,1\n")
        assert [len(json.loads(body)) for body in bus.targets["erp"].bodies] == [3, 1]


@pytest.mark.soak(ci_step=7)
@pytest.mark.parametrize("route", ["", ONCE], ids=["no key", "once"])
@pytest.mark.parametrize("operator_first", [False, True])
@pytest.mark.parametrize(
    ("faulty", "edited", "again", "name"),
    [
        (FAULTY, "id,n\n2,6\n", CORRECTED, "other.csv"),
        (FAULTY, "id,n\n2,6\n", "RETURNED", "mended.csv"),
        ("id,n\n1,5\n2,6,6\n3,7\n", "id,n\n2,6\n", CORRECTED, "orders.csv"),
        ("id,n\n1,5\n2,\xe9\n3,7\n", "id,n\n2,6\n", CORRECTED, "mended.csv"),
        (CUT_OFF, CORRECTED, CORRECTED, "orders.csv"),
    ],
    ids=["whole file", "returned rows", "unreadable row", "wrong byte", "cut off"],
)
@pytest.mark.slow
async def test_no_row_is_sent_twice_when_sender_and_operator_both_correct_a_file(
    *, route: str, operator_first: bool, faulty: str, edited: str, again: str, name: str
) -> None:
    async with open_harness(config(route)) as bus:
        rejected = await bus.bus.store.staged.rejected_parts(await drop(bus, faulty))
        if again == "RETURNED":
            again = format_rejected(rejected).decode().replace("2,many", "2,8")
        if operator_first:
            await release(bus, edited)
        await drop(bus, again, name)
        assert sent(bus) == "123"
        if not operator_first:
            await release(bus, edited)
        assert sent(bus) == "123"


@pytest.mark.slow
async def test_repeated_rows_without_a_key_are_parked_and_can_be_sent() -> None:
    async with open_harness(config()) as bus:
        await drop(bus, FAULTY)
        await drop(bus, FAULTY.replace("many", "few"))
        await drop(bus, CORRECTED + "1,5\n")
        assert (sent(bus), await held(bus)) == ("1123", [])
        await release(bus, box="parked")
        assert sent(bus) == "11112333"


@pytest.mark.slow
@pytest.mark.parametrize(("text", "expected"), [(FAULTY, "1133"), ("id,n\n1,5\n4,1\n", "1134")])
async def test_a_file_that_corrects_nothing_is_sent_whole(text: str, expected: str) -> None:
    async with open_harness(config()) as bus:
        await drop(bus, FAULTY)
        await drop(bus, text)
        assert sent(bus) == expected


@pytest.mark.slow
@pytest.mark.parametrize("edited", ["id,n\n3,7\n", "id,n\n2,6\n3,7\n", "id,n\n0,1\n1,5\n2,6\n3,7\n"])
async def test_an_edit_that_moves_the_sent_rows_is_quarantined_again(edited: str) -> None:
    async with open_harness(config()) as bus:
        await drop(bus, CUT_OFF)
        await release(bus, edited)
        assert "must begin with" in (await held(bus))[0].reason
        await release(bus, CORRECTED)
        assert sent(bus) == "123"


GATHER = '{ gather = "split" },'
BRIEF = 'retain = { body = "1m", journey = "1m" }'


def gathered(bus: Harness) -> list[str]:
    return ["".join(row["id"] for row in json.loads(body)) for body in bus.targets["erp"].bodies]


async def discard_and_prune(bus: Harness) -> None:
    await held_items.discard(bus.bus.store, "quarantine", Selection(), ACTION)
    for _ in range(4):
        await bus.advance(3700)
        await bus.bus.store.maintenance.run({"orders": bus.bus.config.routes["orders"].retain})
    assert await bus.bus.store.query(message_queries.messages) == []


@pytest.mark.parametrize("is_pruned", [False, True])
@pytest.mark.parametrize("name", ["orders.csv", ""], ids=["file", "request"])
@pytest.mark.slow
async def test_rows_of_a_broken_message_that_were_never_gathered_are_no_duplicates(name: str, is_pruned: bool) -> None:
    async with open_harness(config(f"{ONCE}\n{BRIEF}", after=GATHER)) as bus:
        await drop(bus, CUT_OFF, name)
        if is_pruned:
            await discard_and_prune(bus)
        await drop(bus, CORRECTED, name)
        assert gathered(bus) == ["123"]
        assert is_pruned or "came again" in (await held(bus))[0].reason


@pytest.mark.slow
async def test_a_broken_message_has_its_keys_again_when_it_is_corrected() -> None:
    async with open_harness(config(ONCE, after=GATHER)) as bus:
        await drop(bus, CUT_OFF)
        await release(bus, CORRECTED + "1,5\n")
        await drop(bus, CORRECTED + "4,1\n")
        assert gathered(bus) == ["123", "4"]


@pytest.mark.slow
async def test_no_empty_message_is_gathered_from_known_rows() -> None:
    async with open_harness(config(ONCE, after=GATHER)) as bus:
        await drop(bus, CORRECTED)
        await drop(bus, CORRECTED)
        assert gathered(bus) == ["123"]
        assert (await bus.bus.store.query(message_queries.messages))[0].reason == "3 of 3 rows are duplicates"


@pytest.mark.slow
async def test_a_discarded_row_can_be_corrected_after_it_was_pruned() -> None:
    async with open_harness(config(f"{ONCE}\n{BRIEF}")) as bus:
        await drop(bus, FAULTY)
        await discard_and_prune(bus)
        await drop(bus, CORRECTED)
        assert sent(bus) == "123"


async def test_a_returned_row_stays_known_after_its_parked_original_is_discarded() -> None:
    async with open_harness(config()) as bus:
        returned = format_rejected(await bus.bus.store.staged.rejected_parts(await drop(bus, FAULTY))).decode()
        await drop(bus, returned.replace("2,many", "2,6"))
        await held_items.discard(bus.bus.store, "parked", Selection(), ACTION)
        await drop(bus, CORRECTED)
        assert sent(bus) == "123"


@pytest.mark.slow
async def test_a_returned_row_is_sent_when_its_second_correction_is_right() -> None:
    async with open_harness(config()) as bus:
        returned = format_rejected(await bus.bus.store.staged.rejected_parts(await drop(bus, FAULTY))).decode()
        for cell in ("few", "6", "6"):
            await drop(bus, returned.replace("2,many", f"2,{cell}"))
        assert sent(bus) == "123"


@pytest.mark.slow
async def test_a_row_that_was_returned_twice_is_known_in_the_whole_file() -> None:
    async with open_harness(config()) as bus:
        uid = await drop(bus, FAULTY)
        for old, new in (("2,many", "2,few"), ("2,few", "2,6")):
            uid = await drop(
                bus, format_rejected(await bus.bus.store.staged.rejected_parts(uid)).decode().replace(old, new)
            )
        await drop(bus, CORRECTED)
        assert sent(bus) == "123"


async def test_a_released_row_has_its_line_in_the_file_and_no_old_error() -> None:
    async with open_harness(config().replace('"csv"', '"csv", types = { n = "int" }')) as bus:
        await drop(bus, "id,n\n1,5\n3,7\n2,many\n")
        [before] = await held(bus)
        await release(bus)
        assert "line 4" in before.reason
        assert [letter.reason for letter in await held(bus)] == [before.reason]
        await release(bus, "id,n\n2,6\n")
        traces = await bus.bus.store.read(lambda db: db.execute("SELECT trace FROM message").fetchall())
        assert (sent(bus), [trace for (trace,) in traces if b"many" in (trace or b"")]) == ("123", [])
