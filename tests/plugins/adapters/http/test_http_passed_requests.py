"""A request below a prefix goes to a backend as it came, and the response goes back as it came."""

import asyncio
import gzip
import json
import sqlite3
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit
from uuid import uuid4

import aiohttp
import pytest
from esb_plugins.adapters.http.passed_request import read_request
from esb_plugins.adapters.http.serving.router import METHODS, Router, parse_pattern
from support.bus_process import ESB, BusProcess
from support.http_peer import Close, answer, ask, peer
from support.ports import free_port
from support.servers.nginx import FILES, Nginx
from support.servers.rabbit import Rabbit
from support.waiting import connect_when_open, until

from esb import ConfigError, Rejected
from esb.config.loader import load, load_with_warnings
from esb.engine.bus import open_bus
from esb.engine.delivery.flow_control import Pause
from esb.plugin.registry import Registry, load_plugins

pytestmark = pytest.mark.slow

CONFIG = """
esb = 2
[bus]
http = "127.0.0.1:{port}"
{bus}
[defaults]
owner = "integration@example.org"
[secrets]
key = "env:BACKEND_KEY"
[retry.once]
unknown = {{ as = "park" }}
[target.old]
http = "* http://127.0.0.1:{backend}{base}"
retry = "once"
{target}
[route.old]
from = {{ http = "{source}"{reply} }}
to = ["old"]
{route}
"""
DEFAULTS = {
    "base": "/api",
    "source": "* /old/{rest...}",
    "reply": ', reply = "from:old"',
    "target": "",
    "route": "",
    "bus": "",
}
KEY = "k3y-of-the-bus-4711"
WAYS_OUT = [
    r"../private",
    r"a/../../private",
    r"..",
    r"./x",
    r"%2e%2e/private",
    r".%2E/private",
    r"..%2fprivate",
    r"a%2F..%2F..%2Fprivate",
    r"%252e%252e%252fprivate",
    r"%252525252e%252525252e/private",
    r"..\private",
    r"..%5cprivate",
    r"a%255c..%255c..%255cprivate",
    r"..;/private",
    r"..%20/private",
    r"..%00/private",
    r"..%3f",
    r"%u002e%u002e/private",
    r"%c0%ae%c0%ae/private",
    r"%ef%bc%8e%ef%bc%8e/private",
    r"/127.0.0.1/private",
    r"\127.0.0.1/private",
    r"%2f127.0.0.1/private",
    r"a%0d%0aHost:x",
]


@pytest.fixture(scope="module")
def registry() -> Registry:
    return load_plugins()


class Gateway:
    """Opens a bus in front of a backend, and reads its store."""

    def __init__(self, folder: Path, registry: Registry) -> None:
        self.folder, self.registry, self.port = folder, registry, free_port()

    def load(self, backend: int = 9, **parts: str) -> Any:
        file = self.folder / "routes.toml"
        file.write_text(CONFIG.format(port=self.port, backend=backend, **DEFAULTS | parts))
        return load(file, self.registry)

    @asynccontextmanager
    async def open(self, backend: int, **parts: str) -> AsyncIterator[int]:
        async with open_bus(self.load(backend, **parts), self.registry) as self.bus:
            (await connect_when_open(self.port))[1].close()
            yield self.port

    def states(self) -> list[str]:
        found = []
        for file in self.folder.rglob("*.db"):
            with closing(sqlite3.connect(file)) as db:
                found += [state for (state,) in db.execute("SELECT state FROM delivery ORDER BY id")]
        return found

    async def begin_post(self, key: str = "k") -> asyncio.StreamWriter:
        """The connection of a caller whose request is stored."""
        before = len(self.states())
        _, writer = await connect_when_open(self.port)
        writer.write(f"POST /old/x HTTP/1.1\r\nHost: esb\r\nIdempotency-Key: {key}\r\n\r\n".encode())
        await until(lambda: len(self.states()) > before)
        return writer

    def stored(self) -> bytes:
        return b"".join(file.read_bytes() for file in self.folder.rglob("*.db*"))


