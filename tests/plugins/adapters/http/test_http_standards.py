"""esb speaks HTTP as RFC 9110 and 9112 say, also with old servers and through proxies."""

import asyncio
import gzip
import json
import time
from pathlib import Path
from typing import Any

import pytest
from esb_plugins.adapters.http.rate_limits import retry_after
from esb_plugins.adapters.http.serving.request import is_writable
from esb_plugins.adapters.http.serving.router import Pattern, Router, parse_pattern
from esb_plugins.adapters.http.target import TARGET
from support.certificates import Authority
from support.file_bus import file_bus
from support.http_peer import answer, ask, peer
from support.plugin_context import FakeServices, make_context, options_of
from support.ports import free_port

from esb import Delivery, DeliveryError, MaybeSent, Rejected, Reply, Throttled, Unavailable
from esb.testing.harness import Double


async def deliver(url: str, id_header: str = "Idempotency-Key", fields: Any = (), **options: Any) -> Any:
    """The receipt or the error of one delivery."""
    delivery = Delivery(id="1.erp", message_id="1", route="r", target="erp", content=b"{}", size=2, **dict(fields))
    services = FakeServices()
    context = make_context(services, "target.erp", timeout=30.0, id_header=id_header)
    async with services, TARGET.open(options_of(TARGET, http=f"POST {url}", **options), context) as target:
        try:
            return await target.deliver(delivery)
        except DeliveryError as error:
            return error


@pytest.mark.parametrize(("status", "code"), [(407, "D415"), (408, "D410"), (425, "D410"), (504, "D450")])
async def test_a_status_that_says_nothing_of_the_message_makes_no_dead_letter(status: int, code: str) -> None:
    async with peer(answer(status)) as there:
        error = await deliver(there.url())
    assert (type(error), error.code) == (MaybeSent if status == 504 else Unavailable, code)


@pytest.mark.parametrize(
    ("id_header", "fields", "headers", "kind"),
    [
        ("Idempotency-Key", {"maybe_sent": True, "attempt": 2}, {}, MaybeSent),
        ("idempotency-key", {}, {"retry_after": "3"}, Throttled),
        ("Idempotency-Key", {}, {}, Rejected),
        ("Idempotency-Key", {"maybe_sent": True, "attempt": 9}, {}, Rejected),
        ("X-Id", {"maybe_sent": True, "attempt": 2}, {}, Rejected),
    ],
)
async def test_409_to_a_repeated_key_means_in_progress(id_header: str, fields: Any, headers: Any, kind: type) -> None:
    async with peer(answer(409, **headers)) as there:
        assert type(await deliver(there.url(), id_header, fields)) is kind


OLD_ANSWERS = {
    "folded": b"HTTP/1.1 200 OK\r\nETag: a\r\n\t b\r\nContent-Length: 4\r\n\r\no\n\nk",
    "line feeds": b"HTTP/1.1 200 OK\nETag: a b\nContent-Length: 4\n\no\n\nk",
    "line feeds and chunks": b"HTTP/1.1 200 OK\nETag: a b\nTransfer-Encoding: chunked\n\n4\r\no\n\nk\r\n0\r\n\r\n",
    "one line feed": b"HTTP/1.1 200 OK\r\nETag: a b\r\nContent-Length: 4\r\n\no\n\nk",
    "after 100": b"HTTP/1.1 100 Continue\n\nHTTP/1.0 200 OK\nETag: a\n b\n\no\n\nk",
    "two lengths": b"HTTP/1.1 200 OK\r\nETag: a b\r\nContent-Length: 4\r\ncontent-length: 4\r\n\r\no\n\nk",
    "list of lengths": b"HTTP/1.1 200 OK\r\nETag: a b\r\nContent-Length: 4, 4\r\n\r\no\n\nk",
    "space before colon": b"HTTP/1.1 200 OK\r\nETag : a b\r\nContent-Length: 4\r\n\r\no\n\nk",
    "length and chunks": b"HTTP/1.1 200 OK\r\nETag: a b\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n"
    b"4\r\no\n\nk\r\n0\r\n\r\n",
}


