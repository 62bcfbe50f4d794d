"""The codec `hl7` and the function `hl7()`."""

import json
import random
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any

import hl7 as python_hl7
import pytest
from esb_plugins.formats.hl7 import Hl7Codec, Options
from esb_plugins.formats.hl7.paths import hl7
from support.hl7_corpus import corpus_files

from esb import BadPart, DecodeError, EncodeError, Envelope, ExpressionError, Size
from esb.testing.harness import open_harness

MSH = b"MSH|^~\\&|LAB|NORTH|WARD|NORTH|20260301083000||ORU^R01|77|P|2.5"
RESULT = MSH + (
    b"\rPID|1||7^^^NORTH&1.2&ISO~8||DOE^JANE^^|||F|||\r"
    b"OBR|1\rOBX|1|FT|A||\\H\\a\\N\\ \\T\\ b\\.br\\\\XC3A4\\\rOBR|2\rOBX|1|NM|B||4.10\r"
)
BATCH = b"FHS|^~\\&|LAB\rBHS|^~\\&|LAB||||||||B1\r" + RESULT * 2 + b"BTS|2\rBHS|^~\\&\r" + RESULT + b"BTS|1\rFTS|2\r"
CODEC = Hl7Codec(Options())
XML = Hl7Codec(Options(form="xml"))
TREE = CODEC.decode(RESULT).tree


def rewritten(body: bytes) -> bytes:
    decoded = CODEC.decode(body)
    return CODEC.encode(json.loads(json.dumps(decoded.tree)), decoded.memory)


def test_a_message_is_a_tree_of_segments_and_numbers() -> None:
    assert TREE["PID"] == {
        "1": "1",
        "3": [{"1": "7", "4": {"1": "NORTH", "2": "1.2", "3": "ISO"}}, "8"],
        "5": {"1": "DOE", "2": "JANE"},
        "8": "F",
        "at": 2,
    }
    assert (TREE["MSH"]["1"], TREE["MSH"]["2"], TREE["MSH"]["10"]) == ("|", "^~\\&", "77")
    assert [item["5"] for item in TREE["OBX"]] == ["\\H\\a\\N\\ & b\nä", "4.10"]


@pytest.mark.parametrize(
    "body",
    [
        RESULT.replace(b"\r", b"\n"),
        RESULT.replace(b"\r", b"\r\n\r\n"),
        b"\xef\xbb\xbf\r\n" + RESULT + b"  \n\x1a",
        b"\x0b" + RESULT + b"\x1c\r",
        RESULT[:-1],
    ],
)
def test_a_message_as_files_have_it_gives_the_same_tree_and_keeps_its_bytes(body: bytes) -> None:
    assert CODEC.decode(body).tree == TREE
    assert rewritten(body) == body
    assert rewritten(body.rstrip(b"\x1a") + b"\r" + body) == body.rstrip(b"\x1a") + b"\r" + body


def test_a_waveform_may_have_many_components_but_one_number_cannot_blow_up_a_message() -> None:
    body = MSH + b"\rOBX|1|NA|||" + b"^".join([b"7"] * 12_000) + b"\r"
    assert CODEC.encode(CODEC.decode(body).tree) == body
    with pytest.raises(EncodeError, match="1 to 9999"):
        CODEC.encode({"MSH": {"999999999": "x"}})


def test_own_separators_are_read_and_written() -> None:
    body = b"MSH#*!?+#A*B!C#?F?|^\rZ01#x+y\r"
    tree = CODEC.decode(body).tree
    assert (tree["MSH"]["3"], tree["MSH"]["4"]) == ([{"1": "A", "2": "B"}, "C"], "#|^")
    assert CODEC.encode(tree) == body


