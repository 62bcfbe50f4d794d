"""A corrected file sends no row twice, also when a spreadsheet has rewritten its good rows."""

import json

import pytest
from support import held_items

from esb.admin.store import message_queries
from esb.admin.store.dead_letter_queries import Selection
from esb.engine.staged.part_reader import PartReader
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.testing.harness import Harness, open_harness

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[route.orders]
from = { memory = "orders" }
do = [{ read = "csv" }, { split = "rows" }, { set = { "body.n" = "int(body.n)" } }, { write = "json" }]
to = ["erp"]
"""


def rows(cell: str, second: str = "6", ids: str = "abcd") -> str:
    """A file whose column x is `cell`, with the number of the row for #. `second` is the n of its second row."""
    lines = [f"{id},{second if at == 2 else 5},{cell.replace('#', str(at))}\n" for at, id in enumerate(ids, 1)]
    return "id,n,x\n" + "".join(lines)


async def drop(bus: Harness, text: str, name: str = "orders.csv") -> None:
    await bus.send("orders", text, about={"name": name, "path": f"drop/{name}", "size": len(text)})
    await bus.advance(1)
    assert (await bus.bus.store.query(check_accounting_now)).balanced


def sent(bus: Harness) -> str:
    return "".join(sorted(json.loads(body)["id"] for body in bus.targets["erp"].bodies))


async def parked(bus: Harness) -> list[str]:
    return [letter.reason for letter in await held_items.found(bus.bus.store, "parked")]


@pytest.mark.soak(ci_step=2)
@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("x#", '"x#"'),
        ("0012#", "12#"),
        ("#.50", '"#,5"'),
        ("#234.5", '"#,234.50"'),
        ("#234", "#.234"),
        ("#", "#.00"),
        ("2027-01-0#", "0#.01.2027"),
        ("2027-01-0#T08:15:30", "1/#/27 8:15"),
        ("true", "TRUE"),
        (" x# ", "x#"),
        ("+4930#", "4930#"),
    ],
)
@pytest.mark.slow
async def test_rewritten_rows_are_recognised_by_their_values(before: str, after: str) -> None:
    async with open_harness(CONFIG) as bus:
        await drop(bus, rows(before, "many"))
        await drop(bus, rows(after), "mended.csv")
        assert (sent(bus), len(await parked(bus))) == ("abcd", 4)


@pytest.mark.slow
@pytest.mark.parametrize(("option", "expected"), [("", ("abcd", 0)), (', delimiter = ","', ("acd", 1))])
async def test_a_correction_with_another_separator_is_read_unless_one_is_declared(option, expected) -> None:
    async with open_harness(CONFIG.replace('read = "csv"', f'read = "csv"{option}')) as bus:
        await drop(bus, rows("#", "many"))
        await drop(bus, rows("#").replace(",", ";"))
        reasons = [letter.reason for letter in await held_items.found(bus.bus.store, "quarantine")]
        assert (sent(bus), sum('delimiter = ";"' in reason for reason in reasons)) == expected


@pytest.mark.slow
async def test_a_fault_in_the_first_chunk_of_a_long_file_is_remembered_by_values() -> None:
    async with open_harness(CONFIG) as bus:
        await drop(bus, rows("0#", "many", "a" * 210))
        await drop(bus, rows("#", ids="a" * 210))
        assert len(sent(bus)) == 210


@pytest.mark.slow
async def test_rows_that_are_only_alike_are_never_dropped() -> None:
    async with open_harness(f'{CONFIG}duplicate = "drop"') as bus:
        await drop(bus, rows("0#", "many"))
        await drop(bus, rows("#"))
        assert (sent(bus), len(await parked(bus))) == ("abcd", 4)


async def test_rewritten_rows_of_a_file_that_was_cut_off_are_not_sent_again() -> None:
    async with open_harness(CONFIG) as bus:
        await drop(bus, rows("0#", ids="ab") + '"c,5')
        await drop(bus, rows("#"))
        assert sent(bus) == "abcd"


@pytest.mark.slow
async def test_a_correction_is_recognised_by_its_name_among_many_faulty_files() -> None:
    async with open_harness(CONFIG) as bus:
        await drop(bus, rows("400638133393#", "many"))
        for number in range(10):
            await drop(bus, f"id,n\n,{number}\n,many\n", f"{number}.csv")
        await drop(bus, rows("4.00638E+12"))
        assert sent(bus) == "acd"


