"""The login `login` with servers as they are."""

import asyncio
import json
import shutil
from urllib.parse import parse_qs

import pytest
from click.testing import CliRunner
from support.api_bus import api_bus
from support.bus_process import BusProcess, typed
from support.http_peer import Close, answer, peer
from support.logins import PASSWORD, SapGateway, opened_target, order, write_login
from support.soap_server import FOLDER, ORDER
from support.waiting import until

from esb import ConfigError, DeliveryError, Rejected, Unauthorized, Unavailable
from esb.cli import esb
from esb.clock import VirtualClock
from esb.engine.delivery.sent_record import SentRecorder

BEARER = 'send = { Authorization = "Bearer {body.token}" }\n'
SAP = """login = "GET http://127.0.0.1:{port}/sap/API_SRV{slash}"
auth = "user"
headers = {{ X-CSRF-Token = "Fetch" }}
send = {{ X-CSRF-Token = "{{header['X-CSRF-Token']}}" }}
refused = "status == 403 && header['x-csrf-token'] == 'Required'"
[auth.user]
basic = "ESB"
password = "secret:pw"
"""


def token(text="token-1", **fields):
    return answer(200, json.dumps({"token": text, **fields}), content_type="application/json")


def erp(folder, server, keys=BEARER, more="", clock=None, path="/login"):
    return opened_target(write_login(folder, f'login = "POST {server.url(path)}"\n{keys}', server.url(), more), clock)


def sap(folder, gateway, slash="/", more=""):
    keys = SAP.format(port=gateway.server_port, slash=slash)
    return write_login(folder, keys, f"http://127.0.0.1:{gateway.server_port}/sap/API_SRV/Orders", more)


@pytest.mark.parametrize("more", ["", "cookies = true"])
async def test_concurrent_deliveries_share_one_csrf_token_and_one_renewal(tmp_path, more):
    with SapGateway(PASSWORD).serving() as gateway:
        gateway.socket.listen(32)
        async with opened_target(sap(tmp_path, gateway, more=more)) as target:
            for fetches in (1, 2):
                await asyncio.gather(*(target.deliver(order()) for _ in range(8)))
                assert (gateway.fetches, len(gateway.created)) == (fetches, 8 * fetches)
                gateway.sessions.clear()


async def test_a_403_that_is_not_about_the_token_rejects_the_delivery(tmp_path):
    with SapGateway(PASSWORD).serving() as gateway:
        async with opened_target(sap(tmp_path, gateway)) as target:
            with pytest.raises(Rejected, match="403"):
                await target.deliver(order(b'"forbidden"'))
        assert gateway.fetches == 1


async def test_a_redirect_without_the_value_names_its_address(tmp_path):
    with SapGateway(PASSWORD).serving() as gateway:
        async with opened_target(sap(tmp_path, gateway, slash="")) as target:
            with pytest.raises(Unauthorized, match=r"307.*points to /sap/API_SRV/,"):
                await target.deliver(order())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("keys", "path", "read"),
    [
        ('json = { a = [{ password = "secret:pw" }], n = 1 }', "/", lambda seen: json.loads(seen.body)["a"][0]["password"]),
        ('form = { password = "secret:pw" }', "/", lambda seen: parse_qs(seen.body.decode())["password"][0]),
        ("", "/?a=1&pwd=secret:pw&b=2", lambda seen: parse_qs(seen.line)["pwd"][0]),
        ('headers = { X-Key = "k{secret:pw}k" }', "/", lambda seen: seen.headers["x-key"].encode("latin-1").decode()[1:-1]),
        (
            """body = '{"p": "secret:pw"}'\nheaders = { content-type = "application/json" }""", "/",
            lambda seen: json.loads(seen.body)["p"],
        ),
    ],
)  # fmt: skip
async def test_a_secret_is_escaped_for_its_place(tmp_path, keys, path, read):
    async with peer(token()) as server, erp(tmp_path, server, BEARER + keys, path=path) as target:
        await target.deliver(order())
    assert read(server.seen[0]) == PASSWORD
    assert server.seen[1].headers["authorization"] == "Bearer token-1"