def test_a_change_leaves_all_other_bytes_and_the_order_of_segments() -> None:
    decoded = CODEC.decode(RESULT)
    tree = {**decoded.tree, "PID": {**decoded.tree["PID"], "8": "a|b^c\rMSH"}, "ZZZ": {"2": Decimal("1.50")}}
    expected = RESULT.replace(b"|F|", b"|a\\F\\b\\S\\c\\X0D\\MSH|") + b"ZZZ||1.50\r"
    assert CODEC.encode(tree, decoded.memory) == expected
    assert [line[:3] for line in CODEC.encode(TREE).split(b"\r")] == [line[:3] for line in RESULT.split(b"\r")]


@pytest.mark.slow
def test_any_text_comes_back_as_it_was_written_also_for_another_parser() -> None:
    chance = random.Random(1)
    for _ in range(200):
        text = "".join(chance.choices(["|", "^", "~", "\\", "&", "F", "ä", "\\.br\\", "MSH|^~\\&"], k=6))
        body = CODEC.encode({"MSH": {"10": text + "\n\r\x1c"}, "PID": {"5": {"2": text}}})
        tree = CODEC.decode(body).tree
        assert (tree["MSH"]["10"], tree["PID"]["5"]["2"]) == (text + "\n\r\x1c", text)
        assert python_hl7.parse(body)["PID.5.1.2"] == text


def test_a_new_message_has_msh_first_and_times_as_hl7_spells_them() -> None:
    tree = {"PID": {"2": None, "3": 7}, "MSH": {"7": datetime(2026, 3, 1, 8, 30, tzinfo=UTC)}}
    assert CODEC.encode(tree) == b"MSH|^~\\&|||||20260301083000+0000\rPID|||7\r"


@pytest.mark.parametrize(
    ("tree", "words"),
    [
        ({"PID": {}}, "one MSH"),
        ({"MSH": {}, "patient": {}}, "not the name of a segment"),
        ({"MSH": {"name": "x"}}, "not the number"),
        ({"MSH": {"3": True}}, "true and false"),
        ({"MSH": {"3": {"1": {"1": {"1": "x"}}}}}, "does not fit"),
        ({"MSH": {"3": "€", "18": "8859/1"}}, "U\\+20AC is not in"),
    ],
)
def test_a_tree_that_is_no_message_is_refused(tree: Any, words: str) -> None:
    with pytest.raises(EncodeError, match=words):
        CODEC.encode(tree)


def test_msh_18_chooses_the_encoding_and_a_change_of_it_converts() -> None:
    body = MSH + "||||||8859/2\rPID|1||||Łódź\r".encode("iso8859-2")
    decoded = CODEC.decode(body)
    assert decoded.tree["PID"]["5"] == "Łódź"
    tree = {**decoded.tree, "MSH": {**decoded.tree["MSH"], "18": "UNICODE UTF-8"}}
    assert CODEC.encode(tree, decoded.memory) == MSH + "||||||UNICODE UTF-8\rPID|1||||Łódź\r".encode()


@pytest.mark.parametrize(
    ("body", "words"),
    [
        (b"", "does not begin with MSH"),
        (b"<HL7Message/>", 'form = "xml"'),
        (b"MSH||LAB|NORTH\r", "separators are wrong"),
        (RESULT.decode().encode("utf-16-le"), "UTF-16"),
        (MSH + b"\rPID|1||||M\xfcller\r", "line 2 is not utf-8"),
        (MSH + "||||||8859/1\rPID|1||||Müller\r".encode(), "is in UTF-8, not in"),
        (MSH + b"\nNTE|1||first\nsecond\n", "line 3 is not a segment"),
        (MSH + b"\rOBX|1|TX|||see\nECG||||||F\r", "line 3 may be a segment or a part"),
        (RESULT[:-1] + RESULT, "A line end is missing"),
        (BATCH.replace(b"BTS|2", b"BTS|3"), "BTS-1 says 3 messages, and there are 2"),
        (BATCH.replace(b"FTS|2", b"FTS|1"), "FTS-1 says 1 batches"),
        (BATCH + RESULT, "follows FTS"),
        (BATCH[:-20], "cut off"),
    ],
)
def test_a_wrong_body_is_refused_with_its_cause(body: bytes, words: str) -> None:
    with pytest.raises(DecodeError, match=words):
        CODEC.decode(body)


