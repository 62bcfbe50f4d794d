"""`write = "zip"` packs the fields of a body, and the responses of other systems keep their bytes on the way there."""

import io
import zipfile
from typing import Any

import pytest
from esb_plugins.formats.zip import ZipCodec

from esb import Answer, DecodeError, EncodeError, Reply
from esb.testing.harness import open_harness

PDF = b"%PDF-1.4\n" + bytes(range(256))
CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[target.pdf]
http = "GET http://127.0.0.1:1/{body}"
[target.out]
memory = "out"
[map.archive]
'["invoice.json"]' = 'raw'
'["pdf/Größe.pdf"]' = 'local.pdf'
'["note.txt"]' = '"für " + body.no'
[route.r]
from = { memory = "r" }
do = [{ read = "json" }, STEP, { map = "archive" }, { write = "zip" }]
to = ["out"]
"""


@pytest.mark.parametrize("step", ["enrich", "ask"])
async def test_a_fetched_pdf_arrives_whole_in_an_archive(step: str) -> None:
    call = f'{{ {step} = "pdf", with = "{{body.no}}", into = "local.pdf" }}'
    async with open_harness(CONFIG.replace("STEP", call)) as bus:
        bus.targets["pdf"].answer(Reply(body=PDF, media_type="application/pdf"))
        await bus.send("r", '{"no": "R-7"}')
        await bus.settled()
        [sent] = bus.targets["out"].taken
    with zipfile.ZipFile(io.BytesIO(sent.body)) as archive:
        files = {name: archive.read(name) for name in archive.namelist()}
        assert {file.date_time for file in archive.infolist()} == {(1980, 1, 1, 0, 0, 0)}
    assert files == {"invoice.json": b'{"no": "R-7"}', "pdf/Größe.pdf": PDF, "note.txt": "für R-7".encode()}
    assert sent.media == "application/zip"


@pytest.mark.parametrize(
    ("media_type", "body", "value"),
    [
        ("application/pdf", b"%PDF", b"%PDF"),
        ("application/pdf;charset=ISO-8859-1", PDF, PDF),
        ("application/octet-stream;charset=ISO-8859-1", PDF, PDF),
        ("application/vnd.openxmlformats-officedocument.spreadsheetml.sheet", b"PK", b"PK"),
        ("application/octet-stream", b"OK", "OK"),
        ("text/plain; charset=windows-1252", b"f\xfcr", "für"),
        ("application/EDI-X12", b"ISA", "ISA"),
        ("application/edifact", b"UNB", "UNB"),
        ("x-application/hl7-v2+er7", b"MSH", "MSH"),
        ("application/yaml", b"a: 1", "a: 1"),
    ],
)
def test_the_type_of_a_response_decides_between_a_string_and_bytes(media_type: str, body: bytes, value: Any) -> None:
    assert Answer(status=200, body=body, media_type=media_type).tree(pytest.fail) == value


@pytest.mark.parametrize(
    "name", ["", "../a", "a/../../b", "/etc/a", "a/", "a\\b", "C:a", "a\0b", "a" * 70_000, 7], ids=range(10)
)
def test_a_name_that_is_no_relative_path_is_refused(name: Any) -> None:
    with pytest.raises(EncodeError, match="no relative path"):
        ZipCodec().encode({name: "text"})


@pytest.mark.parametrize("tree", [{"a": None}, {"a": 1}, {"order": {"xml": "<a/>"}}, ["text"]])
def test_a_content_that_is_neither_bytes_nor_a_string_is_refused(tree: Any) -> None:
    with pytest.raises(EncodeError, match="file"):
        ZipCodec().encode(tree)


def test_an_archive_is_read_only_whole_and_within_its_limit() -> None:
    codec = ZipCodec()
    archive = codec.encode({"a/b.pdf": PDF})
    assert codec.decode(archive).tree == {"a/b.pdf": PDF}
    for damaged in (archive[:-9], archive[:60] + b"x" + archive[61:]):
        with pytest.raises(DecodeError, match="damaged"):
            codec.decode(damaged)
    size_at = archive.index(b"PK\x01\x02") + 24
    with pytest.raises(DecodeError, match="over 64 MB"):
        codec.decode(archive[:size_at] + (10**8).to_bytes(4, "little") + archive[size_at + 4 :])
