"""Endpoints for dead, parked and quarantined items, and for replays."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final

from esb.admin.control_bus import ControlBus
from esb.admin.endpoints.endpoint import Endpoint, Handler, LateHandler, Parameter
from esb.admin.endpoints.parameters import (
    ACTOR_FIELDS,
    LIMIT,
    TEXT,
    TIME,
    UNMASK,
    WITH_BODY,
    body_parameters,
)
from esb.admin.held.dead_letter_commands import DeadLetterCommands
from esb.admin.request_parsing import KINDS

_KIND: Final = Parameter("kind", "path", {"type": "string", "enum": list(KINDS)}, True)
_SELECTION_FIELDS: Final[Mapping[str, tuple[Mapping[str, Any], bool]]] = {
    "ids": ({"type": "array", "items": TEXT}, False),
    "group": (TEXT, False),
    "all": ({"type": "boolean"}, False),
    "since": (TIME, False),
    "until": (TIME, False),
    "route": (TEXT, False),
    "target": (TEXT, False),
}
_SELECTION_PARAMETERS: Final = tuple(
    Parameter(name, "query", schema) for name, (schema, _) in _SELECTION_FIELDS.items() if name != "all"
)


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


HELD_ENDPOINTS: Final = (
    Endpoint(
        method="GET",
        path="/held/{kind}",
        payloads="partly",
        payload_field="answer",
        about="Dead, parked or quarantined items by reason",
        handler=_with_contacts(_dead_letter_handler(DeadLetterCommands.list)),
        parameters=(_KIND, LIMIT, *_SELECTION_PARAMETERS, Parameter("answers", "query", WITH_BODY.schema)),
    ),
    Endpoint(
        method="GET",
        path="/held/{kind}/show",
        payloads="partly",
        about="Dead, parked or quarantined items with all details, one page at a time",
        handler=_with_contacts(_dead_letter_handler(DeadLetterCommands.show)),
        parameters=(_KIND, LIMIT, *_SELECTION_PARAMETERS, Parameter("after", "query", TEXT), WITH_BODY, *UNMASK),
    ),
    Endpoint(
        method="POST",
        path="/held/{kind}/release",
        about="Releases dead, parked or quarantined items",
        handler=_dead_letter_handler(DeadLetterCommands.release),
        parameters=(
            _KIND,
            *body_parameters(**_SELECTION_FIELDS, **ACTOR_FIELDS, delivered=({"type": "boolean"}, False)),
        ),
    ),
    Endpoint(
        method="POST",
        path="/waive",
        about="Releases quarantined messages although they break one rule of their contract, with the reason",
        handler=_dead_letter_handler(DeadLetterCommands.waive),
        parameters=body_parameters(**_SELECTION_FIELDS, rule=(TEXT, True), **{**ACTOR_FIELDS, "reason": (TEXT, True)}),
    ),
    Endpoint(
        method="POST",
        path="/held/{kind}/discard",
        about="Discards dead, parked or quarantined items, with the reason",
        handler=_dead_letter_handler(DeadLetterCommands.discard),
        parameters=(_KIND, *body_parameters(**_SELECTION_FIELDS, **{**ACTOR_FIELDS, "reason": (TEXT, True)})),
    ),
    Endpoint(
        method="POST",
        path="/held/{kind}/edit",
        about="Replaces the body (base64) of a dead, parked or quarantined item; the original is kept",
        handler=_dead_letter_handler(DeadLetterCommands.edit),
        parameters=(
            _KIND,
            *body_parameters(
                id=(TEXT, True),
                body=({"type": "string", "format": "byte"}, True),
                other=({"type": "boolean"}, False),
                **ACTOR_FIELDS,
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
            *body_parameters(id=(TEXT, True), text=(TEXT, True), base=(TEXT, True), **ACTOR_FIELDS),
        ),
    ),
    Endpoint(
        method="GET",
        path="/held/{kind}/preview",
        about="What a replay would send now; nothing is changed",
        handler=LateHandler("held.replays:preview_replay"),
        payloads="partly",
        parameters=(_KIND, LIMIT, *_SELECTION_PARAMETERS, Parameter("through", "query", TEXT)),
    ),
    Endpoint(
        method="POST",
        path="/replays",
        about="Starts a replay at a rate, slowly at first; the same name starts it only once",
        handler=LateHandler("held.replays:start_replay"),
        parameters=body_parameters(
            name=(TEXT, True),
            kind=({"type": "string", "enum": [*KINDS, "delivered"]}, True),
            **_SELECTION_FIELDS,
            **dict.fromkeys(("table", "through", "rate", "wait", "configuration", "total"), (TEXT, False)),
            **ACTOR_FIELDS,
        ),
    ),
    Endpoint(
        method="GET",
        path="/replays",
        about="The replays with their progress",
        handler=LateHandler("held.replays:list_replays"),
    ),
    Endpoint(
        method="GET",
        path="/replays/{name}",
        about="The progress of one replay",
        handler=LateHandler("held.replays:show_replay"),
        parameters=(Parameter("name", "path", TEXT, True),),
    ),
    Endpoint(
        method="POST",
        path="/replays/{name}/stop",
        about="Stops a replay; what was sent is still delivered",
        handler=LateHandler("held.replays:stop_replay"),
        parameters=(Parameter("name", "path", TEXT, True), *body_parameters(**ACTOR_FIELDS)),
    ),
    Endpoint(
        method="POST",
        path="/replay",
        about="Sends deliveries again, each as it is (an empty text) or with another output",
        handler=_dead_letter_handler(DeadLetterCommands.replay),
        parameters=body_parameters(deliveries=({"type": "object", "additionalProperties": TEXT}, True), **ACTOR_FIELDS),
    ),
    Endpoint(
        method="GET",
        path="/deliveries",
        payloads="partly",
        about="The state of deliveries, by their IDs",
        handler=_dead_letter_handler(DeadLetterCommands.list_states),
        parameters=(Parameter("ids", "query", {"type": "array", "items": TEXT}, True),),
    ),
)