def test_a_line_feed_in_a_field_is_text_where_segments_end_with_a_carriage_return() -> None:
    body = MSH + b"\rNTE|1||first\nsecond|x\r"
    assert CODEC.decode(body).tree["NTE"][0]["3"] == "first\nsecond"
    assert rewritten(body) == body


@pytest.mark.slow
@pytest.mark.parametrize("count", [300, pytest.param(1500, marks=pytest.mark.soak)])
def test_damaged_bytes_are_refused_or_come_back_unchanged(count: int) -> None:
    chance, read = random.Random(2), 0
    for _ in range(count):
        at = chance.randrange(len(BATCH))
        body = BATCH[:at] + bytes(chance.choices(b"|^~\\&\r\n\x1c\xff A", k=chance.randrange(3))) + BATCH[at + 2 :]
        try:
            assert rewritten(body) == body
            read += 1
        except DecodeError:
            pass
    assert read > count / 3


def test_a_batch_keeps_its_envelope_and_gets_right_counts() -> None:
    decoded = CODEC.decode(BATCH)
    assert decoded.tree["messages"] == [TREE] * 3
    assert rewritten(BATCH) == BATCH
    shorter = CODEC.encode({**decoded.tree, "messages": [TREE] * 2}, decoded.memory)
    assert shorter.endswith(b"BTS|2\rBHS|^~\\&\rBTS|0\rFTS|2\r")


@pytest.mark.parametrize("size", [1, 7, 10_000])
def test_a_split_takes_messages_from_chunks_of_any_size_and_goes_on_after_a_bad_one(size: int) -> None:
    body = BATCH.replace(b"DOE", b"D\xd6E", 1)
    codec = Hl7Codec(Options(max_size=Size(300)))
    bad, *good = codec.parts((body[at : at + size] for at in range(0, len(body), size)), "messages")
    assert isinstance(bad, BadPart)
    assert [(part.raw, part.tree, part.line) for part in good] == [(RESULT, TREE, 9), (RESULT, TREE, 17)]
    assert good[0].outer["BHS"]["11"] == "B1"
    with pytest.raises(DecodeError, match="max_size"):
        list(codec.parts([RESULT + b"NTE|" + b"x" * 400], "messages"))


def test_a_segment_as_a_part_is_read_again() -> None:
    parts = list(CODEC.parts([RESULT], "OBX"))
    assert [part.tree["3"] for part in parts] == ["A", "B"]
    assert [CODEC.decode_part(part.raw).tree for part in parts] == [part.tree for part in parts]


def test_joined_messages_are_a_file_that_another_parser_reads() -> None:
    bodies = [RESULT, RESULT.replace(b"\r", b"\n")]
    joined = Hl7Codec(Options(file_header=True)).join(bodies, Envelope(id="batch", created=0))
    assert joined.startswith(b"FHS|^~\\&|LAB|NORTH|WARD|NORTH|19700101000000+0000|")
    assert joined.endswith(RESULT * 2 + b"BTS|2\rFTS|1\r")
    assert [len(batch) for batch in python_hl7.parse_file(joined)] == [2]


def test_the_xml_form_gives_the_same_tree() -> None:
    assert b"<PID.5><PID.5.1>DOE</PID.5.1><PID.5.2>JANE</PID.5.2></PID.5>" in XML.encode(TREE)
    for body in (RESULT, BATCH):
        tree = CODEC.decode(body).tree
        assert XML.decode(XML.encode(tree)).tree == tree


