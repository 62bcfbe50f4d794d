"""A value keeps its type and its decimal mark from its origin, through each step and through the store."""

import json
from contextlib import nullcontext

import msgspec
import pytest
from support import held_items

from esb import Component, Decoded, Part, Reply, hook
from esb.admin.messages.message_words import format_decision
from esb.admin.store.dead_letter_queries import Selection
from esb.engine.routing.stored_types import types_of, with_types
from esb.engine.routing.stored_variables import decode_variables, encode_variables
from esb.engine.staged import aggregation_state, carry, part_reader
from esb.engine.store.journal_chain import OperatorAction
from esb.message.values.typed_values import (
    TimeText,
    declared_text,
    may_repeat,
    plain_tree,
    with_decimal_mark,
    with_repeat,
)
from esb.testing.harness import open_harness

HEAD = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[target.api]
memory = "api"
[lookup.comma]
csv = "comma.csv"
key = "no"
value = "n"
decimal = ","
[lookup.point]
csv = "point.csv"
key = "no"
value = "n"
[lookup.unclear]
csv = "unclear.csv"
key = "no"
value = "n"
[decision.rate]
csv = "comma.csv"
decimal = ","
when = { no = '1' }
[map.copy]
qty = 'body.qty'
[route.r]
from = { memory = "r" }
to = ["erp"]
"""
FILES = {
    "lookups/comma.csv": "no;n\n1;1.075\n",
    "lookups/point.csv": "no,n\n1,1.075\n",
    "lookups/unclear.csv": "no;n\n1;1.075\n",
}
COMMA, JSON = '{ read = "csv", delimiter = ";", decimal = "," }', '{ read = "json" }'
SPLIT, GATHER, COPY = '{ split = "rows" }', '{ gather = "split" }', '{ map = "copy" }'
CHANGE, ASK = '{ set = { "body.x" = "1" } }', '{ enrich = "api", with = "a", into = "local.answer" }'
ROWS = "qty;note\n1.250;ca. 2.500,5 kg\n"


def typed_sample():
    code = with_repeat(declared_text(with_decimal_mark("1.10", ",")), False)
    return with_repeat({"code": code, "days": ["x", TimeText("2026-03-01")], "n": with_decimal_mark("1,5", "?")}, True)


def described(value):
    if isinstance(value, (dict, list)):
        return [may_repeat(value), *map(described, value.values() if isinstance(value, dict) else value)]
    return [type(value).__name__, value, may_repeat(value), getattr(value, "mark", "")]


class Options(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    format: str = ""


class OwnCodec:
    """The codec of a plugin that knows nothing of typed texts."""

    media_type = "text/plain"
    decimal_mark = ","

    def decode(self, body):
        return Decoded({"rows": [{"qty": body.decode()}]})

    def decode_part(self, raw):
        return Decoded({"qty": raw.decode()})

    def parts(self, chunks, path):
        raw = b"".join(chunks)
        yield Part(self.decode_part(raw).tree, raw)

    def encode(self, tree, memory=None):
        return msgspec.json.encode(tree)


class Plugin:
    @hook
    def esb_functions(self):
        def describe(value):
            return json.dumps(described(value))

        describe.wants_types = True
        return {"sample": lambda: typed_sample(), "described": describe}

    @hook
    def esb_codecs(self):
        return [
            Component(
                kind="codec", name="own", about="One number", options=Options, main="format",
                open=lambda options, context: nullcontext(OwnCodec()), example='do = [{ read = "own" }]',
            )
        ]  # fmt: skip


def harness(steps, expression, write="json"):
    last = f"""{{ set = {{ body = '{{"n": {expression}}}' }} }}, {{ write = "{write}" }}"""
    text = f"{HEAD}do = [{', '.join(steps)}, {last}]\n"
    return open_harness(text, files=FILES, plugins=[Plugin()])


async def result(steps, expression, body=ROWS, **options):
    """The value of the expression behind the steps, or the reason of its refusal."""
    async with harness(steps, expression, **options) as bus:
        bus.targets["api"].answer(Reply(body=b'{"n": "1.075"}', media_type="application/json"))
        await bus.send("r", body)
        await bus.settled()
        refused = [letter.reason for letter in await held_items.found(bus.bus.store, "quarantine")]
        [found] = refused or [json.loads(body, parse_float=str)["n"] for body in bus.targets["erp"].bodies]
        return str(found)


WAYS = [
    ([SPLIT, COPY], "body.qty"),
    ([CHANGE, SPLIT, ASK, COPY], "body.qty"),
    ([SPLIT, COPY, GATHER], "body[0].qty"),
    ([SPLIT, COPY, GATHER, ASK], "body[0].qty"),
    (['{ set = { "local.q" = "body.rows[0].qty" } }', SPLIT, COPY, GATHER, ASK], "local.q"),
    (['{ split = "rows", carry = { q = "body.rows[0].qty" } }', ASK, COPY], "parent.q"),
]
"""Steps, and the place of the value behind them. The request makes the bus read the message from its store."""


@pytest.mark.slow
@pytest.mark.parametrize(("steps", "place"), WAYS)
async def test_a_cell_keeps_its_decimal_mark(steps, place):
    assert await result([COMMA, *steps], f"{place} * 1") == "1250"


@pytest.mark.slow
@pytest.mark.parametrize(("steps", "place"), WAYS)
async def test_a_value_keeps_its_type(steps, place):
    first = [JSON, """{ set = { "body.rows" = '[{"qty": sample()}]' } }"""]
    assert json.loads(await result([*first, *steps], f"described({place})", "{}")) == described(typed_sample())


@pytest.mark.slow
@pytest.mark.parametrize(("steps", "place"), WAYS[1:])
async def test_a_tree_that_was_stored_without_types_is_right_or_refused(steps, place, monkeypatch):
    for module in (aggregation_state, carry, part_reader):
        monkeypatch.setattr(module, "encode_types", lambda tree, marks: b"")
    found = await result([COMMA, *steps], f"{place} * 1")
    assert "with a fraction" in found if place == "body[0].qty" else found == "1250"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("read", "steps", "text", "expected"),
    [
        (JSON, [], 'lookup("comma", 1)', "1075"),
        (JSON, [], 'lookup("unclear", 1)', "can be 1075 or a number with a fraction"),
        (JSON, ['{ decide = "rate", into = "local.rate" }'], "local.rate.n", "1075"),
        (COMMA, [], 'lookup("point", 1)', "1.075"),
        (COMMA, [ASK], "local.answer.n", "1.075"),
    ],
)
async def test_a_number_is_read_by_the_mark_of_its_own_origin(read, steps, text, expected):
    body = "{}" if read == JSON else "qty;note\n1.075;1,075\n"
    assert expected in await result([read, *steps], f"decimal({text})", body)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("body.qty.trim()", "1250"),
        ('"-" + body.qty', "-1250"),
        ('body.note.split(" ")[1]', "2500.5"),
        ('regex.extract(body.note, "[0-9][0-9.]+").value()', "2500"),
        ('body.qty.replace(",", ".")', "1250"),
        ('before(after(body.note, " "), " ").replace(".", "").replace(",", ".")', "2500.5"),
    ],
)
async def test_a_piece_of_a_cell_keeps_the_decimal_mark(text, expected):
    keep = f"""{{ set = {{ "local.n" = '{text}' }} }}"""
    assert await result([COMMA, SPLIT, keep, COPY], "decimal(local.n)") == expected


@pytest.mark.slow
@pytest.mark.parametrize("steps", [[], [SPLIT, ASK]])
async def test_the_head_of_a_file_has_its_decimal_mark(steps):
    read = COMMA.replace(" }", ", head = 1 }")
    assert await result([read, *steps], "source.head[0][1] * 1", f"total;1.250;kg\n{ROWS}") == "1250"


@pytest.mark.slow
@pytest.mark.parametrize("number", ["1,250", "1.250"])
async def test_a_number_of_edifact_has_the_comma_of_its_service_string_and_no_thousands(number):
    body = f"UNA:+,? 'UNB+UNOA:3+A+B+260101:1200+1'UNH+1+ORDERS:D:96A:UN'QTY+21:{number}'UNT+3+1'UNZ+1+1'"
    assert await result(['{ read = "edifact" }'], 'decimal(edi(body.messages[0], "QTY.1.2"))', body) == "1.250"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("steps", "place"), [([], "body.rows[0].qty"), ([SPLIT], "body.qty"), ([SPLIT, ASK], "body.qty")]
)
async def test_the_codec_of_a_plugin_need_not_know_typed_texts(steps, place):
    read = '{ read = "own" }'
    assert await result([read, *steps], f"string({place} * 1)", "1.250", write="own") == "1250"
    assert await result([read, *steps], place, "12,5", write="own") in ("12,5", "12.5")


@pytest.mark.slow
async def test_a_group_that_was_too_large_keeps_its_types_until_its_release():
    steps = [COMMA, SPLIT, COPY, '{ gather = "split", max_size = "10B" }']
    async with harness(steps, "body[1].qty * 1") as bus:
        await bus.send("r", "qty;note\n5;a\n1.250;b\n")
        await bus.settled()
        await bus.apply_config(bus.bus.config.file.read_text().replace('"10B"', '"1MB"'))
        await held_items.release(bus.bus.store, "quarantine", Selection(), OperatorAction(what="test"))
        bus.bus.outbound.wake()
        await bus.settled()
        assert bus.targets["erp"].bodies == [b'{"n":1250}']


@pytest.mark.slow
@pytest.mark.parametrize("steps", [[SPLIT, GATHER], [SPLIT, GATHER, '{ write = "json" }'], [CHANGE, SPLIT]])
async def test_thousands_do_not_leave_in_the_json_that_was_stored(steps):
    async with open_harness(f"{HEAD}do = [{', '.join([COMMA, *steps])}]\n", files=FILES) as bus:
        await bus.send("r", ROWS)
        await bus.settled()
        [letter] = await held_items.found(bus.bus.store, "quarantine")
        assert ("point of thousands" in letter.reason, bus.targets["erp"].bodies) == (True, [])


def test_the_types_of_an_edited_tree_go_only_to_texts_at_their_places():
    types = types_of({"a": typed_sample(), "b": TimeText("2026-03-01"), "c": [TimeText("2026-03-01")]})
    edited = {"a": {"days": [], "n": "2,5"}, "b": {"x": "1"}, "c": "2026-03-01"}
    made = with_types(json.loads(json.dumps(edited)), types)
    assert (made, made["a"]["n"].mark, type(made["c"])) == (edited, "?", str)


def test_variables_that_look_like_stored_types_stay_data():
    local = {"a": ["typed", "1.250", types_of(typed_sample())], "b": "x\0y", "c": plain_tree(typed_sample())}
    local["a"][2] = json.loads(json.dumps(local["a"][2]))
    restored = decode_variables(encode_variables(local))
    assert (restored, types_of(restored)) == (local, None)


def test_the_stored_types_are_not_printed_among_the_decisions():
    assert format_decision({"after": "gather", "types": ["kg==", ""]}) == "after gather"


@pytest.mark.slow
async def test_a_sequence_number_with_thousands_is_refused_with_its_reason():
    assert "is not a number" in await result([COMMA, SPLIT, '{ resequence = "{body.qty}" }'], "1")
