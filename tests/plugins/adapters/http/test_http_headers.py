"""Headers that a target passes on, headers of replies, and responses that are only a part."""

import gzip
import shutil

import pytest
from esb_plugins.adapters.http.target import TARGET
from support.api_bus import api_bus
from support.http_peer import answer, peer
from support.plugin_context import FakeServices, make_context, options_of
from support.small_configs import BEGIN, found, loaded
from support.soap_server import FOLDER, ORDER, PLACED, envelope
from support.waiting import until

from esb import Delivery
from esb.config.loader import load_with_problems
from esb.plugin.registry import load_plugins
from esb.testing.harness import write_config

OUT = '[target.out]\nmemory = "out"\n[route.r]\nto = ["out"]\n'


async def sent(headers, /, body=b"{}", response=answer(), **options):
    delivery = Delivery(id="1", message_id="1", route="r", target="t", headers=headers, content=body, size=len(body))
    async with peer(response) as there:
        given = options_of(TARGET, http=f"POST {there.url()}", **options)
        async with TARGET.open(given, make_context(FakeServices(), "target.t")) as target:
            receipt = await target.deliver(delivery)
    return there.seen[0], delivery.exchange, receipt


async def test_a_star_passes_no_login_and_nothing_about_the_connection():
    never = ["host", "content-length", "transfer-encoding", "upgrade", "content-type", "accept-encoding", "esb-x"]
    named = ["authorization", "cookie", "x-auth-token", "content-encoding", "range", "a b"]
    headers = dict.fromkeys(["x-plant", "x-own", *never, *named], "77") | {"x-bad": "a\x1b"}
    seen, exchange, _ = await sent(headers, pass_headers=["*"], headers={"X-Own": "ours"})
    assert [name for name, value in seen.headers.items() if value == "77"] == ["x-plant"]
    assert len(seen.names) == len(set(seen.names))
    assert all(name in exchange.headers["(left out)"] for name in [*named, "x-bad"])


async def test_a_login_passes_by_its_name():
    seen, _, _ = await sent({"cookie": "a=1"}, pass_headers=["Cookie"])
    assert seen.headers["cookie"] == "a=1"


@pytest.mark.parametrize(("body", "coding"), [(gzip.compress(b"{}"), "gzip"), (b"{}", None)])
async def test_a_content_encoding_passes_while_the_body_is_packed(body, coding):
    seen, _, _ = await sent({"content-encoding": "gzip"}, body, pass_headers=["x-*"])
    assert seen.headers.get("content-encoding") == coding


@pytest.mark.parametrize(("part", "is_whole"), [("bytes 0-1/9", False), ("bytes 0-1/*", False), ("bytes 0-1/2", True)])
async def test_a_part_of_the_bytes_is_no_reply(part, is_whole):
    _, _, receipt = await sent({}, response=answer(206, "12", content_range=part))
    assert (receipt.reply is not None) == is_whole


@pytest.mark.parametrize(
    "response", [answer(206, "[1]", content_range="bytes 0-2/9"), answer(200, "x", content_encoding="br")]
)
async def test_a_poll_makes_no_message_of_a_part_or_of_packed_bytes(tmp_path, response):
    async with peer(response) as there, api_bus(tmp_path, f'{OUT}from = {{ poll = "GET {there.url()}" }}') as bus:
        await until(lambda: "D533" in repr(bus.bus.services.healths))


async def test_a_poll_names_zero_bytes_of_gzip_as_the_cause(tmp_path):
    response = answer(200, "", content_encoding="gzip")
    async with peer(response) as there, api_bus(tmp_path, f'{OUT}from = {{ poll = "GET {there.url()}" }}') as bus:
        await until(lambda: "has zero bytes" in repr(bus.bus.services.healths))


async def test_a_reply_has_the_headers_of_its_step_and_its_source_also_when_repeated(tmp_path):
    text = f"""{OUT}
from = {{ http = "POST /in", reply = {{ from = "route:r", headers = {{ X-Id = "{{message.id}}" }} }} }}
do = [
  {{ read = "json" }},
  {{ reply = "{{body}}", status = 201, headers = {{ Location = "/o/{{body.id}}", Content-Type = "text/x-o" }} }},
]"""
    async with api_bus(tmp_path, text) as bus:
        replies = [await bus.post('{"id": 7}', idempotency_key="k") for _ in range(2)]
        refused = [await bus.post(f'{{"id": "7{mark}X-Bad: 1"}}') for mark in ("\\r\\n", "\\u001b")]
    for status, headers, _ in replies:
        assert (status, headers["location"], headers["content-type"]) == (201, "/o/7", "text/x-o")
        assert len(headers["x-id"]) == 36
    assert all(status >= 400 and "x-bad" not in headers for status, headers, _ in refused)