async def test_xml_goes_out_and_comes_back(tmp_path):
    keys = """body = "<p>secret:pw</p>"\nheaders = { Content-Type = "text/xml" }
send = { X-Session = "id={body.Envelope.Body.result.sessionId}" }"""
    xml = '<s:Envelope xmlns:s="urn:s" xmlns="urn:p"><s:Body><result><sessionId>007</sessionId></result></s:Body></s:Envelope>'
    async with peer(answer(200, xml, content_type="text/xml")) as server, erp(tmp_path, server, keys) as target:
        await target.deliver(order())
    assert server.seen[0].body.decode() == "<p>pa&amp;ss &quot;wörd&quot; &lt;1&gt;+</p>"
    assert server.seen[1].headers["x-session"] == "id=007"


@pytest.mark.parametrize(("body", "media"), [('"abc"', "application/json"), ("abc\n", "text/plain")])
async def test_the_whole_body_is_the_token_and_basic_goes_with_the_login_only(tmp_path, body, media):
    keys = 'user = "esb"\npassword = "secret:pw"\nsend = { X-Session = "{body}" }'
    async with peer(answer(201, body, content_type=media)) as server, erp(tmp_path, server, keys) as target:
        await target.deliver(order())
    assert server.seen[0].headers["authorization"].startswith("Basic ZXNiOn")
    assert server.seen[1].headers["x-session"] == "abc"
    assert "authorization" not in server.seen[1].headers


async def test_a_response_cannot_name_a_secret(tmp_path):
    keys = 'send = { X-Key = "{body.token} {secret:key} secret:key" }'
    async with peer(token("secret:pw")) as server:
        file = write_login(tmp_path, f'login = "POST {server.url()}"\n{keys}', server.url(), key="k")
        async with opened_target(file) as target:
            await target.deliver(order())
    assert server.seen[1].headers["x-key"] == "secret:pw k k"


async def test_cookies_of_a_redirect_are_sent_replaced_and_deleted(tmp_path):
    cookies = "id=1; Expires=Wed, 21 Oct 2099 07:28:00 GMT\r\nSet-Cookie: XSRF=x; Path=/\r\nSet-Cookie: old=; Max-Age=0"
    script = (
        answer(302, location="/home", set_cookie=cookies),
        answer(set_cookie="id=2\r\nSet-Cookie: XSRF=; Max-Age=0"),
    )
    async with peer(*script) as server, erp(tmp_path, server, 'send = { X-XSRF = "{cookie.XSRF}" }') as target:
        await target.deliver(order())
        await target.deliver(order())
    assert [seen.headers["cookie"] for seen in server.seen[1:]] == ["id=1; XSRF=x", "id=2"]
    assert server.seen[2].headers["x-xsrf"] == "x"


@pytest.mark.slow
@pytest.mark.parametrize(
    "end",
    [
        lambda now: 600, lambda now: "600", lambda now: "10m", lambda now: int(now) + 600,
        lambda now: int(now * 1000) + 600_000, lambda now: "2030-01-01T01:10:00+01:00",
        lambda now: "2030-01-01T00:10:00.000Z", None,
    ],
)  # fmt: skip
async def test_a_session_is_renewed_shortly_before_its_end(tmp_path, end):
    clock = VirtualClock()
    clock.advance(1_893_456_000 - clock.now())
    keys = BEARER + ('lifetime = "10m"' if end is None else 'lifetime = "{body.end}"')
    script = token(end=end and end(clock.now())), answer(), answer(), token("token-2")
    async with peer(*script) as server, erp(tmp_path, server, keys, clock=clock) as target:
        for seconds in (0, 539, 2):
            clock.advance(seconds)
            await target.deliver(order())
    assert [seen.headers.get("authorization", "")[-1:] for seen in server.seen] == ["", "1", "1", "", "2"]


async def test_a_missing_lifetime_is_logged(tmp_path, caplog):
    async with peer(token()) as server, erp(tmp_path, server, BEARER + 'lifetime = "{body.end}"') as target:
        await target.deliver(order())
    assert "no lifetime for {body.end}" in caplog.text


