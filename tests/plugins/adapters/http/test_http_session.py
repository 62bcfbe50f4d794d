"""Cookies and the login NTLM, for the target `http` and the source `poll`. The server's side of NTLM is pyspnego's."""

import asyncio
import hashlib
import ssl
from base64 import b64decode, b64encode
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
import spnego
from aiohttp import web
from esb_plugins.adapters.http.target import TARGET
from spnego.channel_bindings import GssChannelBindings
from spnego.exceptions import SpnegoError
from support.certificates import Authority
from support.file_bus import file_bus
from support.http_peer import answer, peer
from support.plugin_context import FakeServices, make_context, options_of
from support.shared_login import NAMES, Erp, paused, running, send
from support.waiting import until

from esb import Delivery, Unauthorized
from esb.auth.auths import open_auth
from esb.config.specs.access import AuthSpec
from esb.engine.delivery.sent_record import SentRecorder

PASSWORD = "pässword-of-esb"


def delivery(body: bytes = b"order") -> Delivery:
    return Delivery(id="1.erp", message_id="1", route="r", target="erp", content=body, size=len(body))


def setting(*cookies: str, status: int = 200, body: bytes = b"") -> bytes:
    lines = "".join(f"\r\nSet-Cookie: {cookie}" for cookie in cookies)
    return answer(status, body).replace(b"\r\n", f"{lines}\r\n".encode(), 1)


def target(url: str, services: FakeServices | None = None, password: str = "", **options: Any) -> Any:
    services = services or FakeServices(secrets={"erp": password})
    spec = AuthSpec(name="windows", place=(), kind="ntlm", value="PLANT\\esb", password="secret:erp")
    context = make_context(services, "target.erp", auth=open_auth(spec, services) if password else None)
    return TARGET.open(options_of(TARGET, **{"http": f"POST {url}", **options}), context)


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
async def test_cookies_are_sent_back_as_they_were_set(host):
    past, future = "Expires=Thu, 01-Jan-1970 00:00:10 GMT", "Expires=Fri, 01 Jan 2100 00:00:00 GMT"
    first = setting(
        f"id=old; {past}", f"id=a/b==; {future}", f'q="x,y"; Domain={host}', "far=1; Path=/far", "s=1; Secure"
    )
    async with (
        peer(first, setting("id=; Max-Age=0", "other=1; Domain=example.org")) as there,
        target(there.url(host=host), cookies=True, headers={"Cookie": "own=1"}) as erp,
    ):
        for _ in range(3):
            await erp.deliver(delivery())
    found = [sorted(request.headers["cookie"].split("; ")) for request in there.seen]
    assert found == [["own=1"], ["id=a/b==", "own=1", 'q="x,y"'], ["own=1", 'q="x,y"']]


@pytest.mark.parametrize(
    ("login", "work", "cookie"), [("erp", "erp", "id=1"), (True, True, None), ("erp", False, None)]
)
async def test_only_targets_that_name_the_same_jar_share_cookies(login, work, cookie):
    async with FakeServices() as services, peer(setting("id=1")) as there:
        for cookies in (login, work):
            async with target(there.url(), services, cookies=cookies) as erp:
                await erp.deliver(delivery())
    assert there.seen[1].headers.get("cookie") == cookie


async def test_a_refused_login_ends_the_session():
    async with peer(setting("id=1"), setting("next=2", status=401)) as there, target(there.url(), cookies=True) as erp:
        await erp.deliver(delivery())
        with pytest.raises(Unauthorized):
            await erp.deliver(delivery())
        await erp.deliver(delivery())
    assert [request.headers.get("cookie") for request in there.seen] == [None, "id=1", "next=2"]


async def test_a_cookie_is_hidden_where_a_response_repeats_it():
    sent, recorder = delivery(), SentRecorder()
    async with (
        peer(setting("id=session-4711", body=b"in session-4711")) as there,
        target(there.url(), cookies=True) as erp,
    ):
        receipt = await erp.deliver(sent)
    recorder.prepare(sent.exchange, frozenset())
    assert recorder.note(receipt.note) == "200 in ***"


class Iis:
    """Logs in connections. `done` has the body and the connection of each request that it has carried out."""

    def __init__(self, scheme: str = "NTLM", *, persists: bool = True, bindings: Any = None) -> None:
        self.scheme, self.persists, self.bindings = scheme, persists, bindings
        self.contexts: dict[Any, Any] = {}
        self.done: list[tuple[bytes, Any]] = []
        self.requests = self.refused = 0
        self.url = ""

    async def handle(self, request: web.BaseRequest) -> web.Response:
        body, connection = await request.content.read(), request.transport
        scheme, _, token = request.headers.get("Authorization", "").partition(" ")
        self.requests += 1
        if scheme == self.scheme and token.startswith("TlRMTVNTUAAB"):
            self.contexts[connection] = context = spnego.server(protocol="ntlm", channel_bindings=self.bindings)
            challenge = b64encode(context.step(b64decode(token))).decode()
            return web.Response(status=401, text="page", headers={"WWW-Authenticate": f"{scheme} {challenge}"})
        try:
            if scheme == self.scheme:
                self.contexts[connection].step(b64decode(token))
        except SpnegoError:
            self.refused += 1
        if connection not in self.contexts or not self.contexts[connection].complete:
            response = web.Response(status=401, headers={"WWW-Authenticate": f'Basic realm="a, b", {self.scheme}'})
            response.force_close()
            return response
        if not self.persists:
            del self.contexts[connection]
        self.done.append((body, connection))
        return web.json_response({"id": 1})