async def test_a_request_that_lacks_a_value_of_the_replys_headers_is_not_stored(tmp_path):
    source = """from = { http = "POST /in", reply = { headers = { location = "/o/{source.query.n}" } } }"""
    async with api_bus(tmp_path, OUT + source) as bus:
        assert [(await bus.post("lost-body", path))[0] for path in ("/in", "/in?n=a%0D%0Ab")] == [422, 422]
        assert b"lost-body" not in bus.stored()
        status, headers, _ = await bus.post(path="/in?n=7")
    assert (status, headers["location"]) == (202, "/o/7")


@pytest.mark.parametrize(
    ("lines", "reason"),
    [
        ('from = { http = "POST /a", reply = { headers = { Content-Length = "1" } } }', "not a header that a reply"),
        ('from = { http = "POST /a", reply = { headers = { X = "{body.id}" } } }', "cannot reply with body.id"),
        ('from = { mllp = "127.0.0.1:2575", reply = { headers = { X = "1" } } }', "has no headers"),
        ('from = { route = true }\ndo = [{ reply = "1", headers = { "a b" = "1" } }]', "not a header that a reply"),
    ],
)
def test_headers_that_a_reply_cannot_have_are_refused(lines, reason):
    assert any(reason in problem.message for problem in found(f'{BEGIN}[route.r]\nto = ["erp"]\n{lines}'))


async def test_a_soap_response_has_the_headers_of_its_step_and_its_source(tmp_path):
    shutil.copytree(FOLDER / "contracts", tmp_path / "contracts")
    text = f"""{OUT}
do = [{{ template = "xml", text = '{PLACED}' }}, {{ reply = "{{body}}", headers = {{ X-Step = "1" }} }}]
[route.r.from]
soap = "contracts/orders.wsdl"
reply = {{ from = "route:r", headers = {{ X-Operation = "{{source.operation}}" }} }}"""
    async with api_bus(tmp_path, text) as bus:
        status, headers, _ = await bus.post(envelope(ORDER).decode(), "/orders", content_type="text/xml")
    assert (status, headers["x-step"], headers["x-operation"]) == (200, "1", "PlaceOrder")


async def test_a_poll_does_not_ask_for_a_path_that_its_state_has_left_empty(tmp_path):
    async with peer(answer(200, '{"id": ""}')) as there:
        source = f'poll = "GET {there.url("/after/{state.id}")}", every = "10ms", start = {{ id = "1" }}'
        async with api_bus(tmp_path, f'{OUT}from = {{ {source}, state = {{ id = "body.id" }} }}') as bus:
            await until(lambda: "D442" in repr(bus.bus.services.healths))
    assert [seen.line for seen in there.seen] == ["GET /after/1 HTTP/1.1"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("value", "media", "expected"),
    [
        ("{body.name}", "text/plain", "Jörg\n".encode()),
        ("<a>{body.name}</a>", "application/xml", "<a>Jörg\n</a>".encode()),
        ("{body.name}", "text/plain; charset=iso-8859-1", b"J\xf6rg\n"),
        ("{body.name}", "application/vnd.api+json", '"Jörg\\n"'.encode()),
    ],
)
async def test_a_text_in_a_reply_has_quotes_only_as_json(tmp_path, value, media, expected):
    step = f'{{ reply = "{value}", headers = {{ Content-Type = "{media}" }} }}'
    text = f'{OUT}from = {{ http = "POST /in", reply = "from:route:r" }}\ndo = [{{ read = "json" }}, {step}]'
    async with api_bus(tmp_path, text) as bus:
        assert (await bus.post('{"name": "J\\u00f6rg\\n"}'))[2] == expected


async def test_a_reply_without_a_media_type_has_no_empty_header(tmp_path):
    text = '[target.out]\nread_file = "."\nname = "missing"\n[route.r]\nto = ["out"]\n'
    async with api_bus(tmp_path, text + 'from = { http = "POST /in", reply = "from:out" }') as bus:
        status, headers, _ = await bus.post("{}")
    assert (status, headers.get("content-type")) == (404, None)


