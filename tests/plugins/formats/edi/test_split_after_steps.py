"""A part that is written again has the bytes of its message, also when steps stand between the read and the split."""

import json

import pytest
from support.interchanges import ship, shipping

from esb.testing.harness import open_harness

HEAD = "UNA:+.? '\r\nUNB+UNOC:3+SHOP+MILL+260301:0930+7'\r\n"
MESSAGES = [f"UNH+{number}+ORDERS:D:96A:UN'\r\nBGM+220+A{number}++'\r\nUNT+003+{number}'\r\n" for number in (1, 2)]
HEADER = """{ set = { "header.x" = '"1"' } }"""
SPLIT = """{ split = "body.messages", carry = { count = 'size(body.messages)' } }"""
WRITE = '{ write = "edifact" }'


async def parts(*steps: str) -> list[str]:
    async with open_harness(shipping('order_by = "all"', do=f'[{{ read = "edifact" }}, {", ".join(steps)}]')) as bus:
        await ship(bus, f"{HEAD}{''.join(MESSAGES)}UNZ+2+7'\r\n")
        return [body.decode() for body in bus.targets["shop"].bodies]


@pytest.mark.slow
@pytest.mark.parametrize(("step", "kind"), [(HEADER, "220"), ("""{ set = { "body.BGM.1" = '"221"' } }""", "221")])
async def test_a_part_keeps_its_una_and_its_line_ends(step: str, kind: str) -> None:
    counted = """{ keep = 'part.count == 2 && parent.count == 2', reason = "uncounted" }"""
    expected = [f"{HEAD}{message.replace('220', kind)}UNZ+1+7'\r\n" for message in MESSAGES]
    assert await parts(step, SPLIT, counted, WRITE) == expected


async def test_a_part_that_is_not_written_is_json() -> None:
    assert [json.loads(part)["reference"] for part in await parts(HEADER, SPLIT)] == ["1", "2"]


async def test_a_part_keeps_a_field_that_the_format_does_not_have() -> None:
    own = """{ set = { "body.messages[*].own" = '1' } }"""
    assert len(await parts(own, SPLIT, """{ remove = ["body.own"], if = 'body.own == 1' }""", WRITE)) == 2
