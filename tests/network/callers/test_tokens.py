"""JWT and introspection against the provider of the tests, with the habits of real providers."""

import asyncio
import json
import threading
import warnings
from base64 import urlsafe_b64encode
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from joserfc import jwk
from support.identity_provider import IdentityProvider, private_key, sign
from support.skipping_clock import SkippingClock
from support.waiting import until

from esb import Caller, Credentials, NoCredentials, Unauthorized
from esb.errors import ProviderUnavailable
from esb.network.callers import claims, jwt_verifier
from esb.network.callers.claims import ClaimRules
from esb.network.callers.introspection import CACHE_S, Introspection
from esb.network.callers.jwt_verifier import JwtVerifier
from esb.network.callers.provider import ProviderEndpoint

Check = JwtVerifier | Introspection


@pytest.fixture
def clock() -> SkippingClock:
    return SkippingClock()


@pytest.fixture
def provider(clock: SkippingClock) -> Iterator[IdentityProvider]:
    with IdentityProvider(clock.now) as running:
        yield running


def verifier(provider: IdentityProvider, clock: SkippingClock, *algorithms: str, **rules: Any) -> JwtVerifier:
    usual = ClaimRules(issuer=(provider.issuer,), audience=(provider.audience,), **rules)
    return JwtVerifier(ProviderEndpoint(provider.jwks_url, "jwks"), usual, clock, algorithms or ["RS256"])


def introspection(provider: IdentityProvider, clock: SkippingClock, **rules: Any) -> Introspection:
    client = (provider.client_id, provider.client_secret)
    endpoint = ProviderEndpoint(provider.introspection_url, "introspection")
    return Introspection(endpoint, ClaimRules(**rules), clock, lambda: client)


@pytest.fixture(params=["jwt", "introspection"])
def check(request: pytest.FixtureRequest, provider: IdentityProvider, clock: SkippingClock) -> Check:
    if request.param == "jwt":
        return verifier(provider, clock)
    return introspection(provider, clock, issuer=(provider.issuer,), audience=(provider.audience,))


async def log_in(check: Check, token: str, **more: Any) -> Caller:
    return await check.authenticate(Credentials(headers={"authorization": f"Bearer {token}"}, **more))


async def refusal(check: Check, token: str) -> str:
    with pytest.raises(Unauthorized) as refused:
        await log_in(check, token)
    return str(refused.value)


def encoded(value: Any) -> str:
    return urlsafe_b64encode(json.dumps(value).encode(), padded=False).decode()


async def test_a_valid_token_gives_the_caller_its_scopes_and_claims(check: Check, provider: IdentityProvider) -> None:
    caller = await log_in(check, provider.token(scope="orders.write stock", plant="B7"))
    assert (caller.id, caller.scopes, caller.claims["plant"]) == ("acme", ("orders.write", "stock"), "B7")
    with pytest.raises(NoCredentials):
        await check.authenticate(Credentials())


@pytest.mark.slow
async def test_each_wrong_claim_is_refused_with_its_reason(check: Check, provider: IdentityProvider) -> None:
    now = provider.now()
    for wrong, reason in [
        ({"exp": now - 31}, "has expired"),
        ({"exp": "2999-01-01"}, "no number"),
        ({"exp": True}, "no number"),
        ({"exp": 10**400}, "no number"),
        ({"nbf": now + 60}, "not valid yet"),
        ({"aud": "payroll-api"}, "another audience"),
        ({"aud": "orders"}, "another audience"),
        ({"aud": None}, "another audience"),
        ({"aud": [{"a": 1}]}, "another audience"),
        ({"iss": f"{provider.issuer}/"}, "another issuer"),
        ({"iss": None}, "another issuer"),
        ({"sub": None}, "names no caller"),
        ({"sub": "line\nbreak"}, "names no caller"),
        ({"serial": 2**64}, "more than 64 bits"),
        ({"cnf": {"jkt": "abc"}}, "bound to a key"),
    ]:
        assert reason in await refusal(check, provider.token(**wrong)), wrong


