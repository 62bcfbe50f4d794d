"""The requests with which a login of `[auth.NAME]` gets its token or session. Secrets stay references."""

from typing import Any, Final, Literal

from msgspec import Struct

RESPONSE_VARIABLES: Final = frozenset({"status", "header", "cookie", "body"})
"""The variables of the expressions of a login call."""

Algorithm = Literal["RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512"]


class TokenRequest(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The further settings of an OAuth 2 token request: more fields, a signed assertion, and a user's consent."""

    audience: str | None = None
    resource: str | None = None
    form: dict[str, str | int | bool] = {}
    headers: dict[str, str] = {}
    grant: Literal["jwt-bearer"] | None = None
    private_key: str | None = None
    key_id: str | None = None
    thumbprint: str | None = None
    algorithm: Algorithm | None = None
    claims: dict[str, Any] = {}
    authorize: str | None = None
    refused: str | None = None

    @property
    def api_fields(self) -> dict[str, str]:
        """The fields that name the API for which a token is wanted."""
        return {name: text for name, text in (("audience", self.audience), ("resource", self.resource)) if text}


class LoginCall(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The keys of `login`: the request, and the use of its response."""

    headers: dict[str, str] = {}
    json: dict[str, Any] | None = None
    form: dict[str, str | int | bool] | None = None
    body: str | None = None
    auth: str | None = None
    ok: str | None = None
    send: dict[str, str] = {}
    query: dict[str, str] = {}
    fields: dict[str, str] = {}
    cookies: bool = True
    lifetime: str | None = None
    refused: str | None = None