@pytest.fixture(autouse=True)
def accounts(tmp_path, monkeypatch):
    (tmp_path / "accounts").write_text(f"PLANT:esb:{PASSWORD}")
    monkeypatch.setenv("NTLM_USER_FILE", str(tmp_path / "accounts"))


@asynccontextmanager
async def serving(iis: Iis, tls: ssl.SSLContext | None = None) -> AsyncIterator[Iis]:
    runner = web.ServerRunner(web.Server(iis.handle, access_log=None))
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=tls).start()
        iis.url = f"http{'s' if tls else ''}://127.0.0.1:{runner.addresses[0][1]}/orders"
        yield iis
    finally:
        await runner.cleanup()


@pytest.mark.parametrize(
    ("scheme", "persists", "requests"), [("NTLM", True, 3), ("Negotiate", True, 4), ("NTLM", False, 5)]
)
async def test_a_connection_is_logged_in_once_and_each_body_is_carried_out_once(scheme, persists, requests):
    large = b"x" * 200_000
    async with serving(Iis(scheme, persists=persists)) as iis, target(iis.url, password=PASSWORD) as erp:
        for body in (large, b"second"):
            await erp.deliver(delivery(body))
    assert ([body for body, _ in iis.done], iis.requests) == ([large, b"second"], requests)


async def test_concurrent_deliveries_log_in_their_own_connections():
    async with serving(Iis()) as iis, target(iis.url, password=PASSWORD) as erp:
        await asyncio.gather(*(erp.deliver(delivery(b"%d" % number)) for number in range(4)))
        assert (await erp.ping())[0]
    assert sorted(body for body, _ in iis.done[:4]) == [b"0", b"1", b"2", b"3"]
    assert len({connection for _, connection in iis.done}) == 4


async def test_a_wrong_password_is_tried_once_and_is_a_refused_login():
    async with serving(Iis()) as iis, target(iis.url, password="wrong") as erp:
        for attempt in (erp.deliver(delivery()), erp.ping()):
            with pytest.raises(Unauthorized):
                await attempt
    assert (iis.refused, iis.done) == (2, [])


async def test_a_server_without_a_login_gets_the_whole_request_once():
    async with peer() as there, target(there.url(), password=PASSWORD) as erp:
        await erp.deliver(delivery())
    assert [request.body for request in there.seen] == [b"order"]


@pytest.mark.parametrize(
    ("headers", "reason"),
    [({"Connection": "close"}, "needs keep-alive"), ({}, "not one of NTLM")],
)
async def test_a_challenge_that_cannot_be_answered_is_a_refused_login(headers, reason):
    async with (
        peer(answer(401, www_authenticate="NTLM AAAA", **headers)) as there,
        target(there.url(), password=PASSWORD) as erp,
    ):
        with pytest.raises(Unauthorized, match=reason):
            await erp.deliver(delivery())


@pytest.mark.slow
async def test_the_login_is_bound_to_the_certificate_of_the_server(tmp_path):
    authority = Authority(tmp_path)
    pair = authority.issue("erp")
    digest = hashlib.sha256(ssl.PEM_cert_to_DER_cert(pair.cert.read_text())).digest()
    iis = Iis(bindings=GssChannelBindings(application_data=b"tls-server-end-point:" + digest))
    async with serving(iis, pair.server()):
        async with target(iis.url, password=PASSWORD, ca=str(authority.cert)) as erp:
            await erp.deliver(delivery())
        iis.bindings = GssChannelBindings(application_data=b"tls-server-end-point:" + bytes(32))
        async with target(iis.url, password=PASSWORD, ca=str(authority.cert)) as erp:
            with pytest.raises(Unauthorized):
                await erp.deliver(delivery())


POLL = """esb = 2
defaults.owner = "a"
secrets.erp = "file:password"
auth.windows = { ntlm = 'PLANT\\esb', password = "secret:erp" }
target.out = { memory = "out" }
route.orders = { from = { poll = "GET URL", OPTIONS }, to = ["out"] }
"""


async def test_a_poll_logs_in_with_ntlm(tmp_path):
    (tmp_path / "password").write_text(PASSWORD)
    async with (
        serving(Iis()) as iis,
        file_bus(tmp_path, POLL.replace("URL", iis.url).replace("OPTIONS", 'auth = "windows"')),
    ):
        await until(lambda: iis.done)


async def test_a_poll_sends_the_cookie_of_a_page_with_the_next_one(tmp_path):
    async with peer(setting("id=1", body=b'{"data": [1]}'), answer(200, '{"data": []}')) as there:
        options = 'cookies = true, items = "body.data", page = "page"'
        async with file_bus(tmp_path, POLL.replace("URL", there.url()).replace("OPTIONS", options)):
            await until(lambda: len(there.seen) > 1)
    assert there.seen[1].headers["cookie"] == "id=1"


async def test_ten_targets_send_at_most_four_wrong_logins_by_ntlm(tmp_path):
    erp = Erp(tmp_path)
    erp.write_secret(PASSWORD)
    async with serving(Iis()) as iis:
        erp.url = iis.url
        file = erp.write_config()
        file.write_text(file.read_text().replace('basic = "esb"', "ntlm = 'PLANT\\esb'"))
        async with running(file) as bus:
            await send(bus, "t0")
            await until(lambda: iis.done)
            (tmp_path / "accounts").write_text("PLANT:esb:another")
            await send(bus, "all")
            await until(lambda: paused(bus) == NAMES[1:] and len(iis.done) == 2)
    assert iis.refused <= 4