@pytest.fixture
def gateway(tmp_path: Path, registry: Registry, monkeypatch: pytest.MonkeyPatch) -> Gateway:
    monkeypatch.setenv("BACKEND_KEY", KEY)
    return Gateway(tmp_path, registry)


async def test_method_path_and_query_arrive_as_they_came(gateway: Gateway) -> None:
    rests = [
        "",
        "/",
        "/a%2Fb/%7e+%C3%A4//c;v=1/",
        "/@127.0.0.1:1/.well-known/a..b",
        "?a=1&a=2&b=&c&&d=%E4+%20/../?",
        "/{body}",
    ]
    calls = [*(f"{method} /old/x" for method in METHODS), *(f"GET /old{rest}" for rest in rests)]
    async with peer(*[answer(Connection="close")] * len(calls)) as backend, gateway.open(backend.port) as port:
        assert [(await ask(port, call))[0] for call in calls] == [200] * len(calls)
        assert (await ask(port, "GET /older"))[0] == 404
    assert [seen.line for seen in backend.seen] == [f"{call.replace('/old', '/api')} HTTP/1.1" for call in calls]
    assert {(seen.body, seen.headers.get("content-type")) for seen in backend.seen} == {(b"", None)}


async def test_a_body_arrives_untouched(gateway: Gateway) -> None:
    requests = [
        ("POST", gzip.compress(b"{}"), {"content-type": "application/json", "content-encoding": "gzip"}),
        ("POST", b"\x0b\x00\x80{}\x03", {"content-encoding": "br"}),
        ("PUT", b"\xe4" * 200_000, {"content-type": "text/plain; charset=x-old"}),
        ("POST", b"--B\r\n\r\nx\r\n--B--", {"content-type": "multipart/form-data; boundary=B"}),
        ("POST", b"a=%E4&a=", {"content-type": "application/x-www-form-urlencoded"}),
        ("DELETE", b"{ broken", {"content-type": "application/json"}),
        ("GET", b'{"query": 1}', {}),
    ]
    async with peer() as backend, gateway.open(backend.port) as port:
        for method, body, headers in requests:
            assert (await ask(port, f"{method} /old/x", body, **headers))[0] == 200
            seen = backend.seen[-1]
            assert seen.body == body
            assert {name: text for name, text in seen.headers.items() if name.startswith("content-")} == {
                **headers,
                "content-length": str(len(body)),
            }


async def test_a_route_that_reads_the_body_gets_it_unpacked(gateway: Gateway) -> None:
    async with peer() as backend, gateway.open(backend.port, route='do = [{ read = "json" }]') as port:
        await ask(port, "POST /old/x", gzip.compress(b"[1]"), content_encoding="gzip")
    assert backend.seen[0].body == b"[1]"
    assert "content-encoding" not in backend.seen[0].headers


async def test_every_status_goes_back_and_is_delivered_once(gateway: Gateway) -> None:
    statuses = [201, 302, 401, 401, 401, 404, 409, 429, *[500] * 6, 503, 504]
    script = [answer(status, f"is {status}", Retry_After="60") for status in statuses]
    async with peer(*script) as backend, gateway.open(backend.port) as port:
        for status in statuses:
            found, headers, body = await ask(port, "POST /old/x")
            assert (found, headers["retry-after"], body) == (status, "60", b"is %d" % status)
    assert len(backend.seen) == len(statuses)
    assert gateway.states() == ["delivered"] * len(statuses)


async def test_an_error_that_no_caller_waits_for_is_a_dead_letter(gateway: Gateway) -> None:
    async with peer(answer(404)) as backend, gateway.open(backend.port, reply="") as port:
        assert (await ask(port, "POST /old/x"))[0] == 202
        await until(lambda: gateway.states() == ["dead"])


