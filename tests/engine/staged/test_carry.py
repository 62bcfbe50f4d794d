"""`carry`, `source.foot` and `part.count` have the values of the whole message, whether a split streams or not."""

import json
from typing import Any

import msgspec
import pytest
from esb_plugins.formats.hl7 import Hl7Codec
from esb_plugins.formats.json import JsonCodec
from esb_plugins.formats.msgpack import MsgpackCodec
from esb_plugins.formats.xml.codec import XmlCodec
from esb_plugins.formats.yaml import YamlCodec
from support.workbooks import workbook

from esb.testing.harness import open_harness

STREAMED, IN_MEMORY = "", """{ set = { "header.x" = '"1"' } },"""
both_ways = pytest.mark.parametrize("between", [STREAMED, IN_MEMORY], ids=["streamed", "in memory"])

ORDER = {"id": 7, "data": {"lines": [{"net": 1}, {"net": 2}], "currency": "USD"}, "end": True}
ORDERS = """<Orders day="1"><Order id="a"><No>A</No><Lines><Line>1</Line><Line>2</Line></Lines><Rush>yes</Rush></Order>
<Order id="none"><No>N</No></Order><Order id="b"><Lines><Line>3</Line></Lines><No>B</No></Order><Sum>6</Sum></Orders>"""
LINES = "body.Orders.Order.Lines.Line"
MSH = "MSH|^~\\&|A|B|C|D|20260101||ADT^A01|1|P|2.5\r"
BATCHES = f"FHS|^~\\&|F\rBHS|^~\\&|one\r{MSH * 2}BTS|2\rBHS|^~\\&|nil\rBTS|0\rBHS|^~\\&|two\r{MSH}BTS|1\rFTS|3\r"


async def values(
    read: str, body: bytes | str, path: str, carry: str, between: str = STREAMED, *, seen: str = "parent.x", more: str = ""
) -> list[Any]:  # fmt: skip
    """The value of `seen` in each part that is delivered, and then the reasons of the quarantined messages."""
    config = f"""
        esb = 2
        [defaults]
        owner = "tests@example.org"
        [map.seen]
        x = '{seen}'
        [target.erp]
        memory = "erp"
        order_by = "all"
        [route.in]
        from = {{ memory = "in" }}
        {more}
        do = [{{ read = {read} }}, {between} {{ split = "{path}", carry = {{ x = '{carry}' }} }}, {{ map = "seen" }},
          {{ write = "json" }}]
        to = ["erp"]
    """
    async with open_harness(config) as bus:
        await bus.send("in", body)
        await bus.settled()
        query = "select reason from message where state = 'quarantined'"
        reasons = await bus.bus.store.read(lambda db: [reason for (reason,) in db.execute(query)])
        return [json.loads(part)["x"] for part in bus.targets["erp"].bodies] + reasons


@both_ways
@pytest.mark.parametrize(
    ("carry", "expected"),
    [
        ("body.Orders.Order.No", ["A", "A", "B"]),
        ('string(body.Orders.Order["@id"]) + string(body.Orders.Sum)', ["a6", "a6", "b6"]),
        ('default(body.Orders.Order.Rush, "no")', ["yes", "yes", "no"]),
        ("size(body.Orders.Order.Lines.Line)", [2, 2, 1]),
        ("size(body.Orders.Order)", [3, 3, 3]),
        ("body.Orders.Order[1].No", ["N", "N", "N"]),
        ('xpath("count(//Line)")', [3, 3, 3]),
    ],
)
@pytest.mark.soak(ci_step=3)
async def test_a_line_carries_the_values_of_its_own_order(between: str, carry: str, expected: list[Any]) -> None:
    assert await values('"xml"', ORDERS, LINES, carry, between) == expected


@both_ways
@pytest.mark.parametrize("format", ["json", "yaml"])
async def test_a_path_leads_through_a_list_of_orders(between: str, format: str) -> None:
    orders = [{"no": "A", "lines": [1, 2]}, {"no": "N", "lines": []}, {"lines": [3], "no": "B"}]
    body = json.dumps({"orders": orders})
    assert await values(f'"{format}"', body, "body.orders.lines", "body.orders.no", between) == ["A", "A", "B"]