async def test_the_habits_of_providers_are_accepted(check: Check, provider: IdentityProvider) -> None:
    now = provider.now()
    for habit, expected in [
        ({"aud": ["account", "orders-api"]}, ("acme", ())),
        ({"iat": now + 20, "nbf": now + 20}, ("acme", ())),
        ({"exp": now + 60.5}, ("acme", ())),
        ({"scope": ""}, ("acme", ())),
        ({"scope": ["a", "b"]}, ("acme", ("a", "b"))),
        ({"scp": "a b"}, ("acme", ("a", "b"))),
        ({"scp": ["a"]}, ("acme", ("a",))),
        ({"sub": None, "client_id": "shop"}, ("shop", ())),
        ({"sub": 4711}, ("4711", ())),
    ]:
        caller = await log_in(check, provider.token(**habit))
        assert (caller.id, caller.scopes) == expected, habit


async def test_a_provider_that_is_down_refuses_nobody_as_unknown(
    check: Check, provider: IdentityProvider, caplog: pytest.LogCaptureFixture
) -> None:
    token, provider.is_down = provider.token(), True
    for _ in range(2):
        with pytest.raises(ProviderUnavailable):
            await log_in(check, token)
    assert caplog.text.count("A612") == 1 and token not in caplog.text
    provider.is_down = False
    assert (await log_in(check, token)).id == "acme"


@pytest.mark.slow
@pytest.mark.parametrize("answer", [(200, b"<html>"), (200, []), (200, {}), (401, {}), (302, "/other"), (500, {})])
async def test_a_response_that_is_none_of_a_provider_counts_as_down(
    check: Check, provider: IdentityProvider, answer: tuple[int, Any]
) -> None:
    provider.answers = {"/jwks": answer, "/introspect": answer}
    with pytest.raises(ProviderUnavailable):
        await log_in(check, provider.token())


async def test_a_cached_token_ends_with_its_exp(check: Check, provider: IdentityProvider, clock: SkippingClock) -> None:
    token = provider.token(exp=provider.now() - 20)
    await log_in(check, token)
    clock.advance(11)
    assert "has expired" in await refusal(check, token)


async def test_concurrent_and_later_requests_share_one_question(check: Check, provider: IdentityProvider) -> None:
    token = provider.token()
    first, *_ = await asyncio.gather(*(log_in(check, token) for _ in range(20)))
    assert await log_in(check, token) == first
    assert await log_in(check, token) is await log_in(check, token)
    assert provider.requests.total() == 1


async def test_a_token_that_is_bound_to_a_certificate_needs_it_each_time(
    check: Check, provider: IdentityProvider
) -> None:
    token = provider.token(cnf={"x5t#S256": "ungWv48Bz-pBQUDeXa4iI7ADYaOWF3qctBD_YfIAFa0"})
    assert (await log_in(check, token, certificate=b"abc")).id == "acme"
    assert "bound to" in await refusal(check, token)


async def test_a_token_over_the_limit_is_refused_without_a_question(check: Check, provider: IdentityProvider) -> None:
    assert "at most 16384" in await refusal(check, "a" * 16_385)
    assert not provider.requests


async def test_the_cache_is_bounded(provider: IdentityProvider, clock: SkippingClock, monkeypatch: Any) -> None:
    monkeypatch.setattr(claims, "MAX_CACHED_TOKENS", 2)
    check, tokens = introspection(provider, clock), [provider.opaque_token() for _ in range(3)]
    for token in (*tokens, tokens[2], tokens[0]):
        await log_in(check, token)
    assert provider.requests["/introspect"] == 4


async def test_other_claims_can_name_the_caller_and_its_scopes(
    provider: IdentityProvider, clock: SkippingClock
) -> None:
    check = verifier(provider, clock, caller_claim="https://example.org/id", scope_claim=("realm_access.roles",))
    token = provider.token(**{"https://example.org/id": "shop"}, realm_access={"roles": ["partner"]}, scope="other")
    caller = await log_in(check, token)
    assert (caller.id, caller.scopes) == ("shop", ("partner",))
    assert "names no caller" in await refusal(check, provider.token())


