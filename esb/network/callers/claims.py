"""The rules for the claims of a token, which are the same for a JWT and for the response of an introspection."""

import hashlib
import math
from base64 import urlsafe_b64encode
from collections.abc import Mapping
from typing import Any, Final

from msgspec import Struct, msgpack

from esb.clock import Clock, SystemClock
from esb.errors import NoCredentials, Unauthorized
from esb.message.caches import SizedCache
from esb.plugin.callers import Caller, Credentials

LEEWAY_S: Final = 30.0
"""The clock of the provider may differ from ours by so much."""
MAX_TOKEN_CHARS: Final = 16_384
MAX_ID_CHARS: Final = 255
MAX_CACHED_TOKENS: Final = 4096
MAX_TOKEN_CACHE_BYTES: Final = 32_000_000
_ID_CLAIMS: Final[tuple[str, ...]] = ("sub", "client_id", "azp", "appid")
_SCOPE_CLAIMS: Final = ("scope", "scp")
_KIND_CLAIMS: Final = ("token_type", "token_use", "typ")
_ACCESS_KINDS: Final = frozenset({"bearer", "access", "access_token", "at"})
_ID_KINDS: Final = frozenset({"id", "id_token"})
_OTHER_KINDS: Final = frozenset({"refresh", "refresh_token", "rt", "offline", "logout", "logout_token", "secevent"})
_SIGN_IN_CLAIMS: Final = frozenset({"nonce", "at_hash", "c_hash"})
_LOGOUT_EVENT: Final = "http://schemas.openid.net/event/backchannel-logout"


class ClaimRules(Struct, frozen=True, kw_only=True):
    """The rules by which the claims of a token are checked, and turned into a caller.

    A token must have one of the `issuer` and one of the `audience`, where these are given. `caller_claim` has the id
    of the caller, and `scope_claim` its scopes; each claim is a name, or a path with dots. With `id_tokens`, an ID
    token counts like an access token.
    """

    issuer: tuple[str, ...] = ()
    audience: tuple[str, ...] = ()
    caller_claim: str | None = None
    scope_claim: tuple[str, ...] = ()
    id_tokens: bool = False

    def check(self, claims: Mapping[str, Any], clock: Clock) -> float:
        """Checks a token's issuer, audience and times, and raises Unauthorized if one is wrong.

        Returns the seconds for which the token stays valid: infinite without `exp`.
        """
        if self.issuer and all(claims.get("iss") != issuer for issuer in self.issuer):
            raise Unauthorized("the token is from another issuer")
        named = claims.get("aud")
        if self.audience and not any(one in self.audience for one in (named if isinstance(named, list) else [named])):
            raise Unauthorized("the token is for another audience")
        now = clock.now() + (clock.wall_clock_offset_s if isinstance(clock, SystemClock) else 0.0)
        if _time_of(claims, "nbf", -math.inf) > now + LEEWAY_S:
            raise Unauthorized("the token is not valid yet")
        remaining = _time_of(claims, "exp", math.inf) + LEEWAY_S - now
        if remaining <= 0:
            raise Unauthorized("the token has expired")
        return remaining

    def check_kind(self, claims: Mapping[str, Any], header_type: object = None) -> None:
        """Raises Unauthorized for a token that is no access token, such as a refresh, logout or ID token (RFC 8725,
        3.11).

        No claim marks an ID token at every provider, so a token with the claims of a sign-in and without scopes counts
        as one. It is allowed only with `id_tokens`.
        """
        named = (header_type, *map(claims.get, _KIND_CLAIMS))
        kinds = {str(kind).lower().removeprefix("application/").removesuffix("+jwt") for kind in named}
        is_access = bool(kinds & _ACCESS_KINDS or claims.keys() & _SCOPE_CLAIMS)
        is_id = bool(kinds & _ID_KINDS or (claims.keys() & _SIGN_IN_CLAIMS and not is_access))
        events = claims.get("events")
        is_logout = isinstance(events, dict) and _LOGOUT_EVENT in events
        if kinds & _OTHER_KINDS or is_logout or (is_id and not self.id_tokens):
            raise Unauthorized("the token is no access token")

    def caller(self, claims: Mapping[str, Any]) -> Caller:
        """Builds the caller, with its id and scopes, from the claims. Raises Unauthorized for a token that names no
        caller.
        """
        names = _ID_CLAIMS if self.caller_claim is None else (self.caller_claim,)
        found = next((value for name in names if (value := claim_at(claims, name)) not in (None, "")), None)
        identity = str(found) if type(found) is int else found
        if not is_caller_id(identity):
            raise Unauthorized(f"the token names no caller in {' or '.join(names)}")
        names = self.scope_claim or _SCOPE_CLAIMS
        scopes = dict.fromkeys(scope for name in names for scope in _words(claim_at(claims, name)))
        return storable(Caller(str(identity), tuple(scopes), claims))


