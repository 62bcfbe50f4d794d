"""The charset of a Content-Type means the same for requests, answers and queues, in each text format."""

import gzip
import json
import random
import zlib
from pathlib import Path

import pytest
from esb_plugins.adapters.amqp.incoming import media_type_of
from esb_plugins.adapters.http.client import unpack
from esb_plugins.adapters.http.connection import Response
from esb_plugins.adapters.http.outcome import parse_body
from support.file_bus import file_bus
from support.http_peer import ask
from support.open_codecs import json_codec, xml_codec
from support.ports import free_port
from support.waiting import until

from esb import Answer, ContentType, DecodeError, Decompressor, Incoming
from esb.admin.control_bus import create_control_bus
from esb.admin.endpoints import find_endpoint
from esb.testing.harness import Received, open_harness

NAME = "Müller €"
XML = f"<a><row><name>{NAME}</name></row></a>"
JSON = f'[{{"name": "{NAME}"}}]'
CSV = f"name\r\n{NAME}\r\n"


def declared(encoding: str) -> str:
    return f'<?xml version="1.0" encoding="{encoding}"?>{XML}'


BODIES = {
    "xml that declares utf-16": ("xml", "text/xml; charset=utf-8", declared("utf-16").encode()),
    "xml that declares latin-1": ("xml", "text/xml; charset=utf-8", declared("ISO-8859-1").encode()),
    "xml that declares utf-8": ("xml", "text/xml; charset=iso-8859-15", declared("UTF-8").encode("iso-8859-15")),
    "xml that agrees": ("xml", "text/xml; charset=iso-8859-15", declared("ISO-8859-15").encode("iso-8859-15")),
    "xml of windows": ("xml", 'Application/SOAP+XML; action="a;charset=x"; Charset="ISO-8859-1"', XML.encode("cp1252")),
    "xml in utf-16": ("xml", "text/xml; charset=utf-16", XML.encode("utf-16-be")),
    "xml with a mark": ("xml", "text/xml; charset=iso-8859-1", XML.encode("utf-16")),
    "json": ("json", "application/json; charset=windows-1252", JSON.encode("cp1252")),
    "csv": ("csv", "text/csv; header=present; charset=iso-8859-15", CSV.encode("iso-8859-15")),
}
MISLABELLED = {
    "xml that is not utf-8": ("xml", "text/xml; charset=utf-8", declared("cp1252").encode("cp1252"), "cp1252"),
    "xml that is utf-8": ("xml", "text/xml; charset=iso-8859-1", XML.encode(), "utf-8"),
    "xml that is not utf-16": ("xml", "text/xml; charset=utf-16", declared("utf-16").encode(), "utf-8"),
    "xml in the other byte order": ("xml", "text/xml; charset=utf-16", XML.encode("utf-16-le"), "utf-16-le"),
    "json that is utf-8": ("json", "application/json;charset=ISO-8859-1", JSON.encode(), "utf-8"),
    "csv that is not ascii": ("csv", "text/csv; charset=us-ascii", CSV.encode(), "utf-8"),
}
"""The last value is the encoding to write."""
SPLITS = {"xml": "body.a.row", "json": "body", "csv": "rows"}
HEAD = 'esb = 2\n[defaults]\nowner = "tests@example.org"\n'


def route_with(steps: str) -> str:
    return f'{HEAD}[target.out]\nmemory = "out"\n[route.r]\nfrom = {{ memory = "in" }}\ndo = [{steps}]\nto = ["out"]'


async def sent(steps: str, media: str, body: bytes) -> Received:
    async with open_harness(route_with(steps)) as bus:
        await bus.bus.inbound.inject("r", Incoming(body=body, media_type=media))
        await bus.settled()
        return bus.targets["out"].taken[0]


