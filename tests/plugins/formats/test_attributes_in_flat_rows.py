"""No format drops the attribute of an XML element that the user has not left out."""

import json

import pytest
from support.small_configs import registry
from support.written_bodies import route_config, written

from esb import Invalid
from esb.testing.harness import open_harness

FILES = {
    "maps/a.avsc": json.dumps({"type": "record", "name": "R", "fields": [{"name": "AMOUNT", "type": "string"}]}),
    "maps/a.proto": 'syntax = "proto3"; message R { string AMOUNT = 1; }',
    "maps/a.toml": 'field = [{ name = "AMOUNT", width = 10 }]',
    "maps/a.cpy": "       01 R.\n           05 AMOUNT PIC X(10).\n",
}
FLAT = {
    "csv": "",
    "xlsx": "",
    "form": "",
    "fixed": ', layout = "maps/a.toml"',
    "copybook": ', layout = "maps/a.cpy"',
    "avro": ', schema = "maps/a.avsc", framing = "file"',
}
OPTIONS = {**FLAT, "protobuf": ', schema = "maps/a.proto"', "xml": ', root = "P"'}
PAYMENTS = '<Ps><P><AMOUNT currency="JPY">100.50</AMOUNT></P></Ps>'
SPLIT = '{ read = "xml" }, { split = "body.Ps.P" }'
MAPS = """
[map.picked]
AMOUNT = 'body.AMOUNT'
[map.copied]
"..." = 'body'
[map.both]
"..." = 'body'
currency = 'body.AMOUNT["@currency"]'
"""


async def outcome(steps: str, body: str = PAYMENTS) -> tuple[list[bytes], str]:
    """The delivered bodies, and the reasons of the held messages."""
    async with open_harness(route_config(steps, MAPS), files=FILES) as bus:
        try:
            await bus.send("r", body)
        except Invalid as refusal:
            return [], str(refusal)
        await bus.settled()
        reasons = await bus.bus.store.read(lambda db: list(db.execute("SELECT reason FROM message")))
        return list(bus.targets["out"].bodies), "".join(reason for (reason,) in reasons)


def write(format: str) -> str:
    return f'{{ write = "{format}"{OPTIONS.get(format, "")} }}'


@pytest.mark.slow
@pytest.mark.parametrize("format", registry().names("codec"))
async def test_each_format_writes_the_attribute_or_holds_the_row(format: str) -> None:
    bodies, reasons = await outcome(f"{SPLIT}, {write(format)}")
    assert all(b"JPY" in body for body in bodies)
    assert bool(bodies) != bool(reasons)
    assert ('"@currency" of "AMOUNT"' in reasons) == (format in FLAT)


@pytest.mark.slow
@pytest.mark.parametrize(
    "steps", ['{ map = "copied" }, { write = "csv" }', '{ write = "csv", delimiter = ";", decimal = "," }']
)
async def test_neither_a_copy_of_all_fields_nor_a_decimal_mark_drops_the_attribute(steps: str) -> None:
    bodies, reasons = await outcome(f"{SPLIT}, {steps}")
    assert bodies == []
    assert "@currency" in reasons


@pytest.mark.slow
@pytest.mark.parametrize("format", FLAT)
async def test_a_picked_element_is_its_text_although_a_step_between_may_use_attributes(format: str) -> None:
    keep = """{ keep = 'body.AMOUNT["@currency"] == "JPY"', reason = "other" }"""
    bodies, reasons = await outcome(f'{SPLIT}, {{ map = "picked" }}, {keep}, {write(format)}')
    assert len(bodies) == 1, reasons


@pytest.mark.slow
@pytest.mark.parametrize(
    ("step", "row"),
    [
        ('map = "picked"', b"AMOUNT\r\n100.50\r\n"),
        ('map = "copied", attributes = false', b"AMOUNT\r\n100.50\r\n"),
        ('map = "both"', b"AMOUNT,currency\r\n100.50,JPY\r\n"),
    ],
)
async def test_a_map_decides_what_becomes_of_an_attribute(step: str, row: bytes) -> None:
    assert await written(PAYMENTS, f'{SPLIT}, {{ {step} }}, {{ write = "csv" }}', MAPS) == [row]


@pytest.mark.slow
async def test_markup_and_the_type_of_soap_are_no_part_of_a_value() -> None:
    spaces = 'xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance" xmlns:xsd="http://www.w3.org/2001/XMLSchema"'
    body = f'<Ps {spaces}><P><a xsi:type="xsd:int">1</a><b>Do <i>not</i> ring</b></P></Ps>'
    assert await written(body, f'{SPLIT}, {{ write = "csv" }}') == [b"a,b\r\n1,Do not ring\r\n"]