@pytest.mark.parametrize("size", [3, 1000])
@pytest.mark.parametrize("name", OLD_ANSWERS)
async def test_the_answer_of_an_old_server_is_read(name: str, size: int) -> None:
    async def in_pieces(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        for at in range(0, len(OLD_ANSWERS[name]), size):
            writer.write(OLD_ANSWERS[name][at : at + size])
            await asyncio.sleep(0)

    async with peer(in_pieces) as there:
        reply = (await deliver(there.url())).reply
    assert (reply.status, reply.headers, reply.body) == (200, {"etag": "a b"}, b"o\n\nk")


@pytest.mark.slow
@pytest.mark.parametrize("status", [b"200 OK\r\n\r\n", b"204 Open\n\n"])
async def test_an_ipv6_address_has_its_brackets_in_a_tunnel(status: bytes, tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    async with peer(tls=authority.issue("erp", "::1").server()) as there, peer(tunnel_to(there.port, status)) as proxy:
        url = there.url(scheme="https", host="[::1]")
        assert (await deliver(url, ca=str(authority.cert), proxy=proxy.url(""))).reply.status == 200
    assert proxy.seen[0].line == f"CONNECT [::1]:{there.port} HTTP/1.1"
    assert proxy.seen[0].headers["host"] == f"[::1]:{there.port}"


def tunnel_to(port: int, status: bytes = b"200 OK\r\n\r\n") -> Any:
    async def copy(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        try:
            while data := await source.read(65_536):
                sink.write(data)
        finally:
            sink.transport.abort()

    async def tunnel(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"HTTP/1.1 " + status)
        await asyncio.gather(copy(reader, far_writer), copy(far_reader, writer))

    return tunnel


@pytest.mark.slow
async def test_a_proxy_with_https_is_spoken_to_by_tls(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    tls = authority.issue("both").server()
    async with peer(answer(201), tls=tls) as there, peer(tunnel_to(there.port), answer(202), tls=tls) as proxy:
        address = proxy.url("", "https")
        for scheme, status in (("https", 201), ("http", 202)):
            receipt = await deliver(there.url(scheme=scheme), ca=str(authority.cert), proxy=address)
            assert receipt.reply.status == status
        assert f"the proxy 127.0.0.1:{proxy.port} is not trusted" in str(await deliver(there.url(), proxy=address))
        assert len(proxy.seen) == 2


@pytest.mark.parametrize("text", ["Sun Nov  6 08:49:37 1994", "Sunday, 06-Nov-94 08:49:37 GMT", "60.0"])
def test_retry_after_does_not_depend_on_the_zone_of_the_machine(text: str) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1")
        time.tzset()
        seconds = retry_after(text, 784111777 - 60)
    time.tzset()
    assert seconds == 60


@pytest.mark.parametrize("letter", ["\x1b", "\x07", "\x7f", "\x9b", "\x0b"])
async def test_a_control_character_is_not_sent(letter: str) -> None:
    async with peer() as there:
        for values in ({"headers.X-Order": f"a{letter}b"}, {"http": f"POST {there.url()}/a{letter}b"}):
            error = await deliver(there.url(), fields={"values": values}, headers={"X-Order": "{body.id}"})
            assert (error.code, letter in str(error)) == ("D442", False)
        assert there.seen == []
    assert not is_writable(Reply(headers={"etag": letter}))


@pytest.mark.parametrize(("value", "is_sent"), [("..", False), (".", False), ("...", True), ("a..b", True)])
async def test_a_value_does_not_lead_to_another_path(value: str, is_sent: bool) -> None:
    async with peer() as there:
        await deliver(there.url("/a/{body.id}"), fields={"values": {"http": f"POST {there.url('/a')}/{value}"}})
    assert bool(there.seen) == is_sent


CONFIG = """
esb = 2
[bus]
http = "127.0.0.1:PORT"
[defaults]
owner = "tests@example.org"
[secrets]
hook = "env:HOOK"
[target.out]
file = "out"
[route.orders]
from = { http = "POST /orders" }
to = ["out"]
[route.hook]
from = { http = "POST /hook", verify = { hmac = "secret:hook" } }
to = ["out"]
"""


@pytest.fixture
def port(monkeypatch: pytest.MonkeyPatch) -> int:
    monkeypatch.setenv("HOOK", "a long enough secret")
    return free_port()


async def test_a_sender_finds_its_message_at_the_location_of_a_202(port: int, tmp_path: Path) -> None:
    async with file_bus(tmp_path, CONFIG.replace("PORT", str(port))):
        status, headers, body = await ask(port, "POST /orders", b"1")
        _, _, found = await ask(port, f"GET {headers['location']}")
    assert (status, json.loads(found)["id"]) == (202, json.loads(body)["id"])


async def test_an_idempotency_key_with_another_body_is_answered_with_422(port: int, tmp_path: Path) -> None:
    async with file_bus(tmp_path, CONFIG.replace("PORT", str(port))):
        output = [await ask(port, "POST /orders", body, idempotency_key="k") for body in (b"1", b"1", b"2")]
    assert [status for status, _, _ in output] == [202, 202, 422]


@pytest.mark.slow
@pytest.mark.parametrize("text", ["x", "x" * 70_000], ids=["in a row", "in a file"])
async def test_a_repeat_may_have_its_keys_in_another_order_but_no_other_value(
    text: str, port: int, tmp_path: Path
) -> None:
    first = '{"a":1,"b":{"c":[1,2],"d":"TEXT"},"e":0.10000000000000000001}'
    same = '{"e": 0.10000000000000000001, "b": {"d": "TEXT", "c": [1, 2]}, "\\u0061": 1}'
    changes = [("[1,2]", "[2,1]"), (":1,", ":true,"), (":1,", ':"1",'), ("01}", "02}"), ("01}", '01,"a":1}')]
    bodies = [body.replace("TEXT", text) for body in (first, same, *(first.replace(*change) for change in changes))]
    async with file_bus(tmp_path, CONFIG.replace("PORT", str(port))):
        output = [await ask(port, "POST /orders", body.encode(), idempotency_key="k") for body in bodies]
    assert [status for status, _, _ in output] == [202, 202, 422, 422, 422, 422, 422]
    assert json.loads(output[0][2])["id"] == json.loads(output[1][2])["id"]


async def test_a_wrong_signature_is_answered_with_a_challenge(port: int, tmp_path: Path) -> None:
    async with file_bus(tmp_path, CONFIG.replace("PORT", str(port))):
        status, headers, _ = await ask(port, "POST /hook", b"1")
    assert (status, headers["www-authenticate"]) == (401, "Signature")


@pytest.mark.slow
@pytest.mark.parametrize(("coding", "status"), [("gzip, chunked", 501), ("Chunked", 202)])
async def test_another_transfer_coding_is_refused(coding: str, status: int, port: int, tmp_path: Path) -> None:
    packed = gzip.compress(b"1")
    async with file_bus(tmp_path, CONFIG.replace("PORT", str(port))):
        output = await ask(
            port, "POST /orders", b"%x\r\n%b\r\n0\r\n\r\n" % (len(packed), packed), transfer_encoding=coding
        )
    assert output[0] == status


def test_adding_and_removing_a_route_looks_at_no_other_path(monkeypatch: pytest.MonkeyPatch) -> None:
    router: Router[int] = Router()
    for number in range(50):
        router.add(parse_pattern(f"POST /{number}/{{id}}"), number)
    seen, shape = set(), vars(Pattern)["shape"].fget
    monkeypatch.setattr(Pattern, "shape", property(lambda pattern: seen.add(pattern) or shape(pattern)))
    new = parse_pattern("POST /new/{id}")
    router.add(new, 50)
    assert router.match("POST", "/new/7") == (50, {"id": "7"})
    router.remove(50, new)
    assert (router.match("POST", "/new/7"), seen) == (set(), {new})


@pytest.mark.parametrize("status", [400, 401, 407, 408, 409, 425, 429, 500, 502, 503, 504])
async def test_a_double_gives_a_status_the_meaning_of_the_real_target(status: int) -> None:
    double = Double("erp")
    double.answer(str(status))
    with pytest.raises(DeliveryError) as caught:
        await double.deliver(Delivery(id="1.erp", message_id="1", route="r", target="erp", content=b"{}", size=2))
    async with peer(answer(status)) as there:
        assert type(await deliver(there.url())) is caught.type


async def test_a_configured_header_replaces_the_one_that_every_request_has() -> None:
    async with peer() as there:
        await deliver(there.url(), headers={"user-agent": "shop/1", "Accept-Encoding": "gzip"})
    [seen] = there.seen
    assert (seen.names.count("user-agent"), seen.names.count("accept-encoding")) == (1, 1)
    assert (seen.headers["user-agent"], seen.headers["accept-encoding"]) == ("shop/1", "gzip")
