"""Verifies signed tokens (JWT, RFC 7519) with the published keys of their provider."""

import asyncio
import math
import warnings
from collections.abc import Collection, Iterator
from contextlib import suppress
from typing import Any, Final

import msgspec
lazy from joserfc import jwk, jws
lazy from joserfc.errors import JoseError, SecurityWarning
lazy from joserfc.jwk import Key
lazy from joserfc.jws import CompactSignature, JWSRegistry

from esb.clock import Clock
from esb.errors import ProviderUnavailable, Unauthorized
from esb.network.callers.claims import MAX_TOKEN_CHARS, ClaimRules, TokenCache, check_binding, sent_token
from esb.network.callers.provider import ProviderEndpoint
from esb.plugin.callers import Caller, Credentials

FRESH_S: Final = 300.0
"""Keys are fetched again after this time, so that a withdrawn key ends."""
MAX_AGE_S: Final = 3600.0
"""While the provider cannot be reached, its last keys are used up to this age."""
FETCH_INTERVAL_S: Final = 1.0
"""The shortest time between two requests, however many unknown keys the tokens name."""
MAX_REFRESH_WAIT_S: Final = 2.0
"""A token waits so long for fresh keys while the old ones can still be used."""
_PUBLIC_FIELDS: Final = ("kty", "kid", "alg", "crv", "n", "e", "x", "y")


ALGORITHMS: Final = (
    "RS256",
    "RS384",
    "RS512",
    "PS256",
    "PS384",
    "PS512",
    "ES256",
    "ES384",
    "ES512",
    "Ed25519",
    "EdDSA",
)
"""The algorithms that can be named. None has a shared secret: a public key must not be enough to sign."""
DEFAULT_ALGORITHMS: Final = ("RS256",)


class KeySet:
    """The public keys of an identity provider (JWKS, RFC 7517), fetched again when they are old or a token needs that.
    `keys` is another object whenever the provider's keys have changed. Concurrent tokens share one request."""

    def __init__(self, endpoint: ProviderEndpoint, clock: Clock) -> None:
        self.keys: tuple[Key, ...] = ()
        self.requests = 0
        self._answered = 0
        self._endpoint = endpoint
        self._clock = clock
        self._published: object = None
        self._fetched_at = -math.inf
        self._asked_at = -math.inf
        self._fetching: asyncio.Task[bool] | None = None

    @property
    def fresh_until(self) -> float:
        return self._fetched_at + FRESH_S

    async def refresh_if_old(self) -> None:
        """Fetches the provider's keys again if they are no longer fresh. Raises ProviderUnavailable if none can be
        used.
        """
        age = self._clock.now() - self._fetched_at
        if age >= MAX_AGE_S:
            await self.refresh(self._answered)
        elif age >= FRESH_S:
            fetching = self._start()
            if not self._endpoint.failure:
                await asyncio.wait([fetching], timeout=MAX_REFRESH_WAIT_S)

    async def refresh(self, requests: int) -> None:
        """Fetches the provider's public keys by a request that was started after the first `requests` ones.

        A request that is already on its way may lack the newest key. Raises ProviderUnavailable.
        """
        while self._answered <= requests:
            if not await asyncio.shield(self._start()):
                raise ProviderUnavailable

    def _start(self) -> asyncio.Task[bool]:
        if self._fetching is None or self._fetching.done():
            self._fetching = asyncio.create_task(self._fetch(), name="fetch the keys of a provider")
        return self._fetching

    async def _fetch(self) -> bool:
        await self._clock.sleep(max(self._asked_at + FETCH_INTERVAL_S - self._clock.now(), 0.0))
        self._asked_at = self._clock.now()
        self.requests += 1
        try:
            published = (await self._endpoint.ask()).get("keys")
        except ProviderUnavailable:
            return False
        if not isinstance(published, list):
            self._endpoint.fail('its response has no list "keys". The URL must be the jwks_uri of the provider')
            return False
        if published != self._published:
            self.keys = tuple(_signing_keys(published))
            self._published = published
        if not self.keys:
            self._fetched_at = -math.inf
            self._endpoint.fail("it has no public key for signatures. An RSA key needs at least 2048 bits")
            return False
        self._fetched_at = self._asked_at
        self._answered = self.requests
        self._endpoint.succeed()
        return True


def _signing_keys(published: list[Any]) -> Iterator[Key]:
    """Yields the public signature keys of a JWKS.

    A set may have keys for encryption, and of unknown types (RFC 7517, 5). These and weak keys are skipped.
    """
    for fields in published:
        if isinstance(fields, dict) and fields.get("kty") in ("RSA", "EC", "OKP") and _is_for_signatures(fields):
            public = {
                name: fields[name] for name in _PUBLIC_FIELDS if fields.get(name) and isinstance(fields[name], str)
            }
            key = None
            with suppress(JoseError, SecurityWarning, ValueError, LookupError), warnings.catch_warnings():
                warnings.simplefilter("error", SecurityWarning)
                key = jwk.import_key({**public})
            if key is not None:
                yield key