async def test_a_post_whose_response_is_lost_is_parked(gateway: Gateway) -> None:
    reply = ', reply = { from = "old", timeout = "500ms" }'
    async with peer(Close()) as backend, gateway.open(backend.port, reply=reply) as port:
        assert (await ask(port, "POST /old/x"))[0] == 504
        await until(lambda: gateway.states() == ["parked"])
    assert len(backend.seen) == 1


async def test_a_get_is_answered_with_503_while_the_backend_is_down_or_loses_its_response(gateway: Gateway) -> None:
    async with peer(Close()) as backend, gateway.open(backend.port) as port:
        assert (await ask(port, "GET /old/x"))[0] == 503
    async with gateway.open(free_port()) as port:
        assert (await ask(port, "GET /old/x"))[0] == 503
    assert set(gateway.states()) == {"expired"}


async def test_a_post_that_is_still_sent_later_gets_202(gateway: Gateway) -> None:
    reply = ', reply = { answer = "200 after delivered", timeout = "200ms" }'
    async with gateway.open(free_port(), reply=reply) as port:
        assert (await ask(port, "POST /old/x"))[0] == 202


async def test_a_post_expires_while_the_backend_is_down(gateway: Gateway) -> None:
    async with gateway.open(free_port(), reply=', reply = { from = "old", timeout = "200ms" }') as port:
        status, headers, _ = await ask(port, "POST /old/x")
        assert (status, headers.get("retry-after")) == (504, None)
        await until(lambda: gateway.states() == ["expired"])
        assert json.loads((await ask(port, f"GET {headers['location']}"))[2])["state"] == "expired"


@pytest.mark.parametrize("is_down", [True, False])
async def test_a_get_without_a_response_fails_and_leaves_nothing(gateway: Gateway, is_down: bool) -> None:
    reply = ', reply = { from = "old", timeout = "500ms" }'
    async with peer(Close()) as backend, gateway.open(free_port() if is_down else backend.port, reply=reply) as port:
        assert (await ask(port, "GET /old/x"))[0] in (503, 504)
        await until(lambda: gateway.states() == ["expired"])


async def test_a_response_that_cannot_go_back_whole_is_a_502(gateway: Gateway) -> None:
    cut = answer(200, "12345", Connection="close")[:-1]
    script = [answer(200, "x" * 2000), cut, answer(999), answer(200, X_Name="a\x85")]
    async with peer(*script) as backend, gateway.open(backend.port, target='max_reply = "1kB"') as port:
        for _ in script:
            status, _, body = await ask(port, "POST /old/x")
            assert (status, json.loads(body)["code"]) == (502, "D454")
    assert len(backend.seen) == len(script)


async def test_headers_about_one_connection_do_not_go_back(gateway: Gateway) -> None:
    response = (
        "HTTP/1.1 200 OK\r\nConnection: X-Hop, keep-alive\r\nX-Hop: 1\r\nKeep-Alive: timeout=9\r\nUpgrade: h2\r\n"
        "Transfer-Encoding: chunked\r\nVary: A\r\nVary: B\r\nX-File: Größe.pdf\r\n\r\n2\r\nok\r\n0\r\n\r\n"
    )
    async with peer(response.encode()) as backend, gateway.open(backend.port) as port:
        _, headers, body = await ask(port, "GET /old/x")
    assert (body, headers["vary"], headers["x-file"]) == (b"ok", "A, B", "Größe.pdf")
    assert not headers.keys() & {"x-hop", "keep-alive", "upgrade", "transfer-encoding"}