@both_ways
@pytest.mark.parametrize(
    ("carry", "expected"), [("body.BHS.3", ["one", "one", "two"]), ("body.BTS.1", ["2", "2", "1"])]
)
async def test_a_message_carries_the_envelope_of_its_own_batch(between: str, carry: str, expected: list[str]) -> None:
    assert await values('"hl7"', BATCHES, "body.messages", carry, between) == expected


@pytest.mark.parametrize(
    ("codec", "read", "body", "path", "carry", "expected"),
    [
        (JsonCodec, "json", json.dumps(ORDER), "body.data.lines", 'default(body.data.currency, "EUR")', ["USD"] * 2),
        (JsonCodec, "json", json.dumps(ORDER), "body.data.lines", "has(body.rush)", [False] * 2),
        (YamlCodec, "yaml", json.dumps(ORDER), "body.data.lines", "body.end ? body.data.currency : 0", ["USD"] * 2),
        (MsgpackCodec, "msgpack", msgspec.msgpack.encode(ORDER), "body.data.lines", "body.end", [True] * 2),
        (XmlCodec, "xml", ORDERS, LINES, "string(body.Orders.Order.No) + string(body.Orders.Sum)", ["A6", "A6", "B6"]),
        (
            Hl7Codec,
            "hl7",
            BATCHES,
            "body.messages",
            'string(hl7(body, "BHS-3")) + string(body.FTS.1)',
            ["one3", "one3", "two3"],
        ),
    ],
    ids=["json", "absent", "yaml", "msgpack", "xml", "hl7"],
)
@pytest.mark.soak(ci_step=5)
async def test_fields_around_the_parts_are_found_without_reading_the_body_into_memory(
    codec: type, read: str, body: bytes | str, path: str, carry: str, expected: list[Any], monkeypatch: pytest.MonkeyPatch
) -> None:  # fmt: skip
    decode, whole = codec.decode, body.encode() if isinstance(body, str) else body
    monkeypatch.setattr(codec, "decode", lambda self, given: decode(self, b"" if given == whole else given))
    assert await values(f'"{read}"', body, path, carry) == expected


async def test_a_sum_of_the_parts_needs_a_body_within_max_size() -> None:
    body, carry = json.dumps(ORDER), "body.data.lines[*].net.sum()"
    assert await values('"json"', body, "body.data.lines", carry) == [3, 3]
    (reason,) = await values('"json", max_size = "20B"', body, "body.data.lines", carry)
    assert "max_size" in reason


@pytest.mark.parametrize(("carry", "sent"), [("body.O.No", ["A", "A"]), ('default(body.O.Unit, "kg")', [])])
async def test_parts_before_a_break_are_sent_only_if_their_values_are_known(carry: str, sent: list[str]) -> None:
    *found, reason = await values('"xml"', "<O><No>A</No><L>1</L><L>2</L><L>", "body.O.L", carry)
    assert found == sent
    assert reason.startswith(f"{len(sent)} rows passed on")


async def test_the_last_of_two_keys_counts_in_a_stream_too() -> None:
    read = '"json", duplicates = "last"'
    assert await values(read, '{"id": 1, "lines": [0], "id": 2}', "body.lines", "body.id") == [2]
    assert "occurs again" in (await values(read, '{"lines": [0], "lines": [1]}', "body.lines", "1"))[-1]


@pytest.mark.soak(ci_step=3)
@both_ways
@pytest.mark.parametrize("seen", ["parent.x", "source.foot[0][1]"])
@pytest.mark.parametrize("format", ["csv", "xlsx"])
async def test_parts_have_the_foot_of_their_file(between: str, seen: str, format: str) -> None:
    body = workbook([["id", "n"], [1, 4], [2, 5], ["Sum", 9]]) if format == "xlsx" else "id,n\n1,4\n2,5\nSum,9\n"
    assert await values(f'"{format}", foot = 1', body, "rows", "source.foot[0][1]", between, seen=seen) == ["9", "9"]


@both_ways
async def test_the_key_of_a_file_may_come_from_its_head(between: str) -> None:
    once = 'once = "{source.head[0][1]}"'
    found = await values('"csv", head = 1', "H,77,x\nid\n1\n", "rows", "source.head[0][1]", between, more=once)
    assert found == ["77"]


@both_ways
async def test_a_part_knows_the_number_of_parts(between: str) -> None:
    assert await values('"csv"', "id\n1\n2\n", "rows", "1", between, seen="part.count") == [2, 2]
    assert (await values('"csv"', "id\n1\n", "rows", "1", between, seen="part"))[0]["count"] == 1
