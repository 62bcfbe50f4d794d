"""Answers of ordinary servers are read as what they are, whatever their headers say."""

import gzip
import json
import zlib
from pathlib import Path

import pytest
from esb_plugins.adapters.http.client import unpack
from esb_plugins.adapters.http.connection import Response
from esb_plugins.adapters.http.outcome import OutcomeClassifier
from esb_plugins.adapters.http.target import TARGET
from support.file_bus import file_bus
from support.http_peer import answer, peer
from support.open_codecs import json_codec, xml_codec
from support.plugin_context import FakeServices, make_context, options_of
from support.waiting import until

from esb import Rejected
from esb.expressions.environment import Environment

HEAD = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.out]
file = "out"
name = "{message.id}.json"
"""
ENRICHED = """
[target.prices]
http = "GET URL"
[route.enriched]
from = { file = "drop", every = "20ms", settled = "50ms" }
do = [{ read = "json" }, { enrich = "prices", with = "{body.sku}", into = "body.product" }, { write = "json" }]
to = ["out"]
"""
POLLED = """
[route.polled]
to = ["out"]
from = { poll = "GET URL", every = "1h", items = "body.data" }
"""


async def comes_out(folder: Path, config: str, output: bytes) -> object:
    """The content of the first file in `out`, after the system has given this answer."""
    async with peer(output) as there, file_bus(folder, HEAD + config.replace("URL", there.url())):
        (folder / "one.json").write_text('{"sku": "A"}')
        (folder / "one.json").rename(folder / "drop" / "one.json")
        await until(lambda: any((folder / "out").glob("*.json")), "nothing comes out")
    return json.loads(next((folder / "out").glob("*.json")).read_bytes())


TEXT = ["text/plain; charset=utf-8", "text/html", "application/octet-stream", ""]


@pytest.mark.parametrize("media", TEXT)
@pytest.mark.slow
async def test_json_that_is_called_text_is_json_for_enrich(media: str, tmp_path: Path) -> None:
    output = answer(200, '{"price": 12}', **({"Content_Type": media} if media else {}))
    assert await comes_out(tmp_path, ENRICHED, output) == {"sku": "A", "product": {"price": 12}}


@pytest.mark.slow
@pytest.mark.parametrize("media", TEXT)
async def test_json_that_is_called_text_is_json_for_a_poll(media: str, tmp_path: Path) -> None:
    output = answer(200, ' {"data": [{"no": 1}]}', **({"Content_Type": media} if media else {}))
    assert await comes_out(tmp_path, POLLED, output) == {"no": 1}


async def test_the_charset_of_the_header_counts(tmp_path: Path) -> None:
    output = '{"data": [{"name": "Müller"}]}'.encode("latin-1")
    latin = answer(200, output, Content_Type="application/json; charset=iso-8859-1")
    assert await comes_out(tmp_path, POLLED, latin) == {"name": "Müller"}


async def test_a_poll_names_the_type_of_an_answer_without_fields(tmp_path: Path) -> None:
    output = answer(200, "<html>Welcome</html>", Content_Type="text/html")
    async with peer(output) as there, file_bus(tmp_path, HEAD + POLLED.replace("URL", there.url())) as bus:
        healths = bus.services.healths
        await until(lambda: "Content-Type is text/html" in getattr(healths.get("route.polled"), "reason", ""))


def judged(ok: str, body: bytes, media: str) -> str:
    """ "delivered", or why not."""
    codecs = {"json": json_codec(), "xml": xml_codec()}
    services = FakeServices(expressions={ok: Environment().compile(ok).evaluate}, codecs=codecs)
    classifier = OutcomeClassifier(options_of(TARGET, http="POST http://127.0.0.1", ok=ok), make_context(services))
    try:
        classifier.check_response(Response(200, {"content-type": media}, body), None)
    except Rejected as error:
        return str(error)
    return "delivered"


@pytest.mark.parametrize(
    ("ok", "body", "media"),
    [
        ('reply.status == "ok"', b'{"status": "ok"}', "text/html; charset=utf-8"),
        ('reply.status == "ok"', b'{"status": "ok"}', ""),
        ('reply["status"] == "ok"', b'{"status": "ok"}', "text/plain"),
        ("reply.all(x, x.done)", b'[{"done": true}]', "text/plain"),
        ('reply.contains("ok")', b'{"status": "ok"}', "text/plain"),  # reads a text, and gets one
        ('reply == "[ok]"', b"[ok]", "text/plain"),
        ('reply == "grün"', "grün".encode("latin-1"), "text/plain; charset=iso-8859-1"),
    ],
)
def test_the_option_ok_reads_an_answer_in_the_format_that_it_uses(ok: str, body: bytes, media: str) -> None:
    assert judged(ok, body, media) == "delivered"


def test_the_option_ok_names_the_type_of_an_answer_without_fields() -> None:
    assert "(Content-Type: text/plain)" in judged('reply.status == "ok"', b"fine", "text/plain")


@pytest.mark.slow
async def test_a_packed_answer_is_unpacked(tmp_path: Path) -> None:
    packed = {"Content_Type": "application/json", "Content_Encoding": "gzip"}
    output = answer(200, gzip.compress(b'{"price": 12}'), **packed)
    assert await comes_out(tmp_path, ENRICHED, output) == {"sku": "A", "product": {"price": 12}}


def test_zero_bytes_of_gzip_are_incomplete_only_where_a_content_was_asked_for() -> None:
    for method, status, is_complete in ("GET", 200, False), ("GET", 304, True), ("HEAD", 200, True), ("PUT", 200, True):
        assert unpack(Response(status, {"content-encoding": "gzip"}, b""), 9, method).is_complete == is_complete


async def test_a_packed_page_is_unpacked(tmp_path: Path) -> None:
    packed = {"Content_Type": "application/json", "Content_Encoding": "deflate"}
    output = answer(200, zlib.compress(b'{"data": [{"no": 1}]}'), **packed)
    assert await comes_out(tmp_path, POLLED, output) == {"no": 1}


@pytest.mark.parametrize(
    ("encoding", "packed", "body", "is_complete"),
    [
        ("gzip", gzip.compress(b"abc", mtime=0), b"abc", True),
        ("X-GZIP", gzip.compress(b"ab", mtime=0) + gzip.compress(b"c", mtime=0), b"abc", True),
        ("deflate", zlib.compress(b"abc")[2:-4], b"abc", True),  # without the header of zlib
        ("gzip", b"abc", b"abc", True),  # not packed, though the header says so
        ("gzip", gzip.compress(b"abc", mtime=0)[:-6], b"abc", False),
        ("gzip", gzip.compress(b"a" * 1_000_000, mtime=0), b"a" * 1000, False),
        ("br", b"abc", b"abc", True),
    ],
)
def test_each_content_encoding_is_unpacked(encoding: str, packed: bytes, body: bytes, is_complete: bool) -> None:
    found = unpack(Response(200, {"content-encoding": encoding}, packed), 1000)
    assert (found.body, found.is_complete) == (body, is_complete)
