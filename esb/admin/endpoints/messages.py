"""Endpoints that find, explain and send messages."""

from __future__ import annotations

from typing import Final

from esb.admin.control_bus import ControlBus
from esb.admin.endpoints.endpoint import Endpoint, LateHandler, Parameter
from esb.admin.endpoints.parameters import (
    LIMIT,
    TEXT,
    TEXT_MAP,
    TIME,
    UNMASK,
    WITH_BODY,
    body_parameters,
)

_ID: Final = Parameter("id", "path", TEXT, True)

MESSAGES_ENDPOINTS: Final = (
    Endpoint(
        method="GET",
        path="/messages",
        about="The newest messages",
        handler=ControlBus.list_messages,
        parameters=(
            Parameter("route", "query", TEXT),
            Parameter("state", "query", TEXT),
            Parameter("since", "query", TIME),
            Parameter("key", "query", TEXT),
            Parameter("actor", "query", TEXT),
            Parameter("table", "query", TEXT),
            Parameter("after", "query", {"type": "integer"}),
            LIMIT,
        ),
    ),
    Endpoint(
        method="GET",
        path="/search",
        payloads="partly",
        payload_field="match",
        about="Finds messages by id, business key, file name, text of a reason, route, target, state and time",
        handler=LateHandler("messages.search:search_messages"),
        parameters=(
            *(Parameter(name, "query", TEXT) for name in ("q", "route", "target", "state", "before")),
            *(Parameter(name, "query", TIME) for name in ("since", "until")),
            LIMIT,
            *UNMASK,
        ),
    ),
    Endpoint(
        method="POST",
        path="/playground",
        about="Explains how a route would treat a message (base64), with the output of each step; nothing is stored "
        "or sent",
        handler=LateHandler("messages.playground:explain_pasted"),
        is_local=True,
        parameters=body_parameters(
            route=(TEXT, True),
            body=({"type": "string", "format": "byte"}, True),
            headers=(TEXT_MAP, False),
            name=(TEXT, False),
        ),
    ),
    Endpoint(
        method="GET",
        path="/messages/{id}",
        payloads="partly",
        about="One message with its decisions, deliveries and attempts",
        handler=ControlBus.show_message,
        parameters=(_ID, WITH_BODY, Parameter("cut", "query", {"type": "integer", "minimum": 1}), *UNMASK),
    ),
    Endpoint(
        method="GET",
        path="/explain/{id}",
        payloads="partly",
        about="Explains the route of a message, with the configuration that accepted it, the one on "
        "disk, or that of a time",
        handler=LateHandler("messages.message_trace:explain_message"),
        parameters=(
            _ID,
            *(Parameter(name, "query", WITH_BODY.schema) for name in ("disk", "steps")),
            Parameter("at", "query", TIME),
            *UNMASK,
        ),
    ),
    Endpoint(
        method="GET",
        path="/trace/{id}",
        payloads="partly",
        about="The way of one message over all workers and nodes",
        handler=LateHandler("messages.message_trace:trace_message"),
        parameters=(_ID, Parameter("actor", "query", TEXT)),
    ),
    Endpoint(
        method="GET",
        path="/waiting",
        payloads="partly",
        payload_field="evidence",
        about="Waiting deliveries, with the reasons",
        handler=ControlBus.list_waiting,
        parameters=(Parameter("target", "query", TEXT), Parameter("route", "query", TEXT), LIMIT),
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
        parameters=body_parameters(
            route=(TEXT, True),
            body=({"type": "string", "format": "byte"}, True),
            headers=(TEXT_MAP, False),
            name=(TEXT, False),
            actor=(TEXT, False),
        ),
    ),
    Endpoint(
        method="POST",
        path="/try",
        payloads="always",
        about="Runs a test in the running bus: its message (base64) is sent to other targets, or to none",
        handler=LateHandler("messages.run_test:run_test"),
        is_local=True,
        parameters=body_parameters(
            name=(TEXT, True),
            route=(TEXT, True),
            body=({"type": "string", "format": "byte"}, True),
            given=(TEXT, True),
            expect=(TEXT, True),
            to=(TEXT_MAP, False),
        ),
    ),
)
