"""Sign-in, JWT and introspection with a real provider. Only `make soak` runs this."""

import html
import json
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from uuid import uuid4

import aiohttp
import pytest
from support.bus_process import BusProcess
from support.page_bus import open_page_bus
from support.ports import free_port
from support.recipes import recipe
from support.servers.keycloak import SECRET, Keycloak, running_keycloak
from support.waiting import until

pytestmark = pytest.mark.soak

CONFIG = """esb = 2
bus.http = "127.0.0.1:{port}"
defaults.owner = "a"
secrets.client = "file:client"
target.out = {{ file = "out", name = "{{message.id}}" }}
[auth.jwt]
jwks = "{server.endpoints}/certs"
issuer = "{server.issuer}"
audience = "orders-api"
caller_claim = "azp"
[auth.asked]
introspection = "{server.endpoints}/token/introspect"
id = "orders-api"
secret = "secret:client"
audience = "orders-api"
caller_claim = "azp"
[route.orders]
from = [
  {{ http = "POST /jwt", auth = "jwt", scopes = ["orders.write"] }},
  {{ http = "POST /asked", auth = "asked", scopes = ["orders.write"] }},
]
do = [{{ read = "json" }}, {{ set = {{ "body.by" = "source.caller", "body.iss" = "source.claims.iss" }} }}, {{ write = "json" }}]
to = ["out"]
"""


def client(name: str, audience: str = "orders-api", **attributes: str) -> dict[str, Any]:
    mapped = {"included.custom.audience": audience, "access.token.claim": "true", "introspection.token.claim": "true"}
    mapper = {"name": "aud", "protocol": "openid-connect", "protocolMapper": "oidc-audience-mapper", "config": mapped}
    return {
        "clientId": name, "secret": SECRET, "serviceAccountsEnabled": True, "protocolMappers": [mapper],
        "optionalClientScopes": ["orders.write"], "attributes": attributes,
    }  # fmt: skip


@pytest.fixture(scope="module")
def keycloak() -> Iterator[Keycloak]:
    clients = [
        client("orders-api"),
        client("shop", **{"client_credentials.use_refresh_token": "true"}),
        client("payroll", "payroll-api"),
        client("curves", **{"access.token.signed.response.alg": "ES256"}),
        client("brief", **{"access.token.lifespan": "1"}),
    ]
    scope = {"name": "orders.write", "protocol": "openid-connect", "attributes": {"include.in.token.scope": "true"}}
    with running_keycloak(
        {"clients": clients, "clientScopes": [scope, {"name": "profile", "protocol": "openid-connect"}]}
    ) as server:
        yield server


