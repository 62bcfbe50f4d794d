"""Each reader of text gives the right letters, or a refusal with the line of configuration that reads the file."""

import re
from typing import Any

import pytest
from esb_plugins.formats import text
from support.open_codecs import csv_codec, json_codec, opened, xml_codec

from esb import DecodeError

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
    make_codec, form = READERS[reader]
    document = form.format(city)
    for saved in ENCODINGS:
        body = document.encode(saved)
        try:
            tree = make_codec(**({"encoding": declared} if declared else {})).decode(body).tree
        except DecodeError as error:
            named = re.findall(r'encoding = "(.+?)"', str(error))
            assert (error.code, len(named)) == ("M213", 1), f"{saved}: {error}"
            tree = make_codec(encoding=named[0]).decode(body).tree
        assert tree == make_codec().decode(document.encode()).tree, saved
