"""A secret in a URL, a header or a body reaches its server, and nothing else."""

import json
import logging
import shutil

import pytest
from esb_plugins.adapters.http.body_secrets import write_secrets
from esb_plugins.adapters.http.target import TARGET
from support.api_bus import api_bus
from support.http_peer import answer, peer
from support.soap_server import FOLDER, ORDER
from support.waiting import until

from esb import Rejected
from esb.testing.harness import open_harness

KEY = "17:sesame&+ä"
SPELT = "17:sesame%26%2B%C3%A4"
SECRETS = '[secrets]\nshop = "env:SHOP_KEY"\npin = "env:SHOP_PIN"\n'
ROUTE = '[route.r]\nfrom = { http = "POST /in", reply = "from:api" }\ndo = [{ read = "json" }]\nto = ["api"]\n'


@pytest.fixture(autouse=True)
def secrets(monkeypatch, caplog):
    monkeypatch.setenv("SHOP_KEY", KEY)
    monkeypatch.setenv("SHOP_PIN", "q7Zx")
    caplog.set_level(logging.DEBUG)


def api(url, more=""):
    return f'{SECRETS}[target.api]\nhttp = "POST {url}"\nid_header = "Idempotency-Key"\n{more}\n{ROUTE}'


@pytest.mark.slow
@pytest.mark.parametrize("status", [200, 302, 400])
async def test_a_secret_is_sent_and_neither_stored_nor_shown(tmp_path, caplog, status):
    echo = json.dumps({"url": f"/bot{SPELT}", "key": KEY, "pin": "q7Zx" * (status != 200)})
    more = 'headers = { X-Shop = "{body.text} secret:pin" }\nsecrets = { "login.key" = "secret:shop" }'
    async with peer(answer(status, echo, location=f"/x?key={SPELT}")) as there:
        url = there.url("/bot{secret:shop}/send?key=secret:shop&q={body.text}")
        async with api_bus(tmp_path, api(url, more)) as bus:
            reply = await bus.post('{"text": "secret:shop {secret:shop}", "n": 1.10}')
            shown = bus.stored() + repr(reply).encode() + caplog.text.encode()
    [seen] = there.seen
    assert seen.line == f"POST /bot{SPELT}/send?key={SPELT}&q=secret%3Ashop%20%7Bsecret%3Ashop%7D HTTP/1.1"
    assert seen.headers["x-shop"] == "secret:shop {secret:shop} q7Zx"
    assert seen.body.decode() == f'{{"text":"secret:shop {{secret:shop}}","n":1.10,"login":{{"key":"{KEY}"}}}}'
    assert b"/bot***/send" in shown and b"sesame" not in shown and b"q7Zx" not in shown


async def test_a_batch_and_an_upload_hide_their_secrets(tmp_path):
    more = 'upload = { name = "a.json", fields = { key = "{secret:shop}" } }\nbatch = { count = 2, wait = "1ms" }'
    async with peer() as there:
        text = api(there.url("/?pin={secret:pin}"), more).replace("from:api", "200 after delivered")
        async with api_bus(tmp_path, text) as bus:
            await bus.post()
            assert b"?pin=***" in bus.stored() and b"q7Zx" not in bus.stored()
    assert KEY.encode() in there.seen[0].body


@pytest.mark.slow
async def test_without_its_secret_nothing_is_sent_and_a_test_does_not_need_it(tmp_path, monkeypatch):
    monkeypatch.delenv("SHOP_KEY")
    async with peer() as there:
        text = api(there.url("/{secret:shop}")).replace(', reply = "from:api"', "")
        async with api_bus(tmp_path, text) as bus:
            await bus.post()
            await until(lambda: b"D432" in bus.stored())
        async with open_harness(tmp_path / "routes.toml") as harness:
            await harness.send("r", "{}")
            await harness.settled()
            assert harness.targets["api"].received[0].values["http"].endswith("/{secret:shop}")
    assert not there.seen


async def test_a_ping_has_the_secrets(tmp_path):
    async with peer() as there:
        text = api(there.url("/{secret:pin}/orders/{body.id}"), 'headers = { X-Shop = "secret:pin" }')
        async with api_bus(tmp_path, text) as bus:
            spec = bus.bus.services.config.targets["api"]
            await TARGET.ping(spec.options, bus.bus.services.context(spec, "target.api"))
    assert (there.seen[0].line, there.seen[0].headers["x-shop"]) == ("HEAD /q7Zx/orders/ HTTP/1.1", "q7Zx")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "spelt", "echo"), [("shop", SPELT, SPELT.replace(":", "%3A")), ("pin", "q7Zx", "q7Zx")]
)
async def test_a_poll_follows_a_link_with_its_secret_and_stores_none(tmp_path, name, spelt, echo):
    page = answer(200, json.dumps({"items": [1], "s": "secret:pin", "next": f"/list?key={echo}&page=2"}))
    async with peer(page, answer(200, '{"items": []}')) as there:
        source = f'poll = "GET {there.url("/list?key=secret:" + name)}"\nitems = "body.items"\nnext = "body.next"\n'
        source += 'headers = { X-Shop = "{secret:pin} {state.s}" }\nstart = { s = "" }\nstate = { s = "body.s" }'
        text = f'{SECRETS}[target.out]\nmemory = "o"\n[route.r]\nto = ["out"]\n[route.r.from]\n{source}'
        async with api_bus(tmp_path, text) as bus:
            await until(lambda: len(there.seen) == 2)
            assert b"&page=2" in bus.stored() and b"sesame" not in bus.stored() and b"q7Zx" not in bus.stored()
    assert [seen.line.split()[1] for seen in there.seen] == [f"/list?key={spelt}", f"/list?key={spelt}&page=2"]
    assert there.seen[1].headers["x-shop"] == "q7Zx secret:pin"


