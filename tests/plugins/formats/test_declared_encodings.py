"""Each reader of text gives the right letters, or a refusal with the line of configuration that reads the file."""

import re
from codecs import BOM_UTF8
from typing import Any

import pytest
from esb_plugins.formats import edi, form, hl7, text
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


@pytest.mark.parametrize(
    ("plugin", "document"),
    [
        (form, "city=Łódź"),
        (hl7, "MSH|^~\\&|Łódź||||20270101||ADT^A01|1|P|2.5\r"),
        (edi, "UNB+UNOC:3+A+B+270101:1200+1'UNH+1+ORDERS:D:96A:UN'FTX+AAI+++Łódź'UNT+3+1'UNZ+1+1'"),
    ],
    ids=["form", "hl7", "edifact"],
)
def test_the_mark_of_utf_8_wins_in_the_formats_that_extend_ascii(plugin: Any, document: str) -> None:
    codec = opened(plugin.esb_codecs()[0], encoding="windows-1252")
    assert "Łódź" in str(codec.decode(document.encode("utf-8-sig")).tree)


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