def test_the_xml_of_the_standard_is_read() -> None:
    body = b"""<ORU_R01 xmlns="urn:hl7-org:v2xml">
      <MSH><MSH.1>|</MSH.1><MSH.2>^~\\&amp;</MSH.2><MSH.9><MSG.1>ORU</MSG.1><MSG.2>R01</MSG.2></MSH.9></MSH>
      <ORU_R01.PATIENT><PID><PID.5><XPN.1><FN.1>DOE</FN.1></XPN.1><XPN.2>JANE</XPN.2></PID.5></PID></ORU_R01.PATIENT>
      <NTE><NTE.3>a<escape V=".br"/>b</NTE.3></NTE></ORU_R01>"""
    assert CODEC.encode(XML.decode(body).tree) == b"MSH|^~\\&|||||||ORU^R01\rPID|||||DOE^JANE\rNTE|||a\\.br\\b\r"


@pytest.mark.parametrize(
    ("path", "value"),
    [
        ("PID-5.1", "DOE"),
        ("PID.5", "DOE^JANE"),
        ("PID-8.1.1", "F"),
        ("PID-8.2", ""),
        ("ZZZ-1", ""),
        ("PID.patient_name.given_name", "JANE"),
        ("PID.patient_identifier_list.assigning_authority.universal_id", "1.2"),
        ("PID-3[1].1", "8"),
        ("PID-3[*].1", ["7", "8"]),
        ("PID-4[*]", []),
        ("OBX[1].observation_value", "4.10"),
        ("OBX[*]-3", ["A", "B"]),
    ],
)
def test_the_function_finds_a_field_by_number_or_name(path: str, value: Any) -> None:
    assert hl7(TREE, path) == value


def test_the_function_does_not_take_a_mistake_for_an_empty_field() -> None:
    for tree, path, words in [
        (TREE, "PID.patient_nam", 'Did you mean "patient_name"'),
        (TREE, "pid-5", "is not a path"),
        (RESULT, "PID-5", "after read"),
        (CODEC.decode(BATCH).tree, "PID-5", "Add split"),
    ]:
        with pytest.raises(ExpressionError, match=words):
            hl7(tree, path)


async def test_a_route_splits_a_batch_reads_fields_by_number_and_joins_a_batch() -> None:
    config = """esb = 2
[defaults]
owner = "a@example.org"
[route.results]
from = { http = "POST /results" }
do = [{ read = "hl7" }, { split = "body.messages" }, { set = { "body.PID.8.2" = 'hl7(body, "PID-5.2")' } }]
to = ["values", "copy"]
[map.values]
numbers = '[body.PID.3.1, body.PID.3[1].1, body.MSH.10.1.1, body.OBX.3, body.PID.?9.?1.orValue("-")]'
codes = 'body.OBX.map(o, o.3.1)'
present = '[has(body.MSH.10.1), has(body.MSH.10.2)]'
[target.values]
file = "values"
do = [{ map = "values" }, { write = "json" }]
[target.copy]
http = "POST http://127.0.0.1:1/copy"
do = [{ write = "hl7" }]
batch = { as = "hl7", count = 3 }
"""
    async with open_harness(config) as bus:
        await bus.send("results", BATCH)
        await bus.advance(5)
        values = {"numbers": ["7", "8", "77", "A", "-"], "codes": ["A", "B"], "present": [True, False]}
        assert [json.loads(body) for body in bus.targets["values"].bodies] == [values] * 3
        [joined] = bus.targets["copy"].bodies
        assert joined.partition(b"\r")[2] == RESULT.replace(b"|F|", b"|F^JANE|") * 3 + b"BTS|3\r"


@pytest.mark.corpus
@pytest.mark.slow
def test_the_messages_of_the_corpus_come_back_byte_for_byte() -> None:
    bodies = corpus_files()
    messages = [body for body in bodies if body.startswith(b"MSH")]
    assert len(messages) >= 25
    for body in messages:
        tree = CODEC.decode(body).tree
        assert rewritten(body) == body
        assert CODEC.decode(CODEC.encode(tree)).tree == tree
        assert XML.decode(XML.encode(tree)).tree == tree
    for body in set(bodies) - set(messages):
        with pytest.raises(DecodeError, match="not HL7"):
            CODEC.decode(body)
