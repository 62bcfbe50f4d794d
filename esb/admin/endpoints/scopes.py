"""The ways in which endpoints are limited to routes. An endpoint without a scope needs its role."""

from typing import Final

from esb.admin.access import named_routes as named
from esb.admin.access import own_entries as own
from esb.admin.access.route_scope import RouteScope

SEE_HEALTH: Final = RouteScope(("see",), keep=own.in_health)
SEE_STATUS: Final = RouteScope(("see",), keep=own.in_status, is_mixed=True)
SEE_TRAFFIC: Final = RouteScope(("see",), keep=own.in_traffic)
SEE_GRAPH: Final = RouteScope(("see",), keep=own.in_graph)
SEE_SUMMARY: Final = RouteScope(("see",), keep=own.in_summary)
SEE_ACTIVITY: Final = RouteScope(("see",), named.of_shown_part, own.in_activity)
SEE_LAST_ANSWER: Final = RouteScope(("see",), named.of_own_target, own.in_last_answer)
SEE_ROUTE: Final = RouteScope(("see",), named.of_route, own.in_route)
SEE_TARGET: Final = RouteScope(("see",), named.of_shown_target, own.in_target)
SEE_OWN_TARGET: Final = RouteScope(("see",), named.of_own_backlog)
SEE_SELECTION: Final = RouteScope(("see",), named.of_selection)
SEE_NAMES: Final = RouteScope(("see",), keep=own.in_names)
SEE_MESSAGE: Final = RouteScope(("see",), named.of_message, own.in_message)
SEE_EXPLANATION: Final = RouteScope(("see",), named.of_message, own.in_explanation)
SEE_WAITING: Final = RouteScope(("see",), named.of_selection, own.in_waiting)

REPLAY_SELECTION: Final = RouteScope(("replay",), named.of_selection)
REPLAY_TARGET: Final = RouteScope(("replay",), named.of_own_backlog)

EDIT_SELECTION: Final = RouteScope(("edit",), named.of_selection)
EDIT_MESSAGE: Final = RouteScope(("edit",), named.of_message)
EDIT_ROUTE: Final = RouteScope(("edit",), named.of_route)

PAUSE_PART: Final = RouteScope(("pause",), named.of_own_part)
RESUME_PART: Final = RouteScope(("pause",), named.of_own_part, own.in_resumed)
PROBE: Final = RouteScope(("pause",), named.of_probed)

SEE_CONFIG: Final = RouteScope(("apply", "approve"), keep=own.in_config)
SEE_HISTORY: Final = RouteScope(("apply", "approve"), keep=own.in_history)
SEE_NODES: Final = RouteScope(("apply", "approve"), keep=own.in_nodes)
SEE_CHANGE: Final = RouteScope(("apply", "approve"), named.of_change, own.in_plan, is_mixed=True)
APPLY_CHANGE: Final = RouteScope(("apply",), named.of_change, own.in_applied)
APPROVE_CHANGE: Final = RouteScope(("approve",), named.of_change)
