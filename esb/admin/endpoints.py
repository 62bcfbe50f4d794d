"""Every endpoint of the admin API: its method, path, parameters and handler. The HTTP server, the OpenAPI document and
the command line use this list."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final, Literal

from msgspec import Struct
from msgspec.structs import force_setattr

from esb.admin.alerts.api import list_alerts, send_test
from esb.admin.alerts.figures import read_figures
from esb.admin.canary import canary_status, promote_canary, start_canary, undo_canary
from esb.admin.cluster_members import forget_node, list_nodes
from esb.admin.config_versions import (
    apply_plan,
    approve_plan,
    list_versions,
    reload_config,
    replan_deliveries,
    roll_back_config,
)
from esb.admin.config_view import compare_earlier, show_config, show_config_text, show_route, show_target
from esb.admin.control_bus import ControlBus
from esb.admin.data_quality import accept_drift, score_routes
from esb.admin.dead_letter_commands import DeadLetterCommands
from esb.admin.message_trace import explain_message, trace_message
from esb.admin.part_activity import show_activity
from esb.admin.period_report import report_period
from esb.admin.plan_process import show_plan
from esb.admin.playground import explain_pasted
from esb.admin.recent_log import LEVELS, list_log_lines
from esb.admin.replays import list_replays, preview_replay, show_replay, start_replay, stop_replay
from esb.admin.request_parsing import KINDS, BadRequest, NotFound, check_unicode
from esb.admin.run_test import run_test
from esb.admin.search import search_messages
from esb.admin.shadow_comparison import list_comparisons, reset_comparison
from esb.admin.sources import list_sources, reset_source
from esb.admin.system_view import show_system
from esb.admin.topics import list_topics, replay_subscription
from esb.admin.traffic import read_graph, read_traffic
from esb.config.model import Role

Handler = Callable[[ControlBus, Mapping[str, Any]], Awaitable[Any]]


class Parameter(Struct, frozen=True):
    """One parameter of a request: its place (path, query or body), its type in JSON Schema, and whether it is
    required."""

    name: str
    place: str
    schema: Mapping[str, Any]
    required: bool = False


class Endpoint(Struct, frozen=True, kw_only=True):
    """One endpoint. A local one (`is_local`) is answered by the node that gets the request, never by the whole group.
    `rejection` says when the response may have another status of 400 or more. `payloads` says whether the content of
    messages comes out: "partly" is withheld from a user without the right, "always" refuses that user. A
    response in which only `payload_field` can have content is recorded as a view only when it does."""

    method: str
    path: str
    about: str
    handler: Handler
    parameters: tuple[Parameter, ...] = ()
    is_local: bool = False
    rejection: str = ""
    role: Role | None = None
    payloads: Literal["never", "partly", "always"] = "never"
    payload_field: str = ""

    def __post_init__(self) -> None:
        if self.payloads == "partly":
            withhold = Parameter("withhold", "query", {"type": "string", "enum": ["1"]})
            force_setattr(self, "parameters", (*self.parameters, withhold))

    @property
    def needed_role(self) -> Role:
        """The lowest role that may call it: `role`, or else viewer to read and operator to act."""
        return self.role or ("viewer" if self.method == "GET" else "operator")

    def parse(self, places: Mapping[str, Mapping[str, Any]]) -> dict[str, Any]:
        """The parameters of a request by name, from path, query and body. Raises BadRequest for a value that does not
        match its schema."""
        request = {
            item.name: _check_value(item, places[item.place][item.name])
            for item in self.parameters
            if item.name in places[item.place] or _require(item)
        }
        check_unicode(request)
        return request


def _require(item: Parameter) -> bool:
    if item.required:
        raise BadRequest(f"{item.name} is missing")
    return False


_TYPES: Mapping[str, type] = {"string": str, "boolean": bool, "array": list, "object": dict}
_BASE64 = re.compile(r"(?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?")


def _check_value(item: Parameter, value: Any) -> Any:
    """Checks a value against the parts of JSON Schema that are used here."""
    kind = str(item.schema["type"])
    if kind == "integer" and item.place == "query":
        if not re.fullmatch(r"-?\d{1,18}", str(value), re.ASCII):
            raise BadRequest(f"{item.name} must be a whole number")
        return int(value)
    if not isinstance(value, _TYPES.get(kind, object)):
        raise BadRequest(f"{item.name} must be a {kind}")
    content: Any = value
    inner = item.schema.get("items") or item.schema.get("additionalProperties")
    parts = content if kind == "array" else content.values() if kind == "object" else ()
    if inner and not all(isinstance(part, str) for part in parts):
        raise BadRequest(f"{item.name} must contain only texts")
    if "enum" in item.schema and value not in item.schema["enum"]:
        raise NotFound(f"{item.name} must be one of {', '.join(item.schema['enum'])}")
    if item.schema.get("format") == "byte" and not _BASE64.fullmatch(content):
        raise BadRequest(f"{item.name} must be base64")
    return value


_TEXT: Final = {"type": "string"}
_TIME: Final = {"type": "string"}
_TEXT_MAP: Final = {"type": "object", "additionalProperties": _TEXT}
_COUNT: Final = {"type": "integer", "minimum": 1, "maximum": 10000}
_KIND: Final = Parameter("kind", "path", {"type": "string", "enum": list(KINDS)}, True)
_LIMIT: Final = Parameter("limit", "query", _COUNT)
_WITH_BODY: Final = Parameter("body", "query", {"type": "string", "enum": ["1"]})
_UNMASK: Final = tuple(Parameter(name, "query", _TEXT) for name in ("unmask", "actor", "key"))
"""Parameters that show hidden values: the reason, the person, and a key of `[bus] unmask`."""
_NAME: Final = Parameter("name", "query", _TEXT, True)
_ID: Final = Parameter("id", "path", _TEXT, True)


def _dead_letter_handler(verb: Callable[[DeadLetterCommands, Mapping[str, Any]], Awaitable[Any]]) -> Handler:
    """A method of DeadLetterCommands as the handler of an endpoint."""
    return lambda control, request: verb(control.dead_letters, request)


def _with_contacts(handler: Handler) -> Handler:
    """Adds owner, contact and runbook of its route to each listed item, where the route has a contact or a runbook."""

    async def handle(control: ControlBus, request: Mapping[str, Any]) -> Any:
        response = await handler(control, request)
        for name in ("groups", "deliveries", "messages", "letters"):
            for item in response.get(name, ()):
                route = control.config.routes.get(item["route"])
                if route is not None and (route.contact or route.runbook):
                    item.update(owner=route.owner, contact=route.contact, runbook=route.runbook)
        return response

    return handle


def _body_parameters(**schemas: tuple[Mapping[str, Any], bool]) -> tuple[Parameter, ...]:
    return tuple(Parameter(name, "body", schema, required) for name, (schema, required) in schemas.items())


_ACTOR_FIELDS: Final[Mapping[str, tuple[Mapping[str, Any], bool]]] = {"actor": (_TEXT, False), "reason": (_TEXT, False)}
_SELECTION_FIELDS: Final[Mapping[str, tuple[Mapping[str, Any], bool]]] = {
    "ids": ({"type": "array", "items": _TEXT}, False),
    "group": (_TEXT, False),
    "all": ({"type": "boolean"}, False),
    "since": (_TIME, False),
    "until": (_TIME, False),
    "route": (_TEXT, False),
    "target": (_TEXT, False),
}
_SELECTION_PARAMETERS: Final = tuple(
    Parameter(name, "query", schema) for name, (schema, _) in _SELECTION_FIELDS.items() if name != "all"
)
_PAUSE_FIELDS: Final[Mapping[str, tuple[Mapping[str, Any], bool]]] = {
    "scope": ({"type": "string", "enum": ["target", "route"]}, True),
    "name": (_TEXT, False),
}
_RESUME_FIELDS: Final[Mapping[str, tuple[Mapping[str, Any], bool]]] = {
    **_PAUSE_FIELDS,
    "scope": ({"type": "string", "enum": ["target", "route", "clock", "bus"]}, True),
}

ENDPOINTS: Final[tuple[Endpoint, ...]] = (
    Endpoint(
        method="GET", path="/health", about="Whether the process is alive", handler=ControlBus.health, is_local=True
    ),
    Endpoint(
        method="GET",
        path="/ready",
        about="Whether all parts of the configuration are running",
        handler=ControlBus.ready,
        is_local=True,
    ),
    Endpoint(
        method="GET",
        path="/status",
        about="Routes, targets, waiting deliveries and problems",
        handler=ControlBus.status,
    ),
    Endpoint(
        method="GET",
        path="/traffic",
        about="Messages of today and of each of the last 30 minutes, failed attempts, and the oldest open messages",
        handler=read_traffic,
    ),
    Endpoint(method="GET", path="/graph", about="Which systems the routes connect", handler=read_graph, is_local=True),
    Endpoint(method="GET", path="/account", about="Checks the accounting", handler=ControlBus.check_accounting),
    Endpoint(
        method="GET",
        path="/quality",
        about="The data quality of each route, by rule and by day",
        handler=score_routes,
        parameters=(Parameter("days", "query", _COUNT),),
    ),
    Endpoint(
        method="GET",
        path="/report",
        about="Volume, failures, causes, delays and cases since a time or a duration",
        handler=report_period,
        parameters=(Parameter("since", "query", _TEXT),),
    ),
    Endpoint(
        method="POST",
        path="/quality/agree",
        about="Accepts the reported changes in the messages of a route as normal",
        handler=accept_drift,
        parameters=_body_parameters(route=(_TEXT, True), **_ACTOR_FIELDS),
    ),
    Endpoint(
        method="GET",
        path="/messages",
        about="The newest messages",
        handler=ControlBus.list_messages,
        parameters=(
            Parameter("route", "query", _TEXT),
            Parameter("state", "query", _TEXT),
            Parameter("since", "query", _TIME),
            Parameter("key", "query", _TEXT),
            Parameter("actor", "query", _TEXT),
            Parameter("table", "query", _TEXT),
            Parameter("after", "query", {"type": "integer"}),
            _LIMIT,
        ),
    ),
    Endpoint(
        method="GET",
        path="/search",
        payloads="partly",
        payload_field="match",
        about="Finds messages by id, business key, file name, text of a reason, route, target, state and time",
        handler=search_messages,
        parameters=(
            *(Parameter(name, "query", _TEXT) for name in ("q", "route", "target", "state", "before")),
            *(Parameter(name, "query", _TIME) for name in ("since", "until")),
            _LIMIT,
            *_UNMASK,
        ),
    ),
    Endpoint(
        method="POST",
        path="/playground",
        about="Explains how a route would treat a message (base64), with the output of each step; nothing is stored "
        "or sent",
        handler=explain_pasted,
        is_local=True,
        parameters=_body_parameters(
            route=(_TEXT, True),
            body=({"type": "string", "format": "byte"}, True),
            headers=(_TEXT_MAP, False),
            name=(_TEXT, False),
        ),
    ),
    Endpoint(
        method="GET",
        path="/messages/{id}",
        payloads="partly",
        about="One message with its decisions, deliveries and attempts",
        handler=ControlBus.show_message,
        parameters=(_ID, _WITH_BODY, Parameter("cut", "query", {"type": "integer", "minimum": 1}), *_UNMASK),
    ),
    Endpoint(
        method="GET",
        path="/explain/{id}",
        payloads="partly",
        about="Explains the route of a message, with the configuration that accepted it, the one on "
        "disk, or that of a time",
        handler=explain_message,
        parameters=(
            _ID,
            *(Parameter(name, "query", _WITH_BODY.schema) for name in ("disk", "steps")),
            Parameter("at", "query", _TIME),
            *_UNMASK,
        ),
    ),
    Endpoint(
        method="GET",
        path="/trace/{id}",
        payloads="partly",
        about="The way of one message over all workers and nodes",
        handler=trace_message,
        parameters=(_ID, Parameter("actor", "query", _TEXT)),
    ),
    Endpoint(
        method="GET",
        path="/waiting",
        payloads="partly",
        payload_field="evidence",
        about="Waiting deliveries, with the reasons",
        handler=ControlBus.list_waiting,
        parameters=(Parameter("target", "query", _TEXT), Parameter("route", "query", _TEXT), _LIMIT),
    ),
    Endpoint(
        method="GET",
        path="/sources",
        payloads="partly",
        payload_field="position",
        about="The positions of sources that poll",
        handler=list_sources,
    ),
    Endpoint(
        method="POST",
        path="/sources/reset",
        about="Lets a source begin at its start, or at other values; an id makes it one reset for all workers",
        handler=reset_source,
        parameters=_body_parameters(name=(_TEXT, True), values=(_TEXT_MAP, False), id=(_TEXT, False), **_ACTOR_FIELDS),
    ),
    Endpoint(
        method="GET",
        path="/alerts",
        about="The open incidents of the alerts; with all the resolved ones too",
        handler=list_alerts,
        parameters=(Parameter("all", "query", _WITH_BODY.schema),),
    ),
    Endpoint(method="GET", path="/alerts/figures", about="The figures that alerts check", handler=read_figures),
    Endpoint(
        method="POST",
        path="/alerts/test",
        about="Sends a test notification to a channel",
        handler=send_test,
        parameters=_body_parameters(channel=(_TEXT, True), **_ACTOR_FIELDS),
        is_local=True,
    ),
    Endpoint(method="GET", path="/topics", about="Topics and their subscriptions", handler=list_topics),
    Endpoint(
        method="POST",
        path="/topics/replay",
        about="Gives a subscription the events since a time (or the earliest) again",
        handler=replay_subscription,
        parameters=_body_parameters(name=(_TEXT, True), since=(_TIME, True), **_ACTOR_FIELDS),
    ),
    Endpoint(
        method="GET",
        path="/actions",
        about="The journal of operator actions",
        handler=ControlBus.list_actions,
        parameters=(_LIMIT, *(Parameter(name, "query", _TEXT) for name in ("who", "what", "q", "since", "until"))),
    ),
    Endpoint(
        method="GET",
        path="/activity/{scope}",
        about="One route or target: its figures by hour and its pause; of a target also failed attempts and circuit",
        handler=show_activity,
        parameters=(Parameter("scope", "path", _PAUSE_FIELDS["scope"][0], True), _NAME),
    ),
    Endpoint(
        method="GET",
        path="/system",
        about="Each store with its size and the forecast for its disk, and the plugins",
        handler=show_system,
    ),
    Endpoint(
        method="GET",
        path="/log",
        role="admin",
        payloads="always",
        about="The newest lines of the log, masked",
        handler=list_log_lines,
        parameters=(_LIMIT, Parameter("level", "query", {"type": "string", "enum": list(LEVELS)})),
    ),
    Endpoint(
        method="GET",
        path="/config",
        about="The running configuration: its hash, its files, and the rules for changing it",
        handler=show_config,
        is_local=True,
    ),
    Endpoint(
        method="GET",
        path="/config/text",
        role="admin",
        about="The running configuration with all defaults and the origin of each value, masked",
        handler=show_config_text,
        parameters=(Parameter("filter", "query", _TEXT), Parameter("offset", "query", {"type": "integer"}), _LIMIT),
        is_local=True,
    ),
    Endpoint(
        method="GET",
        path="/config/route",
        about="Sources, steps, cases and settings of a running route",
        handler=show_route,
        parameters=(_NAME,),
        is_local=True,
    ),
    Endpoint(
        method="GET",
        path="/config/target",
        about="Address, steps, routes and settings of a running target",
        handler=show_target,
        parameters=(_NAME,),
        is_local=True,
    ),
    Endpoint(
        method="GET",
        path="/config/earlier",
        role="admin",
        about="What a rollback to the configuration with this hash would change",
        handler=compare_earlier,
        parameters=(Parameter("table", "query", _TEXT, True),),
        is_local=True,
    ),
    Endpoint(
        method="GET",
        path="/plan",
        role="admin",
        payloads="partly",
        payload_field="details",
        about="What the configuration on disk would change; move is OLD=NEW, several with commas between them",
        handler=show_plan,
        parameters=(Parameter("last", "query", _COUNT), Parameter("move", "query", _TEXT)),
        is_local=True,
    ),
    Endpoint(
        method="GET",
        path="/held/{kind}",
        payloads="partly",
        payload_field="answer",
        about="Dead, parked or quarantined items by reason",
        handler=_with_contacts(_dead_letter_handler(DeadLetterCommands.list)),
        parameters=(_KIND, _LIMIT, *_SELECTION_PARAMETERS, Parameter("answers", "query", _WITH_BODY.schema)),
    ),
    Endpoint(
        method="GET",
        path="/held/{kind}/show",
        payloads="partly",
        about="Dead, parked or quarantined items with all details, one page at a time",
        handler=_with_contacts(_dead_letter_handler(DeadLetterCommands.show)),
        parameters=(_KIND, _LIMIT, *_SELECTION_PARAMETERS, Parameter("after", "query", _TEXT), _WITH_BODY, *_UNMASK),
    ),
    Endpoint(
        method="POST",
        path="/held/{kind}/release",
        about="Releases dead, parked or quarantined items",
        handler=_dead_letter_handler(DeadLetterCommands.release),
        parameters=(
            _KIND,
            *_body_parameters(**_SELECTION_FIELDS, **_ACTOR_FIELDS, delivered=({"type": "boolean"}, False)),
        ),
    ),
    Endpoint(
        method="POST",
        path="/waive",
        about="Releases quarantined messages although they break one rule of their contract, with the reason",
        handler=_dead_letter_handler(DeadLetterCommands.waive),
        parameters=_body_parameters(
            **_SELECTION_FIELDS, rule=(_TEXT, True), **{**_ACTOR_FIELDS, "reason": (_TEXT, True)}
        ),
    ),
    Endpoint(
        method="POST",
        path="/held/{kind}/discard",
        about="Discards dead, parked or quarantined items, with the reason",
        handler=_dead_letter_handler(DeadLetterCommands.discard),
        parameters=(_KIND, *_body_parameters(**_SELECTION_FIELDS, **{**_ACTOR_FIELDS, "reason": (_TEXT, True)})),
    ),
    Endpoint(
        method="POST",
        path="/held/{kind}/edit",
        about="Replaces the body (base64) of a dead, parked or quarantined item; the original is kept",
        handler=_dead_letter_handler(DeadLetterCommands.edit),
        parameters=(
            _KIND,
            *_body_parameters(
                id=(_TEXT, True),
                body=({"type": "string", "format": "byte"}, True),
                other=({"type": "boolean"}, False),
                **_ACTOR_FIELDS,
            ),
        ),
    ),
    Endpoint(
        method="POST",
        path="/held/{kind}/fix",
        about="Puts the changed lines of a text into the body of an item; base is the SHA-256 of the body before",
        handler=_dead_letter_handler(DeadLetterCommands.fix),
        payloads="always",
        parameters=(
            _KIND,
            *_body_parameters(id=(_TEXT, True), text=(_TEXT, True), base=(_TEXT, True), **_ACTOR_FIELDS),
        ),
    ),
    Endpoint(
        method="GET",
        path="/held/{kind}/preview",
        about="What a replay would send now; nothing is changed",
        handler=preview_replay,
        payloads="partly",
        parameters=(_KIND, _LIMIT, *_SELECTION_PARAMETERS, Parameter("through", "query", _TEXT)),
    ),
    Endpoint(
        method="POST",
        path="/replays",
        about="Starts a replay at a rate, slowly at first; the same name starts it only once",
        handler=start_replay,
        parameters=_body_parameters(
            name=(_TEXT, True),
            kind=({"type": "string", "enum": [*KINDS, "delivered"]}, True),
            **_SELECTION_FIELDS,
            **dict.fromkeys(("table", "through", "rate", "wait", "configuration", "total"), (_TEXT, False)),
            **_ACTOR_FIELDS,
        ),
    ),
    Endpoint(method="GET", path="/replays", about="The replays with their progress", handler=list_replays),
    Endpoint(
        method="GET",
        path="/replays/{name}",
        about="The progress of one replay",
        handler=show_replay,
        parameters=(Parameter("name", "path", _TEXT, True),),
    ),
    Endpoint(
        method="POST",
        path="/replays/{name}/stop",
        about="Stops a replay; what was sent is still delivered",
        handler=stop_replay,
        parameters=(Parameter("name", "path", _TEXT, True), *_body_parameters(**_ACTOR_FIELDS)),
    ),
    Endpoint(
        method="POST",
        path="/replay",
        about="Sends deliveries again, each as it is (an empty text) or with another output",
        handler=_dead_letter_handler(DeadLetterCommands.replay),
        parameters=_body_parameters(
            deliveries=({"type": "object", "additionalProperties": _TEXT}, True), **_ACTOR_FIELDS
        ),
    ),
    Endpoint(
        method="POST",
        path="/replan",
        role="admin",
        about="Replaces the outputs of waiting deliveries",
        handler=replan_deliveries,
        parameters=_body_parameters(
            deliveries=({"type": "object", "additionalProperties": _TEXT}, True), **_ACTOR_FIELDS
        ),
    ),
    Endpoint(
        method="GET",
        path="/deliveries",
        payloads="partly",
        about="The state of deliveries, by their IDs",
        handler=_dead_letter_handler(DeadLetterCommands.list_states),
        parameters=(Parameter("ids", "query", {"type": "array", "items": _TEXT}, True),),
    ),
    Endpoint(
        method="POST",
        path="/now",
        about="Retries all waiting deliveries of a target now",
        handler=ControlBus.retry_now,
        parameters=_body_parameters(target=(_TEXT, True), **_ACTOR_FIELDS),
    ),
    Endpoint(
        method="POST",
        path="/reclaim",
        about="Sends the deliveries again that the broker had for a target",
        handler=ControlBus.reclaim,
        parameters=_body_parameters(target=(_TEXT, True), **_ACTOR_FIELDS),
    ),
    Endpoint(
        method="POST",
        path="/pause",
        about="Pauses a target or a route, with the reason",
        handler=ControlBus.pause,
        parameters=_body_parameters(
            **_PAUSE_FIELDS, until=(_TIME, False), **{**_ACTOR_FIELDS, "reason": (_TEXT, True)}
        ),
    ),
    Endpoint(
        method="POST",
        path="/resume",
        about="Ends a pause",
        handler=ControlBus.resume,
        parameters=_body_parameters(**_RESUME_FIELDS, **_ACTOR_FIELDS),
    ),
    Endpoint(
        method="POST",
        path="/backup",
        role="admin",
        about="Backs up the store into a new folder on the machine of the bus",
        handler=ControlBus.back_up,
        is_local=True,
        parameters=_body_parameters(place=(_TEXT, True), **_ACTOR_FIELDS),
    ),
    Endpoint(
        method="POST",
        path="/probe",
        about="Connects to a target and logs in, without sending a message",
        handler=ControlBus.probe,
        is_local=True,
        parameters=_body_parameters(target=(_TEXT, True)),
    ),
    Endpoint(
        method="POST",
        path="/inject",
        payloads="partly",
        payload_field="reply",
        about="Sends a message (base64) to a route",
        handler=ControlBus.inject,
        is_local=True,
        rejection="the route refuses the message",
        parameters=_body_parameters(
            route=(_TEXT, True),
            body=({"type": "string", "format": "byte"}, True),
            headers=(_TEXT_MAP, False),
            name=(_TEXT, False),
            actor=(_TEXT, False),
        ),
    ),
    Endpoint(
        method="POST",
        path="/try",
        payloads="always",
        about="Runs a test in the running bus: its message (base64) is sent to other targets, or to none",
        handler=run_test,
        is_local=True,
        parameters=_body_parameters(
            name=(_TEXT, True),
            route=(_TEXT, True),
            body=({"type": "string", "format": "byte"}, True),
            given=(_TEXT, True),
            expect=(_TEXT, True),
            to=(_TEXT_MAP, False),
        ),
    ),
    Endpoint(
        method="POST",
        path="/drain",
        role="admin",
        about="Closes the sources and finishes deliveries in progress",
        handler=ControlBus.drain,
        parameters=_body_parameters(**_ACTOR_FIELDS),
        is_local=True,
    ),
    Endpoint(
        method="GET",
        path="/history",
        about="The configurations that have run: who applied them, when and why",
        handler=list_versions,
        parameters=(_LIMIT,),
        is_local=True,
    ),
    Endpoint(
        method="POST",
        path="/apply",
        role="admin",
        about="Applies the configuration on disk to the running bus, if it is the one that was planned",
        handler=apply_plan,
        parameters=_body_parameters(
            plan=(_TEXT, True),
            moved=(_TEXT_MAP, False),
            dry=({"type": "boolean"}, False),
            break_glass=({"type": "boolean"}, False),
            probe=({"type": "boolean"}, False),
            **_ACTOR_FIELDS,
        ),
        is_local=True,
    ),
    Endpoint(
        method="POST",
        path="/approve",
        role="admin",
        about="Signs a plan with a key of [bus] approvers",
        handler=approve_plan,
        parameters=_body_parameters(
            plan=(_TEXT, True), moved=(_TEXT_MAP, False), key=(_TEXT, True), reason=(_TEXT, False)
        ),
        is_local=True,
    ),
    Endpoint(
        method="POST",
        path="/reload",
        role="admin",
        about='Applies the configuration on disk without a plan, where [bus] reload = "watch"',
        handler=reload_config,
        parameters=_body_parameters(dry=({"type": "boolean"}, False), **_ACTOR_FIELDS),
        is_local=True,
    ),
    Endpoint(
        method="POST",
        path="/rollback",
        role="admin",
        about="Goes back to a previous configuration",
        handler=roll_back_config,
        parameters=_body_parameters(table=(_TEXT, False), dry=({"type": "boolean"}, False), **_ACTOR_FIELDS),
        is_local=True,
    ),
    Endpoint(
        method="GET",
        path="/compared",
        payloads="partly",
        payload_field="example",
        about="The differences between the responses of new and old targets",
        handler=list_comparisons,
        parameters=(Parameter("target", "query", _TEXT),),
    ),
    Endpoint(
        method="POST",
        path="/compared/forget",
        about="Resets the counters of a compared target",
        handler=reset_comparison,
        parameters=_body_parameters(target=(_TEXT, True), **_ACTOR_FIELDS),
    ),
    Endpoint(
        method="GET",
        path="/canary",
        payloads="partly",
        payload_field="details",
        about="The configuration that is being tested, and the results",
        handler=canary_status,
    ),
    Endpoint(
        method="POST",
        path="/canary/start",
        role="admin",
        about="Starts the test of the configuration that [bus] canary names",
        handler=start_canary,
        parameters=_body_parameters(table=(_TEXT, False), dry=({"type": "boolean"}, False), **_ACTOR_FIELDS),
        is_local=True,
    ),
    Endpoint(
        method="POST",
        path="/canary/undo",
        role="admin",
        about="Ends the test: the running configuration plans all messages again, on every node",
        handler=undo_canary,
        parameters=_body_parameters(**_ACTOR_FIELDS),
        is_local=True,
    ),
    Endpoint(
        method="POST",
        path="/canary/promote",
        role="admin",
        about="Applies the tested configuration; with proven only if esb may do that by itself and the "
        "test is complete",
        handler=promote_canary,
        parameters=_body_parameters(
            dry=({"type": "boolean"}, False), proven=({"type": "boolean"}, False), **_ACTOR_FIELDS
        ),
        is_local=True,
    ),
    Endpoint(method="GET", path="/nodes", about="The nodes of the group", handler=list_nodes, is_local=True),
    Endpoint(
        method="POST",
        path="/nodes/forget",
        role="admin",
        about="Removes a node that will never come back",
        handler=forget_node,
        parameters=_body_parameters(name=(_TEXT, True), **_ACTOR_FIELDS, unheard=({"type": "boolean"}, False)),
        is_local=True,
    ),
)


def openapi_document(name: str, version: str) -> dict[str, Any]:
    """The OpenAPI 3.1 document of all endpoints."""
    paths: dict[str, dict[str, Any]] = {}
    for endpoint in ENDPOINTS:
        paths.setdefault(endpoint.path, {})[endpoint.method.lower()] = _operation(endpoint)
    return {
        "openapi": "3.1.0",
        "info": {"title": f"esb {name}: the control bus", "version": version},
        "paths": paths,
        "security": [{"key": []}],
        "components": {
            "schemas": {"Problem": _PROBLEM},
            "securitySchemes": {"key": {"type": "http", "scheme": "bearer"}},
        },
    }


_PROBLEM: Final = {
    "type": "object",
    "required": ["title", "status", "code"],
    "properties": {
        "type": _TEXT,
        "title": _TEXT,
        "status": {"type": "integer"},
        "code": _TEXT,
        "detail": _TEXT,
    },
}


def _operation(endpoint: Endpoint) -> dict[str, Any]:
    problem = {"content": {"application/problem+json": {"schema": {"$ref": "#/components/schemas/Problem"}}}}
    responses = {"200": {"description": "answered", "content": {"application/json": {"schema": {"type": "object"}}}}}
    for status, text in (
        ("400", "invalid request"),
        ("401", "the key is missing or has no permission"),
        ("403", "the user lacks the role or the right to see payloads"),
        ("404", "not found"),
        ("409", "not possible"),
        ("421", "wrong host name"),
        ("503", "not possible now"),
    ):
        responses[status] = {"description": text, **problem}
    if endpoint.rejection:
        responses["4XX"] = {"description": endpoint.rejection, **problem}
    operation: dict[str, Any] = {
        "summary": endpoint.about,
        "x-role": endpoint.needed_role,
        "x-payloads": endpoint.payloads,
        "operationId": "_".join([endpoint.method.lower(), *re.findall(r"\w+", endpoint.path)]),
        "parameters": [
            {"name": item.name, "in": item.place, "required": item.required, "schema": dict(item.schema)}
            for item in endpoint.parameters
            if item.place != "body"
        ],
        "responses": responses,
    }
    fields = [item for item in endpoint.parameters if item.place == "body"]
    if endpoint.method == "POST":
        schema: dict[str, Any] = {
            "type": "object",
            "properties": {item.name: dict(item.schema) for item in fields},
            "required": [item.name for item in fields if item.required],
            "additionalProperties": False,
        }
        operation["requestBody"] = {"required": True, "content": {"application/json": {"schema": schema}}}
        operation["responses"]["413"] = {"description": "too large", **problem}
        operation["responses"]["415"] = {"description": "the body is not JSON", **problem}
    return operation