@pytest.mark.soak(ci_step=5)
@pytest.mark.parametrize("is_split", [False, True])
@pytest.mark.parametrize("case", BODIES)
@pytest.mark.slow
async def test_a_message_is_read_in_its_charset(case: str, is_split: bool) -> None:
    format, media, body = BODIES[case]
    split = f'{{ split = "{SPLITS[format]}" }},' * is_split
    out = await sent(f'{{ read = "{format}" }}, {split} {{ write = "json" }}', media, body)
    assert NAME in out.body.decode()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("more", "encoding"), [("", "iso8859-15"), ('{ write = "csv" }', ""), ('{ split = "rows" }', "")]
)
async def test_a_target_gets_the_charset_of_its_body_in_the_header(more: str, encoding: str) -> None:
    out = await sent(f'{{ read = "csv" }}, {more}', *BODIES["csv"][1:])
    assert (ContentType.parse(out.media).encoding, out.body) == (encoding, CSV.encode(encoding or "utf-8"))


async def test_xml_that_agrees_with_its_header_keeps_its_bytes() -> None:
    _, media, body = BODIES["xml that agrees"]
    assert (await sent('{ read = "xml" }', media, body)).body == body


async def test_the_option_encoding_comes_before_the_header() -> None:
    steps = '{ read = "csv", encoding = "iso-8859-15" }, { write = "json" }'
    assert NAME in (await sent(steps, "text/csv; charset=cp850", BODIES["csv"][2])).body.decode()


@pytest.mark.soak(ci_step=5)
@pytest.mark.parametrize("is_split", [False, True])
@pytest.mark.parametrize("case", MISLABELLED)
@pytest.mark.slow
async def test_a_body_that_contradicts_its_charset_is_held_until_the_read_names_its_encoding(
    case: str, is_split: bool
) -> None:
    format, media, body, encoding = MISLABELLED[case]
    line = f'encoding = "{encoding}"'
    rest = f'{{ split = "{SPLITS[format]}" }},' * is_split + '{ write = "json" }'
    async with open_harness(route_with(f'{{ read = "{format}" }}, {rest}')) as bus:
        accepted = await bus.send("r", body, media_type=media)
        await bus.settled()
        control = create_control_bus(bus.bus)
        held = await find_endpoint("GET", "/messages/{id}").handler(control, {"id": accepted.id})
        assert (held["state"], line in held["reason"]) == ("quarantined", True)
        assert not bus.targets["out"].taken

        await bus.apply_config(route_with(f'{{ read = "{format}", {line} }}, {rest}'))
        release = find_endpoint("POST", "/held/{kind}/release")
        await release.handler(control, {"kind": "quarantine", "ids": [accepted.id]})
        await bus.settled()
        assert [NAME in body.decode() for body in bus.targets["out"].bodies] == [True]


@pytest.mark.parametrize(
    ("charset", "chunks"),
    [
        ("iso-8859-1", [b"a\n", b"b\n\xe6\x9d", b"\xb1"]),
        ("shift_jis", ["a\nb\n東".encode()]),
    ],
)
def test_the_refusal_of_utf_8_under_another_charset_names_the_line(charset: str, chunks: list[bytes]) -> None:
    with pytest.raises(DecodeError, match="line 3 is utf-8") as refused:
        ContentType.parse(f"text/csv; charset={charset}").check_charset(chunks)
    assert refused.value.code == "M213"


@pytest.mark.parametrize("body", [b"name\nMiller\n", CSV.encode("utf-8-sig")])
async def test_ascii_and_a_byte_order_mark_contradict_no_charset(body: bytes) -> None:
    assert (await sent('{ read = "csv" }', "text/csv; charset=iso-8859-1", body)).body == body


@pytest.mark.parametrize("case", BODIES | MISLABELLED)
def test_polled_and_asked_answers_are_read_in_their_charset_unless_the_bytes_disprove_it(case: str) -> None:
    _, media, body, *_ = (BODIES | MISLABELLED)[case]
    codecs = {"json": json_codec(), "xml": xml_codec()}
    assert NAME in str(Answer(status=200, body=body, media_type=media).tree(codecs.__getitem__))
    assert NAME in str(parse_body(Response(200, {"content-type": media}, body), media, codecs))


