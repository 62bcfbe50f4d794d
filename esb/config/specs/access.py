"""Users and groups with their rights, and the logins of `[auth.NAME]`."""

from collections.abc import Mapping
from typing import Any, Literal, get_args

from msgspec import Struct

from esb.config.policies.logins import LoginCall, TokenRequest
from esb.config.specs.components import Place

Role = Literal["editor", "viewer", "operator", "admin"]
Right = Literal["see", "payloads", "replay", "edit", "pause", "apply", "approve"]


class Grant(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The rights that a `[user.NAME]` or a `[group.NAME]` gives."""

    about: str = ""
    role: Role = "viewer"
    payloads: bool = False
    rights: dict[str, tuple[Right, ...]] = {}


class UserSpec(Grant, frozen=True, kw_only=True):
    """One `[user.NAME]`: a person or a program that signs in at `[bus] admin`."""

    password_hash: str = ""
    key_hash: str = ""


class GroupSpec(Grant, frozen=True, kw_only=True):
    """One `[group.NAME]`: the people whom the provider `auth` has in its group `name`, by default NAME."""

    auth: str = ""
    name: str = ""


class CallerCheck(Struct, frozen=True, kw_only=True):
    """The keys of an `[auth.NAME]` that checks callers. `callers` has the password or the certificate of each."""

    callers: Mapping[str, str] = {}
    scopes: Mapping[str, tuple[str, ...]] = {}
    issuer: tuple[str, ...] = ()
    access_token_issuer: tuple[str, ...] = ()
    id_tokens: bool = False
    audience: tuple[str, ...] = ()
    algorithms: tuple[str, ...] = ()
    caller_claim: str | None = None
    scope_claim: tuple[str, ...] = ()
    groups_claim: str | None = None
    ca: str | None = None
    servers: tuple[str, ...] = ()
    distribution_groups: bool = False
    base: str = ""
    domain: str = ""
    filter: str = ""
    options: Mapping[str, Any] = {}
    plugin_hash: str = ""


CallerKind = Literal["api-key", "users", "certificates", "jwks", "introspection", "ldap", "oidc", "plugin"]


class AuthSpec(Struct, frozen=True, kw_only=True):
    """One `[auth.NAME]`. `kind` is the key that defines it. Secrets stay references."""

    name: str
    place: Place
    kind: Literal["bearer", "basic", "oauth2", "header", "ntlm", "login", CallerKind]
    value: str = ""  # bearer: secret; header: its name; oauth2, login: URL; ntlm: user; api-key: keys file
    user: str | None = None
    password: str | None = None
    id: str | None = None
    secret: str | None = None
    scope: str | None = None
    refresh_token: str | None = None
    check: CallerCheck = CallerCheck()
    token_request: TokenRequest = TokenRequest()
    call: LoginCall = LoginCall()
    base: AuthSpec | None = None  # login: the one that its `auth` names

    @property
    def keeps_refresh_token(self) -> bool:
        """Whether this login, or the one that it builds on, keeps a refresh token in the data folder."""
        own = self.refresh_token is not None or self.token_request.authorize is not None
        return own or (self.base is not None and self.base.keeps_refresh_token)

    @property
    def checks_callers(self) -> bool:
        """Whether this `[auth.NAME]` authenticates the callers of a source, and is no login to another system."""
        return self.kind in get_args(CallerKind)
