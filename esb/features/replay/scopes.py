"""How the endpoints of replays are limited to the routes of a caller."""

from collections.abc import Collection
from typing import Final

from esb.admin.access.named_routes import of_message, of_selection
from esb.admin.access.route_scope import ALL_ROUTES, Fields, Limit, RouteScope
from esb.admin.request_parsing import ONLY_ROUTES
from esb.features.replay import records


def covers_replay(limit: Limit, selection: Fields) -> bool:
    """Whether a replay was limited to routes of the caller."""
    routes = [selection["route"]] if selection.get("route") else selection.get(ONLY_ROUTES, [ALL_ROUTES])
    return limit.covers(routes) and (ALL_ROUTES not in routes or limit.patterns == ALL_ROUTES)


async def of_replay(limit: Limit, request: Fields) -> Collection[str] | None:
    """Returns the routes that a request for a replay selects, for the check of the caller's rights.

    If the replay exists already, it is refused unless all its routes are the caller's.
    """
    run = await limit.control.query(records.read_run, request["name"])
    if run is not None and not covers_replay(limit, run.selection):
        raise limit.refuse("every route of this replay")
    return await of_selection(limit, request)


async def in_replays(limit: Limit, request: Fields, response: Fields) -> Fields:
    """Filters a list of replays to those that were limited to the caller's routes."""
    own = {run.name for run in await limit.control.query(records.read_runs) if covers_replay(limit, run.selection)}
    return {"replays": [item for item in response["replays"] if item["name"] in own]}


SEE_REPLAYS: Final = RouteScope(("see",), keep=in_replays)
SEE_REPLAY: Final = RouteScope(("see",), of_replay)
REPLAY_RUN: Final = RouteScope(("replay",), of_replay)
REPLAY_MESSAGE: Final = RouteScope(("replay",), of_message)