def _is_for_signatures(fields: dict[str, Any]) -> bool:
    operations = fields.get("key_ops")
    may_verify = not isinstance(operations, list) or not operations or "verify" in operations
    return may_verify and fields.get("use") in ("sig", None, "")


class JwtVerifier:
    """Authenticates bearer tokens that are JWTs, by their signatures and claims.

    `endpoint` has the JWKS. A token needs `exp`, and a signature by one of the `algorithms`.
    """

    def __init__(
        self,
        endpoint: ProviderEndpoint,
        rules: ClaimRules,
        clock: Clock,
        algorithms: Collection[str] = DEFAULT_ALGORITHMS,
    ) -> None:
        self._keys = KeySet(endpoint, clock)
        self._rules = rules
        self._clock = clock
        self._algorithms = [name for name in ALGORITHMS if name in algorithms]
        self._registry = JWSRegistry(algorithms=self._algorithms, strict_check_header=False)
        self._registry.max_header_length = MAX_TOKEN_CHARS  # a header may have a chain of certificates
        self._cache = TokenCache(clock)
        self._cached_keys = self._keys.keys

    async def authenticate(self, credentials: Credentials, /) -> Caller:
        """The caller of a bearer token. Raises Unauthorized and ProviderUnavailable."""
        token = sent_token(credentials)
        caller = self._cache.get(token) if self._cached_keys is self._keys.keys else None
        if caller is None:
            claims, remaining = await self._verify(token)
            caller = self._rules.caller(claims)
            if self._cached_keys is not self._keys.keys:
                self._cache.clear()
                self._cached_keys = self._keys.keys
            self._cache.put(token, caller, min(self._clock.now() + remaining, self._keys.fresh_until))
        check_binding(caller, credentials)
        return caller

    async def verify(self, token: str) -> dict[str, Any]:
        """The claims of a valid token. Raises Unauthorized, and ProviderUnavailable when its key cannot be known."""
        return (await self._verify(token))[0]

    async def read_signed(self, text: str) -> dict[str, Any]:
        """Checks only the signature of a response that the provider has signed, and returns its claims.

        It raises the same errors as `verify`.
        """
        return await self._read_claims(self._parse(text))

    async def _read_claims(self, signed: CompactSignature) -> dict[str, Any]:
        await self._check_signature(signed)
        try:
            return msgspec.json.decode(signed.payload, type=dict[str, Any])
        except msgspec.MsgspecError, ValueError, RecursionError:
            raise Unauthorized("the token has no claims") from None

    async def _verify(self, token: str) -> tuple[dict[str, Any], float]:
        signed = self._parse(token)
        claims = await self._read_claims(signed)
        remaining = self._rules.check(claims, self._clock)
        self._rules.check_kind(claims, signed.protected.get("typ"))
        if remaining == math.inf:
            raise Unauthorized("the token has no exp, the claim for its expiry")
        return claims, remaining

    def _parse(self, token: str) -> CompactSignature:
        try:
            signed = jws.extract_compact(token.encode(), registry=self._registry)
            self._registry.check_header(signed.protected)
            algorithm = signed.protected["alg"]
        except JoseError, ValueError, TypeError, LookupError, AttributeError, RecursionError:
            raise Unauthorized("the token is no signed JWT") from None
        if algorithm not in self._algorithms:
            raise Unauthorized(f"the token is not signed with {' or '.join(self._algorithms)}")
        return signed

    async def _check_signature(self, signed: CompactSignature) -> None:
        """Raises Unauthorized unless a key of the provider has signed the token.

        It fetches the keys again before a refusal: the provider may have a new key, also under an old id or without
        one.
        """
        requests = self._keys.requests
        await self._keys.refresh_if_old()
        if self._is_signed(signed):
            return
        try:
            await self._keys.refresh(requests)
        except ProviderUnavailable:
            if not any(key.kid and key.kid == signed.protected.get("kid") for key in self._keys.keys):
                raise
        if not self._is_signed(signed):
            raise Unauthorized("the token is not signed by a key of the provider")

    def _is_signed(self, signed: CompactSignature) -> bool:
        key_id = signed.protected.get("kid")
        return any(
            self._is_signed_by(signed, key) for key in self._keys.keys if not key_id or key.kid in (key_id, None)
        )

    def _is_signed_by(self, signed: CompactSignature, key: Key) -> bool:
        with suppress(JoseError, ValueError):
            if signed.protected["alg"] != "EdDSA":
                return jws.validate_compact(signed, key, registry=self._registry)
            with warnings.catch_warnings(action="ignore", category=SecurityWarning):  # only its name is deprecated
                return jws.validate_compact(signed, key, registry=self._registry)
        return False
