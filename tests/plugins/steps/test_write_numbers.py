"""A calculated zero has no sign and a double no exponent, in every writer."""

from __future__ import annotations

import pytest
from support.written_bodies import written

ZEROS = [
    "-decimal(body.a)",
    "decimal(body.a) * -1",
    "decimal(body.a) / -2",
    "decimal(-4) % 2",
    'round(decimal("-0.001"), 2)',
    'ceil(decimal("-0.4"))',
    'decimal("-0.00")',
    "-double(body.a)",
    "decimal(-double(body.a))",
    "string(-double(body.a))",
    '"%.2f".format([-0.001])',
]
MAP = "[map.m]\n" + "".join(f"f{number} = '{zero}'\n" for number, zero in enumerate(ZEROS))


@pytest.mark.parametrize("write", ['"json"', '"xml", root = "R"', '"csv"', '"yaml"', '"form"'])
async def test_a_calculated_zero_is_written_without_a_minus(write: str) -> None:
    [body] = await written('{"a": "0.00"}', f'{{ read = "json" }}, {{ map = "m" }}, {{ write = {write} }}', MAP)
    assert b"0.00" in body
    assert b"-0" not in body


@pytest.mark.parametrize(
    "last",
    ['{ write = "xml", root = "R" }', '{ write = "csv" }', '{ write = "yaml" }', '{ template = "text", text = "{body.x}" }'],
)
async def test_a_double_is_written_without_an_exponent(last: str) -> None:
    [body] = await written('{"a": "1e-7"}', f'{{ read = "json" }}, {{ map = "m" }}, {last}', "[map.m]\nx = 'double(body.a)'")
    assert b"0.0000001" in body
