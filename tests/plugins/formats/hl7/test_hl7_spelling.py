"""A field that nobody has changed keeps its bytes, through every step and every format."""

import json
import random
from typing import Any

import pytest
from esb_plugins.formats.hl7 import Hl7Codec, Options

from esb import EncodeError, Reply
from esb.testing.harness import open_harness

MSH = b"MSH|^~\\&|LAB||||20260301083000||ORU^R01|1|P|2.5.1\r"
ESCAPES = [
    rb"\H\URGENT\N\\.sp2\Call",
    rb"\Zxx\ and \E\Zxx\E\ ",
    rb"\X41\BC\X4445\ \Xc3a4\ ",
    rb"a\.br\b\X0A\c\X0D\\X0A\d\X0D0A\ ",
    rb"--\X000d\\X0A\ \X00d\ ",
    rb"BSV 4\5 A&E",
    rb"C:\temp\new^\\E\\X09\\E\\~\H\x",
]
ENDS = [b"7^^^NORTH&&~8^^~", b"A&^B^^"]
CODEC, EXACT, XML = Hl7Codec(Options()), Hl7Codec(Options(exact=True)), Hl7Codec(Options(form="xml"))
READ, WRITE = '{ read = "hl7" }', '{ write = "hl7" }'
MAPS = """
[map.segments]
MSH = 'body.MSH'
OBX = 'body.OBX'
[map.fields]
MSH = 'body.MSH'
OBX = { each = 'body.OBX', map = "observation" }
[map.observation]
1 = 'item.1'
2 = 'item.2'
5 = 'item["5"]'
[map.first]
MSH = 'body[0].MSH'
OBX = 'body[0].OBX'
"""


def report(field: bytes) -> bytes:
    return MSH + b"OBX|1|FT|||%b\r" % field


def through_json(tree: Any) -> Any:
    return json.loads(json.dumps(tree))


async def sent(steps: str, *bodies: bytes) -> list[bytes]:
    config = f"""esb = 2
[target.other]
http = "GET http://127.0.0.1:1/other"
[defaults]
owner = "a@example.org"
[route.r]
from = {{ memory = "in" }}
do = [{steps}]
to = ["out"]
[target.out]
file = "out"
order_by = "all"
{MAPS}"""
    async with open_harness(config) as bus:
        for body in bodies:
            bus.targets["other"].answer(Reply(body=b"{}"))
            await bus.send("r", body)
            await bus.advance(2)
        return list(bus.targets["out"].bodies)


@pytest.mark.slow
@pytest.mark.parametrize(
    "steps",
    [
        '{ map = "segments" }',
        '{ map = "fields" }',
        '{ enrich = "other", with = "{body.MSH.10}", into = "body.found" }, { map = "fields" }',
        '{ loop = "other", into = "body.found", while = "false", most = 2 }, { map = "fields" }',
        '{ set = { "body.OBX[*].6" = \'item["5"]\' } }, { set = { "body.OBX[*].5" = \'item["6"]\' } },'
        '{ map = "fields" }',
    ],
)
async def test_a_map_and_a_copy_keep_the_bytes_of_a_field(steps: str) -> None:
    bodies = [report(field) for field in (*ESCAPES, *ENDS)]
    assert await sent(f"{READ}, {steps}, {WRITE}", *bodies) == bodies


@pytest.mark.slow
@pytest.mark.parametrize("between", ["", '{ write = "json" }, { read = "json" },', '{ split = "body.messages" },'])
async def test_a_field_that_is_moved_keeps_its_escapes(between: str) -> None:
    move = """{ set = { "body.OBX[*].7" = 'item["5"]' } }, { remove = ["body.OBX.5"] }"""
    read = '{ read = "hl7", many = true }' if "split" in between else READ
    found = await sent(f"{read}, {move}, {between} {WRITE}", *map(report, ESCAPES))
    assert found == [MSH + b"OBX|1|FT|||||%b\r" % field for field in ESCAPES]


@pytest.mark.slow
@pytest.mark.parametrize(
    "steps",
    [
        '{ read = "hl7", exact = true }, { write = "json" }, { read = "json" }, { map = "segments" }',
        '{ read = "hl7", exact = true }, { gather = "all", until = { count = "1" } }, { map = "first" }',
        '{ read = "hl7", many = true }, { set = { "header.a" = \'"b"\' } }, { split = "body.messages" }',
    ],
)
async def test_a_step_that_stores_the_tree_keeps_the_bytes_of_a_field(steps: str) -> None:
    bodies = [report(field + b"||") for field in (*ESCAPES, *ENDS)]
    assert await sent(f"{steps}, {WRITE}", *bodies) == bodies


@pytest.mark.slow
async def test_a_map_of_json_keeps_the_escapes_that_the_json_has_from_hl7() -> None:
    bodies = [report(field) for field in ESCAPES]
    trees = [json.dumps(CODEC.decode(body).tree).encode() for body in bodies]
    assert await sent(f'{{ read = "json" }}, {{ map = "fields" }}, {WRITE}', *trees) == bodies