async def test_a_soap_call_has_secrets_and_follows_a_redirect(tmp_path):
    shutil.copytree(FOLDER / "contracts", tmp_path / "contracts")
    async with peer(answer(307, location="/new"), answer(400, KEY)) as there:
        text = f"""{SECRETS}[target.api]
soap = "contracts/orders.wsdl"
operation = "PlaceOrder"
url = "{there.url("/?key={secret:pin}")}"
headers = {{ X-Shop = "secret:pin" }}
secrets = {{ "body.PlaceOrder.Password" = "secret:shop" }}
check = false
redirects = true
pass_headers = ["x-*"]
{ROUTE.replace("json", "xml")}"""
        async with api_bus(tmp_path, text) as bus:
            await bus.post(ORDER, x_plant="7")
            assert b"sesame" not in bus.stored() and b"q7Zx" not in bus.stored()
    first, second = there.seen
    assert (first.line, first.headers["x-shop"], first.headers["x-plant"]) == ("POST /?key=q7Zx HTTP/1.1", "q7Zx", "7")
    assert b"Password>17:sesame&amp;+" in first.body and second.body == first.body


FORM = "application/x-www-form-urlencoded"


@pytest.mark.parametrize(
    ("media", "body", "path", "written"),
    [
        ("application/json", b"", "a.b", b'{"a":{"b":"<\\"&"}}'),
        ("application/json", b'{"p": [1, null], "a": null}', "p.1", b'{"p":[1,"<\\"&"],"a":null}'),
        (FORM, b"a=%FF&k%65y=old&b=", "key", b"a=%FF&b=&key=%3C%22%26"),
        ("text/xml", b'<o:A xmlns:o="u"><o:K>old</o:K></o:A>', "A.K", b'<o:A xmlns:o="u"><o:K>&lt;"&amp;</o:K></o:A>'),
        ("text/xml", b'<A xmlns="u"/>', "A.L.@k", b'<A xmlns="u"><L k="&lt;&quot;&amp;"/></A>'),
        ("text/xml; charset=latin-1", b"<A>\xe4</A>", "A.K", '<A>ä<K>&lt;"&amp;</K></A>'.encode()),
    ],
)
def test_a_secret_is_written_in_the_format_of_the_body(media, body, path, written):
    assert write_secrets(body, media, {path: '<"&'}) == (written, media.replace("latin-1", "utf-8"))


@pytest.mark.parametrize(
    ("media", "body"),
    [("text/csv", b"a"), ("application/json", b"[1]"), ("application/json", b"{"), ("text/xml", b"<B/>")],
)
def test_a_body_without_a_place_for_the_secret_is_rejected(media, body):
    with pytest.raises(Rejected) as caught:
        write_secrets(body, media, {"A.K": KEY})
    assert caught.value.code == "D532"


@pytest.mark.slow
@pytest.mark.parametrize("plain", ["winter", "471100"])
@pytest.mark.parametrize("polls", [False, True])
async def test_data_that_equals_a_plain_secret_stays_and_an_echo_is_reported(
    tmp_path, monkeypatch, caplog, plain, polls
):
    monkeypatch.setenv("SHOP_KEY", plain)
    data = {"name": f"{plain} tyres", "kind": plain, "n": 4711001, "total": 471100}
    echo = {"self": f"/list?k={plain}&a=1", "apiKey": plain, "pin": int(plain) if plain.isdigit() else plain}
    async with peer(answer(200, json.dumps({**data, **echo}))) as there:
        url = there.url("/list?k={secret:shop}")
        text = f'{SECRETS}[target.out]\nfile = "out"\n[route.r]\nto = ["out"]\nfrom = {{ poll = "GET {url}" }}'
        async with api_bus(tmp_path, text if polls else api(url)) as bus:
            if polls:
                await until(lambda: any(tmp_path.glob("out/[!.]*")))
            body = next(tmp_path.glob("out/[!.]*")).read_bytes() if polls else (await bus.post())[2]
    found = json.loads(body)
    assert {name: found[name] for name in data} == data
    assert plain not in str([found[name] for name in echo])
    assert caplog.text.count("repeats a secret") == 1