@pytest.mark.parametrize(
    ("refused", "refusal"),
    [
        ("", answer(401)),
        ('refused = "status == 302"', answer(302, location="/login")),
        ("refused = \"body.error == 'expired'\"", answer(200, '{"error": "expired"}')),
    ],
)
async def test_a_refused_request_is_repeated_once_with_a_new_session(tmp_path, refused, refusal):
    script = token(), refusal, token("token-2"), answer(200, "{}"), refusal, token("token-3"), refusal
    async with peer(*script) as server, erp(tmp_path, server, BEARER + refused) as target:
        await target.deliver(order(b"[1]"))
        assert (server.seen[3].headers["authorization"], server.seen[3].body) == ("Bearer token-2", b"[1]")
        with pytest.raises(Unauthorized, match="refused the session"):
            await target.deliver(order())
    assert len(server.seen) == 7


@pytest.mark.parametrize(
    ("refused", "refusal"),
    [
        ("body.code == 4010", answer(200, '{"code": "4010"}')),
        ("body.Fault.Code >= 4000", answer(200, "<Fault><Code>4010</Code></Fault>", content_type="text/xml")),
        ("body.expired", answer(200, '{"expired": "true"}')),
        ('body.result != "OK"', answer(200, '{"result": null}')),
        ("body.code != 0", answer(200, '{"code": "7"}')),
    ],
)
async def test_refused_compares_values_as_a_route_does_and_is_false_without_its_field(tmp_path, refused, refusal):
    script = token(), refusal, token("token-2"), answer(200, "{}"), answer(204)
    async with peer(*script) as server, erp(tmp_path, server, f"{BEARER}refused = '{refused}'") as target:
        await target.deliver(order())
        await target.deliver(order())
    assert [seen.headers.get("authorization") for seen in server.seen[2:]] == [None, "Bearer token-2", "Bearer token-2"]


async def test_a_code_in_a_string_that_means_success_is_no_refusal(tmp_path):
    keys = BEARER + 'refused = "body.code != 0"'
    async with peer(token(), answer(200, '{"code": "0"}')) as server, erp(tmp_path, server, keys) as target:
        await target.deliver(order())
    assert len(server.seen) == 2


@pytest.mark.parametrize("ok", ["body.code == 0", "body.success"])
async def test_ok_and_the_templates_of_a_login_compute_as_a_route_does(tmp_path, ok):
    keys = f'ok = "{ok}"\nsend = {{ X-Session = "{{body.total / 4}} {{timestamp(body.since)}}" }}'
    granted = token(code="0", success="true", total=10, since="2027-01-05T11:00:00Z")
    berlin = '[bus]\ntime_zone = "Europe/Berlin"'
    async with peer(granted, answer()) as server, erp(tmp_path, server, keys, berlin) as target:
        await target.deliver(order())
    assert server.seen[1].headers["x-session"] == "2.5 2027-01-05T12:00:00+01:00"


async def test_a_streamed_body_waits_for_its_next_attempt(tmp_path):
    async with peer(token(), answer(401), token("token-2")) as server, erp(tmp_path, server) as target:
        with pytest.raises(Unauthorized):
            await target.deliver(order(b"x" * 3_000_000))
        await target.deliver(order(b"x" * 3_000_000))
    assert (server.seen[3].headers["authorization"], len(server.seen[3].body)) == ("Bearer token-2", 3_000_000)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("response", "code", "reason"),
    [
        (answer(401, json.dumps({"wrong": PASSWORD})), "D520", "with 401"),
        (answer(503, PASSWORD), "D521", "with 503"),
        (Close(), "D521", "the login call"),
        (
            answer(200, '{"good": true, "data": {"jwt": "token-1"}}'),
            "D520",
            "{body.token}. The response has body.good, body.data.jwt",
        ),
        (token("", good=True), "D520", "is empty"),
        (token(None, good=True), "D520", "no value"),
        (token("a\r\nX: 1", good=True), "D520", "line break"),
        (token(good=False), "D520", "`ok` is false"),
        (answer(200, "<html>", content_type="text/html"), "D520", "Content-Type of the response is text/html"),
    ],
)
async def test_a_failed_login_is_tried_once_for_all_and_shows_no_secret(tmp_path, response, code, reason):
    keys = BEARER + 'form = { password = "secret:pw" }\nok = "body.good"'
    async with peer(response) as server, erp(tmp_path, server, keys, path="/?key=secret:pw") as target:
        errors = await asyncio.gather(*(target.deliver(order()) for _ in range(4)), return_exceptions=True)
    assert len(server.seen) == 1
    for error in errors:
        assert isinstance(error, Unauthorized if code == "D520" else Unavailable)
        assert error.code == code
        assert reason in str(error)
        assert not any(part in f"{error} {error.evidence}" for part in ("pa&ss", "pa%26ss", "token-1"))