@pytest.mark.parametrize(("patterns", "more"), [("[]", set()), ('["*"]', {"x-tenant"}), ('["cookie"]', {"cookie"})])
async def test_logins_and_overriding_headers_stay_behind(gateway: Gateway, patterns: str, more: set[str]) -> None:
    sent = {
        "authorization": "Bearer l0g1n-for-esb",
        "x-api-key": "l0g1n-for-esb",
        "cookie": "a=1",
        "x-tenant": "7",
        "x-original-url": "/private",
        "x-forwarded-for": "127.0.0.2",
        "x-http-method-override": "DELETE",
        "esb-request": "DELETE /old /other",
        "accept": "text/csv",
        "if-match": '"1"',
        "via": "1.0 first",
    }
    async with peer() as backend, gateway.open(backend.port, target=f"pass_headers = {patterns}") as port:
        await ask(port, "GET /old/x", **sent)
        await ask(port, "GET /old/x", connection="Accept, X-Tenant", accept="text/csv", x_tenant="7")
    first, second = backend.seen
    assert (first.line, first.headers["via"]) == ("GET /api/x HTTP/1.1", "1.0 first, 1.1 esb")
    assert first.headers.keys() & sent.keys() == {"accept", "if-match", "via", *more}
    assert len(first.names) == len(first.headers)
    assert not second.headers.keys() & {"accept", "x-tenant", "connection"}
    assert b"l0g1n-for-esb" not in gateway.stored()


async def test_a_secret_of_the_target_does_not_reach_the_caller(gateway: Gateway) -> None:
    packed = gzip.compress(f"key {KEY}".encode())
    echo = answer(400, packed, Content_Encoding="gzip", Set_Cookie=f"key={KEY}")
    async with peer(echo) as backend, gateway.open(backend.port, target='headers = { X-Key = "{secret:key}" }') as port:
        _, headers, body = await ask(port, "GET /old/x", accept_encoding="br", x_key="mine")
    assert (backend.seen[0].headers["x-key"], backend.seen[0].headers["accept-encoding"]) == (KEY, "identity")
    assert (body, headers["set-cookie"]) == (b"key ***", "key=***")


async def test_the_session_of_the_target_does_not_reach_the_caller(gateway: Gateway) -> None:
    async with peer(answer(Set_Cookie="a=1")) as backend, gateway.open(backend.port, target="cookies = true") as port:
        status, headers, _ = await ask(port, "GET /old/x")
    assert (status, headers.get("set-cookie")) == (200, None)


async def test_an_idempotency_key_does_not_answer_another_request(gateway: Gateway) -> None:
    async with peer(answer(201)) as backend, gateway.open(backend.port) as port:
        calls = ["POST /old/a", "POST /old/a", "POST /old/b", "POST /old/a?x=1", "DELETE /old/a"]
        assert [(await ask(port, call, idempotency_key="k"))[0] for call in calls] == [201, 201, 200, 200, 200]
    assert len(backend.seen) == 4


@pytest.mark.parametrize(
    ("base", "source", "location", "expected"),
    [
        ("/api/", "* /old/{rest...}", "/api/x?y", "/old/x?y"),
        ("/api", "* /old/{rest...}", "/apiary", "/apiary"),
        ("", "* /old/{rest...}", "https://example.org/x", "https://example.org/x"),
        ("", "* /old/{rest...}", "//example.org/x", "//example.org/x"),
        ("/api", "* /{rest...}", "/api", "/"),
        ("/api", "* /{rest...}", "/api//example.org", "/api//example.org"),
    ],
)
async def test_a_redirect_within_the_backend_gets_the_prefix(
    gateway: Gateway, base: str, source: str, location: str, expected: str
) -> None:
    async with (
        peer(answer(302, Location=location)) as backend,
        gateway.open(backend.port, base=base, source=source) as port,
    ):
        assert (await ask(port, "GET /old/x"))[1]["location"] == expected


async def test_a_caller_cannot_leave_the_prefix_or_the_host(gateway: Gateway) -> None:
    async with peer() as backend, peer() as other, gateway.open(backend.port, base="") as port:
        assert {rest: (await ask(port, f"GET /old/{rest}"))[0] for rest in WAYS_OUT} == dict.fromkeys(WAYS_OUT, 400)
        assert not backend.seen
        host = f"127.0.0.1:{other.port}"
        for call in (f"GET /old/@{host}/", f"GET /old?@{host}/", f"GET http://{host}/old/x"):
            assert (await ask(port, call))[0] == 200
    assert (len(backend.seen), other.connections) == (3, 0)


