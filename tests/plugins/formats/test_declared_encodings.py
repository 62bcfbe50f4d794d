"""Each reader of text gives the right letters, or a refusal with the line of configuration that reads the file."""

import re
from codecs import BOM_UTF8
from typing import Any

import pytest
from esb_plugins.formats import astm, edi, form, hl7, text
from support.open_codecs import csv_codec, cut, json_codec, opened, xml_codec

from esb import DecodeError
from esb.testing.harness import open_harness

READERS: dict[str, tuple[Any, str]] = {
    "csv": (csv_codec, "city\n{}\n"),
    "json": (json_codec, '{{"city": "{}"}}'),
    "json lines": (lambda **options: json_codec(many=True, **options), '{{"city": "{}"}}\n'),
    "xml": (xml_codec, "<city>{}</city>"),
    "text": (lambda **options: opened(text.esb_codecs()[0], **options), "city {}"),
    "lines": (lambda **options: opened(text.esb_codecs()[0], many=True, **options), "city\n{}\n"),
}
ENCODINGS = ["utf-8", "utf-8-sig", "windows-1252", "utf-16", "utf-16-le", "utf-16-be"]


@pytest.mark.parametrize("reader", READERS)
@pytest.mark.parametrize("declared", [None, "windows-1252"])
@pytest.mark.parametrize("city", ["Köln", "Bonn"])
def test_a_file_is_read_rightly_or_refused_with_the_line_that_reads_it(
    reader: str, declared: str | None, city: str
) -> None:
    make_codec, pattern = READERS[reader]
    document = pattern.format(city)
    for saved in ENCODINGS:
        body = document.encode(saved)
        try:
            tree = make_codec(**({"encoding": declared} if declared else {})).decode(body).tree
        except DecodeError as error:
            named = re.findall(r'encoding = "(.+?)"', str(error))
            assert (error.code, len(named)) == ("M213", 1), f"{saved}: {error}"
            tree = make_codec(encoding=named[0]).decode(body).tree
        assert tree == make_codec().decode(document.encode()).tree, saved


@pytest.mark.parametrize("reader", READERS)
@pytest.mark.parametrize("declared", [None, "windows-1252", "utf-16-be"])
@pytest.mark.parametrize("saved", ["utf-8-sig", "utf-16"])
def test_a_byte_order_mark_wins_over_the_declared_encoding(reader: str, declared: str | None, saved: str) -> None:
    make_codec, pattern = READERS[reader]
    document = pattern.format("Łódź")
    codec = make_codec(**({"encoding": declared} if declared else {}))
    tree = make_codec().decode(document.encode()).tree
    assert codec.decode(document.encode(saved)).tree == tree
    if "rows" in tree:
        parts = list(codec.parts(cut(document.encode(saved), 3), "rows"))
        assert [part.tree for part in parts] == [codec.decode_part(part.raw).tree for part in parts] == tree["rows"]


@pytest.mark.parametrize("reader", READERS)
def test_wrong_bytes_behind_a_mark_are_refused(reader: str) -> None:
    make_codec, pattern = READERS[reader]
    with pytest.raises(DecodeError) as caught:
        make_codec(encoding="windows-1252").decode(BOM_UTF8 + pattern.format("Köln").encode("cp1252"))
    assert caught.value.code == "M213"


EXTEND_ASCII: dict[str, tuple[Any, str]] = {
    "form": (form, "city=Łódź"),
    "hl7": (hl7, "MSH|^~\\&|Łódź||||20270101||ADT^A01|1|P|2.5\r"),
    "edifact": (edi, "UNB+UNOW:4+A+B+270101:1200+1'UNH+1+ORDERS:D:96A:UN'FTX+AAI+++Łódź'UNT+3+1'UNZ+1+1'"),
    "astm": (astm, "H|\\^&|||Łódź\rL|1|N\r"),
}


@pytest.mark.parametrize("name", EXTEND_ASCII)
@pytest.mark.parametrize("saved", ["utf-8-sig", "utf-16"])
def test_a_mark_wins_in_the_formats_that_extend_ascii(name: str, saved: str) -> None:
    plugin, document = EXTEND_ASCII[name]
    codec = opened(plugin.esb_codecs()[0], encoding="windows-1252")
    body = document.replace("UNOW:4", "UNOC:3").encode(saved)
    assert "Łódź" in str(codec.decode(body).tree)
    if name != "form":
        [part] = codec.parts(cut(body, 3), "messages")
        assert "Łódź" in str(part.tree)


@pytest.mark.parametrize("name", ["hl7", "edifact", "astm"])
async def test_an_unchanged_message_in_utf_16_is_written_as_one_in_utf_8_is(name: str) -> None:
    route = f'from.memory = "r"\ndo = [{{ read = "{name}" }}, {{ write = "{name}" }}]\nto = ["out"]'
    async with open_harness(f'esb = 2\ndefaults.owner = "a"\ntarget.out.memory = "out"\n[route.r]\n{route}') as harness:
        for saved in ("utf-8-sig", "utf-16"):
            await harness.send("r", EXTEND_ASCII[name][1].encode(saved))
        await harness.settled()
        narrow, wide = harness.targets["out"].bodies
        assert wide == narrow


async def test_unchanged_json_in_utf_16_is_written_as_utf_8() -> None:
    config = """esb = 2
defaults.owner = "tests@example.org"
target.out.file = "out"
route.r = { from = { file = "in" }, do = [{ read = "json" }, { write = "json" }], to = ["out"] }
"""
    async with open_harness(config) as harness:
        await harness.send("r", '{"city":"Łódź"}'.encode("utf-16"))
        await harness.settled()
        assert harness.targets["out"].bodies == ['{"city":"Łódź"}'.encode()]
