"""Letters, lines and documents in the fields of HL7, as real senders write them."""

import json
from typing import Any

import pytest
from esb_plugins.formats.hl7 import Hl7Codec, Options, esb_functions

from esb import DecodeError, EncodeError, ExpressionError
from esb.expressions import Environment

MSH = b"MSH|^~\\&|LAB||||20260301083000||ORU^R01|1|P|2.5.1"
CODEC = Hl7Codec(Options())


def value(text: str, segments: bytes) -> Any:
    scope = {"body": CODEC.decode(MSH + b"\r" + segments).tree}
    return Environment(esb_functions()).compile(text).evaluate(scope)


def test_letters_of_windows_under_the_name_of_latin_1_are_read_and_keep_their_bytes() -> None:
    body = MSH + b"||||||8859/1\rPID|1||||O\x92NEIL^SE\xc1N^\x80\r"
    decoded = CODEC.decode(body)
    assert decoded.tree["PID"]["5"] == {"1": "O\u2019NEIL", "2": "SEÁN", "3": "€"}
    assert CODEC.encode(json.loads(json.dumps(decoded.tree))) == body
    new = {"MSH": {"18": "8859/1"}, "PID": decoded.tree["PID"]}
    assert CODEC.encode(new, CODEC.memory_of(decoded)).endswith(b"O\x92NEIL^SE\xc1N^\x80\r")
    converted = {**decoded.tree, "MSH": {**decoded.tree["MSH"], "18": "UNICODE UTF-8"}}
    assert "O\u2019NEIL".encode() in CODEC.encode(converted, decoded.memory)
    with pytest.raises(EncodeError, match="U\\+2019 is not in"):
        CODEC.encode(new)


@pytest.mark.parametrize(
    ("charset", "written", "read"), [(b"8859/1", rb"\X92\\XE4\ ", "\u2019ä "), (b"Windows-1252", b"\x8aule", "Šule")]
)
def test_msh_18_applies_to_escapes_and_may_be_a_name_outside_the_standard(
    charset: bytes, written: bytes, read: str
) -> None:
    body = MSH + b"||||||%b\rPID|%b\r" % (charset, written)
    tree = CODEC.decode(body).tree
    assert (tree["PID"]["1"], CODEC.encode(tree)) == (read, body)


@pytest.mark.parametrize(
    ("charset", "name", "words"),
    [
        (b"8859/2", b"\x8aimek", "1250.*use_msh_18"),
        (b"8859/15", b"5 \x80", "1252"),
        (b"8859/1", b"M\x81ller", "not cp1252.*use_msh_18"),
    ],
)
def test_control_characters_of_an_unclear_meaning_are_refused(charset: bytes, name: bytes, words: str) -> None:
    with pytest.raises(DecodeError, match=words):
        CODEC.decode(MSH + b"||||||%b\rPID|%b\r" % (charset, name))


@pytest.mark.parametrize("end", [b"\r", b"\r\n"])
@pytest.mark.parametrize("line", [b"CBC", b"MSH", b"BTS", b"FHS: 140", b"FTS."])
def test_a_line_of_three_capitals_in_a_text_is_no_segment(line: bytes, end: bytes) -> None:
    text = b"Tests:\n%b\nnormal\nEND" % line
    body = end.join([MSH, b"OBX|1|TX|||" + text, b"NTE", b""])
    decoded = CODEC.decode(body * 2)
    assert [(item["OBX"][0]["5"], len(item["NTE"])) for item in decoded.tree["messages"]] == [(text.decode(), 1)] * 2
    assert CODEC.encode(decoded.tree, decoded.memory) == body * 2


def test_an_option_says_that_only_a_carriage_return_ends_a_segment() -> None:
    body, codec = MSH + b"\rOBX|1|TX|||see\nECG||||||F\r", Hl7Codec(Options(newline="\r"))
    decoded = codec.decode(body)
    assert (decoded.tree["OBX"][0]["5"], decoded.tree["OBX"][0]["11"]) == ("see\nECG", "F")
    assert CODEC.encode(decoded.tree, decoded.memory) == body
    with pytest.raises(DecodeError, match="ends with a line feed"):
        codec.decode(MSH + b"\nPID|1\n")