@pytest.mark.parametrize("field", [*ESCAPES, *ENDS])
def test_the_other_components_of_a_changed_field_keep_their_bytes(field: bytes) -> None:
    decoded = CODEC.decode(report(b"old^" + field))
    [segment] = decoded.tree["OBX"]
    first, *rest = segment["5"] if isinstance(segment["5"], list) else [segment["5"]]
    tree = {**decoded.tree, "OBX": [{**segment, "5": [{**first, "1": "new"}, *rest]}]}
    assert CODEC.encode(tree, decoded.memory) == report(b"new^" + field)


@pytest.mark.slow
def test_any_field_comes_back_from_json_and_from_the_xml_form() -> None:
    chance = random.Random(1)
    pieces = [*"^~&\\|aä ", "\\H\\", "\\E\\", "\\X41\\", "\\X0a\\", "\\.br\\", "\\XE4\\", "\\T\\", "\\Z1\\"]
    for _ in range(300):
        body = report("".join(chance.choices(pieces, k=8)).encode())
        tree = EXACT.decode(body).tree
        assert CODEC.encode(through_json(tree)) == body
        assert CODEC.encode(XML.decode(XML.encode(tree)).tree) == body


def test_escapes_follow_the_separators_of_the_message() -> None:
    body = b"MSH#*!?+#LAB\rNTE#1##?H?a?N? \\ ?X41?*\r"
    tree = through_json(EXACT.decode(body).tree)
    assert CODEC.encode(tree) == body
    assert CODEC.encode({**tree, "MSH": {}}) == b"MSH|^~\\&\rNTE|1||\\H\\a\\N\\ \\E\\ \\X41\\^\r"


def test_the_tree_of_an_ordinary_message_has_no_spelling() -> None:
    tree = CODEC.decode(report(rb"a \T\ b\.br\C:\E\dir^^||")).tree
    assert "spelling" not in json.dumps(tree)


async def test_a_text_of_another_origin_stays_a_text() -> None:
    steps = (
        rf"""{READ}, {{ set = {{ "body.OBX[*].6" = 'r"C:\N\file"', "body.OBX[*].7" = 'r"D:\N\file"' }} }}, {WRITE}"""
    )
    assert await sent(steps, report(rb"C:\N\file")) == [report(rb"C:\N\file|C:\E\N\E\file|D:\E\N\E\file")]
    tree = through_json(CODEC.decode(report(rb"C:\N\file")).tree)
    tree["OBX"][0]["5"] = "D:\\N\\file"
    assert CODEC.encode(tree) == report(rb"D:\E\N\E\file")


def test_a_spelling_from_a_sender_cannot_make_a_text_into_separators() -> None:
    for text in ("|PID|", "\\F\\", "a\rPID", "\\\n", "\\X0D\\"):
        for run in ("0e5", "0e3", "0l1", "1l1", "0l5", "0X999999", "9e9"):
            written = CODEC.encode({"MSH": {}, "NTE": {"3": text, "spelling": f"3.0.1.1={len(text)}:{run}"}})
            assert (written.count(b"|"), written.count(b"\r"), written.count(b"\n")) == (4, 2, 0)


@pytest.mark.slow
@pytest.mark.parametrize("step", ['{ remove = ["body.OBX.5"] }', """{ set = { "body.OBX.5" = '"***"' } }"""])
async def test_nothing_remains_of_a_field_that_is_removed_or_masked(step: str) -> None:
    body = report(rb"\H\HIV\N\ \X706F73\ \Zsecret\ ")
    assert CODEC.decode(body).tree["OBX"][0]["spelling"].partition(":")[2] == "0e3,3e3,1X3,1e9"
    [written] = await sent(f'{READ}, {step}, {{ write = "json" }}', body)
    assert json.loads(written)["OBX"][0].keys() <= {"1", "2", "5", "at"}


def test_messages_that_are_left_out_of_a_file_do_not_lend_their_bytes_to_others() -> None:
    decoded = CODEC.decode(report(b"\\H\\^^") + report(b"A^") + report(b"A||"))
    kept = {"messages": decoded.tree["messages"][:0:-1]}
    assert CODEC.encode(kept, decoded.memory) == report(b"A||") + report(b"A^")


def test_a_formatted_text_writes_its_escapes_and_no_separators() -> None:
    tree = {"MSH": {}, "NTE": {"3": {"formatted": "\\H\\A&E|\\N\\\\.sp2\\C:\\temp\\\n"}}}
    written = b"MSH|^~\\&\rNTE|||\\H\\A\\T\\E\\F\\\\N\\\\.sp2\\C:\\E\\temp\\E\\\\.br\\\r"
    assert CODEC.encode(tree) == written
    assert b'<escape V="H"/>A&amp;E|<escape V="N"/>' in XML.encode(tree)
    assert CODEC.encode(XML.decode(XML.encode(tree)).tree) == written


def test_bytes_in_a_field_are_refused_with_the_function_to_write() -> None:
    with pytest.raises(EncodeError, match=r"base64\.encode"):
        CODEC.encode({"MSH": {"3": b"%PDF"}})
