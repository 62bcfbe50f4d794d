"""A message of a queue is unpacked as its `content_encoding` says, and packed bytes never pass as plain ones."""

import gzip
import zlib

import pytest
from esb_plugins.adapters.amqp.client import ReceivedMessage
from esb_plugins.adapters.amqp.incoming import to_incoming
from esb_plugins.adapters.amqp.properties import Properties

from esb import Incoming
from esb.engine.ingress.source_runner import accepted_format
from esb.testing.harness import open_harness

BODY = b'{"id":1}'
PACKED = gzip.compress(BODY)


def received(body: bytes, encoding: str) -> Incoming:
    properties = Properties(content_type="application/json", content_encoding=encoding, message_id="1")
    return to_incoming("orders", ReceivedMessage(1, False, "", "orders", properties, body))


@pytest.mark.parametrize(
    ("body", "encoding", "rest", "media_type"),
    [
        (PACKED, "gzip", "", "application/json"),
        (PACKED, "gzip:UTF-8", "UTF-8", "application/json"),
        (PACKED, "GZIP, ISO-8859-1", "ISO-8859-1", "application/json; charset=ISO-8859-1"),
        (zlib.compress(BODY), "deflate", "", "application/json"),
        (zlib.compress(BODY, wbits=-15), "deflate", "", "application/json"),
        (BODY, "gzip", "", "application/json"),
    ],
    ids=range(6),
)
def test_a_packed_body_is_unpacked_and_keeps_its_charset(
    body: bytes, encoding: str, rest: str, media_type: str
) -> None:
    incoming = received(body, encoding)
    assert (incoming.body, incoming.about["content_encoding"], incoming.media_type) == (BODY, rest, media_type)
    assert (incoming.sha256, incoming.problem) == (b"", None)


def test_a_packed_body_that_is_cut_or_too_large_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("esb_plugins.adapters.amqp.incoming.MAX_UNPACKED_BYTES", len(BODY))
    for body in (PACKED[:1], PACKED[:-1], PACKED * 2):
        incoming = received(body, "gzip")
        assert (incoming.body, incoming.problem and incoming.problem.code) == (body, "M880")


def test_a_body_in_another_compression_is_not_called_json() -> None:
    incoming = received(b"PK\3\4", "zip:UTF-8")
    assert (incoming.body, incoming.media_type) == (b"PK\3\4", "application/zip")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("step", "has_own_reader"), [("", False), ('{ read = "json" }', False), ('{ run = ["/bin/gzip", "-d"] }', True)]
)
async def test_a_route_that_may_unpack_by_itself_gets_the_packed_bytes(step: str, has_own_reader: bool) -> None:
    config = f"""esb = 2
defaults.owner = "tests@example.org"
target.out.memory = "out"
[route.orders]
from = {{ memory = "in" }}
do = [{{ log = "one" }}, {step}]
to = ["out"]"""
    async with open_harness(config) as bus:
        assert accepted_format(bus.bus.planners.current("orders").route).has_own_reader == has_own_reader
    message = ReceivedMessage(1, False, "", "orders", Properties(content_encoding="gzip"), PACKED)
    assert to_incoming("orders", message, unpacks=not has_own_reader).body == (PACKED if has_own_reader else BODY)