@pytest.mark.slow
async def test_a_cookie_is_stored_only_for_a_route_that_reads_it(tmp_path):
    text = f"""{OUT}from = {{ http = "POST /in" }}
[route.reader]
from = {{ http = "POST /reader", reply = "from:route:reader" }}
do = [{{ reply = "{{header.cookie}}" }}]
to = ["out"]"""
    async with api_bus(tmp_path, text) as bus:
        await bus.post(cookie="id=never-read", x_plant="plant-seven")
        assert b"id=7" in (await bus.post(path="/reader", cookie="id=7"))[2]
        assert b"plant-seven" in bus.stored()
        assert b"never-read" not in bus.stored()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("more", "is_dropped"),
    [
        ("""about = "no cookie"\nonce = '{header["x-id"]}{header.id}'""", True),
        ("""once = '{header["Cookie"]}'""", False),
        ("once = '{header[source.query.name]}'", False),
        ("once = '{toJson(header)}'", False),
        ('[target.q]\nhttp = "POST http://127.0.0.1/"\npass_headers = ["x-*"]', True),
        ('[target.q]\nhttp = "POST http://127.0.0.1/"\npass_headers = ["C*"]', False),
        ('[route.next]\nfrom = { route = true }\nkeys = { a = "{header.cookie}" }\nto = ["out"]', False),
    ],
)
def test_any_possible_reader_keeps_the_cookie(more, is_dropped):
    config = loaded(f'{BEGIN}{OUT}from = {{ http = "POST /in" }}\n{more}')
    assert ("r" in config.routes_without_cookie) == is_dropped


@pytest.mark.slow
@pytest.mark.parametrize(("holds", "is_stored"), [("has(header.cookie)", True), ("has(body.cookie_id)", False)])
def test_a_rule_of_a_contract_keeps_the_cookie(tmp_path, holds, is_stored):
    route = 'from = { http = "POST /in" }\ndo = [{ read = "json" }, { check = "order@1" }]'
    files = {"contracts/order@1.toml": f'[[rule]]\nname = "no cookie"\nholds = "{holds}"'}
    config, _ = load_with_problems(write_config(tmp_path, f"{BEGIN}{OUT}{route}", files), load_plugins(), {})
    assert ("r" not in config.routes_without_cookie) == is_stored


@pytest.mark.parametrize("listed", [None, [], ["X-Total-*", "set-cookie"]])
async def test_each_header_of_a_response_is_passed_on_or_named(listed, caplog):
    caplog.set_level("INFO")
    raw = b"HTTP/1.1 200 OK\r\nX-Total-Count: 7\r\nSet-Cookie: a=b\r\nETag: 1\r\nServer: s\r\nContent-Length: 0\r\n\r\n"
    delivery = Delivery(id="1", message_id="1", route="r", target="t", wants_response=True)
    async with peer(raw) as there:
        given = options_of(TARGET, http=f"GET {there.url()}", response_headers=listed)
        async with TARGET.open(given, make_context(FakeServices(), "target.t")) as target:
            receipt = await target.deliver(delivery)
    assert receipt.reply.headers == {"etag": "1"} | ({"x-total-count": "7"} if listed else {})
    assert ("x-total-count" in delivery.exchange.headers.get("(left out of the response)", "")) == (not listed)
    assert ("x-total-count" in caplog.text) == (listed is None)


async def test_the_log_is_silent_about_the_usual_headers_of_a_server(caplog):
    caplog.set_level("INFO")
    names = ["Date", "Vary", "X-Powered-By", "Set-Cookie", "Strict-Transport-Security", "Access-Control-Allow-Origin"]
    raw = b"HTTP/1.1 200 OK\r\n" + "".join(f"{name}: 1\r\n" for name in names).encode()
    delivery = Delivery(id="1", message_id="1", route="r", target="t", wants_response=True)
    async with peer(raw + b"Content-Length: 0\r\n\r\n") as there:
        given = options_of(TARGET, http=f"GET {there.url()}")
        async with TARGET.open(given, make_context(FakeServices(), "target.t")) as target:
            await target.deliver(delivery)
    assert "D550" not in caplog.text and "vary" in delivery.exchange.headers["(left out of the response)"]