async def test_fetched_values_are_hidden_in_a_response_that_repeats_them(tmp_path):
    renewed = answer(200, '{"token": "token-2"}', set_cookie="id=cookie-2")
    script = token(), answer(401), renewed, answer(200, "seen token-1, token-2, cookie-2")
    sent, recorder = order(), SentRecorder()
    async with peer(*script) as server, erp(tmp_path, server, 'send = { X-Who = "sid={body.token};v=1" }') as target:
        receipt = await target.deliver(sent)
    recorder.prepare(sent.exchange, frozenset())
    assert recorder.note(receipt.note) == "200 seen ***, ***, ***"


async def test_a_login_call_goes_with_a_token_of_oauth2(tmp_path):
    script = answer(200, '{"access_token": "access"}'), token()
    async with peer(*script) as server:
        keys = f'send.X-Csrf = "{{body.token}}"\nauth = "o"\n[auth.o]\noauth2 = "{server.url()}"\nid = "a"\nsecret = "secret:pw"'
        async with erp(tmp_path, server, keys) as target:
            await target.deliver(order())
    assert [seen.headers["authorization"] for seen in server.seen[1:]] == ["Bearer access"] * 2


async def test_a_refusal_behind_a_redirect_brings_no_session_to_another_host(tmp_path):
    async with (
        peer(answer(401)) as other,
        peer(answer(200, '{"token": "t"}', set_cookie="id=1"), answer(307, location=other.url())) as server,
        erp(tmp_path, server, 'send = { X-Who = "{body.token}" }', "redirects = true") as target,
    ):
        with pytest.raises(DeliveryError):
            await target.deliver(order())
    assert [{"x-who", "cookie"} & seen.headers.keys() for seen in other.seen] == [set()]


async def test_egress_holds_for_a_host_in_a_secret(tmp_path):
    async with peer() as server, peer() as other:
        egress = f'[bus]\negress = ["127.0.0.1:{server.port}"]'
        file = write_login(tmp_path, f'login = "POST {other.url()}"', server.url(), egress)
        checked = await asyncio.to_thread(CliRunner().invoke, esb, ["check", "-f", str(file)])
        assert f'E680 auth "erp": 127.0.0.1:{other.port}' in checked.output
        file = write_login(
            tmp_path, f'login = "POST http://secret:host:{other.port}/"', server.url(), egress, host="localhost"
        )
        async with opened_target(file) as target:
            with pytest.raises(Unavailable, match=r"not in \[bus\] egress"):
                await target.deliver(order())
    assert other.connections == 0


CALL, OAUTH = 'login = "POST https://a.example/"\n', 'oauth2 = "https://a.example/"\nid = "a"\n'


@pytest.mark.slow
@pytest.mark.parametrize(
    ("keys", "problem"),
    [
        ('login = "https://a.example/"', "E520 .*not a method"),
        ('login = "POST https://u:p@a.example/"', "E520 .*without a user"),
        ('login = "POST https://a.example/?password=abc"', "E172"),
        (CALL + 'json = { user = { password = "abc" } }', "E172"),
        (CALL + 'body = "<a>secret:nobody</a>"', "E213"),
        (CALL + "json = {}\nform = {}", "E520 .*both json and form"),
        (CALL + 'user = "a"', "E520 .*go together"),
        (CALL + "cookies = false", "E520 .*nothing of the response"),
        (CALL + 'lifetime = "soon"', "E520 .*not a duration"),
        (CALL + 'send = { A = "{reply.token}" }', "reply"),
        (CALL + 'send = { "A b" = "x" }', "E520 .*not a header"),
        (CALL + 'send = "x"', "E112"),
        (CALL + 'refused = "status =="', "E220"),
        (CALL + 'auth = "erp"', "E520 .*cannot be used for a login call"),
        (CALL + 'auth = "nobody"', "E209"),
        (OAUTH + 'private_key = "abc"', "E172"),
        (OAUTH + 'private_key = "secret:pw"\nsecret = "secret:pw"', "E520 .*both secret"),
        (OAUTH + 'private_key = "secret:pw"\nalgorithm = "HS256"', "HS256"),
        (OAUTH + 'private_key = "secret:pw"\nthumbprint = "abc"', "E520 .*thumbprint"),
        (OAUTH + 'grant = "jwt-bearer"', "E520 .*private_key"),
        (OAUTH + 'authorize = "https://a.example/"\nrefresh_token = "secret:pw"', "E520 .*keep one"),
        (OAUTH + 'form = { grant_type = "password", password = "abc" }', "E172"),
    ],
)
async def test_the_check_finds_a_request_that_cannot_work(tmp_path, keys, problem):
    with pytest.raises(ConfigError, match=problem):
        async with opened_target(write_login(tmp_path, keys)):
            pass


