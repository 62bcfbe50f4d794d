"""`refused` of the login `oauth2`: the HTTP adapters renew its token as they renew the session of a login call."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from msgspec import Struct

from esb.auth.login_call import MAX_EVIDENCE_BYTES, LoginResponses, SendCall, merge_headers
from esb.auth.oauth2 import Tokens
from esb.auth.secret_texts import without_secrets
from esb.errors import Unauthorized
from esb.plugin.context import Auth


class TokenSession(Struct, eq=False):
    """The tokens that one component has sent."""

    keeps_cookies = False

    login: Auth
    tokens: Tokens
    responses: LoginResponses

    def set_call_client(self, send: SendCall, /) -> None:
        """Does nothing: the login has a client for its tokens."""

    def attempt(self, headers: Mapping[str, str], /) -> TokenAttempt | None:
        """None for a request that does not carry this login."""
        return TokenAttempt(self, _token_in(headers)) if "Authorization" in headers else None

    def hidden_values(self) -> list[str]:
        return list(self.tokens.recent)


class TokenAttempt(Struct):
    """The login of one request, which may be sent a second time with a new token."""

    session: TokenSession
    token: str

    def beside_headers(self) -> tuple[Mapping[str, str], Mapping[str, str], list[str]]:
        return {}, {}, []

    def is_refused(self, status: int, headers: Mapping[str, str], read_body: Callable[[], Any], /) -> bool:
        """A late refusal of an earlier token does not end the present one."""
        is_refused = self.session.responses.is_refusal(status, headers, read_body)
        tokens = self.session.tokens
        if is_refused and tokens.recent[-1:] == (self.token,):
            tokens.invalidate()
        return is_refused

    async def renew(self, headers: Mapping[str, str], /) -> Mapping[str, str]:
        renewed = merge_headers(headers, await self.session.login.headers())
        self.token = _token_in(renewed)
        return renewed

    def refusal(self, status: int, body: bytes, /) -> Unauthorized:
        evidence = without_secrets(body, [self.token, *self.session.hidden_values()])[:MAX_EVIDENCE_BYTES]
        name = self.session.tokens.spec.name
        return Unauthorized(f"answered {status}, and so refused the token of [auth.{name}]", evidence=evidence)


def _token_in(headers: Mapping[str, str]) -> str:
    return headers["Authorization"].removeprefix("Bearer ")
