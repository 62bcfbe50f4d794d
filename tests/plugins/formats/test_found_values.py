"""Typed cells of CSV and workbooks in a form that no option declares."""

from typing import NamedTuple

import pytest
from esb_plugins.formats import csv
from esb_plugins.formats.xlsx.codec import XlsxCodec
from esb_plugins.formats.xlsx.options import Options
from support.doubtful_messages import SPLIT, WRITE, Example
from support.workbooks import workbook

from esb import DecodeError
from esb.admin.control_bus import create_control_bus
from esb.admin.held.dead_letter_commands import release_held
from esb.testing.harness import open_harness

READ = '{ read = "csv", types = { x = "decimal" } }'
ASK = '{ enrich = "route:ask", with = "x", into = "local.x" }'
RAW = '{ set = { body = "raw" } }'
ROUTES = '[route.ask]\nfrom = { route = true }\ndo = [{ reply = "yes" }]\n'
HELD = "SELECT reason FROM message WHERE state = 'quarantined'"
FORMS = [",", ";", "xlsx"]


def table(cells: list[str], form: str = ",") -> bytes:
    if form == "xlsx":
        return workbook([["id", "x"], *(["A", cell] for cell in cells)])
    quoted = [f'"{cell}"' if form in cell else cell for cell in cells]
    return (f"id{form}x\n" + "".join(f"A{form}{cell}\n" for cell in quoted)).encode()


def codec_of(form: str, kind: str, **options):
    if form == "xlsx":
        return XlsxCodec(Options(types={"x": kind}, **options))
    return csv.CsvCodec(csv.Options(types={"x": kind}, **options), None, {})


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize(
    ("kind", "cells", "value"),
    [
        ("decimal", ["1,250.50", "1250,50", "1.250,50", "1 250,50", "1'250.50"], "1250.50"),
        ("int", ["1.250.000", "1,250,000", "1 250 000", "1250000,00"], "1250000"),
        ("date", ["15.01.2027", "15.1.2027", "2027/01/15", "15 Jan 2027", "January 15, 2027"], "2027-01-15"),
        ("date", ["15.01.2027 09:30"], "2027-01-15T09:30:00"),
    ],
)
def test_a_cell_with_one_reading_has_it_in_its_file_and_as_a_stored_row(form, kind, cells, value):
    codec = codec_of(form, kind)
    body = table(cells, form)
    stored = [codec.decode_part(part.raw).tree for part in codec.parts([body], "rows")]
    assert stored == codec.decode(body).tree["rows"]
    assert {str(row["x"]) for row in stored} == {value}


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize(
    ("kind", "cells", "options", "cure"),
    [
        ("decimal", ["1,250"], {}, "decimal ="),
        ("int", ["1,000"], {}, "decimal ="),
        ("int", ["2,5"], {}, "integer"),
        ("decimal", ["5+"], {}, "number"),
        ("decimal", ["1.250", "2,5"], {}, "decimal ="),
        ("decimal", ["2,5", *["1"] * 40, "1.250"], {}, "decimal ="),
        ("decimal", ["2,5"], {"decimal": "."}, 'decimal = ","'),
        ("date", ["03/04/2027"], {}, "%m/%d/%Y"),
        ("date", ["15.01.27"], {}, "dates ="),
        ("date", ["01.15.2027"], {}, "%m.%d.%Y"),
        ("date", ["03/04/05"], {}, "dates ="),
        ("date", ["03/04/2027", "15.01.2027"], {"dates": "%d/%m/%Y"}, 'line 3.*dates = "%d.%m.%Y"'),
    ],
)
def test_other_cells_are_refused_with_their_cure(form, kind, cells, options, cure):
    with pytest.raises(DecodeError, match=cure):
        codec_of(form, kind, **options).decode(table(cells, form))


def test_a_rejected_row_comes_back_with_its_decimal_comma():
    body = b"id;X;line;reason\nA;2,50;3;line 3: wrong\n"
    assert str(codec_of(";", "decimal").decode(body).tree["rows"][0]["x"]) == "2.50"


class Result(NamedTuple):
    sent: list[bytes]
    held: list[str]
    problems: list[str]

    @property
    def doubted(self) -> list[str]:
        return [reason for reason in self.held if "W481" in reason]


def configure(steps: list[str]) -> str:
    return Example(steps, "", more=ROUTES).config()


async def read_result(harness) -> Result:
    await harness.advance(3)
    guesses = [made.guess for made, _ in harness.bus.notices.list_open()]
    return Result(
        harness.targets["out"].bodies,
        await harness.bus.store.query(lambda db: [reason for (reason,) in db.execute(HELD)]),
        [guess.remedy for guess in guesses],
    )


async def release_all(harness) -> None:
    await release_held(create_control_bus(harness.bus), {"kind": "quarantine", "all": True, "reason": "test"})


async def run(steps: list[str], body: bytes) -> Result:
    async with open_harness(configure(steps)) as harness:
        await harness.send("r", body)
        return await read_result(harness)


@pytest.mark.slow
@pytest.mark.parametrize("steps", [[WRITE], [SPLIT, ASK, WRITE], ['{ write = "csv" }'], [SPLIT, '{ write = "csv" }']])
async def test_a_written_value_is_sent(steps):
    result = await run([READ, *steps], table(["2,50"]))
    assert b"2.50" in result.sent[0]
    assert not result.problems