async def test_a_parameter_of_the_prefix_is_no_way_out(gateway: Gateway) -> None:
    parts = {"source": "* /{shop}/{rest...}", "base": "/api/{source.path.shop}"}
    async with peer() as backend, gateway.open(backend.port, **parts) as port:
        assert [(await ask(port, f"GET /{shop}/x"))[0] for shop in ("north", "..%2Fprivate")] == [200, 400]
    assert [seen.line for seen in backend.seen] == ["GET /api/north/x HTTP/1.1"]


@pytest.mark.parametrize(
    "line", ["", "GET /old /../x", "GET /old @127.0.0.1/", "TRACE /old /x", "GET /old /x HTTP/1.0"]
)
def test_the_target_refuses_a_request_that_no_source_has_written(line: str) -> None:
    with pytest.raises(Rejected):
        read_request(line)


def test_a_whole_path_wins_over_a_prefix_and_a_long_prefix_over_a_short_one() -> None:
    router: Router[str] = Router()
    for text in ("* /{a...}", "GET /old/{b...}", "GET /old/{id}/x/{c...}", "GET /old/{id}", "GET /old/*"):
        router.add(parse_pattern(text), text)
    assert router.match("GET", "/old/7") == ("GET /old/{id}", {"id": "7"})
    assert router.match("GET", "/old/*") == ("GET /old/*", {})
    assert router.match("GET", "/old/7/x/y/z") == ("GET /old/{id}/x/{c...}", {"id": "7", "c": "y/z"})
    assert router.match("GET", "/old") == ("GET /old/{b...}", {"b": ""})
    assert router.match("PUT", "/old/7") == ("* /{a...}", {"a": "old/7"})


@pytest.mark.parametrize(
    ("parts", "words"),
    [
        ({"source": "* /old/{id}"}, "not an HTTP source with a prefix"),
        ({"source": "* /{rest...}/x"}, "mixes text and a parameter"),
        ({"base": "/api?a=1"}, "the query is that of the caller"),
        ({"target": "redirects = true"}, "passed on as they are"),
    ],
)
def test_the_check_refuses_what_cannot_be_passed_on(gateway: Gateway, parts: dict[str, str], words: str) -> None:
    with pytest.raises(ConfigError) as raised:
        gateway.load(**parts)
    assert any(words in problem.message for problem in raised.value.problems)


async def test_nginx_answers_through_the_bus_as_it_does_directly(gateway: Gateway, nginx: Nginx) -> None:
    etag = (await ask(nginx.port, "GET /api/list"))[1]["etag"]
    requests: list[tuple[str, dict[str, str], int]] = [
        ("GET /api/list", {}, 200),
        ("HEAD /api/list", {}, 200),
        ("GET /api/list", {"if_none_match": etag}, 304),
        ("GET /api/list", {"range": "bytes=1-4"}, 206),
        ("GET /api/none", {}, 404),
        ("POST /api/broken", {}, 500),
        ("POST /api/list", {}, 405),
        ("GET /api/echo/%2F?a=&a=%e4", {}, 200),
        ("POST /api/login", {}, 204),
    ]
    async with gateway.open(nginx.port) as port:
        for call, headers, status in requests:
            direct, passed = (
                await ask(nginx.port, call, **headers),
                await ask(port, call.replace("/api", "/old"), **headers),
            )
            assert passed[0] == status
            assert passed == (direct[0], {**direct[1], "date": passed[1]["date"]}, direct[2])
        _, headers, body = await ask(port, "GET /old/list", accept_encoding="gzip")
        assert (headers["content-encoding"], gzip.decompress(body).decode()) == ("gzip", FILES["api/list"])
        assert (await ask(port, "GET /old/articles"))[1]["location"] == "/old/articles/"
        assert (await ask(port, "PUT /old/new", body))[0] == 201
        assert (nginx.files / "api" / "new").read_bytes() == body
        assert (await ask(nginx.port, "GET /api/..%2fprivate"))[2] == b"private"
        assert {(await ask(port, f"GET /old/{rest}"))[0] for rest in WAYS_OUT} == {400}