async def test_a_jwt_needs_exp(provider: IdentityProvider, clock: SkippingClock) -> None:
    assert "no exp" in await refusal(verifier(provider, clock), provider.token(exp=None))


@pytest.mark.parametrize("algorithm", ["PS256", "RS512", "ES256", "ES384", "Ed25519", "EdDSA"])
async def test_an_algorithm_is_accepted_only_when_it_is_named(
    provider: IdentityProvider, clock: SkippingClock, algorithm: str
) -> None:
    provider.rotate(algorithm)
    with warnings.catch_warnings(action="ignore"):
        token = provider.token()
    assert "not signed with RS256" in await refusal(verifier(provider, clock), token)
    assert (await log_in(verifier(provider, clock, "RS256", algorithm), token)).id == "acme"


async def test_no_signature_and_a_shared_secret_are_refused(provider: IdentityProvider, clock: SkippingClock) -> None:
    check = verifier(provider, clock, "RS256", "none", "HS256")
    shared = jwk.OctKey.generate_key(256)
    provider.keys.append({**shared.as_dict(private=True), "kid": "shared"})
    unsigned = f"{encoded({'alg': 'none'})}.{encoded(provider.claims())}."
    for token in (unsigned, sign(provider.claims(), shared, alg="HS256", kid="shared")):
        assert "not signed with RS256" in await refusal(check, token)


async def test_changed_claims_and_foreign_keys_are_refused(provider: IdentityProvider, clock: SkippingClock) -> None:
    check, foreign = verifier(provider, clock), private_key("RS256", 2)
    head, _, signature = provider.token().split(".")
    for token in (
        f"{head}.{encoded(provider.claims(sub='boss'))}.{signature}",
        f"{head}.{encoded(provider.claims())}.",
        sign(provider.claims(), foreign, alg="RS256", kid=provider.key_id),
        sign(provider.claims(), foreign, alg="RS256", jwk=foreign.as_dict(private=False)),
    ):
        assert "not signed by a key" in await refusal(check, token)


async def test_a_text_that_is_no_jwt_is_refused_without_a_request(
    provider: IdentityProvider, clock: SkippingClock
) -> None:
    heads: list[Any] = [[], "alg", ["alg"], 1, {}, {"alg": ["RS256"]}, {"alg": "RS256", "kid": {}}]
    heads += [{"alg": "RS256", "crit": crit} for crit in (["unknown"], 7, [[]])]
    for token in ("x", "a.b", "..", "a.b.c", "a.b.c.d.e", "%.%.%", *(f"{encoded(head)}.e30.AA" for head in heads)):
        assert "no signed JWT" in await refusal(verifier(provider, clock), token), token
    assert not provider.requests


async def test_a_header_may_have_more_fields_or_no_key_id(provider: IdentityProvider, clock: SkippingClock) -> None:
    provider.rotate()
    for header in ({"typ": "at+jwt"}, {"pi.atm": "1"}, {"x5c": ["A" * 2000]}, {"kid": None}):
        assert (await log_in(verifier(provider, clock), provider.token(header))).id == "acme"


async def test_keys_that_cannot_be_used_do_not_spoil_the_set(provider: IdentityProvider, clock: SkippingClock) -> None:
    provider.rotate("ES256")
    for key in provider.keys:
        del key["alg"], key["use"]
    provider.keys[-1] |= {"x5c": None, "x5u": ""}
    unusable: list[Any] = [{"kty": "AKP", "kid": "a"}, {"kty": "EC", "crv": "BP-256", "x": "AA", "y": "AA"}, {}, "text"]
    provider.keys[:0] = [*unusable, {"kty": "RSA"}, {"kty": "OKP", "crv": "X25519", "x": "A" * 43}]
    assert (await log_in(verifier(provider, clock, "ES256"), provider.token({"kid": None}))).id == "acme"


