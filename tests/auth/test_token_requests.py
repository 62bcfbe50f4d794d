"""OAuth 2 with more fields, a signed assertion, and the consent of a user."""

import asyncio
import hashlib
import json
from base64 import urlsafe_b64encode
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from urllib.parse import parse_qsl

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from joserfc import jwt
from joserfc.jwk import ECKey, RSAKey
from support.http_peer import answer, ask, peer
from support.logins import PASSWORD, consenting, opened_services, opened_target, order, write_login
from support.ports import free_port

from esb import Unauthorized, access_token

TOKEN = answer(200, '{"access_token": "access", "refresh_token": "refresh-1"}')
RSA, CURVE = RSAKey.generate_key(2048), ECKey.generate_key("P-384")
PEM = RSA.as_pem(private=True).decode()
SIGNS = 'id = "esb"\nprivate_key = "secret:key"\n'


def form_of(seen):
    return dict(parse_qsl(seen.body.decode()))


def base64url(digest):
    return urlsafe_b64encode(digest, padded=False).decode()


@asynccontextmanager
async def provider(folder, keys, *script, **secrets):
    async with peer(*script or (TOKEN,)) as server:
        file = write_login(folder, f'oauth2 = "{server.url("/token")}"\n{keys}', server.url(), **secrets)
        async with opened_target(file) as target:
            yield server, target


async def request_of(folder, keys, **secrets):
    async with provider(folder, keys, **secrets) as (server, target):
        await target.deliver(order())
    assert server.seen[1].headers["authorization"] == "Bearer access"
    return server.seen[0]


async def test_more_fields_and_headers_go_into_the_request(tmp_path):
    keys = """id = "esb"\naudience = "api"\nresource = "urn:erp"\nheaders = { X-Key = "secret:key" }
form = { grant_type = "password", password = "secret:pw", account = 7, token_type = "jwt" }"""
    seen = await request_of(tmp_path, keys, key="k")
    assert seen.headers["x-key"] == "k"
    assert form_of(seen) == {
        "grant_type": "password", "client_id": "esb", "audience": "api", "resource": "urn:erp", "password": PASSWORD,
        "account": "7", "token_type": "jwt",
    }  # fmt: skip


@pytest.mark.slow
@pytest.mark.parametrize(
    ("key", "text", "keys", "header"),
    [
        (RSA, PEM, 'algorithm = "RS384"\nkey_id = "k1"', {"alg": "RS384", "kid": "k1"}),
        (RSA, PEM.replace("\n", "\\n"), "", {"alg": "RS256"}),
        (RSA, "Bag Attributes\r\n" + PEM.replace("\n", "\r\n"), 'algorithm = "PS256"', {"alg": "PS256"}),
        (RSA, PEM, f'thumbprint = "{"FF:" * 19}FF"', {"alg": "RS256", "x5t": base64url(b"\xff" * 20)}),
        (CURVE, CURVE.as_pem(private=True).decode(), "", {"alg": "ES384"}),
        (
            CURVE, json.dumps({"keys": [CURVE.as_dict(private=False), CURVE.as_dict(private=True, kid="k2")]}), "",
            {"alg": "ES384", "kid": "k2"},
        ),
    ],
    ids=["smart", "escaped", "windows", "thumbprint", "curve", "jwks"],
)  # fmt: skip
async def test_an_assertion_proves_the_client(tmp_path, key, text, keys, header):
    before = datetime.now(UTC).timestamp()
    seen = await request_of(tmp_path, f'{SIGNS}scope = "read"\n{keys}', key=text)
    form = form_of(seen)
    signed = jwt.decode(form.pop("client_assertion"), key, algorithms=[header["alg"]])
    claims = signed.claims
    assert signed.header == {"typ": "JWT", **header}
    assert (claims["iss"], claims["sub"], claims["aud"]) == ("esb", "esb", f"http://{seen.headers['host']}/token")
    assert claims["nbf"] == claims["iat"] < before < claims["exp"] == claims["iat"] + 180
    assert "authorization" not in seen.headers
    assert form == {
        "grant_type": "client_credentials", "scope": "read", "client_id": "esb",
        "client_assertion_type": "urn:ietf:params:oauth:client-assertion-type:jwt-bearer",
    }  # fmt: skip


@pytest.mark.slow
async def test_a_certificate_beside_the_key_gives_the_thumbprints(tmp_path):
    name, now = x509.Name.from_rfc4514_string("CN=esb"), datetime.now(UTC)
    made = x509.CertificateBuilder(name, name, RSA.public_key, 1, now, now).sign(RSA.private_key, hashes.SHA256())
    seen = await request_of(tmp_path, SIGNS, key=made.public_bytes(serialization.Encoding.PEM).decode() + PEM)
    header = jwt.decode(form_of(seen)["client_assertion"], RSA).header
    assert header["x5t#S256"] == base64url(made.fingerprint(hashes.SHA256()))
    assert len(header["x5t"]) == 27


async def test_an_assertion_is_the_grant_for_a_user(tmp_path):
    keys = SIGNS + 'grant = "jwt-bearer"\nclaims = { sub = "ann", aud = "https://login.example.org" }'
    form = form_of(await request_of(tmp_path, keys, key=PEM))
    claims = jwt.decode(form.pop("assertion"), RSA).claims
    assert (claims["iss"], claims["sub"], claims["aud"]) == ("esb", "ann", "https://login.example.org")
    assert form == {"grant_type": "urn:ietf:params:oauth:grant-type:jwt-bearer"}


