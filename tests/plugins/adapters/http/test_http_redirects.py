"""With `redirects` a request follows a redirect, is not repeated, and takes no login to another server."""

import re
import ssl
from contextlib import asynccontextmanager

import pytest
from esb_plugins.adapters.http.connection import Response
from esb_plugins.adapters.http.redirects import Call, next_call
from esb_plugins.adapters.http.target import TARGET
from support.api_bus import api_bus
from support.certificates import Authority
from support.http_peer import Close, answer, peer
from support.plugin_context import FakeServices, make_context, options_of
from support.soap_lab import UPLOAD, WSDL, lab
from support.waiting import until

from esb import Delivery, MaybeSent, Rejected, SentSecrets, Unavailable
from esb.network.egress import enforce_egress


class Login:
    def set_token_client(self, post):
        pass

    async def headers(self):
        return {"X-Pass": "our-login"}

    def invalidate_token(self):
        pass


def delivery(body=b'{"id": 1}', **fields):
    given = {"content": body, "size": len(body), "media_type": "application/json", **fields}
    return Delivery(id="1.erp", message_id="1", route="orders", target="erp", **given)


@asynccontextmanager
async def target(url, method="POST", **options):
    services = FakeServices(secrets={"key": "open-sesame"})
    context = make_context(services, "target.erp", auth=Login(), id_header="Idempotency-Key")
    given = options_of(TARGET, **{"http": f"{method} {url}", "redirects": True, **options})
    async with services, TARGET.open(given, context) as made:
        yield made


@pytest.mark.parametrize("status", [302, 303])
async def test_the_result_of_a_post_is_fetched_by_get(status):
    script = answer(status, location="../done/ä 1?sig=a%2Bb#top"), answer(200, "17")
    async with peer(*script) as there, target(there.url("/a/run")) as made:
        receipt = await made.deliver(sent := delivery())
    result = there.seen[1]
    assert (result.line, result.body) == ("GET /done/%C3%A4%201?sig=a%2Bb HTTP/1.1", b"")
    assert result.headers["x-pass"] == "our-login"
    assert {"content-type", "idempotency-key"}.isdisjoint(result.headers)
    assert receipt.reply.body == b"17"
    assert receipt.note.startswith(f"{status} to ../done/") and "sig" not in receipt.note
    assert sent.exchange.headers["(redirects)"].startswith(f"{status} to")


@pytest.mark.parametrize("status", [301, 307, 308])
async def test_a_large_body_is_streamed_again_to_the_new_address(status):
    async def stream():
        for _ in range(4):
            yield b"x" * 50_000

    async with peer(answer(status, location="/new")) as there, target(there.url()) as made:
        await made.deliver(delivery(content=None, size=200_000, stream=stream))
    assert [(seen.line, len(seen.body)) for seen in there.seen] == [
        ("POST /orders HTTP/1.1", 200_000),
        ("POST /new HTTP/1.1", 200_000),
    ]
    assert there.seen[0].headers == there.seen[1].headers


@pytest.mark.parametrize(
    "then", [answer(503), answer(404), answer(401), Close(), answer(302, location="http://other.invalid/")]
)
async def test_a_post_is_parked_when_its_result_is_missing(then):
    async with peer(answer(303, location="/result"), then) as there, target(there.url()) as made:
        with pytest.raises(MaybeSent) as caught:
            await made.deliver(delivery())
    assert (caught.value.code, caught.value.is_answered) == ("D531", True)


async def test_a_failure_behind_a_moved_address_is_tried_again():
    async with peer(answer(307, location="/new"), answer(500)) as there, target(there.url()) as made:
        with pytest.raises(Unavailable):
            await made.deliver(delivery())


@pytest.mark.parametrize(
    ("places", "reason", "count"),
    [(["/b", "/orders"], "circle", 2), ([f"/{n}" for n in range(20)], "more than 10", 11)],
)
async def test_redirects_come_to_an_end(places, reason, count):
    async with peer(*(answer(302, location=place) for place in places)) as there, target(there.url(), "GET") as made:
        with pytest.raises(Rejected, match=reason):
            await made.deliver(delivery())
    assert len(there.seen) == count


async def test_a_status_of_classes_is_not_followed():
    async with peer(answer(303, location="/x")) as there, target(there.url(), classes={"303": "delivered"}) as made:
        assert (await made.deliver(delivery())).reply.status == 303