async def test_a_key_for_encryption_and_a_weak_key_sign_nothing(
    provider: IdentityProvider, clock: SkippingClock
) -> None:
    with warnings.catch_warnings(action="ignore"):
        weak, other = jwk.RSAKey.generate_key(1024), private_key("RS256", 2)
        tokens = [sign(provider.claims(), key, alg="RS256") for key in (weak, other)]
        provider.keys += [
            weak.as_dict(private=False),
            {**other.as_dict(private=False), "use": "enc", "alg": "RSA-OAEP"},
        ]
    for token in tokens:
        assert "not signed by a key" in await refusal(verifier(provider, clock), token)


@pytest.mark.parametrize("keeps_id", [False, True])
async def test_a_new_key_works_at_once_and_ends_the_one_that_it_replaces(
    provider: IdentityProvider, clock: SkippingClock, keeps_id: bool
) -> None:
    check, old = verifier(provider, clock), provider.token()
    await log_in(check, old)
    provider.rotate(keeps_old=False)
    if keeps_id:
        provider.key_id = provider.keys[0]["kid"] = "key-1"
    assert (await log_in(check, provider.token())).id == "acme"
    assert "not signed by a key" in await refusal(check, old)


async def test_a_key_that_is_newer_than_a_response_on_its_way_works(
    provider: IdentityProvider, clock: SkippingClock
) -> None:
    check, old, is_read, may_answer = verifier(provider, clock), provider.token(), threading.Event(), threading.Event()
    answer = provider.answer

    def answer_late(*request: Any) -> Any:
        found = answer(*request)
        is_read.set()
        may_answer.wait(60)
        return found

    provider.answer = answer_late  # type: ignore[method-assign]
    first = asyncio.ensure_future(log_in(check, old))
    await until(is_read.is_set)
    provider.rotate()
    second = asyncio.ensure_future(log_in(check, provider.token()))
    await asyncio.sleep(0)
    may_answer.set()
    assert [(await first).id, (await second).id] == ["acme", "acme"]


async def test_a_large_set_of_keys_is_read_to_its_end(provider: IdentityProvider, clock: SkippingClock) -> None:
    provider.keys[:0] = [{**provider.keys[0], "kid": f"old-{number}", "x5c": ["A" * 1000]} for number in range(120)]
    assert (await log_in(verifier(provider, clock), provider.token())).id == "acme"


async def test_a_withdrawn_key_ends_without_a_new_token(provider: IdentityProvider, clock: SkippingClock) -> None:
    check, token = verifier(provider, clock), provider.token(exp=provider.now() + 86_400)
    await log_in(check, token)
    provider.rotate(keeps_old=False)
    clock.advance(jwt_verifier.FRESH_S)
    assert "not signed by a key" in await refusal(check, token)


async def test_unknown_key_ids_cause_one_request_a_second(provider: IdentityProvider, clock: SkippingClock) -> None:
    check = verifier(provider, clock)
    await log_in(check, provider.token())
    await asyncio.gather(*(refusal(check, provider.token({"kid": f"unknown-{number}"})) for number in range(10)))
    assert provider.requests["/jwks"] == 2
    assert clock.sleeps == [jwt_verifier.FETCH_INTERVAL_S]


async def test_known_keys_bridge_an_outage_of_an_hour(provider: IdentityProvider, clock: SkippingClock) -> None:
    check, token = verifier(provider, clock), provider.token(exp=provider.now() + 86_400)
    await log_in(check, token)
    provider.is_down = True
    clock.advance(jwt_verifier.FRESH_S + 1)
    assert (await log_in(check, token)).id == "acme"
    await until(lambda: provider.requests["/jwks"] == 2)
    assert "not signed" in await refusal(
        check, sign(provider.claims(), private_key("RS256", 2), alg="RS256", kid="key-1")
    )
    provider.rotate()
    with pytest.raises(ProviderUnavailable):
        await log_in(check, provider.token())
    clock.advance(jwt_verifier.MAX_AGE_S)
    with pytest.raises(ProviderUnavailable):
        await log_in(check, token)