def is_caller_id(value: object) -> bool:
    """Whether a value can be stored and logged as the id of a caller."""
    return isinstance(value, str) and 0 < len(value) <= MAX_ID_CHARS and value.isprintable()


def storable(caller: Caller) -> Caller:
    """Returns the caller if the store can encode its claims, and else raises Unauthorized.

    Such claims would fail the commit of other messages too.
    """
    try:
        msgpack.encode(caller.claims)
    except OverflowError, ValueError, RecursionError:
        raise Unauthorized("the claims have a number of more than 64 bits, or are nested too deeply") from None
    return caller


def claim_at(claims: Mapping[str, Any], path: str) -> Any:
    """The claim of this name, which may be a URL with dots, or else the one at this path; None without one."""
    if path in claims:
        return claims[path]
    name, _, rest = path.partition(".")
    return claim_at(claims[name], rest) if rest and isinstance(claims.get(name), dict) else None


def _words(value: object) -> list[str]:
    if isinstance(value, list):
        return [item for item in value if isinstance(item, str)]
    return [word for word in value.split(" ") if word] if isinstance(value, str) else []


def _time_of(claims: Mapping[str, Any], name: str, default: float) -> float:
    value = claims.get(name)
    if value is None:
        return default
    if type(value) not in (int, float) or not abs(value) < 2**63:
        raise Unauthorized(f"the claim {name} of the token is no number of seconds")
    return float(value)


def sent_token(credentials: Credentials) -> str:
    """The bearer token. Raises Unauthorized when there is none, or it is longer than the limit."""
    token = credentials.bearer
    if not token:
        raise NoCredentials("no token was sent")
    if len(token) > MAX_TOKEN_CHARS or not token.isascii():
        raise Unauthorized(f"a token has at most {MAX_TOKEN_CHARS} characters of ASCII")
    return token


def check_binding(caller: Caller, credentials: Credentials) -> None:
    """Raises Unauthorized for a token that is bound to a key (`cnf`), unless that is the client's certificate (RFC
    8705). A stolen one would otherwise work here, although its provider has promised the opposite."""
    if binding := caller.claims.get("cnf"):
        thumbprint = urlsafe_b64encode(hashlib.sha256(credentials.certificate).digest(), padded=False).decode()
        if not credentials.certificate or not isinstance(binding, dict) or binding.get("x5t#S256") != thumbprint:
            raise Unauthorized("the token is bound to a key or certificate that this request does not prove")


class TokenCache:
    """Caches the caller of each recently checked token until a given time. Expired and unused entries make room."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._entries: SizedCache[str, tuple[Caller, float]] = SizedCache(
            max_entries=MAX_CACHED_TOKENS, max_bytes=MAX_TOKEN_CACHE_BYTES
        )

    def get(self, token: str) -> Caller | None:
        entry = self._entries.get(token)
        return entry[0] if entry is not None and self._clock.now() < entry[1] else None

    def put(self, token: str, caller: Caller, until: float) -> None:
        now = self._clock.now()
        self._entries.discard_oldest_while(lambda entry: entry[1] <= now)
        self._entries.put(token, (caller, until))

    def clear(self) -> None:
        self._entries.clear()
