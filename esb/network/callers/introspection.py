"""Asks the provider of a token whether it is active (OAuth 2 introspection, RFC 7662)."""

import asyncio
from base64 import b64encode
from collections.abc import Callable
from functools import partial
from typing import Final
from urllib.parse import quote

from esb.clock import Clock
from esb.errors import ProviderUnavailable, Unauthorized
from esb.network.callers.claims import ClaimRules, TokenCache, check_binding, sent_token
from esb.network.callers.provider import ProviderEndpoint
from esb.plugin.callers import Caller, Credentials

CACHE_S: Final = 30.0
"""An active token is not asked for again within this time, so a revoked one works for so long."""
MAX_OPEN_QUESTIONS: Final = 256


class Introspection:
    """Authenticates bearer tokens by asking their provider's introspection endpoint, and caches active ones.

    `client` returns our id and secret at the provider. Concurrent requests with one token share one question.
    """

    def __init__(
        self, endpoint: ProviderEndpoint, rules: ClaimRules, clock: Clock, client: Callable[[], tuple[str, str]]
    ) -> None:
        self._endpoint = endpoint
        self._rules = rules
        self._clock = clock
        self._client = client
        self._cache = TokenCache(clock)
        self._questions: dict[str, asyncio.Task[Caller]] = {}

    async def authenticate(self, credentials: Credentials, /) -> Caller:
        """The caller of a bearer token. Raises Unauthorized and ProviderUnavailable."""
        token = sent_token(credentials)
        if (caller := self._cache.get(token)) is None:
            caller = await asyncio.shield(self._question(token))
        check_binding(caller, credentials)
        return caller

    def _question(self, token: str) -> asyncio.Task[Caller]:
        """Returns the task that asks the provider about a token, and starts it unless one is running."""
        if token not in self._questions:
            if len(self._questions) >= MAX_OPEN_QUESTIONS:
                raise ProviderUnavailable
            self._questions[token] = asyncio.create_task(self._ask(token), name="ask a provider about a token")
            self._questions[token].add_done_callback(partial(self._end_question, token))
        return self._questions[token]

    def _end_question(self, token: str, question: asyncio.Task[Caller]) -> None:
        del self._questions[token]
        if not question.cancelled():
            question.exception()  # all requests that waited for it may have ended

    async def _ask(self, token: str) -> Caller:
        login = ":".join(quote(part, safe="") for part in self._client())
        headers = {"Authorization": f"Basic {b64encode(login.encode()).decode()}"}
        claims = await self._endpoint.ask({"token": token, "token_type_hint": "access_token"}, headers)
        is_active = claims.pop("active", None)
        if is_active is not True and is_active is not False and is_active not in ("true", "false"):
            raise self._endpoint.fail('its response has no "active"')
        self._endpoint.succeed()
        if is_active in (False, "false"):
            raise Unauthorized("the token is not active")
        self._rules.check_kind(claims)  # a refresh token is active too, and the hint does not bind the provider
        remaining = self._rules.check(claims, self._clock)
        caller = self._rules.caller({name: value for name, value in claims.items() if value != token})
        self._cache.put(token, caller, self._clock.now() + min(remaining, CACHE_S))
        return caller
