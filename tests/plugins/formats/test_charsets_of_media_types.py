"""A receiver that follows the media type reads the letters of each format."""

from email.message import Message
from urllib.parse import unquote_to_bytes

import msgspec
import pytest
from support.small_configs import registry
from support.written_bodies import route_config

from esb import ContentType, with_charset
from esb.testing.harness import open_harness

ENCODING = 'encoding = "windows-1252"'
FILES = {"maps/a.toml": 'field = [{ name = "a", width = 6 }]'}
ISA = "ISA*00*          *00*          *ZZ*A              *ZZ*B              *260101*1200*U*00401*000000007*0*P*>~"
DOCUMENTS = {
    # the document, further options, the path of its parts, and a field to set
    "csv": ("a\nMüller\n", "", "rows", "rows[0].a"),
    "fixed": ("Müller\n", ', layout = "maps/a.toml"', "rows", "rows[0].a"),
    "text": ("Müller\n", ", many = true", "rows", "rows[0].text"),
    "json": ('{"a": [{"b": "Müller"}]}', "", "body.a", "c"),
    "jsonl": ('{"a": "Müller"}\n', "", "rows", "rows[0].a"),
    "form": ("a=M%FCller", "", "", "b"),
    "xml": ("<a><b>Müller</b></a>", "", "body.a.b", "a.c"),
    "hl7": ("MSH|^~\\&|A||||20260101||ADT^A01|1|P|2.5\rPID|1||||Müller\r", "", "body.messages", "PID.3"),
    "astm": ("H|\\^&\rP|1||||Müller\rL|1\r", "", "body.messages", ""),
    "edifact": (
        "UNB+UNOC:3+A+B+260101:1200+7'UNH+1+ORDERS:D:96A:UN'NAD+Müller'UNT+3+1'UNZ+1+7'",
        "",
        "body.messages",
        "",
    ),
    "x12": (
        f"{ISA}GS*PO*A*B*20260101*1200*7*X*004010~ST*850*0001~N1*Müller~SE*3*0001~GE*1*7~IEA*1*000000007~",
        "",
        "body.messages",
        "",
    ),
}


def list_ways() -> list[tuple[str, str]]:
    """Each format with each way from its read to a target."""
    ways = []
    for format, (_, options, parts, field) in DOCUMENTS.items():
        write = f'{{ write = "{format}"{options}'
        ways += [(format, ""), (format, f"{write} }}"), (format, f"{write}, {ENCODING} }}")]
        if parts:
            split = f'{{ split = "{parts}" }}'
            ways += [(format, split), (format, f'{{ log = "whole" }}, {split}')]
        if field:
            ways.append((format, f"""{{ set = {{ "body.{field}" = '"Müller"' }} }}"""))
    return ways


async def received(body: bytes, steps: str) -> tuple[str, str]:
    """The media type of the only delivery, and its text in that charset."""
    async with open_harness(route_config(steps), files=FILES) as bus:
        await bus.send("r", body)
        await bus.settled()
        [taken] = bus.targets["out"].taken
    header = Message()
    header["Content-Type"] = taken.media
    return taken.media, unquote_to_bytes(taken.body).decode(header.get_content_charset("utf-8"), "replace")


def test_each_text_format_with_an_encoding_is_tested_here() -> None:
    codecs = {name: registry().get("codec", name) for name in registry().names("codec")}
    fields = {name: [field.name for field in msgspec.structs.fields(codec.options)] for name, codec in codecs.items()}
    assert {name for name in codecs if "encoding" in fields[name]} == {*DOCUMENTS, "copybook"}


@pytest.mark.slow
@pytest.mark.parametrize(("format", "steps"), list_ways())
@pytest.mark.soak(ci_step=3)
async def test_the_media_type_names_the_encoding_of_the_bytes(format: str, steps: str) -> None:
    document, options, *_ = DOCUMENTS[format]
    read = f'{{ read = "{format}"{options}, {ENCODING} }}'
    media_type, text = await received(document.encode("cp1252"), f"{read}, {steps}")
    assert "Müller" in text, media_type


@pytest.mark.slow
@pytest.mark.parametrize(
    ("body", "steps", "media_type"),
    [
        ("a\nMüller\n".encode(), '{ read = "csv" }, { write = "json" }', "application/json"),
        ("a\nMüller\n".encode(), '{ read = "csv", encoding = "utf-8" }', "text/csv"),
        ("a\nMüller\n".encode("utf-16"), '{ read = "csv", encoding = "utf-16" }', "text/csv; charset=utf-16"),
        (b"", f'{{ template = "text", text = "Müller", {ENCODING} }}', "text/plain; charset=windows-1252"),
    ],
)
async def test_only_another_encoding_than_utf_8_is_named(body: bytes, steps: str, media_type: str) -> None:
    found, text = await received(body, steps)
    assert (found, "Müller" in text) == (media_type, True)


LATIN_HL7 = "MSH|^~\\&|A||||20260101||ADT^A01|1|P|2.5||||||8859/1\rPID|1||||Müller\r"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("document", "steps"),
    [
        (DOCUMENTS["csv"][0], f'{{ read = "csv", {ENCODING} }}'),
        (DOCUMENTS["csv"][0], f'{{ read = "csv", {ENCODING} }}, {{ write = "json", {ENCODING} }}'),
        (LATIN_HL7, '{ read = "hl7" }'),
        (LATIN_HL7, """{ read = "hl7" }, { set = { "body.PID.3" = '"7"' } }"""),
    ],
    ids=["as read", "written", "HL7", "changed HL7"],
)
async def test_a_reply_names_the_encoding_of_its_bytes(document: str, steps: str) -> None:
    config = route_config(f'{steps}, {{ reply = "{{body}}" }}')
    async with open_harness(config.replace('memory = "r"', 'http = "POST /r", reply = "from:route:r"')) as bus:
        reply = (await bus.send("r", document.encode("cp1252"))).reply
    assert "Müller" in reply.body.decode(ContentType.parse(reply.media_type).encoding or "utf-8", "replace")


@pytest.mark.parametrize(
    ("media_type", "encoding", "named"),
    [
        ("text/csv; charset=iso-8859-1; header=present", "cp1250", "text/csv; header=present; charset=windows-1250"),
        ("text/csv; charset=latin1", "utf-8-sig", "text/csv; charset=utf-8"),
        ("text/csv; charset=UTF-8", "utf-8", "text/csv; charset=UTF-8"),
        ("text/csv", "utf-16-le", "text/csv; charset=utf-16le"),
        ("text/csv", "iso2022_jp", "text/csv; charset=iso-2022-jp"),
    ],
)
def test_a_charset_has_its_registered_name_and_replaces_a_wrong_one(media_type: str, encoding: str, named: str) -> None:
    assert with_charset(media_type, encoding) == named
