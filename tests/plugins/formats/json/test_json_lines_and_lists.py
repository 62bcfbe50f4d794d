"""JSON Lines, the digits of small numbers, and lists that are null, absent or one item."""

import json
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from esb_plugins.formats import msgpack, yaml
from support import held_items
from support.file_bus import file_bus
from support.open_codecs import cut, json_codec, opened, xml_codec
from support.waiting import until

from esb import BadPart, DecodeError, Part
from esb.testing.harness import open_harness

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.out]
memory = "out"
[map.cart]
items = { each = 'body.items', map = "item" }
[map.item]
n = 'item.n'
[map.deep]
items = { each = 'body.cart.items', map = "item" }
[map.prices]
items = { each = 'body.rows', map = "price" }
[map.price]
n = 'decimal(item.n)'
[route.carts]
from = { memory = "carts" }
do = [STEPS, { write = "json" }]
to = ["out"]
"""
IN_MEMORY = pytest.mark.parametrize("between", ["", """{ set = { "header.a" = '"1"' } },"""], ids=["stream", "tree"])
CODECS = {"json": json_codec(), "yaml": opened(yaml.esb_codecs()[0]), "msgpack": opened(msgpack.esb_codecs()[0])}


async def run(steps: str, *bodies: bytes) -> tuple[list[Any], list[str]]:
    """The bodies that the target gets, and the reasons of the quarantined messages."""
    async with open_harness(CONFIG.replace("STEPS", steps)) as bus:
        for body in bodies:
            await bus.send("carts", body)
            await bus.settled()
        held = await held_items.found(bus.bus.store, "quarantine")
        return sorted(map(json.loads, bus.targets["out"].bodies), key=repr), [letter.reason for letter in held]


@pytest.mark.slow
@IN_MEMORY
@pytest.mark.parametrize("path", ["body", "rows"])
async def test_each_line_becomes_a_message(path: str, between: str) -> None:
    steps = f'{{ read = "json", many = true }}, {between} {{ split = "{path}" }}'
    assert await run(steps, b'{"n": 1}\n{"n": 2}\n') == ([{"n": 1}, {"n": 2}], [])


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "cp1252"])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_a_bad_line_is_rejected_alone(encoding: str, end: str) -> None:
    codec = json_codec(many=True, encoding=encoding)
    body = end.join(['{"n": 1}', "", '{"n": ["', '{"n": "Säge"}']).encode(encoding)
    for size in (1, 5, 100):
        first, bad, last = codec.parts(cut(body, size), "rows")
        assert isinstance(first, Part)
        assert isinstance(bad, BadPart)
        assert (first.tree, bad.line, bad.error.line, bad.raw.decode(encoding)) == ({"n": 1}, 3, 3, '{"n": ["')
        assert codec.decode_part(last.raw).tree == {"n": "Säge"}
    with pytest.raises(DecodeError, match="line 3"):
        codec.decode(body)


def test_a_wrong_byte_spoils_only_its_line() -> None:
    assert list(map(type, json_codec(many=True).parts([b'1\n"S\xe4ge"\n3'], ""))) == [Part, BadPart, Part]


def test_the_error_names_the_option_for_lines_and_for_one_document() -> None:
    for body in (b'{"a": 1}\n{"a": 2}\n', b"[1]\n[2]", b'{"a": 1}\n' * 600_000):
        with pytest.raises(DecodeError, match="write many = true"):
            list(json_codec().parts(cut(body, 100_000), ""))
    with pytest.raises(DecodeError, match="without many = true"):
        next(json_codec(many=True).parts([b'[\n{"a": 1},\n{"a": 2}\n]'], ""))


def test_rows_are_written_as_lines() -> None:
    rows = [{"a": "x\ny"}, {"a": 2}]
    codec, wide = json_codec(many=True), json_codec(many=True, encoding="utf-16")
    assert codec.encode(rows) == codec.encode_plain({"rows": rows}) == b'{"a":"x\\ny"}\n{"a":2}\n'
    assert wide.encode(rows).decode("utf-16").encode() == codec.encode(rows)
    assert not json_codec().keeps(codec)


def test_decimals_are_written_with_their_digits() -> None:
    tree = [*map(Decimal, ["0.00000000", "-1.2E-7", "1E+3", "1E-400"]), 'a\\",1E-7,']
    assert json_codec().encode(tree) == rb'[0.00000000,-0.00000012,1000,1E-400,"a\\\",1E-7,"]'


@IN_MEMORY
@pytest.mark.parametrize("format", CODECS)
@pytest.mark.slow
async def test_null_and_nothing_are_an_empty_list(format: str, between: str, caplog: pytest.LogCaptureFixture) -> None:
    bodies = [CODECS[format].encode(tree) for tree in ({"items": None, "z": 1}, {"id": 1}, {"items": {"n": 1}})]
    sent, held = await run(f'{{ read = "{format}" }}, {between} {{ split = "body.items" }}', *bodies)
    assert (sent, len(held), caplog.text.count("the split found no rows")) == ([], 1, 2)


@pytest.mark.slow
@IN_MEMORY
async def test_arrays_makes_a_list_of_one_item(between: str) -> None:
    steps = f'{{ read = "json", arrays = ["items", "items.n"] }}, {between} {{ split = "body.items" }}'
    assert await run(steps, b'{"items": {"n": 1}, "z": 1}', b'{"items": [{"n": [2]}]}') == (
        [{"n": [1]}, {"n": [2]}],
        [],
    )


async def test_each_takes_null_nothing_and_one_item() -> None:
    bodies, empty = (b'{"items": null}', b"{}", b'{"items": {"n": 1}}'), [{"items": []}] * 2
    assert await run('{ read = "json" }, { map = "cart" }', *bodies[:2]) == (empty, [])
    sent, _ = await run('{ read = "json", arrays = ["items"] }, { map = "cart" }', *bodies)
    assert sent == [*empty, {"items": [{"n": 1}]}]


@pytest.mark.parametrize("tree", [{"a": [1], "z": "1"}, {"a": None, "z": "1"}, {"z": "1"}])
@pytest.mark.parametrize("format", CODECS)
def test_a_split_reads_what_follows_its_list(format: str, tree: Any) -> None:
    body = CODECS[format].encode(tree)
    for broken in (body[:-2], body + (b"---\n" if format == "yaml" else b"") + body):
        with pytest.raises(DecodeError):
            list(CODECS[format].parts([broken], "a"))


async def test_the_bad_line_of_a_file_comes_back_as_it_was(tmp_path: Path) -> None:
    text = CONFIG.replace("STEPS", '{ read = "json", many = true }, { split = "rows" }')
    text = text.replace('memory = "carts"', 'file = "drop", settled = "50ms", every = "20ms", bad = "drop/bad"')
    reason = tmp_path / "drop/bad/a.bad.jsonl.reason.txt"
    async with file_bus(tmp_path, text.replace('memory = "out"', 'file = "out"\nname = "{body.n}.json"')):
        (tmp_path / "drop/a.jsonl").write_text('{"n": 1}\n{"n": 2,\n{"n": 3}\n')
        await until(lambda: reason.exists() and len(list(tmp_path.glob("out/[13].json"))) == 2)
    assert (tmp_path / "drop/bad/a.bad.jsonl").read_text() == '{"n": 2,\n'
    assert reason.read_text().startswith("line 2: ")


@pytest.mark.soak(ci_step=5)
@IN_MEMORY
@pytest.mark.parametrize("name", ["Items", "item", "itmes"])
@pytest.mark.parametrize("format", [*CODECS, "xml"])
@pytest.mark.slow
async def test_a_list_with_a_similar_name_is_not_an_absent_one(format: str, name: str, between: str) -> None:
    body = {**CODECS, "xml": xml_codec()}[format].encode({"cart": {name: [{"n": 1}]}})
    sent, [reason] = await run(f'{{ read = "{format}" }}, {between} {{ split = "body.cart.items" }}', body)
    assert not sent
    assert f'body.cart.items is missing. Hint: did you mean "{name}"?' in reason


async def test_each_refuses_a_similar_name_but_not_other_fields() -> None:
    bodies = b'{"Items": [{"n": 1}]}', b'{"item": "none", "itemCount": 0, "notes": [{"text": "a"}]}'
    sent, [reason] = await run('{ read = "json" }, { map = "cart" }', *bodies)
    assert sent == [{"items": []}]
    assert 'did you mean "Items"?' in reason


async def test_each_needs_the_names_before_the_last_one() -> None:
    sent, [reason] = await run('{ read = "json" }, { map = "deep" }', b'{"cart": null}', b'{"items": [{"n": 1}]}')
    assert sent == [{"items": []}]
    assert "body.cart is missing" in reason


async def test_a_file_whose_rows_are_elsewhere_is_refused(tmp_path: Path) -> None:
    text = CONFIG.replace("STEPS", '{ read = "json" }, { split = "body.items" }')
    text = text.replace('memory = "carts"', 'file = "drop", settled = "50ms", every = "20ms", bad = "drop/bad"')
    reason = tmp_path / "drop/bad/a.json.reason.txt"
    async with file_bus(tmp_path, text.replace('memory = "out"', 'file = "out"')):
        (tmp_path / "drop/a.json").write_text('{"data": {"orders": [{"n": 1}]}}')
        await until(reason.exists)
    assert "the file has rows at body.data.orders" in reason.read_text()


async def test_each_reads_numbers_with_the_decimal_mark_of_the_file() -> None:
    steps, body = '{ read = "csv", delimiter = ";"MARK }, { map = "prices" }', b"id;n\na;1.234\n"
    assert await run(steps.replace("MARK", ', decimal = ","'), body) == ([{"items": [{"n": 1234}]}], [])
    _, [reason] = await run(steps.replace("MARK", ""), body)
    assert "can be 1234" in reason
