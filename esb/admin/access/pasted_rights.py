"""The rights for the result of a pasted message. Such a message is the person's own, but its route adds to it: values
that a key opens or makes, stored bodies, and rows of tables."""

from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import Any, Final

from msgspec import Struct

from esb.admin.access.route_scope import ALL_ROUTES, PAYLOADS_WITHIN, WITHIN, matches
from esb.admin.control_bus import ControlBus
from esb.admin.request_parsing import Forbidden
from esb.admin.request_types import ActingUser
from esb.config.model import Config
from esb.config.sections.option_values import leaves
from esb.config.ways import steps_of
from esb.plugin.option_types import Secret
from esb.redaction import STORED_BODY

_SECRET_PREFIX: Final = "secret:"


class TableRights(Struct, frozen=True):
    """The part of the bus that checks rights for tables. `list_closed` returns the tables of some routes that a caller
    may not read.
    """

    list_closed: Callable[[ControlBus, ActingUser, Collection[str]], Awaitable[list[str]]]


async def require_tables(control: ControlBus, caller: ActingUser, routes: Collection[str]) -> None:
    """Raises Forbidden when one of the routes uses a table that the caller may not read."""
    rights = control.find_part(TableRights)
    if rights is None:
        return
    closed = await rights.list_closed(control, caller, routes)
    if closed:
        raise Forbidden(f"the result would show rows of {closed[0]}. This needs an editor or an approver of that table")


def list_held_secrets(config: Config, routes: Collection[str]) -> set[str]:
    """Returns the secrets in the options of the routes' third-party steps. Such a step may have read them when it was
    opened, which a dry run cannot see.
    """
    steps = (step for name in routes for step in steps_of(config.routes[name], config.targets))
    values = (value for step in steps if not step.component.trusted for _, value in leaves(step.options))
    return {_SECRET_PREFIX + value.removeprefix(_SECRET_PREFIX) for value in values if isinstance(value, Secret)}


def require_payloads_for(used: Collection[str], request: Mapping[str, Any], routes: Collection[str]) -> None:
    """Raises Forbidden if the dry run of a pasted message has used a secret or a stored body, and the caller lacks the
    right to see payloads. A secret needs that right for all these routes, and a stored body for every route.
    """
    if not used:
        return
    patterns = request.get(PAYLOADS_WITHIN, "").split(",") if WITHIN in request else [ALL_ROUTES]
    if STORED_BODY in used and (request.get("withhold") or ALL_ROUTES not in patterns):
        raise Forbidden("the result would show a stored body. This needs the right to see the payloads of all routes")
    if request.get("withhold") or not all(matches(route, patterns) for route in routes):
        raise Forbidden(
            f"the result is made with {min(used)}. This needs the right to see the payloads of each route that the "
            "message may enter"
        )