@pytest.mark.slow
async def test_a_request_is_read_in_its_charset(tmp_path: Path) -> None:
    port = free_port()
    config = f'{HEAD}[bus]\nhttp = "127.0.0.1:{port}"\n[target.out]\nfile = "out"\nname = "{{message.id}}.json"\n'
    for name in SPLITS:
        config += f'[route.{name}]\nfrom = {{ http = "POST /{name}" }}\nto = ["out"]\n'
        config += f'do = [{{ read = "{name}" }}, {{ write = "json" }}]\n'
    async with file_bus(tmp_path, config):
        for format, media, body in BODIES.values():
            assert (await ask(port, f"POST /{format}", body, content_type=media))[0] == 202
        for charset in ("zlib", "unicode_escape", "klingon"):
            assert (await ask(port, "POST /xml", b"<a/>", content_type=f"text/xml; charset={charset}"))[0] == 415
        await until(lambda: len(list(tmp_path.glob("out/*.json"))) == len(BODIES))
    assert all(NAME in str(json.loads(file.read_bytes())) for file in tmp_path.glob("out/*.json"))


@pytest.mark.slow
async def test_a_sender_that_calls_utf_8_latin_1_is_served_once_the_read_names_utf_8(tmp_path: Path) -> None:
    port = free_port()
    config = f'{HEAD}[bus]\nhttp = "127.0.0.1:{port}"\n[target.out]\nfile = "out"\nname = "{{message.id}}.json"\n'
    config += '[route.r]\nfrom = { http = "POST /r" }\nto = ["out"]\n'
    config += 'do = [{ read = "json", encoding = "utf-8" }, { write = "json" }]\n'
    _, media, body, _ = MISLABELLED["json that is utf-8"]
    async with file_bus(tmp_path, config):
        assert (await ask(port, "POST /r", body, content_type=media))[0] == 202
        await until(lambda: list(tmp_path.glob("out/*.json")))
    assert [json.loads(file.read_bytes()) for file in tmp_path.glob("out/*.json")] == [[{"name": NAME}]]


def test_bytes_that_are_not_in_the_charset_are_an_error() -> None:
    with pytest.raises(DecodeError, match="line 2 is not cp1252"):
        ContentType.parse("text/csv; charset=windows-1252").to_utf_8(b"a\n\xfc\x81")


@pytest.mark.parametrize(
    "media", ["application/vnd.openxmlformats-officedocument.spreadsheetml.sheet", 'multipart/related; type="text/xml"']
)
def test_a_type_that_only_mentions_xml_is_no_xml(media: str) -> None:
    assert ContentType.parse(media).format == ""


@pytest.mark.parametrize("size", [1, 7, 100_000])
def test_packed_data_is_unpacked_in_pieces_of_any_size(size: int) -> None:
    plain = random.Random(size).randbytes(300) + b"a" * 524_000
    joined = gzip.compress(plain[:9]) + gzip.compress(plain[9:]) + b"\0\0"
    for coding, packed in (
        ("gzip", joined),
        ("deflate", zlib.compress(plain)),
        ("deflate", zlib.compress(plain)[2:-4]),
    ):
        chunks = [packed[at : at + size] for at in range(0, len(packed), size)]
        assert b"".join(Decompressor(coding).unpack(chunks)) == plain
        with pytest.raises(ValueError, match="ends too early"):
            list(Decompressor(coding).unpack([packed[:-5]]))
        with pytest.raises(ValueError, match="zero bytes"):
            list(Decompressor(coding).unpack([b""]))


def test_the_transfer_coding_of_an_answer_is_unpacked() -> None:
    assert unpack(Response(200, {"transfer-encoding": "gzip, chunked"}, gzip.compress(b"ok")), 100).body == b"ok"


@pytest.mark.parametrize(
    ("media", "coding", "encoding"),
    [("text/csv", "ISO-8859-15", "iso8859-15"), ("text/csv; charset=cp850", "ascii", "cp850"), ("text/csv", "zip", "")],
)
def test_a_queue_names_the_charset_in_either_property(media: str, coding: str, encoding: str) -> None:
    assert ContentType.parse(media_type_of(media, coding)).encoding == encoding