async def test_the_recipe_of_the_manual_signs_a_browser_in_also_by_a_signed_userinfo(
    keycloak: Keycloak, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SSO_SECRET", SECRET)
    keycloak.administer("POST", "/plant/groups", {"name": "operators"})
    for name, groups in (("ann", ["/operators"]), ("nils", [])):
        about = {"email": f"{name}@example.org", "firstName": name, "lastName": name, "groups": groups}
        password = [{"type": "password", "value": SECRET}]
        keycloak.administer(
            "POST", "/plant/users", {"username": name, "enabled": True, "credentials": password, **about}
        )
    text = recipe("Keycloak").replace("https://login.example.org/realms/corp", keycloak.issuer)
    async with open_page_bus(tmp_path, text) as bus:
        bus.harness.bus.clock.advance(time.time() - bus.harness.bus.clock.now())
        for is_in_token in ("true", "false"):
            own = register_esb(keycloak, f"{bus.url}/login", is_in_token)
            assert "ann@sso · operator" in await sign_in(bus.url, "Ann")
            assert "nils@sso is in no group" in await sign_in(bus.url, "nils")
            keycloak.administer("PUT", own, {"secret": "another one"})
            assert "cannot be reached or used" in await sign_in(bus.url, "ann")
            assert "_client" in bus.harness.bus.services.gate.outages()["sso"]
            keycloak.administer("DELETE", own)


def register_esb(keycloak: Keycloak, redirect_uri: str, is_in_token: str) -> str:
    """Returns the path of the client."""
    claim = {"claim.name": "groups", "full.path": "true", "id.token.claim": is_in_token, "userinfo.token.claim": "true"}
    name = {"claim.name": "preferred_username", "user.attribute": "username", "id.token.claim": "true"}
    mappers = [
        {"name": kind, "protocol": "openid-connect", "protocolMapper": f"oidc-{kind}-mapper", "config": config}
        for kind, config in (("group-membership", claim), ("usermodel-property", name))
    ]
    own = {"id": str(uuid4()), "clientId": "esb", "secret": SECRET, "redirectUris": [redirect_uri]}
    signed = {"attributes": {"user.info.response.signature.alg": "RS256"}, "defaultClientScopes": ["profile"]}
    keycloak.administer("POST", "/plant/clients", {**own, **signed, "protocolMappers": mappers})
    return f"/plant/clients/{own['id']}"


async def sign_in(url: str, name: str) -> str:
    """The page of esb on which a browser ends. Browsers send secure cookies to the loopback without TLS too."""
    async with aiohttp.ClientSession(cookie_jar=aiohttp.CookieJar(unsafe=True, quote_cookie=False)) as browser:
        form = await browser.get(f"{url}/login?with=sso")
        action = html.unescape((await form.text()).partition(' action="')[2].partition('"')[0])
        cookies = "; ".join(line.partition(";")[0] for line in form.headers.getall("Set-Cookie"))
        login = {"username": name, "password": SECRET}
        return await (await browser.post(action, data=login, headers={"Cookie": cookies})).text()


def replace_rsa_key(keycloak: Keycloak) -> None:
    providers = keycloak.administer("GET", "/plant/components?type=org.keycloak.keys.KeyProvider")
    (old,) = (item for item in providers if item["providerId"] == "rsa-generated")
    new = {**{name: old[name] for name in ("providerId", "providerType", "parentId")}, "name": "next"}
    keycloak.administer("POST", "/plant/components", {**new, "config": {"priority": ["200"]}})
    keycloak.administer("DELETE", f"/plant/components/{old['id']}")


async def test_the_tokens_of_keycloak_are_checked_by_its_keys_and_by_introspection(
    keycloak: Keycloak, tmp_path: Path
) -> None:
    port = free_port()
    (tmp_path / "routes.toml").write_text(CONFIG.format(port=port, server=keycloak))
    (tmp_path / "client").write_text(SECRET)
    (tmp_path / "client").chmod(0o600)
    async with BusProcess(tmp_path).running(port), aiohttp.ClientSession(f"http://127.0.0.1:{port}") as session:

        async def status(path: str, token: str) -> int:
            async with session.post(path, json={}, headers={"Authorization": f"Bearer {token}"}) as response:
                return response.status

        async def statuses(token: str) -> list[int]:
            return [await status("/jwt", token), await status("/asked", token)]

        brief, first = keycloak.token("brief", "orders.write"), keycloak.token("shop", "orders.write")
        assert await statuses(first) == [202, 202]
        await until(lambda: len(list(tmp_path.glob("out/[!.]*"))) == 2)
        for file in tmp_path.glob("out/[!.]*"):
            assert json.loads(file.read_text()) == {"by": "shop", "iss": keycloak.issuer}
        assert await statuses(keycloak.token("shop")) == [403, 403]
        assert await statuses(keycloak.token("payroll", "orders.write")) == [401, 401]
        assert await statuses(keycloak.token("curves", "orders.write")) == [401, 202]
        granted = keycloak.post("token", "shop", grant_type="client_credentials", scope="orders.write")
        assert await statuses(granted["refresh_token"]) == [401, 401]
        keycloak.post("revoke", "shop", token=granted["access_token"])
        assert await statuses(granted["access_token"]) == [202, 401]

        async def has_expired() -> bool:
            return await statuses(brief) == [401, 401]

        await until(has_expired, seconds=120)
        replace_rsa_key(keycloak)
        assert await statuses(keycloak.token("shop", "orders.write")) == [202, 202]
        assert await status("/jwt", first) == 401
        last = keycloak.token("shop", "orders.write")
        keycloak.stop()
        assert await statuses(last) == [202, 503]