@pytest.mark.slow
async def test_a_poll_an_enrich_and_a_target_share_a_session_that_nothing_shows(tmp_path):
    script = token(), answer(401), token("token-2"), answer(200, '{"id": 1}'), *[answer(200, '{"by": "token-2"}')] * 2
    async with peer(*script) as server:
        poll = f'{{ poll = "GET {server.url()}", every = "1h", auth = "erp" }}'
        steps = '[{ read = "json" }, { enrich = "erp", with = "{body}", into = "body.found" }, { set = { "body.found" = "1" } }, { write = "json" }]'
        more = f'[route.polled]\nfrom = {poll}\ndo = {steps}\nonce_for = "1m"\nto = ["erp"]'
        write_login(tmp_path, f'login = "POST {server.url("/?key=secret:pw")}"\n{BEARER}', server.url(), more)
        async with BusProcess(tmp_path).running() as bus:
            await until(lambda: len(server.seen) == 6, seconds=30)
            message = (await bus.ask("/messages"))[1]["messages"][0]["id"]
            code, shown = await typed(tmp_path, "messages", "show", message, "--body")
    assert [seen.headers["authorization"] for seen in server.seen[3:]] == ["Bearer token-2"] * 3
    assert code == 0, shown
    assert "***" in shown
    assert not any(part in shown + bus.tail() for part in ("token-2", "pa%26ss"))


async def test_a_token_goes_into_the_query_and_the_body_and_is_renewed_there(tmp_path):
    keys = 'query = { sid = "{body.token}" }\nfields = { "auth.session" = "s-{body.token}" }\ncookies = false'
    echo = answer(200, '{"next": "/?sid=token%202"}', content_type="application/json")
    async with peer(token(), answer(401), token("token 2"), echo) as server, erp(tmp_path, server, keys) as target:
        receipt = await target.deliver(delivery := order(b'{"n": 1.10}'))
    assert [seen.line.split()[1] for seen in server.seen[1::2]] == ["/orders?sid=token-1", "/orders?sid=token%202"]
    assert server.seen[3].body == b'{"n":1.10,"auth":{"session":"s-token 2"}}'
    assert "token" not in repr(receipt) + delivery.exchange.address + repr(delivery.exchange.answer)


async def test_a_session_id_goes_into_a_header_block_of_soap(tmp_path):
    shutil.copytree(FOLDER / "contracts", tmp_path / "contracts")
    async with peer(token("id<4711>"), answer(400, "id&lt;4711&gt; is wrong")) as server:
        text = f"""[auth.erp]
login = "POST {server.url("/login")}"
fields = {{ "Envelope.Header.Session.Id" = "{{body.token}}" }}
[target.erp]
soap = "contracts/orders.wsdl"
operation = "PlaceOrder"
url = "{server.url()}"
auth = "erp"
blocks = ['<Session xmlns="urn:s"><Id/></Session>']
[route.r]
from = {{ http = "POST /in", reply = "from:erp" }}
to = ["erp"]"""
        async with api_bus(tmp_path, text) as bus:
            await bus.post(ORDER)
            assert b"4711&gt;" not in bus.stored()
    assert b'<Session xmlns="urn:s"><Id>id&lt;4711&gt;</Id></Session>' in server.seen[1].body
