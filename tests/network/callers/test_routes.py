"""Each kind of login at the sources of a running bus, with and without it."""

import asyncio
import hmac
import json
import re
import ssl
import time
from base64 import b64encode
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from esb_plugins.adapters.soap.security import write_security, write_token
from support.bus_process import is_open
from support.certificates import Authority
from support.command_bus import CommandBus
from support.documents import blocks
from support.identity_provider import IdentityProvider
from support.paths import ROOT
from support.ports import free_port
from support.soap_server import FILES, ORDER, PLACED, envelope
from support.waiting import until

from esb.admin.control_bus import create_control_bus
from esb.admin.monitoring.health import read_readiness
from esb.admin.monitoring.incidents import list_incidents
from esb.admin.monitoring.status import read_status
from esb.auth.auths import new_key
from esb.clock import VirtualClock
from esb.config.loader import load_with_problems
from esb.features.alerts.endpoints import list_alerts
from esb.features.alerts.watcher import AlertWatcher, group_reader
from esb.network.callers import gate, jwt_verifier
from esb.plugin.registry import load_plugins
from esb.testing.harness import Harness, open_harness

HEAD = """esb = 2
bus = {{ http = "127.0.0.1:{port}", plugins = "plugins" }}
defaults.owner = "a"
secrets = {{ acme = "file:acme", client = "file:client" }}
target.out = {{ memory = "out" }}
steps.who.do = [
  {{ read = "json" }},
  {{ set = {{ "body.id" = "source.caller", "body.scopes" = "source.scopes", "body.claims" = "source.claims" }} }},
  {{ write = "json" }},
]
"""
PAGE = ROOT / "docs" / "tasks" / "check-callers.md"
REGISTRY = load_plugins()
KEY, KEY_LINE = new_key("acme")
SECRETS = {"acme": "s3cret-of-acme", "client": "secret of the client", "keys": KEY_LINE}
PLUGIN = re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.DOTALL)[0]
BASIC = {"Authorization": f"Basic {b64encode(b'acme:s3cret-of-acme').decode()}"}


def route(name: str, source: str) -> str:
    return (
        f'route.{name} = {{ from = {{ http = "POST /{name}", {source} }}, do = [{{ use = "who" }}], to = ["out"] }}\n'
    )


def jwt_login(provider: IdentityProvider) -> str:
    return f'auth.jwt = {{ jwks = "{provider.jwks_url}", issuer = "{provider.issuer}", audience = "orders-api" }}\n'


def bearer(token: str) -> dict[str, str]:
    return {"Authorization": f"Bearer {token}"}


