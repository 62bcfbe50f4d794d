"""A form is no CSV and no JSON: it is refused, or read as a form."""

import json
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from esb_plugins.formats.form.reader import read_fields, read_file
from support.file_bus import file_bus
from support.ports import free_port
from support.waiting import connect_when_open, until

from esb import DecodeError
from esb.message.masking import Mask

CONFIG = """
esb = 2
[bus]
http = "127.0.0.1:PORT"
[defaults]
owner = "tests@example.org"
[target.out]
file = "out"
name = "{message.id}.json"
[route.sheet]
from = { http = "POST /sheet" }
do = [{ read = "csv" }, { split = "rows" }, { write = "json" }]
to = ["out"]
[route.call]
from = { http = "POST /call" }
do = [{ read = "json" }]
to = ["out"]
[route.doc]
from = { http = "POST /doc" }
do = [{ read = "xml" }, { write = "json" }]
to = ["out"]
[route.any]
from = { http = "POST /any" }
to = ["out"]
[route.upload]
from = { http = "POST /upload", form = "file" }
do = [{ read = "csv" }, { split = "rows" }, { write = "json" }]
to = ["out"]
[route.fields]
from = { http = "POST /fields", form = "fields" }
do = [{ read = "json" }]
to = ["out"]
"""
SHEET = b"sku,name\r\nA-1,Bolt\r\nB-2,Nut\r\n"


async def posted(
    folder: Path, path: str, data: Any, media: str = "", *, files: int = 0, config: str = CONFIG
) -> tuple[int, str, list[Any]]:
    """The status, the detail of a refusal, and what came out."""
    port = free_port()
    async with file_bus(folder, config.replace("PORT", str(port))), aiohttp.ClientSession() as client:
        headers = {"Content-Type": media} if media else {}
        (await connect_when_open(port))[1].close()
        async with client.post(f"http://127.0.0.1:{port}{path}", data=data, headers=headers) as output:
            detail = (await output.json()).get("detail", "")
        await until(lambda: len(list((folder / "out").glob("*.json"))) >= files, "nothing comes out")
    return output.status, detail, sorted((file.read_bytes() for file in (folder / "out").glob("*.json")), key=repr)


def uploaded(**more: str) -> aiohttp.FormData:
    form = aiohttp.FormData(more)
    form.add_field("file", SHEET, filename="skus.csv", content_type="text/csv")
    return form


CURL = "application/x-www-form-urlencoded"


@pytest.mark.parametrize(
    ("path", "data", "media"),
    [
        ("/sheet", uploaded, ""),
        ("/call", uploaded, ""),
        ("/call", b"From=%2B49301234&Body=Hello+there", CURL),
        ("/doc", b"xml=%3COrder%2F%3E", CURL),
        ("/sheet", SHEET.replace(b"\r\n", b""), CURL),  # as `curl --data @FILE` sends it
    ],
)
@pytest.mark.slow
async def test_a_form_is_refused_where_another_format_is_read(path: str, data: Any, media: str, tmp_path: Path) -> None:
    status, detail, out = await posted(tmp_path, path, data() if callable(data) else data, media)
    assert (status, out) == (415, [])
    assert "curl --data-binary @FILE -H" in detail


@pytest.mark.parametrize(
    ("path", "data", "files"),
    [
        ("/call", b'{"no": 1}', 1),
        ("/call", b'[{"no":"' + b"1" * 100_000 + b'"}]', 1),
        ("/doc", b"<Order><No>1</No></Order>", 1),
        ("/sheet", SHEET, 2),  # as `curl --data-binary @FILE` sends it
        ("/any", b"From=%2B49301234", 1),
    ],
)
@pytest.mark.slow
async def test_a_body_that_curl_labels_as_a_form_but_is_none_is_accepted(
    path: str, data: bytes, files: int, tmp_path: Path
) -> None:
    status, _, out = await posted(tmp_path, path, data, CURL, files=files)
    assert (status, len(out)) == (202, files)