async def test_keys_can_be_in_a_file(provider: IdentityProvider, clock: SkippingClock, tmp_path: Path) -> None:
    check = JwtVerifier(ProviderEndpoint("file:jwks.json", "jwks", folder=tmp_path), ClaimRules(), clock)
    with pytest.raises(ProviderUnavailable):
        await log_in(check, provider.token())
    (tmp_path / "jwks.json").write_text(json.dumps({"keys": provider.keys}), "utf-8-sig")
    assert (await check.verify(provider.token()))["sub"] == "acme"


async def test_a_revoked_token_ends_with_the_cache(provider: IdentityProvider, clock: SkippingClock) -> None:
    check, token = introspection(provider, clock), provider.opaque_token(exp=None, aud=None, iss=None)
    await log_in(check, token)
    provider.revoke(token)
    clock.advance(CACHE_S)
    assert "not active" in await refusal(check, token)


async def test_active_may_be_a_text(provider: IdentityProvider, clock: SkippingClock) -> None:
    check = introspection(provider, clock)
    assert (await log_in(check, provider.opaque_token(active="true"))).id == "acme"
    assert "not active" in await refusal(check, provider.opaque_token(active="false"))


async def test_an_active_refresh_token_admits_nobody(provider: IdentityProvider, clock: SkippingClock) -> None:
    for kind in ({"typ": "Refresh"}, {"token_type": "refresh_token"}, {"token_use": "refresh_token"}, {"typ": "ID"}):
        assert "no access token" in await refusal(introspection(provider, clock), provider.opaque_token(**kind))


async def test_a_token_that_the_provider_repeats_is_no_claim(provider: IdentityProvider, clock: SkippingClock) -> None:
    token = provider.opaque_token()
    provider.active[token]["jti"] = token
    assert token not in (await log_in(introspection(provider, clock), token)).claims.values()


async def test_our_own_wrong_secret_is_not_the_fault_of_the_caller(
    provider: IdentityProvider, clock: SkippingClock
) -> None:
    check = introspection(provider, clock)
    provider.client_secret = "changed"
    with pytest.raises(ProviderUnavailable):
        await log_in(check, provider.opaque_token())


async def test_no_id_refresh_or_logout_token_passes_for_an_access_token(
    check: Check, provider: IdentityProvider
) -> None:
    logout = {"http://schemas.openid.net/event/backchannel-logout": {}}
    named = [{"typ": kind, "scope": "a"} for kind in ("ID", "Refresh", "Offline", "Logout")]
    for fields in (*named, {"token_use": "id"}, {"nonce": "n"}, {"at_hash": "h"}, {"events": logout}):
        assert await refusal(check, provider.token(**fields)) == "the token is no access token", fields
    for fields in ({"typ": "Bearer", "nonce": "n"}, {"scp": "a", "nonce": "n"}, {"token_use": "access"}):
        assert (await log_in(check, provider.token(**fields))).id == "acme"


async def test_a_header_can_name_the_kind_and_id_tokens_can_be_allowed(
    provider: IdentityProvider, clock: SkippingClock
) -> None:
    check = verifier(provider, clock, id_tokens=True)
    assert (await log_in(check, provider.token(typ="ID", nonce="n"))).id == "acme"
    for token in (provider.token({"typ": "application/logout+JWT"}), provider.token(typ="Refresh")):
        assert await refusal(check, token) == "the token is no access token"


async def test_a_token_has_one_of_several_issuers(provider: IdentityProvider, clock: SkippingClock) -> None:
    check = introspection(provider, clock, issuer=("https://a/", "https://b/"))
    assert (await log_in(check, provider.token(iss="https://b/", sub=None, appid="shop"))).id == "shop"
    assert await refusal(check, provider.token(iss="https://b")) == "the token is from another issuer"


async def test_the_error_of_an_introspection_is_logged_without_the_token(
    provider: IdentityProvider, clock: SkippingClock, caplog: pytest.LogCaptureFixture
) -> None:
    token = provider.opaque_token()
    provider.answers["/introspect"] = 401, {"error": "invalid_client", "error_description": f"for {token}"}
    with pytest.raises(ProviderUnavailable):
        await log_in(introspection(provider, clock), token)
    assert caplog.messages[-1].endswith("401 (invalid_client: for ***)")
