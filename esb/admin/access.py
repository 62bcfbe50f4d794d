"""Who is asking, and what this person may do."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, get_args

from aiohttp import web
from msgspec import Struct

from esb.admin.endpoints import Endpoint
from esb.admin.request_parsing import Forbidden
from esb.config.model import Role

ROLES: Final[tuple[Role, ...]] = get_args(Role)
"""Each role may do all that the roles before it may."""
CSRF_FIELD: Final = "csrf"
"""The field in which a form sends `Principal.csrf_token`."""


class Principal(Struct, frozen=True, kw_only=True):
    """The caller of a request. `name` is empty for the socket and the admin key, which stand for no person.
    `csrf_token` is empty without a browser session."""

    name: str = ""
    role: Role
    sees_payloads: bool = False
    csrf_token: str = ""

    def has_role(self, role: Role) -> bool:
        """Whether the caller has this role or a higher one."""
        return ROLES.index(self.role) >= ROLES.index(role)

    def may_call(self, endpoint: Endpoint) -> bool:
        """Whether `authorize` lets the caller use the endpoint."""
        return self.has_role(endpoint.needed_role) and (self.sees_payloads or endpoint.payloads != "always")


SOCKET_OWNER: Final = Principal(role="admin", sees_payloads=True)
PRINCIPAL: Final = web.RequestKey("principal", Principal)


def principal_of(request: web.Request) -> Principal:
    """The caller of a request. Raises HTTPUnauthorized on a path that is open to everyone."""
    if PRINCIPAL not in request:
        raise web.HTTPUnauthorized
    return request[PRINCIPAL]


def require_role(principal: Principal, role: Role) -> None:
    """Raises Forbidden for a caller with a lower role."""
    if not principal.has_role(role):
        raise Forbidden(f"this needs the role {role}; {principal.name} has the role {principal.role}")


def require_payloads(principal: Principal) -> None:
    """Raises Forbidden for a caller who may not see the content of messages."""
    if not principal.sees_payloads:
        raise Forbidden(f"this needs the right to see payloads: payloads = true in [user.{principal.name}]")


def authorize(principal: Principal, endpoint: Endpoint, parameters: Mapping[str, Any]) -> dict[str, Any]:
    """The parameters with which the caller may use an endpoint: a user is the actor of the action, and payloads are
    withheld from a user without the right. Raises Forbidden."""
    require_role(principal, endpoint.needed_role)
    if endpoint.payloads == "always" or "unmask" in parameters:
        require_payloads(principal)
    allowed = dict(parameters)
    if principal.name and any(item.name == "actor" for item in endpoint.parameters):
        allowed["actor"] = principal.name
    if endpoint.payloads == "partly" and not principal.sees_payloads:
        allowed["withhold"] = "1"
    return allowed