@pytest.mark.slow
async def test_an_option_takes_the_file_out_of_a_form(tmp_path: Path) -> None:
    status, _, out = await posted(tmp_path, "/upload", uploaded(note="urgent"), files=2)
    assert (status, [json.loads(row)["sku"] for row in out]) == (202, ["A-1", "B-2"])


async def test_an_option_reads_the_fields_of_a_form(tmp_path: Path) -> None:
    status, _, out = await posted(tmp_path, "/fields", b"From=%2B49301234&Body=Hello+there", CURL, files=1)
    assert (status, json.loads(out[0])) == (202, {"From": "+49301234", "Body": "Hello there"})


BOUNDARY = "multipart/form-data; boundary=x7"


def part(name: str, content: bytes, more: str = "") -> bytes:
    return f'--x7\r\nContent-Disposition: form-data; name="{name}"{more}\r\n\r\n'.encode() + content + b"\r\n"


def test_fields_keep_their_content() -> None:
    binary = bytes(range(256)) + b"\r\n--x78\r\n--x7 \n"
    body = part("a", "Grüße\r\n".encode()) + part("b", b"1") + part("b", b"") + part("f", binary, '; filename="ü.bin"')
    assert read_file(BOUNDARY, body + b"--x7--\r\n")[0].content == binary
    assert read_file(BOUNDARY, body + b"--x7--")[0].file == "ü.bin"
    fields = read_fields(BOUNDARY, part("a", "Grüße\r\n".encode()) + part("b", b"1") + part("b", b"") + b"--x7--")
    assert fields == {"a": "Grüße\r\n", "b": ["1", ""]}


@pytest.mark.parametrize(
    ("media", "body"),
    [
        (BOUNDARY, part("a", b"1")),  # no end
        (BOUNDARY, b""),
        ("multipart/form-data", part("a", b"1") + b"--x7--"),
        (BOUNDARY, part("a", b"\xff") + b"--x7--"),
        (CURL, b"a=%FF"),
        (CURL, b"a&" * 2000),
    ],
)
def test_a_broken_form_is_refused(media: str, body: bytes) -> None:
    with pytest.raises(DecodeError):
        read_fields(media, body)


def test_a_form_with_two_files_is_refused() -> None:
    both = part("a", b"1", '; filename="a"') + part("b", b"1", '; filename="b"') + b"--x7--"
    with pytest.raises(DecodeError, match="this form has 2"):
        read_file(BOUNDARY, both)


async def test_the_fields_beside_a_file_are_kept(tmp_path: Path) -> None:
    config = CONFIG.partition("[route.sheet]")[0].replace("{message.id}", "{source.fields.centre}-{message.id}")
    config += '[route.upload]\nfrom = { http = "POST /upload", form = "file" }\nto = ["out"]'
    assert (await posted(tmp_path, "/upload", uploaded(centre="CC-1"), files=1, config=config))[0] == 202
    assert len(list(tmp_path.glob("out/CC-1-*"))) == 1


def test_a_field_beside_a_file_that_cannot_be_kept_is_named() -> None:
    parts = [('"a"', b"1"), ('"raw"', b"\xff"), ('"long"', b"x" * 70_000), ('"a"', b"2"), ('"f"; filename="f"', b"")]
    body = b"".join(
        b"--b\r\nContent-Disposition: form-data; name=%b\r\n\r\n%b\r\n" % (name.encode(), it) for name, it in parts
    )
    _, fields, left_out = read_file("multipart/form-data; boundary=b", body + b"--b--")
    assert (fields, [item.partition(":")[0] for item in left_out]) == (
        {"a": ["1", "2"]},
        ["the field raw", "the field long"],
    )


def test_a_secret_field_beside_a_file_is_masked_wherever_it_stands() -> None:
    fields = {"user[password]": "Qzword77", "mail": "Qz@example.org", "note": "it is Qzword77", "centre": "CC-1"}
    shown = Mask(["mail"]).source({"name": "a.csv", "fields": fields})
    assert "Qz" not in str(shown) and shown["fields"]["centre"] == "CC-1"
