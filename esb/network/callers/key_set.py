"""The public keys of an identity provider (JWKS, RFC 7517), fetched again when they are old or a token needs that."""

from __future__ import annotations

import asyncio
import math
import warnings
from collections.abc import Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from esb.clock import Clock
from esb.errors import ProviderUnavailable
from esb.network.callers.provider import ProviderEndpoint

if TYPE_CHECKING:
    from joserfc.jwk import Key

FRESH_S: Final = 300.0
"""Keys are fetched again after this time, so that a withdrawn key ends."""
MAX_AGE_S: Final = 3600.0
"""While the provider cannot be reached, its last keys are used up to this age."""
FETCH_INTERVAL_S: Final = 1.0
"""The shortest time between two requests, however many unknown keys the tokens name."""
MAX_REFRESH_WAIT_S: Final = 2.0
"""A token waits so long for fresh keys while the old ones can still be used."""
_PUBLIC_FIELDS: Final = ("kty", "kid", "alg", "crv", "n", "e", "x", "y")


class KeySet:
    """`keys` is another object whenever the provider's keys have changed. Concurrent tokens share one request."""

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
        """Raises ProviderUnavailable when there are no keys to use."""
        age = self._clock.now() - self._fetched_at
        if age >= MAX_AGE_S:
            await self.refresh(self._answered)
        elif age >= FRESH_S:
            fetching = self._start()
            if not self._endpoint.failure:
                await asyncio.wait([fetching], timeout=MAX_REFRESH_WAIT_S)

    async def refresh(self, requests: int) -> None:
        """Returns when the keys are of a request behind this number of `requests`: one that is on its way may lack the
        newest key. Raises ProviderUnavailable."""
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
            self._endpoint.fail('its response has no list "keys"; the URL must be the jwks_uri of the provider')
            return False
        if published != self._published:
            self.keys, self._published = tuple(_signing_keys(published)), published
        if not self.keys:
            self._fetched_at = -math.inf
            self._endpoint.fail("it has no public key for signatures; an RSA key needs 2048 bits")
            return False
        self._fetched_at, self._answered = self._asked_at, self.requests
        self._endpoint.succeed()
        return True


def _signing_keys(published: list[Any]) -> Iterator[Key]:
    """A set may have keys for encryption, and of unknown types (RFC 7517, 5). These and weak keys are skipped."""
    from joserfc import jwk
    from joserfc.errors import JoseError, SecurityWarning

    for fields in published:
        if isinstance(fields, dict) and fields.get("kty") in ("RSA", "EC", "OKP") and _is_for_signatures(fields):
            public = {name: text for name in _PUBLIC_FIELDS if isinstance(text := fields.get(name), str) and text}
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