async def test_the_file_of_a_service_account_gives_issuer_and_key_id(tmp_path):
    account = {"private_key": PEM, "private_key_id": "k3", "client_email": "bus@example.org", "client_id": "1"}
    keys = 'grant = "jwt-bearer"\nprivate_key = "secret:key"\nscope = "sheets"'
    form = form_of(await request_of(tmp_path, keys, key=json.dumps(account, indent=2)))
    signed = jwt.decode(form["assertion"], RSA)
    assert (signed.header["kid"], signed.claims["iss"], signed.claims["scope"]) == ("k3", "bus@example.org", "sheets")
    assert "sub" not in signed.claims
    assert "scope" not in form


async def test_each_request_has_its_own_assertion_which_a_refusal_does_not_show(tmp_path):
    async def repeat(reader, writer):
        writer.write(answer(400, server.seen[-1].body))

    async with provider(tmp_path, SIGNS + 'form.pin = "secret:pw"', repeat, repeat, key=PEM) as (server, target):
        for _ in range(2):
            with pytest.raises(Unauthorized) as caught:
                await target.deliver(order())
            assert b"client_assertion=***&client_id=esb&pin=***" in caught.value.evidence
    assert len({jwt.decode(form_of(seen)["client_assertion"], RSA).claims["jti"] for seen in server.seen}) == 2


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "keys"),
    [
        ("no key", ""), ("{", ""), (RSA.as_pem(private=False).decode(), ""), (json.dumps(RSA.as_dict(private=False)), ""),
        (CURVE.as_pem(private=True, password="x").decode(), ""), (PEM, 'algorithm = "ES384"'),
        (CURVE.as_pem(private=True).decode(), 'algorithm = "ES256"'),
    ],
    ids=["text", "json", "public", "public jwk", "passphrase", "other type", "other curve"],
)  # fmt: skip
async def test_a_key_that_cannot_sign_is_named(tmp_path, text, keys):
    async with provider(tmp_path, SIGNS + keys, key=text) as (server, target):
        with pytest.raises(Unauthorized, match=r"private_key of \[auth.erp\]") as caught:
            await target.deliver(order())
    assert (caught.value.code, server.seen) == ("D523", [])


CONSENT = (
    'id = "esb"\nsecret = "secret:pw"\nscope = "a b"\nauthorize = "https://login.example.org/a?access_type=offline"'
)


@pytest.mark.slow
@pytest.mark.parametrize("is_pasted", [False, True])
async def test_a_consent_gives_an_open_target_its_refresh_token(tmp_path, is_pasted):
    port, script = free_port(), (answer(401, '{"error": "invalid_client"}'), TOKEN, TOKEN)
    redirect = f"http{'s' * is_pasted}://localhost:{port}/back"
    keys = CONSENT + ('\n[bus]\nencrypt = "secret:store"' if is_pasted else "")
    async with provider(tmp_path, keys, *script, store="Zk3q9Vb7Lr2Xw8Tn5Hc1Ym6Pd4Sg0JaUe7Ro2Ki9Bf") as (
        server,
        target,
    ):
        with pytest.raises(Unauthorized, match="Run `esb consent erp`"):
            await target.deliver(order())
        async with consenting(tmp_path, redirect) as (command, address):
            asked = dict(parse_qsl(address.partition("?")[2]))
            if is_pasted:
                command.stdin.write(
                    f"{redirect}?code=no&state=old\n{redirect}?code=c%2F1&state={asked['state']}#_\n".encode()
                )
            else:
                assert (
                    (await ask(port, "GET /favicon.ico"))[0]
                    == (await ask(port, "GET /back?code=no&state=old"))[0]
                    == 404
                )
                _, unused = await asyncio.open_connection("127.0.0.1", port)
                assert (await ask(port, f"GET /back?code=c%2F1&state={asked['state']}"))[0] == 200
            assert await command.wait() == 0
            output = await command.stdout.read() + await command.stderr.read()
        saved = next(tmp_path.glob("var/tokens/*.json")).read_bytes()
        if not is_pasted:
            unused.close()
        await target.deliver(order())
    exchange = form_of(server.seen[1])
    assert b"refresh-1" not in output
    assert (b"refresh-1" in saved) != is_pasted
    assert b"Traceback" not in output
    assert (asked["access_type"], asked["scope"], asked["code_challenge_method"]) == ("offline", "a b", "S256")
    assert asked["code_challenge"] == base64url(hashlib.sha256(exchange["code_verifier"].encode()).digest())
    assert (exchange["code"], exchange["redirect_uri"], exchange["client_secret"]) == ("c/1", redirect, PASSWORD)
    assert form_of(server.seen[2])["refresh_token"] == "refresh-1"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("pasted", "reason"),
    [
        ("error=access_denied", b"no consent: access_denied"),
        ("code=1", b"Add offline_access"),
        ("", b"no address was pasted"),
    ],
)
async def test_a_consent_without_a_refresh_token_fails(tmp_path, pasted, reason):
    async with (
        provider(tmp_path, CONSENT, answer(200, '{"access_token": "a"}')),
        consenting(tmp_path, "https://localhost/") as (command, address),
    ):
        _, errors = await command.communicate(
            f"https://localhost/?{pasted}&state={dict(parse_qsl(address))['state']}".encode()
        )
    assert (command.returncode, reason in errors) == (1, True)
    assert not list(tmp_path.glob("var/tokens/*.json"))


async def test_mail_and_kafka_get_their_token_with_an_assertion(tmp_path):
    async with peer(TOKEN) as server:
        file = write_login(tmp_path, f'oauth2 = "{server.url()}"\n{SIGNS}', key=PEM)
        async with opened_services(file) as services:
            assert await access_token(services.context(services.config.targets["erp"], "target.erp")) == "access"
    assert jwt.decode(form_of(server.seen[0])["client_assertion"], RSA).claims["iss"] == "esb"