async def test_another_server_gets_nothing_that_identifies_us_nor_does_a_way_back(tmp_path):
    sent = delivery(values={"headers.X-Shop": "open-sesame"})
    sent.exchange.sent_secrets().add("open-sesame")
    async with peer() as there, peer(answer(307, location=there.url("/back"))) as other:
        there.script = [answer(307, location=other.url(), set_cookie="id=7")]
        headers = {"X-Shop": "", "X-Auth-Token": "{header.t}", "X-Plant": "7"}
        async with target(there.url(), cookies=True, headers=headers) as made:
            await made.deliver(sent)
    for seen in (other.seen[0], there.seen[1]):
        assert {"x-pass", "x-shop", "x-auth-token", "cookie"}.isdisjoint(seen.headers)
        assert (seen.headers["x-plant"], seen.body) == ("7", b'{"id": 1}')


async def test_another_server_gets_no_client_certificate(tmp_path):
    authority, certificates = Authority(tmp_path), []
    ours, tls = authority.issue("ours"), authority.issue("server").server()
    tls.load_verify_locations(authority.cert)
    tls.verify_mode = ssl.CERT_OPTIONAL

    def note_certificate(response):
        async def respond(reader, writer):
            certificates.append(bool(writer.get_extra_info("peercert")))
            writer.write(response)

        return respond

    async with peer(note_certificate(answer()), tls=tls) as other, peer(tls=tls) as there:
        there.script = [note_certificate(answer(307, location=other.url(scheme="https")))]
        files = {"ca": str(authority.cert), "cert": str(ours.cert), "key": str(ours.key)}
        async with target(there.url(scheme="https"), **files) as made:
            await made.deliver(delivery())
    assert certificates == [True, False]


async def test_a_body_with_a_secret_and_a_server_outside_egress_are_refused():
    async with peer() as other, peer(*[answer(307, location=other.url())] * 2) as there:
        async with target(there.url(), secrets={"key": "secret:key"}) as made:
            with pytest.raises(Rejected, match="would get a secret"):
                await made.deliver(delivery())
        with enforce_egress([f"127.0.0.1:{there.port}"]):
            async with target(there.url()) as made:
                with pytest.raises(Rejected, match="egress"):
                    await made.deliver(delivery())
    assert not other.connections


def redirected(url, status, location, hosts=()):
    call = Call(method="POST", url=url, headers={"Cookie": "a"}, body=None, deadline=0, limit=1, secrets=SentSecrets())
    return next_call(call, Response(status, {"location": location}, b""), hosts)


@pytest.mark.parametrize(
    ("url", "status", "location", "reason"),
    [
        ("https://a.example/x", 307, "http://a.example/x", "https to http"),
        ("https://a.example/x", 307, "//b.example/x", "not in `hosts`"),
        ("https://a.example/x", 307, "https://a.example@b.example/", "login"),
        ("https://a.example/x", 307, "ftp://a.example/x", "begins with http"),
        ("http://a.example/x", 302, "https://a.example/x", "would lose the POST"),
    ],
)
def test_an_unsafe_redirect_is_refused(url, status, location, reason):
    with pytest.raises(ValueError, match=reason):
        redirected(url, status, location)


def test_the_step_to_tls_keeps_the_login_and_a_listed_host_does_not_get_it():
    assert redirected("http://a.example/x", 308, "https://a.example/x").headers == {"Cookie": "a"}
    assert redirected("https://a.example/x", 308, "https://b.example/x", ["*.example"]).headers == {}


async def test_a_poll_finds_its_next_page_beside_the_new_address(tmp_path):
    script = answer(308, location="/v2/list"), answer(200, "[1]", link='<more>; rel="next"'), answer(200, "[]")
    async with peer(*script) as there:
        source = f'poll = "GET {there.url("/old")}", redirects = true, items = "body", next = "Link"'
        async with api_bus(tmp_path, f'[target.out]\nmemory = "o"\n[route.r]\nfrom = {{ {source} }}\nto = ["out"]'):
            await until(lambda: len(there.seen) == 3)
    assert [seen.line.split()[1] for seen in there.seen] == ["/old", "/v2/list", "/v2/more"]