LOST_CELLS_WAIVER = '\n[[waive]]\ncode = "W481"\nat = "route.orders"\ndoubt = "spreadsheet-cell"\nreason = "a test"\n'
UNCLEAR = {
    "long number": ("400638133393#", rows("4.00638E+12")),
    "date": ("#-2", rows("0#. Feb")),
    "three places": ("#.500", rows("#.5")),
    "letters": ("Jäger", rows("J?ger")),
    "edited": ("#", rows("#").replace("a,5", "a,9")),
    "edited and moved": ("#", rows("#").replace("a,5,1\n", "") + "a,9,1\n"),
}


@pytest.mark.parametrize("policy", ["", 'duplicate = "drop"'])
@pytest.mark.parametrize("change", UNCLEAR)
@pytest.mark.slow
@pytest.mark.soak(ci_step=5)
async def test_an_unclear_correction_is_parked_until_it_is_released(change: str, policy: str) -> None:
    before, again = UNCLEAR[change]
    waiver = LOST_CELLS_WAIVER if change == "long number" else ""
    async with open_harness(CONFIG + policy + waiver) as bus:
        await drop(bus, rows(before, "many"))
        await drop(bus, again)
        reasons = await parked(bus)
        assert (sent(bus), len(reasons)) == ("acd", 4)
        assert all("'orders.csv'" in reason and "except line 3" in reason and "release" in reason for reason in reasons)
        await held_items.release(bus.bus.store, "parked", Selection(), OperatorAction(what="test"))
        bus.bus.outbound.wake()
        await bus.settled()
        assert sent(bus) == "aabccdd"
        await drop(bus, again)  # the operator has decided, so the next file of this kind is a new one
        assert await parked(bus) == []


async def test_rows_that_were_parked_as_unclear_are_not_dropped_as_repeats() -> None:
    async with open_harness(f'{CONFIG}duplicate = "drop"') as bus:
        await drop(bus, rows("#", "many"))
        changed = rows("#", ids="abcde").replace("a,5", "a,9")
        await drop(bus, changed + '"f,5')
        await drop(bus, changed + "f,5,6\n")
        assert [row for row in await bus.bus.store.query(message_queries.messages) if row.state == "dropped"] == []
        assert sent(bus).replace("f", "") == "acd"


@pytest.mark.parametrize(
    ("before", "today"),
    [
        ("#", rows("#", ids="efgh")),
        ("2027-01-01", rows("2027-01-02")),
        ("#.50", rows("#.75")),
        ("1#", rows("1#0")),
        ("#", rows("#", ids="afgh")),
        ("#", rows("#", "many").replace("a,5", "a,9") + "e,5,5\n"),
    ],
    ids=["other rows", "other day", "other prices", "tenfold", "one in common", "same fault"],
)
@pytest.mark.slow
async def test_the_next_daily_file_of_the_same_name_is_sent(before: str, today: str) -> None:
    async with open_harness(CONFIG) as bus:
        await drop(bus, rows(before, "many"))
        await drop(bus, today)
        assert (len(sent(bus)), await parked(bus)) == (7, [])


@pytest.mark.slow
@pytest.mark.parametrize(("read", "name"), [(0, "orders.csv"), (1, "orders.csv"), (1, "mended.csv"), (3, "mended.csv")])
async def test_a_correction_is_parked_when_the_second_reading_of_the_faulty_file_broke_off(
    read: int, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    read_rows = PartReader.read_rows
    async with open_harness(CONFIG) as bus:
        with monkeypatch.context() as patch:
            patch.setattr(PartReader, "read_rows", lambda reader, limit: read_rows(reader, read))
            await drop(bus, rows("#", "many", "abcdefgh"))
        await drop(bus, rows("#", ids="xyz"), "other.csv")
        await drop(bus, rows("#", ids="abcdefgh"), name)
        reasons = await parked(bus)
        assert (sent(bus), len(reasons)) == ("acdefghxyz", 8)
        assert all("possible duplicate" in reason and "except line 3" in reason for reason in reasons)


async def test_a_correction_of_another_name_repeats_no_row_where_the_name_is_recorded() -> None:
    async with open_harness(CONFIG.replace('"body.n" =', '"body.file" = "source.name", "body.n" =')) as bus:
        await drop(bus, rows("#", "many"))
        await drop(bus, rows("#"), "fixed.csv")
        assert (sent(bus), len(await parked(bus))) == ("abcd", 4)


async def test_equal_rows_of_a_file_of_another_name_are_dropped_if_the_route_says_so() -> None:
    async with open_harness(f'{CONFIG}duplicate = "drop"') as bus:
        await drop(bus, rows("#", "many"), "ulm.csv")
        await drop(bus, rows("#"), "kiel.csv")
        assert sent(bus) == "abcd"