@pytest.mark.slow
@pytest.mark.parametrize(
    ("form", "steps"), [(",", []), (",", [SPLIT]), (",", [RAW]), (";", [SPLIT, ASK]), ("xlsx", [])]
)
async def test_a_file_that_is_passed_on_unchanged_is_refused(form, steps):
    read = READ.replace("csv", "xlsx") if form == "xlsx" else READ
    result = await run([read, *steps], table(["2,50"], form))
    assert not result.sent
    assert "with a write step" in result.held[0]


@pytest.mark.slow
@pytest.mark.parametrize(("last", "held"), [("2,50", 1), ("1.250.000", 1), ("2.50", 0), ("1,250.50", 0)])
async def test_a_point_before_three_digits_is_held_only_beside_a_decimal_comma(last, held):
    result = await run([READ, SPLIT, WRITE], table(["1.250", "1", "7", "3", last]))
    assert (len(result.sent), len(result.doubted)) == (5 - held, held)


@pytest.mark.slow
async def test_that_row_is_held_also_if_a_filter_drops_it():
    steps = [READ, SPLIT, '{ keep = "body.x > 2", reason = "small" }', WRITE]
    result = await run(steps, table(["1.250", "2,50"]))
    assert (len(result.sent), len(result.doubted)) == (1, 1)


@pytest.mark.slow
@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
async def test_that_row_is_held_wherever_it_stands_until_the_mark_is_declared(encoding):
    cells = ["1.250", *["1"] * 60, "1.250", "2,50", "1.250"]
    async with open_harness(configure([READ, SPLIT, WRITE])) as harness:
        await harness.send("r", table(cells).decode().encode(encoding))
        assert len((await read_result(harness)).held) == 3
        await release_all(harness)
        assert len((await read_result(harness)).held) == 3
        declared = READ.replace("types", 'decimal = ",", types')
        await harness.apply_config(configure([declared, SPLIT, WRITE]))
        await release_all(harness)
        assert (await read_result(harness)).sent.count(b'{"id":"A","x":1250}') == 3
        assert not (await read_result(harness)).problems


@pytest.mark.slow
async def test_the_outcome_of_the_read_applies_to_a_file_that_is_passed_on():
    result = await run([READ.replace("types", 'bad = "drop", types')], table(["2,50"]))
    assert not result.sent
    assert not result.held


@pytest.mark.slow
async def test_json_refuses_such_a_value_and_names_the_function():
    result = await run([READ.replace("csv", "json"), WRITE], b'{"x": "2,50"}')
    assert "decimal(body.x, " in result.held[0]


@pytest.mark.slow
async def test_a_decimal_comma_counts_for_the_other_number_columns():
    read = READ.replace("x =", 'n = "int", x =')
    body = b'n,x\n1.000,"2,50"\n'
    assert (await run([read, SPLIT, WRITE], body)).doubted
    assert not (await run([read, WRITE], body)).sent


@pytest.mark.slow
@pytest.mark.parametrize("form", [",", "xlsx"])
@pytest.mark.parametrize(
    ("cells", "sent", "held"),
    [
        (["01.02.2027", "02.02.2027", "03.03.2027", "01.15.2027"], 2, 1),
        (["01.02.2027", *["02.02.2027"] * 60, "01.15.2027"], 60, 1),
        (["01.15.2027", "01.02.2027"], 0, 1),
        (["01.02.2027", "15.01.2027", "31.02.2027"], 2, 0),
    ],
)
async def test_a_date_that_begins_with_its_month_puts_its_column_in_doubt(form, cells, sent, held):
    read = READ.replace("decimal", "date").replace("csv", "xlsx" if form == "xlsx" else "csv")
    result = await run([read, SPLIT, WRITE], table(cells, form))
    assert (len(result.sent), len(result.doubted)) == (sent, held)


XSD = '<schema xmlns="http://www.w3.org/2001/XMLSchema"><element name="x" type="{}"/></schema>'


@pytest.mark.slow
@pytest.mark.parametrize(
    ("suffix", "contract", "value", "cure"),
    [
        ("toml", '[field]\nx = { type = "decimal" }', "2,50", 'decimal(body.x, ",")'),
        ("toml", '[field]\nx = { type = "date" }', "15.01.2027", 'format = "%d.%m.%Y"'),
        ("json", '{"properties": {"x": {"type": "number"}}}', "2,50", 'decimal(body.x, ",")'),
        ("json", '{"properties": {"x": {"format": "date"}}}', "15.01.2027", 'plainDate(body.x, "%d.%m.%Y")'),
        ("xsd", XSD.format("decimal"), "2,50", 'decimal(body.x, ",")'),
        ("xsd", XSD.format("date"), "15.01.2027", 'plainDate(body.x, "%d.%m.%Y")'),
    ],
)
async def test_a_contract_refuses_such_a_value_and_names_the_cure(suffix, contract, value, cure):
    check = '{ check = "c@1", formats = true }' if suffix == "json" else '{ check = "c@1" }'
    config = configure(['{ read = "xml" }', check])
    async with open_harness(config, files={f"contracts/c@1.{suffix}": contract}) as harness:
        await harness.send("r", f"<x>{value}</x>".encode())
        assert cure in (await read_result(harness)).held[0]


@pytest.mark.parametrize("steps", [[WRITE], [SPLIT, WRITE]], ids=["whole", "split"])
async def test_a_read_with_a_shape_finds_no_other_form(steps):
    config = configure(['{ read = "csv", types = { x = "date" }, shape = "c@1" }', *steps])
    contract = '[field]\nx = { type = "date", format = "%m.%d.%Y" }\n'
    async with open_harness(config, files={"contracts/c@1.toml": contract}) as harness:
        await harness.send("r", table(["01.02.2027"]))
        (reason,) = (await read_result(harness)).held
        assert "dates =" in reason