def test_a_wrong_count_of_a_batch_can_be_tolerated_and_is_written_correctly() -> None:
    body, codec = b"BHS|^~\\&\r" + MSH + b"\rBTS|5\rFTS|0\r", Hl7Codec(Options(tolerate=("count",)))
    with pytest.raises(DecodeError, match="tolerate"):
        CODEC.decode(body)
    assert len(list(codec.parts([body], "messages"))) == 1
    assert codec.encode(codec.decode(body).tree).endswith(b"BTS|1\rFTS|1\r")


@pytest.mark.parametrize(
    ("text", "segments", "result"),
    [
        ('hl7(body, "OBX[*]-5")', b"OBX|1|TX|||In A&E~~Found\rOBX|2|FT", ["In A&E\n\nFound", ""]),
        ('hl7(body.OBX[0], "OBX-5[*]")', b"OBX|1|TX|||In A&E~Found", ["In A&E", "Found"]),
        ('hl7(body.OBX[0], "OBX-5")', b"OBX|1|FT|||a?b=1&c=2^d", "a?b=1&c=2^d"),
        ('hl7(body.OBX[0], "OBX-5")', b"OBX|1|SN|||>^300", ">^300"),
        ('hl7(body.OBX[0], "OBX-5")', b"OBX|1|CE|||A^a~B^b", "A^a"),
        ('hl7(body.NTE[0], "NTE.comment")', b"NTE|1||one~two", "one\ntwo"),
        ('hl7(body.OBX[0], "OBX-3.2")', b"OBX", ""),
        ('hl7(body, "OBX[*]-5").join("\\n")', b"OBX|1|TX|||one\rOBX|2|TX\rOBX|3|TX|||two", "one\n\ntwo"),
    ],
)
def test_the_function_gives_the_whole_text_also_of_one_segment(text: str, segments: bytes, result: Any) -> None:
    assert value(text, segments) == result


@pytest.mark.parametrize(
    "segments",
    [
        rb"OBX|1|ED|||^application^pdf^Base64^JVBE\X0D\\X0A\Ri0=",
        b"OBX|1|ED|||^^^^JVBE\nRi0=\rNTE|1",
        rb"OBX|1|ED|||^^^Base64^JVBE\.br\Ri0",
        b"OBX|1|ED||1|^^^Base64^JVB\rOBX|2|ED||2|^^^Base64^ERi0=",
    ],
)
def test_a_document_is_read_from_lines_and_from_several_segments(segments: bytes) -> None:
    assert value('base64.decode(hl7(body, "OBX[*]-5.5").join())', segments) == b"%PDF-"


def test_the_function_refuses_a_segment_of_another_name() -> None:
    with pytest.raises(ExpressionError, match="this segment is OBX, not PID"):
        value('body.OBX.map(o, hl7(o, "PID-3"))', b"PID|1||7\rOBX|1||A")


@pytest.mark.parametrize(
    ("path", "ids", "found"),
    [
        ("PID-3[5=MR].1", b"7^^^N^MR", "7"),
        ("PID-3[5=MR].1", b"1^^^S^SS~7^^^N^MR", "7"),
        ("PID-3[5=MR].1", b"1^^^S^SS", ""),
        ("PID-3[4=N].1", b"1^^^S~7^^^N&1.2&ISO", "7"),
        ("PID-3[4.2!=1.2]", b"7^^^N&1.2~1^^^S", "1^^^S"),
        ("OBX[3=K]-5", b"7\rOBX|1|NM|NA||140\rOBX|2|NM|K^Potassium||4.1", "4.1"),
    ],
)
def test_a_choice_reads_the_first_item_with_that_value(path: str, ids: bytes, found: str) -> None:
    assert value(f'hl7(body, "{path}")', b"PID|1||" + ids) == found
