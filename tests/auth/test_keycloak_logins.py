"""Assertions, more fields and the consent with a real provider. Only `make soak` runs this."""

import html
import json
import re

import aiohttp
import pytest
from joserfc.jwk import ECKey, RSAKey
from support.http_peer import answer, peer
from support.logins import consenting, opened_target, order, write_login
from support.ports import free_port
from support.servers.keycloak import SECRET, running_keycloak

from esb import Unauthorized

pytestmark = pytest.mark.soak

KEYS = {"RS384": RSAKey.generate_key(2048), "ES384": ECKey.generate_key("P-384")}
ANN = {
    "username": "ann", "enabled": True, "email": "ann@example.org", "firstName": "Ann", "lastName": "Miller",
    "credentials": [{"type": "password", "value": SECRET}], "realmRoles": ["offline_access"],
}  # fmt: skip


def signing_client(algorithm):
    keys = json.dumps({"keys": [KEYS[algorithm].as_dict(private=False, kid="k1", use="sig", alg=algorithm)]})
    attributes = {"use.jwks.string": "true", "jwks.string": keys, "token.endpoint.auth.signing.alg": algorithm}
    return {
        "clientId": algorithm, "serviceAccountsEnabled": True, "clientAuthenticatorType": "client-jwt",
        "attributes": attributes,
    }  # fmt: skip


@pytest.fixture(scope="module")
def keycloak():
    person = {
        "clientId": "person", "publicClient": True, "redirectUris": ["*"], "directAccessGrantsEnabled": True,
        "attributes": {"pkce.code.challenge.method": "S256"},
    }  # fmt: skip
    clients = [*map(signing_client, KEYS), person, {"clientId": "api", "secret": SECRET}]
    with running_keycloak({"clients": clients, "users": [ANN], "revokeRefreshToken": True}) as server:
        yield server


async def caller_of_a_delivery(keycloak, file, api):
    """Who has called, by the provider's word. The first token is refused, so that a second one is fetched."""
    async with opened_target(file) as target:
        api.script.append(answer(401))
        with pytest.raises(Unauthorized, match="answered 401"):
            await target.deliver(order())
        await target.deliver(order())
    first, second = (seen.headers["authorization"].removeprefix("Bearer ") for seen in api.seen[-2:])
    assert first != second
    headers = {"Authorization": f"Bearer {second}"}
    async with (
        aiohttp.ClientSession() as session,
        session.get(f"{keycloak.endpoints}/userinfo", headers=headers) as got,
    ):
        return (await got.json())["preferred_username"]


@pytest.mark.parametrize("algorithm", KEYS)
async def test_a_signed_assertion_proves_the_client(tmp_path, keycloak, algorithm):
    keys = f'oauth2 = "{keycloak.endpoints}/token"\nid = "{algorithm}"\nprivate_key = "secret:key"\nkey_id = "k1"\nscope = "openid"'
    async with peer() as api:
        pem = KEYS[algorithm].as_pem(private=True).decode()
        file = write_login(tmp_path, f'{keys}\nalgorithm = "{algorithm}"', api.url(), key=pem)
        assert await caller_of_a_delivery(keycloak, file, api) == f"service-account-{algorithm.lower()}"


async def test_more_fields_make_another_grant(tmp_path, keycloak):
    form = 'form = { grant_type = "password", username = "ann", password = "secret:pw" }'
    keys = f'oauth2 = "{keycloak.endpoints}/token"\nid = "person"\nscope = "openid"\naudience = "api"\n{form}'
    async with peer() as api:
        assert await caller_of_a_delivery(keycloak, write_login(tmp_path, keys, api.url(), pw=SECRET), api) == "ann"


@pytest.mark.parametrize("is_pasted", [False, True])
async def test_a_user_agrees_and_the_refresh_token_is_rotated(tmp_path, keycloak, is_pasted):
    keys = f'oauth2 = "{keycloak.endpoints}/token"\nauthorize = "{keycloak.endpoints}/auth"\nid = "person"'
    async with peer() as api, aiohttp.ClientSession() as browser:
        file = write_login(tmp_path, f'{keys}\nscope = "openid offline_access"', api.url())
        async with consenting(tmp_path, f"http://127.0.0.1:{free_port()}/callback") as (command, address):
            page = await browser.get(address)
            action = html.unescape(re.findall(r'action="([^"]+)"', await page.text())[0])
            cookies = {"Cookie": "; ".join(line.partition(";")[0] for line in page.headers.getall("Set-Cookie"))}
            form = {"username": "ann", "password": SECRET}
            async with browser.post(action, data=form, headers=cookies, allow_redirects=not is_pasted) as last:
                if is_pasted:
                    command.stdin.write(f"{last.headers['Location']}\n".encode())
            assert await command.wait() == 0, await command.stderr.read()
        for _ in range(2):
            assert await caller_of_a_delivery(keycloak, file, api) == "ann"
