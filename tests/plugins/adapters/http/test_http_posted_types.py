"""A request has the Content-Type of its body, also when no step has read the message."""

from pathlib import Path

import pytest
from esb_plugins.adapters.http.connection import Response
from esb_plugins.adapters.http.outcome import delivery_error
from esb_plugins.adapters.http.upload import type_of_body
from support.file_bus import file_bus
from support.http_peer import answer, peer
from support.waiting import until

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.shop]
http = "POST URL"
id_header = "Idempotency-Key"
MORE
[route.sent]
from = { file = "drop", every = "20ms", settled = "50ms" }
STEPS
to = ["shop"]
"""
PARTS = 'do = [{ read = "json" }, { split = "body" }]'


@pytest.mark.parametrize(
    ("body", "steps", "more", "media"),
    [
        (b"<Order><No>1</No></Order>", "", "", "application/xml"),
        (b'<?xml version="1.0"?>\n<Lines>' + b"<Line/>" * 20_000 + b"</Lines>", "", "", "application/xml"),
        (b'{"no": 1}', "", "", "application/json"),
        (b'[{"no": 1}]', PARTS, "", "application/json"),
        (b"no;name\n1;Bolt\n", "", "", None),
        (b'{"no": 1}', "", 'headers = { Content-Type = "text/x-order" }', "text/x-order"),
    ],
)
@pytest.mark.slow
async def test_a_posted_file_has_its_type(
    body: bytes, steps: str, more: str, media: str | None, tmp_path: Path
) -> None:
    async with peer(answer()) as there:
        config = CONFIG.replace("URL", there.url()).replace("STEPS", steps).replace("MORE", more)
        async with file_bus(tmp_path, config):
            (tmp_path / "one").write_bytes(body)
            (tmp_path / "one").rename(tmp_path / "drop" / "one")
            await until(lambda: bool(there.seen), "nothing is sent")
    assert there.seen[0].headers.get("content-type") == media
    assert there.seen[0].body == (b'{"no": 1}' if steps else body)


@pytest.mark.parametrize(
    ("begin", "media"),
    [
        (b"\xef\xbb\xbf  {}", "application/json"),
        (b"[section]\nkey = 1", ""),
        (b"[1] a note", ""),
        (b"{name} is a template", ""),
        (b"<!DOCTYPE html><p>", "text/html"),
        (b"< 5 pieces", ""),
        (b"%PDF-1.7", ""),
        (b"", ""),
    ],
)
def test_the_type_of_a_body_is_recognised_by_its_beginning(begin: bytes, media: str) -> None:
    assert type_of_body(begin) == media


def test_a_refused_type_is_reported_with_what_to_write() -> None:
    assert "Set headers = { Content-Type" in str(delivery_error(Response(415, {}, b""), "permanent", 0.0))
