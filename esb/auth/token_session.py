"""Lets the HTTP adapters renew an OAuth token when a response matches the key `refused` of the login.

They do so in the same way as they renew the session of a login call.
"""

from collections.abc import Callable, Mapping
from typing import Any

from msgspec import Struct

from esb.auth.login_call import MAX_EVIDENCE_BYTES, LoginResponses, SendCall, merge_headers
from esb.auth.oauth2 import Tokens
from esb.auth.secret_texts import without_secrets
from esb.errors import Unauthorized
from esb.plugin.context import Auth


class TokenSession(Struct, eq=False):
    """Presents the OAuth tokens of one source or target as a session, which an HTTP adapter renews after a refusal."""

    keeps_cookies = False

    login: Auth
    tokens: Tokens
    responses: LoginResponses

    def set_call_client(self, send: SendCall, /) -> None:
        """Does nothing: the login has a client for its tokens."""

    def attempt(self, headers: Mapping[str, str], /) -> TokenAttempt | None:
        """Returns the `TokenAttempt` for the token that these request headers carry, or None if they carry none."""
        return TokenAttempt(self, _token_in(headers)) if "Authorization" in headers else None

    def hidden_values(self) -> list[str]:
        return list(self.tokens.recent)


class TokenAttempt(Struct):
    """The login of one request, which may be sent a second time with a new token."""

    session: TokenSession
    token: str

    def beside_headers(self) -> tuple[Mapping[str, str], Mapping[str, str], list[str]]:
        """Returns no query parameters, fields or hidden values: a token is sent in a header only."""
        return {}, {}, []

    def is_refused(self, status: int, headers: Mapping[str, str], read_body: Callable[[], Any], /) -> bool:
        """Whether a response refuses the token, which is then invalidated.

        A late refusal of an earlier token does not invalidate the present one.
        """
        is_refused = self.session.responses.is_refusal(status, headers, read_body)
        tokens = self.session.tokens
        if is_refused and tokens.recent[-1:] == (self.token,):
            tokens.invalidate()
        return is_refused

    async def renew(self, headers: Mapping[str, str], /) -> Mapping[str, str]:
        """Returns the request's headers with a valid token in place of the refused one."""
        renewed = merge_headers(headers, await self.session.login.headers())
        self.token = _token_in(renewed)
        return renewed

    def refusal(self, status: int, body: bytes, /) -> Unauthorized:
        """Returns the error for a response that has refused the token, with the tokens hidden in its evidence."""
        evidence = without_secrets(body, [self.token, *self.session.hidden_values()])[:MAX_EVIDENCE_BYTES]
        name = self.session.tokens.spec.name
        return Unauthorized(f"answered {status}, and so refused the token of [auth.{name}]", evidence=evidence)


def _token_in(headers: Mapping[str, str]) -> str:
    return headers["Authorization"].removeprefix("Bearer ")