@pytest.fixture(autouse=True)
def without_delays(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(jwt_verifier, "FETCH_INTERVAL_S", 0.0)


@pytest.fixture
def provider() -> Iterator[IdentityProvider]:
    with IdentityProvider() as running:
        yield running


class Served:
    """A bus with its client. `last` has the headers and the text of the last response."""

    def __init__(self, harness: Harness, port: int, client: aiohttp.ClientSession) -> None:
        self.harness, self.url, self._client = harness, f"http://127.0.0.1:{port}", client
        self.last: tuple[Mapping[str, str], str] = ({}, "")

    async def call(self, path: str, headers: Mapping[str, str] = {}, body: bytes | None = b"{}", **more: Any) -> int:
        headers = {"Content-Type": "application/json", **headers}
        url = self.url + path if path.startswith("/") else path
        async with self._client.request(
            "GET" if body is None else "POST", url, data=body, headers=headers, **more
        ) as got:
            self.last = (got.headers, await got.text())
            return got.status

    async def delivered(self) -> list[Any]:
        await self.harness.settled()
        return [json.loads(body) for body in self.harness.targets["out"].bodies]


@asynccontextmanager
async def serving(text: str, folder: Path, files: Mapping[str, Any] = {}, listens: int = 0) -> AsyncIterator[Served]:
    port, files = free_port(), {**SECRETS, "plugins/badge.py": PLUGIN, **files}
    (folder / "plugins").mkdir(exist_ok=True)
    (folder / "plugins" / "badge.py").write_text(PLUGIN)
    plugins = load_plugins(folder / "plugins").modules.values()
    text, clock = HEAD.format(port=port) + text, VirtualClock(time.time())
    async with (
        open_harness(text, files=files, folder=folder, sources=True, clock=clock, plugins=plugins) as harness,
        aiohttp.ClientSession() as client,
    ):
        healths, sources = harness.bus.services.healths, harness.bus.inbound.sources
        await until(lambda: all(getattr(healths.get(item.name), "state", "") == "up" for item in sources))
        await until(lambda: is_open(listens or port))
        yield Served(harness, port, client)


@pytest.mark.slow
async def test_each_kind_admits_its_callers_with_their_scopes_and_nobody_else(
    provider: IdentityProvider, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    granted = 'scopes = { acme = ["orders.write"] }'
    logins = f"""{jwt_login(provider)}
auth.key = {{ api-key = "file:keys", {granted} }}
auth.basic = {{ users = {{ acme = "secret:acme" }}, {granted} }}
auth.asked = {{ introspection = "{provider.introspection_url}", id = "esb", secret = "secret:client" }}
auth.own = {{ plugin = "badge", options = {{ badge = "secret:acme" }} }}
"""
    valid = {
        "key": {"X-API-Key": KEY},
        "basic": BASIC,
        "jwt": bearer(provider.token(scope="orders.write")),
        "asked": bearer(provider.opaque_token(scope="orders.write")),
        "own": {"X-API-Key": "s3cret-of-acme"},
    }
    routes = [route(name, f'auth = "{name}", scopes = ["orders.write"]') for name in valid]
    routes += [route(f"{name}-more", f'auth = "{name}", scopes = ["orders.write", "admin"]') for name in valid]
    async with serving(logins + "".join(routes), tmp_path) as bus:
        for name, headers in valid.items():
            others = [one for other, one in valid.items() if other != name and (name, other) != ("asked", "jwt")]
            assert {await bus.call(f"/{name}", one) for one in ({}, *others)} == {401}, name
            assert (await bus.call(f"/{name}-more", headers), json.loads(bus.last[1])["code"]) == (403, "A610")
            assert await bus.call(f"/{name}", headers) == 202, bus.last
        found = await bus.delivered()
        stored = b"".join(file.read_bytes() for file in bus.harness.bus.config.data_folder.glob("esb.db*"))
    assert [one["id"] for one in found] == [KEY.partition(".")[0], "acme", "acme", "acme", "gate-7"]
    assert all(one["scopes"] == ["orders.write"] for one in found)
    assert (found[2]["claims"]["iss"], found[4]["claims"]) == (provider.issuer, {"plant": "B7"})
    assert b"gate-7" in stored
    for secret in (value.split()[-1] for headers in valid.values() for value in headers.values()):
        assert secret not in caplog.text and secret.encode() not in stored


@pytest.mark.slow
async def test_each_refusal_of_a_token_has_its_status_and_challenge(provider: IdentityProvider, tmp_path: Path) -> None:
    async with serving(jwt_login(provider) + route("orders", 'auth = "jwt", scopes = ["a"]'), tmp_path) as bus:

        async def answer(token: str) -> tuple[int, str | None]:
            return await bus.call("/orders", bearer(token)), bus.last[0].get("WWW-Authenticate")

        provider.is_down = True
        assert (await answer(provider.token(scope="a")), bus.last[0]["Retry-After"]) == ((503, None), "5")
        assert provider.issuer not in bus.last[1] and not bus.harness.bus.services.gate.refusals
        control = create_control_bus(bus.harness.bus)
        (incident,) = (one for one in list_incidents(await read_status(control, {})) if one.component == "auth.jwt")
        assert "A612 jwks of [auth.jwt]" in incident.reason
        assert (await read_readiness(control, {}))["state"] == "ready"
        provider.is_down = False
        assert await answer("") == (401, "Bearer")
        for wrong in ({"exp": time.time() - 60}, {"exp": None}, {"aud": "payroll-api"}):
            assert await answer(provider.token(scope="a", **wrong)) == (401, 'Bearer error="invalid_token"')
        assert await answer(provider.token()) == (403, 'Bearer error="insufficient_scope", scope="a"')
        old = provider.token(scope="a")
        assert await answer(old) == (202, None)
        provider.rotate(keeps_old=False)
        assert [(await answer(token))[0] for token in (provider.token(scope="a"), old)] == [202, 401]
        provider.rotate("ES256")
        assert (await answer(provider.token(scope="a")))[0] == 401
        assert (len(await bus.delivered()), bus.harness.bus.services.gate.outages()) == (2, {})


async def test_only_its_caller_sees_a_message_and_a_guess_there_counts_once(
    provider: IdentityProvider, tmp_path: Path
) -> None:
    text = jwt_login(provider) + 'auth.key.api-key = "file:keys"\nauth.basic.users.acme = "secret:acme"\n'
    text += "".join(route(name, f'auth = "{name}"') for name in ("key", "basic", "jwt"))
    async with serving(text, tmp_path) as bus:
        refusals = bus.harness.bus.services.gate.refusals
        assert await bus.call("/jwt", bearer(provider.token())) == 202
        status = bus.last[0]["Location"]
        for headers, expected in [
            (bearer(provider.token()), 200),
            (bearer(provider.token(sub="x")), 404),
            (BASIC, 404),
            ({}, 404),
        ]:
            assert await bus.call(status, headers, None) == expected
        assert not refusals
        assert (await bus.call(status, bearer("wrong"), None), refusals.total()) == (404, 1)
        assert (await bus.call("/basic"), bus.last[0]["WWW-Authenticate"]) == (
            401,
            'Basic realm="esb", charset="UTF-8"',
        )


async def test_guessing_gets_429_and_raises_an_alert_that_ends_by_itself(tmp_path: Path, monkeypatch: Any) -> None:
    text = 'auth.key.api-key = "file:keys"\n' + route("orders", 'auth = "key"')
    text += 'alert.guess = { refused_logins = 3, notify = [], for = "0", resolve_after = "0" }\n'
    async with serving(text, tmp_path) as bus:
        watcher = AlertWatcher(bus.harness.bus, group_reader(bus.harness.bus))

        async def alerts() -> list[str]:
            await watcher.check()
            return [str(item) for item in (await list_alerts(create_control_bus(bus.harness.bus), {}))["incidents"]]

        await alerts()
        assert [await bus.call("/orders", bearer("wrong")) for _ in range(2)] == [401, 401]
        assert await alerts() == []
        monkeypatch.setattr(gate, "MAX_WAIT_S", 0.0)
        assert (await bus.call("/orders", bearer("wrong")), "Retry-After" in bus.last[0]) == (429, True)
        assert ["Route orders has refused 3 logins within 10m" in text for text in await alerts()] == [True]
        bus.harness.clock.advance(601)
        assert await alerts() == []


@pytest.mark.slow
async def test_a_certificate_names_its_caller_by_subject_or_alternative_name(tmp_path: Path) -> None:
    authority, port = Authority(tmp_path / "tls"), free_port()
    authority.issue("server")
    text = f"""listener.plants.bind = "127.0.0.1:{port}"
listener.plants.tls = {{ cert = "tls/server.pem", key = "tls/server.key", client_ca = "tls/ca.pem" }}
auth.plants.certificates = {{ berlin = "DNS:Berlin.example", lyon = "CN=lyon.example" }}
{route("orders", 'auth = "plants", listener = "plants"')}"""
    async with serving(text, tmp_path, listens=port) as bus:

        async def call(context: ssl.SSLContext) -> int:
            return await bus.call(f"https://127.0.0.1:{port}/orders", ssl=context)

        def client(name: str, issuer: Authority = authority, **more: Any) -> ssl.SSLContext:
            pair, context = (
                issuer.issue(name, f"{name}.example", **more),
                ssl.create_default_context(cafile=authority.cert),
            )
            context.load_cert_chain(pair.cert, pair.key)
            return context

        ending = client("lyon", end=40)
        assert [await call(one) for one in (client("berlin"), ending, client("rome"))] == [202, 202, 401]
        for context in (
            ssl.create_default_context(cafile=authority.cert),
            client("berlin", Authority(tmp_path / "other")),
        ):
            with pytest.raises(aiohttp.ClientError):
                await call(context)
        found = await bus.delivered()
        assert [(one["id"], one["claims"]["subject"]) for one in found] == [
            ("berlin", "CN=berlin.example"), ("lyon", "CN=lyon.example"),
        ]  # fmt: skip
        bus.harness.clock.advance(60)
        assert (await call(ending), "has expired" in bus.last[1]) == (401, True)


async def test_soap_checks_the_login_of_the_operation_that_is_called(
    provider: IdentityProvider, tmp_path: Path
) -> None:
    text = f"""{jwt_login(provider)}auth.key.api-key = "file:keys"
target.soap = {{ http = "POST http://127.0.0.1:9/", headers = {{ Plant = "{{source.claims.plant}}" }} }}
route.rest = {{ from = {{ soap = "contracts/orders.wsdl", auth = "key" }}, to = ["out"] }}
[route.orders]
from = {{ soap = "contracts/orders.wsdl", operation = "PlaceOrder", responses = ["placed.xml"], auth = "jwt", scopes = ["a"] }}
to = ["soap"]
"""
    async with serving(text, tmp_path, {**FILES, "placed.xml": PLACED}) as bus:

        async def call(headers: Mapping[str, str]) -> int:
            return await bus.call("/orders", {**headers, "Content-Type": "text/xml"}, envelope(ORDER))

        provider.is_down = True
        assert await call(bearer(provider.token(scope="a"))) == 503
        provider.is_down = False
        assert [await call(one) for one in ({}, bearer("wrong"), bearer(KEY), bearer(provider.token()))] == [
            401,
            401,
            401,
            403,
        ]
        assert await call(bearer(provider.token(scope="a", plant="B7"))) == 200
        await bus.harness.settled()
        assert ["B7" in repr(one) for one in bus.harness.targets["soap"].taken] == [True]


async def test_wrong_signatures_and_username_tokens_are_refused_logins(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    text = route("hook", 'verify = { hmac = "secret:acme", header = "X-Signature" }')
    text += """[route.orders]
from = { soap = "contracts/orders.wsdl", operation = "PlaceOrder", responses = ["placed.xml"], users.acme = "secret:acme" }
to = ["out"]
"""
    signature = hmac.digest(SECRETS["acme"].encode(), b"{}", "sha256").hex()
    async with serving(text, tmp_path, {**FILES, "placed.xml": PLACED}) as bus:

        async def statuses(password: str, signature: str) -> list[int]:
            token = write_security(write_token("acme", password, 0, digest=False), is_mandatory=False).decode()
            called = await bus.call("/orders", {"Content-Type": "text/xml"}, envelope(ORDER, header=token))
            return [called, await bus.call("/hook", {"X-Signature": signature})]

        assert await statuses(SECRETS["acme"], signature) == [200, 202]
        assert await statuses("guess", "guess") == [500, 401]
        assert bus.harness.bus.services.gate.refusals == {"orders": 1, "hook": 1}
        assert re.findall(r"login from 127.0.0.1 refused: (A\d+)", caplog.text) == ["A312", "A318"]
        assert "guess" not in caplog.text
        monkeypatch.setattr(gate, "MAX_WAIT_S", 0.0)
        assert await statuses("guess", "guess") == [429, 429]
        assert await statuses(SECRETS["acme"], signature) == [429, 202]


async def test_a_user_that_a_new_configuration_removes_is_refused_at_once(tmp_path: Path) -> None:
    async with serving('auth.basic.users.acme = "secret:acme"\n' + route("orders", 'auth = "basic"'), tmp_path) as bus:
        assert await bus.call("/orders", BASIC) == 202
        await bus.harness.apply_config((tmp_path / "routes.toml").read_text().replace("users.acme", "users.shop"))

        async def is_refused() -> bool:
            status = await bus.call("/orders", BASIC)
            assert status != 202
            return status == 401

        await until(is_refused)


@pytest.mark.slow
async def test_claims_are_the_same_after_a_restart_in_a_replay_and_in_a_plan(
    provider: IdentityProvider, tmp_path: Path
) -> None:
    port = free_port()
    text = HEAD.format(port=port).replace('{ memory = "out" }', '{ file = "out", name = "{message.id}" }')
    text = text.replace(', plugins = "plugins"', "") + jwt_login(provider) + route("orders", 'auth = "jwt"')
    bus = CommandBus(tmp_path, text)
    async with bus.running_beside(), aiohttp.ClientSession(headers=bearer(provider.token(plant="B7"))) as client:
        async with client.post(f"http://127.0.0.1:{port}/orders", json={}) as got:
            uid = (await got.json())["id"]
        async with client.post(f"http://127.0.0.1:{port}/orders", json={}, headers=bearer("wrong")) as got:
            assert got.status == 401
        connector = aiohttp.UnixConnector(str(tmp_path / "var" / "admin.sock"))
        async with aiohttp.ClientSession(connector=connector) as admin, admin.get("http://esb/metrics") as got:
            assert re.search(r'esb_refused_total\{[^}]*code="A312"[^}]*\} 1', await got.text())
        await until((tmp_path / "out" / uid).exists)
    provider.is_down = True
    async with bus.running_beside():
        (tmp_path / "routes.toml").write_text(text.replace('"source.claims"', '"source.claims.plant"'))
        planned = await asyncio.to_thread(bus.call, "plan")
        assert "with different content" in planned.output, planned.output
        (tmp_path / "out" / uid).unlink()
        for words in (["apply", "--yes"], ["messages", "replay", "--route", "orders", "--target", "out"]):
            done = await asyncio.to_thread(bus.call, *words)
            assert done.exit_code == 0, done.output
    assert [json.loads(file.read_text()) for file in (tmp_path / "out").glob("[!.]*")] == [
        {"id": "acme", "scopes": [], "claims": "B7"}
    ]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('auth.a = { jwks = "https://x/k" }', 'E111 auth "a": "audience" is missing'),
        ('auth.a = { jwks = "x", issuer = "i", audience = "a" }', "jwks is no URL"),
        ('auth.a = { jwks = "https://x/k", issuer = "", audience = "a" }', '"issuer" is empty'),
        ('auth.a = { jwks = "https://x/k", issuer = "i", audience = [] }', '"audience" is empty'),
        ('auth.a = { jwks = "https://x/k", issuer = "i", audience = 7 }', "has the wrong type"),
        ('auth.a = { jwks = "https://x/k", issuer = "i", audience = "a", algorithms = ["none"] }', 'with "none"'),
        ('auth.a = { introspection = "file:x", id = "i", secret = "secret:acme" }', "is no URL"),
        ('auth.a.users.acme = "plain"', "contains a secret"),
        ('auth.a.users = "acme"', "has the wrong type"),
        ('auth.a.users."a:b" = "secret:acme"', "cannot be the name"),
        ('auth.a = { users.acme = "secret:acme", scopes.acne = ["a"] }', "is not among the users"),
        ('auth.a.certificates.acme = "erp.example"', "not a valid name of a certificate"),
        ('auth.a.certificates = { a = "CN=a, O=b", b = "CN=a,O=b" }', "the same certificate"),
        ('auth.a.plugin = "none"', "no plugin has an authenticator"),
        ('auth.a.certificates.a = "CN=a"\n' + route("r", 'auth = "a"'), "does not ask for client certificates"),
        ('auth.a.api-key = "file:k"\n' + route("r", 'auth = "a", scopes = ["a"]'), "no caller of [auth.a] has scopes"),
        ('auth.a.users.a = "secret:acme"\nroute.r = { from = { mllp = ":1", auth = "a" }, to = ["out"] }', "no effect"),
        (route("r", 'scopes = ["a"]'), "only a caller that logs in"),
        (route("r", 'scopes = ["a b"]'), "is not a valid scope"),
    ],
)
def test_check_finds_a_login_that_cannot_work(text: str, expected: str, tmp_path: Path) -> None:
    (tmp_path / "routes.toml").write_text(HEAD.format(port=1).replace(', plugins = "plugins"', "") + text)
    _, problems = load_with_problems(tmp_path / "routes.toml", REGISTRY, {})
    assert [item for item in problems if item.severity == "error" and expected in str(item)], problems


def test_the_configurations_of_the_manual_have_no_errors(tmp_path: Path) -> None:
    for block in (block for block in blocks(PAGE) if block.kind == "toml"):
        (tmp_path / "routes.toml").write_text(block.text)
        _, problems = load_with_problems(tmp_path / "routes.toml", REGISTRY, {})
        assert [item for item in problems if item.severity == "error"] == []