async def test_each_cookie_of_nginx_goes_back_and_none_is_stored(gateway: Gateway, nginx: Nginx) -> None:
    async with gateway.open(nginx.port) as port, aiohttp.ClientSession() as client:
        response = await client.post(f"http://127.0.0.1:{port}/old/login", headers={"Idempotency-Key": "k"})
    cookies = response.headers.getall("Set-Cookie")
    assert len(response.headers.getall("Server")) == 1
    assert cookies == ["session=s3ss10n-of-a-caller; Expires=Wed, 21 Oct 2099 07:28:00 GMT", "sizes=a,b=c"]
    assert b"/login" in gateway.stored()
    assert b"s3ss10n" not in gateway.stored()


PATIENT = ', reply = { from = "old", timeout = "10m" }'
LATE = ', reply = { from = "old", timeout = "10m", late = "deliver" }'


async def test_an_unsent_post_ends_when_its_caller_leaves_and_its_key_is_free(gateway: Gateway) -> None:
    async with peer(answer(201)) as backend, gateway.open(backend.port, reply=PATIENT) as port:
        flow = gateway.bus.outbound.lanes["old"].flow
        flow.stop(Pause("maintenance", by="anna"))
        for _ in range(3):
            (await gateway.begin_post()).close()
            await until(lambda: set(gateway.states()) == {"expired"})
        flow.resume()
        assert [(await ask(port, "POST /old/x", idempotency_key="k"))[0] for _ in range(2)] == [201, 201]
    assert len(backend.seen) == 1


async def test_a_post_that_waits_for_the_rate_limit_ends_with_its_caller(gateway: Gateway) -> None:
    async with peer() as backend, gateway.open(backend.port, reply=PATIENT, target='limit = "1/h"') as port:
        await ask(port, "POST /old/x")
        (await gateway.begin_post()).close()
        await until(lambda: gateway.states() == ["delivered", "expired"])


async def test_a_copy_outlives_the_caller_of_a_post(gateway: Gateway) -> None:
    route = 'do = [{ tap = "audit" }]\n[target.audit]\nfile = "audit"\npaused = "maintenance"'
    async with gateway.open(free_port(), reply=PATIENT, route=route):
        (await gateway.begin_post()).close()
        await until(lambda: sorted(gateway.states()) == ["due", "expired"])


async def test_a_post_that_waits_for_a_lookup_ends_with_its_caller(gateway: Gateway) -> None:
    route = 'do = [{ enrich = "user", with = "A", into = "local.user" }]\n[target.user]\npaused = "maintenance"\n'
    route += f'http = "GET http://127.0.0.1:{free_port()}/"'
    async with gateway.open(free_port(), reply=PATIENT, route=route):
        (await gateway.begin_post()).close()
        await until(lambda: gateway.states() == ["expired"])


async def test_a_post_that_is_under_way_keeps_its_result_for_the_repeat(gateway: Gateway) -> None:
    async def answer_when_gone(_: object, writer: asyncio.StreamWriter) -> None:
        await until(lambda: not any(map(replies.is_awaited, replies._waiting)))
        writer.write(answer(201))

    async with peer(answer_when_gone) as backend, gateway.open(backend.port, reply=PATIENT) as port:
        replies = gateway.bus.pending_replies
        caller = await gateway.begin_post()
        await until(lambda: backend.seen)
        caller.close()
        await until(lambda: gateway.states() == ["delivered"])
        assert (await ask(port, "POST /old/x", idempotency_key="k"))[0] == 201
    assert len(backend.seen) == 1


