"""The caller of a request, and the checks of the caller's rights."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, get_args

from aiohttp import web
from msgspec import Struct
from msgspec.structs import replace

from esb.admin.access.route_scope import ALL_ROUTES, PAYLOADS_WITHIN, WITHIN, matches
from esb.admin.endpoints import Endpoint
from esb.admin.held.group_names import is_stored_group
from esb.admin.request_parsing import WITHHELD, Forbidden
from esb.config.specs.access import Grant, Right, Role
from esb.errors import Unauthorized

ROLES: Final[tuple[Role, ...]] = get_args(Role)
"""Each role may do all that the roles before it may."""
CSRF_FIELD: Final = "csrf"
"""The field in which a form sends `Principal.csrf_token`."""


class Principal(Struct, frozen=True, kw_only=True):
    """The caller of a request. `name` is empty for the socket and the admin key, which stand for no person.
    `csrf_token` is empty without a browser session. `is_remote` is false for the socket, whose owner can read the store
    anyway. `account` is the account of the operating system that has signed in by a link. `rights` has the rights
    beside the role, each with the pattern of its routes."""

    name: str = ""
    role: Role
    sees_payloads: bool = False
    csrf_token: str = ""
    may_unmask: bool = True
    is_remote: bool = False
    account: str = ""
    rights: frozenset[tuple[str, Right]] = frozenset()

    @property
    def actor(self) -> str:
        """The name in the journal."""
        return self.name or self.account or "admin key"

    def has_role(self, role: Role) -> bool:
        """Whether the caller has this role or a higher one."""
        return ROLES.index(self.role) >= ROLES.index(role)

    def list_patterns(self, *rights: Right) -> list[str]:
        """The patterns of the routes for which the caller has one of these rights. Each right includes "see"."""
        patterns = {pattern for pattern, right in self.rights if right in rights or "see" in rights}
        return [ALL_ROUTES] if ALL_ROUTES in patterns else sorted(patterns)

    @property
    def sees_routes(self) -> bool:
        """Whether the caller sees any route."""
        return self.has_role("viewer") or bool(self.rights)

    def may(self, role: Role, right: Right, route: str) -> bool:
        """Whether the caller has the role, or else the right for the route."""
        return self.has_role(role) or matches(route, self.list_patterns(right))

    def sees_payloads_of(self, *routes: str) -> bool:
        """Whether the caller sees the payloads of these routes; without names, of any route."""
        patterns = self.list_patterns("payloads")
        return self.sees_payloads or (bool(patterns) and all(matches(route, patterns) for route in routes))


def with_grants(principal: Principal, sections: Sequence[Grant]) -> Principal:
    """A caller with all that these sections grant. The `payloads` of a section that is limited to routes holds for its
    routes only, also when another section shows more routes."""
    rights = {(pattern, right) for item in sections for pattern, listed in item.rights.items() for right in listed}
    limited = [item for item in sections if item.rights and item.role == "editor"]
    rights |= {(pattern, "payloads") for item in limited if item.payloads for pattern in item.rights}
    return replace(
        principal,
        role=max((item.role for item in sections), key=ROLES.index),
        sees_payloads=any(item.payloads for item in sections if item not in limited),
        rights=frozenset(rights),
    )


SOCKET_OWNER: Final = Principal(role="admin", sees_payloads=True)
FIND_PRINCIPAL: Final[web.RequestKey[Callable[[], Principal | None]]] = web.RequestKey("find_principal")
"""A request keeps a function, because a stream of events outlasts a change of rights."""


def principal_of(request: web.Request) -> Principal:
    """The caller of a request, with the rights of this moment. Raises HTTPUnauthorized when the session has ended, and
    on a path that is open to everyone."""
    principal = request[FIND_PRINCIPAL]() if FIND_PRINCIPAL in request else None
    if principal is None:
        raise web.HTTPUnauthorized
    return principal


def require_role(principal: Principal, role: Role) -> None:
    """Raises Forbidden for a caller with a lower role."""
    if not principal.has_role(role):
        raise Forbidden(f"this needs the role {role}, but {principal.name} has the role {principal.role}")


def require_payloads(principal: Principal) -> None:
    """Raises Forbidden for a caller who may not see the content of messages."""
    if not principal.sees_payloads:
        where = "" if "@" in principal.name else f". An admin grants it with payloads = true in [user.{principal.name}]"
        raise Forbidden(f"this needs the right to see payloads{where}")


def require_access(principal: Principal, endpoint: Endpoint, route: str = "") -> None:
    """Raises Forbidden for a caller who has neither the role of an endpoint, nor its right for the route. Without
    `route` the right for any route is enough."""
    role = endpoint.needed_role
    rights = endpoint.scope.rights if endpoint.scope else ()
    if principal.has_role(role) or not principal.rights:
        require_role(principal, role)
        return
    if not rights:
        raise Forbidden(f"this concerns the whole bus, and needs the role {role}")
    patterns = principal.list_patterns(*rights)
    if not (matches(route, patterns) if route else patterns):
        routes = "each route that it affects" if route == ALL_ROUTES else f"the route {route}".rstrip()
        raise Forbidden(f'this needs the role {role}, or the right "{rights[0]}" for {routes}')


def _limit_to_routes(principal: Principal, endpoint: Endpoint) -> dict[str, str]:
    """Returns the request parameters that restrict an endpoint to the routes which the caller may use, and whose
    payloads the caller may see. There are none if the role and the general right to see payloads decide alone.
    """
    scope = endpoint.scope
    payloads = ALL_ROUTES if principal.sees_payloads else ",".join(principal.list_patterns("payloads"))
    if scope is None:
        return {}
    if not principal.has_role(endpoint.needed_role):
        return {WITHIN: ",".join(principal.list_patterns(*scope.rights)), PAYLOADS_WITHIN: payloads}
    if principal.sees_payloads or not payloads or endpoint.payloads == "never" or "apply" in scope.rights:
        return {}
    return {WITHIN: ALL_ROUTES, PAYLOADS_WITHIN: payloads}


def shows_payloads(principal: Principal, parameters: Mapping[str, Any], response: Any) -> bool:
    """Whether this caller's response may contain message content. If the request is limited to the caller's routes, the
    workers that answered it have decided that.
    """
    if WITHIN in parameters:
        return bool(parameters.get(PAYLOADS_WITHIN)) and not response.get(WITHHELD)
    return principal.sees_payloads


def is_from_other_site(request: web.Request) -> bool:
    """Whether a browser says that a page of another origin made the request."""
    return request.headers.get("Sec-Fetch-Site", "none") not in ("same-origin", "none")


def authorize(principal: Principal, endpoint: Endpoint, parameters: Mapping[str, Any]) -> dict[str, Any]:
    """The parameters with which the caller may use an endpoint: a user is the actor of the action, and payloads are
    withheld from a user without the right. Raises Forbidden."""
    require_access(principal, endpoint)
    if endpoint.is_internal and principal.is_remote:
        raise Forbidden("only the workers and nodes of the bus make this request")
    if parameters.get("disk") or str(parameters.get("through", "")).startswith("plan:"):
        require_role(principal, "admin")  # the bus would load files and plugins that were never applied
    limits = _limit_to_routes(principal, endpoint)
    if (endpoint.payloads == "always" or "unmask" in parameters) and not limits.get(PAYLOADS_WITHIN):
        require_payloads(principal)
    group = str(parameters.get("group", ""))
    if is_stored_group(group) and not principal.sees_payloads_of(group.partition("/")[0]):
        raise Forbidden("a group is found by its reason only with the right to see payloads. Use its name in the list")
    if "unmask" in parameters and not principal.may_unmask:
        raise Unauthorized("over TCP hidden values are shown only for keys of [bus] unmask", code="C710")
    dropped = (WITHIN, PAYLOADS_WITHIN) if principal.is_remote else ()  # a supervisor passes them on over the socket
    allowed = {name: value for name, value in parameters.items() if name not in dropped} | limits
    if (principal.name or principal.csrf_token) and any(item.name == "actor" for item in endpoint.parameters):
        allowed["actor"] = principal.actor
    if (principal.name or principal.is_remote) and any(item.name == "user_role" for item in endpoint.parameters):
        allowed |= {"user": principal.name, "user_role": principal.role}
    if endpoint.payloads == "partly" and not (principal.sees_payloads or limits.get(PAYLOADS_WITHIN)):
        allowed["withhold"] = "1"
    return allowed