@pytest.mark.parametrize("status", [302, 303])
async def test_a_poll_whose_post_became_a_get_takes_no_other_document_for_an_empty_page(tmp_path, status):
    async with peer(answer(status, location="/v2/search"), answer(200, '{"usage": "POST a query"}')) as there:
        source = f'poll = "POST {there.url("/old")}", body = "q=1", redirects = true, items = "body.data"'
        text = f'[target.out]\nmemory = "o"\n[route.r]\nfrom = {{ {source} }}\nto = ["out"]'
        async with api_bus(tmp_path, text) as bus:
            await until(lambda: "D446" in repr(bus.bus.services.healths))
            assert f"{status} to /v2/search" in repr(bus.bus.services.healths)


@pytest.mark.parametrize(
    ("method", "old", "new"),
    [
        ("PUT", "/v1/prices/A-1", "/v2/prices/A-1"),
        ("PATCH", "/prices/A-1", "/articles/A-1/price"),
        ("DELETE", "/v1/prices/A-1", "/v2/prices/A-1"),
        ("POST", "/intake", "/intake/"),
        ("POST", "/intake?a=1", "/intake/;jsessionid=7?a=1"),
    ],
)
async def test_a_write_keeps_its_method_and_body_when_a_302_says_that_its_address_has_moved(method, old, new):
    async with peer(answer(302, location=new), answer(500)) as there, target(there.url(old), method) as made:
        with pytest.raises(Unavailable):
            await made.deliver(delivery())
    assert (there.seen[1].line, there.seen[1].body) == (f"{method} {new} HTTP/1.1", there.seen[0].body)


@pytest.mark.parametrize(
    ("method", "old", "new"),
    [
        ("POST", "/v1/orders", "/v2/orders"),
        ("POST", "/orders/", "/orders"),
        ("POST", "//api/Orders", "/api/orders"),
        ("POST", "/orders", "/orders?AspxAutoDetectCookieSupport=1"),
        ("POST", "/orders", "http://127.0.0.1:9/orders"),
        ("PATCH", "/orders/17", "/orders/17"),
        ("PUT", "/orders/17", "/orders"),
        ("DELETE", "/projects/1/tasks/2", "/projects/1"),
        ("DELETE", "/tasks/2", "/projects/1"),
    ],
)
async def test_a_302_that_may_mean_moved_or_done_parks_the_write(method, old, new):
    script = answer(302, location=new, set_cookie="a=1")
    async with peer(script) as there, target(there.url(old), method) as made:
        with pytest.raises(MaybeSent, match="seems to") as caught:
            await made.deliver(delivery())
    assert (caught.value.code, caught.value.is_answered, len(there.seen)) == ("D531", True, 1)


@pytest.mark.parametrize(("method", "status"), [("POST", 302), ("POST", 303), ("POST", 307), ("PUT", 302)])
async def test_a_login_page_is_no_result(method, status):
    script = answer(status, location="/login"), answer(200, '<form><INPUT name="p" type="password"></form>')
    async with peer(*script) as there, target(there.url(), method) as made:
        with pytest.raises(MaybeSent, match="login page"):
            await made.deliver(delivery())


async def test_a_soap_call_keeps_its_envelope_and_an_empty_page_is_no_result(tmp_path):
    one_way = re.sub(r"<(\w+:)?output\b(?:[^>]*/>|.*?</(\w+:)?output>)", "", WSDL, flags=re.DOTALL)
    async with lab(tmp_path, one_way, redirects=True) as service:
        service.peer.script = [answer(302, location="/orders/"), answer(202)]
        await service.target.deliver(delivery(UPLOAD.encode()))
        assert service.peer.seen[1].body == service.peer.seen[0].body
        with pytest.raises(MaybeSent):
            await service.call(answer(302, location="/home"))


@pytest.mark.slow
async def test_a_batch_and_a_poll_by_post_keep_their_bodies(tmp_path):
    script = answer(302, location="/v2/search"), answer(200, '{"data": [1, 2]}'), answer(302, location="/intake/")
    async with peer(*script) as there:
        source = f'poll = "POST {there.url("/v1/search")}", body = "q=1", redirects = true, items = "body.data"'
        text = f'[target.out]\nhttp = "POST {there.url("/intake")}"\nredirects = true\nbatch = {{ count = 2 }}\n'
        async with api_bus(tmp_path, f'{text}[route.r]\nfrom = {{ {source} }}\nto = ["out"]'):
            await until(lambda: len(there.seen) == 4)
    assert [(seen.line.split()[:2], seen.body) for seen in there.seen[1::2]] == [
        (["POST", "/v2/search"], b"q=1"),
        (["POST", "/intake/"], b"[1,\n2]"),
    ]