async def test_a_post_goes_on_while_its_repeat_waits(gateway: Gateway) -> None:
    async with peer(answer(503), answer(201)) as backend, gateway.open(backend.port, reply=PATIENT) as port:
        await ask(port, "POST /old/x", idempotency_key="k")
        flow, waiting = gateway.bus.outbound.lanes["old"].flow, gateway.bus.pending_replies._waiting
        flow.stop(Pause("maintenance", by="anna"))
        first = await gateway.begin_post()
        second = asyncio.ensure_future(ask(port, "POST /old/x", idempotency_key="k"))
        await until(lambda: list(map(len, waiting.values())) == [2])
        first.close()
        await until(lambda: list(map(len, waiting.values())) == [1])
        flow.resume()
        assert (await second)[0] == 201


async def test_a_late_post_outlives_its_caller_and_a_response_that_asks_for_a_retry(gateway: Gateway) -> None:
    async with (
        peer(answer(503, retry_after="0"), answer(201)) as backend,
        gateway.open(backend.port, reply=LATE) as port,
    ):
        flow = gateway.bus.outbound.lanes["old"].flow
        flow.stop(Pause("maintenance", by="anna"))
        (await gateway.begin_post()).close()
        await until(lambda: not gateway.bus.pending_replies._waiting)
        flow.resume()
        await until(lambda: gateway.states() == ["delivered"])
        assert len(backend.seen) == 2
        assert (await ask(port, "POST /old/x", idempotency_key="k"))[0] == 201


async def test_an_unsent_post_ends_at_the_worker_that_owns_its_key(gateway: Gateway) -> None:
    gateway.load(free_port(), reply=f'{PATIENT}, keep = "all"', target='paused = "maintenance"')
    bus = BusProcess(gateway.folder, [*ESB, "run", "--workers", "2"])
    async with bus.running(gateway.port):
        for key in "abcdefgh":
            (await gateway.begin_post(key)).close()
        await until(lambda: gateway.states() == ["expired"] * 8)


@pytest.mark.parametrize("target", ["", "concurrency = 2"], ids=["at its node", "through the broker"])
async def test_an_unsent_post_ends_on_a_node(
    gateway: Gateway, broker: Rabbit, target: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    url = urlsplit(broker.url)
    monkeypatch.setenv("BACKEND_KEY", url.password)
    bus = f"""name = "g{uuid4().hex[:8]}"
    homes = false
    broker = "amqp://{url.hostname}:{url.port}{url.path}"
    broker_user = "{url.username}"
    broker_password = "secret:key"
    """
    async with gateway.open(free_port(), reply=PATIENT, bus=bus, target=target):
        with closing(await gateway.begin_post()):
            await until(lambda: gateway.bus.outbound.lanes["old"].outcomes.outage.has_failed)
        await until(lambda: gateway.states() == ["expired"])


async def test_an_unsent_post_ends_after_a_crash(gateway: Gateway) -> None:
    gateway.load(free_port(), reply=f'{PATIENT}, keep = "all"', target='paused = "maintenance"')
    bus = BusProcess(gateway.folder)
    async with bus.running(gateway.port):
        with closing(await gateway.begin_post()):
            bus.kill()
            bus.start()
            await bus.ready(gateway.port)
            await until(lambda: gateway.states() == ["expired"])


@pytest.mark.parametrize("reply", [PATIENT, LATE], ids=["expire", "deliver"])
async def test_a_response_that_asks_for_a_retry_is_not_saved_for_the_key(gateway: Gateway, reply: str) -> None:
    script = [answer(503), answer(429), answer(408), answer(409, retry_after="1"), answer(500)]
    async with peer(*script) as backend, gateway.open(backend.port, reply=reply) as port:
        statuses = [(await ask(port, "POST /old/x", idempotency_key="k"))[0] for _ in range(6)]
    assert statuses == [503, 429, 408, 409, 500, 500]


@pytest.mark.parametrize(
    ("target", "name"),
    [
        ('pass_headers = ["Cookie"]', "cookie"),
        ('pass_headers = ["*"]', "x_tenant"),
        ('pass_headers = ["x-forwarded-user"]', "x_forwarded_user"),
        ('pass_headers = ["cf-access-jwt-assertion"]', "cf_access_jwt_assertion"),
        ("""headers = { User = "{header['x-user']}" }""", "x_user"),
    ],
)
async def test_a_repeated_key_does_not_get_the_response_of_another_caller(
    gateway: Gateway, target: str, name: str
) -> None:
    async with (
        peer(answer(body="ann"), answer(body="bob")) as backend,
        gateway.open(backend.port, target=target) as port,
    ):
        for number, user in enumerate(["ann", "bob", "ann"]):
            headers = {name: user, "idempotency_key": "1", "x_request_id": str(number)}
            assert (await ask(port, "POST /old/x", **headers))[2] == user.encode()


@pytest.mark.parametrize("jar", ["true", '"erp"'])
async def test_the_session_of_a_caller_is_not_sent_for_the_next(gateway: Gateway, jar: str) -> None:
    login = answer(Set_Cookie="session=ann; Path=/")
    async with peer(login) as backend, gateway.open(backend.port, target=f"cookies = {jar}") as port:
        await ask(port, "POST /old/login")
        await ask(port, "GET /old/account")
    assert "cookie" not in backend.seen[1].headers


@pytest.mark.parametrize(
    "parts",
    [
        {},
        {"target": "cookies = true"},
        {"target": "response_headers = []"},
        {"target": "partial = true"},
        {"target": 'pass_headers = ["Host", "x-*"]'},
        {"source": "GET /old/{rest...}", "route": 'once_for = "1h"'},
    ],
)
def test_a_setting_without_effect_gets_a_warning(gateway: Gateway, parts: dict[str, str]) -> None:
    gateway.load(**parts)
    _, warnings = load_with_warnings(gateway.folder / "routes.toml", gateway.registry, {}, gateway.folder)
    assert [problem.code for problem in warnings].count("W309") == bool(parts)


async def test_the_headers_that_are_left_out_are_recorded_by_name(gateway: Gateway) -> None:
    async with peer() as backend, gateway.open(backend.port) as port:
        await ask(port, "GET /old/x", x_tenant="7", authorization="Basic x", cookie="a=1", accept="*/*")
    assert b"x-tenant (not in pass_headers)" in gateway.stored()
    assert b"left out: authorization, cookie" in gateway.stored()


async def test_a_get_route_answers_head_unless_it_has_an_effect(gateway: Gateway) -> None:
    routes = """[route.own]
    from = { http = "GET /own", reply = "from:route:own" }
    do = [{ reply = "{source.method}" }]
    [route.hook]
    from = { http = "GET /hook" }
    to = ["audit"]
    [target.audit]
    file = "audit"
    """
    async with peer() as backend, gateway.open(backend.port, source="GET /old/{rest...}", route=routes) as port:
        _, of_get, _ = await ask(port, "GET /own")
        status, headers, body = await ask(port, "HEAD /own")
        assert (status, headers["content-length"], body) == (200, of_get["content-length"], b"")
        assert [(await ask(port, f"HEAD {path}"))[0] for path in ("/old/x", "/hook")] == [200, 405]
        assert [(await ask(port, f"PUT {path}"))[1]["allow"] for path in ("/own", "/hook")] == ["GET, HEAD", "GET"]
    assert [seen.line for seen in backend.seen] == ["HEAD /api/x HTTP/1.1"]


@pytest.mark.parametrize(("token", "is_paused"), [("{source.query.token}", False), ("{secret:key}", True)])
async def test_only_a_refused_login_of_the_bus_pauses_a_lookup(gateway: Gateway, token: str, is_paused: bool) -> None:
    async with peer(*[answer(401)] * 3) as backend:
        routes = f"""[route.me]
        from = {{ http = "GET /me", reply = "from:me" }}
        to = ["me"]
        [target.me]
        http = "GET {backend.url()}"
        headers = {{ X-User = "{token}" }}
        """
        async with gateway.open(backend.port, route=routes) as port:
            await asyncio.gather(*(ask(port, "GET /me?token=wrong") for _ in range(3)))
            assert (gateway.bus.outbound.lanes["me"].flow.pause is not None) == is_paused
