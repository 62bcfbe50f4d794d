"""Endpoints that operate sources, targets, topics and nodes."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from esb.admin.control_bus import ControlBus
from esb.admin.endpoints.endpoint import Endpoint
from esb.admin.endpoints.parameters import (
    ACTOR_FIELDS,
    PAUSE_FIELDS,
    TEXT,
    TEXT_MAP,
    TIME,
    body_parameters,
)
from esb.admin.operation.cluster_members import forget_node, list_nodes
from esb.admin.operation.sources import list_sources, reset_source
from esb.admin.operation.topics import list_topics, replay_subscription

_RESUME_FIELDS: Final[Mapping[str, tuple[Mapping[str, Any], bool]]] = {
    **PAUSE_FIELDS,
    "scope": ({"type": "string", "enum": ["target", "route", "clock", "bus"]}, True),
}

OPERATION_ENDPOINTS: Final = (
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
        parameters=body_parameters(name=(TEXT, True), values=(TEXT_MAP, False), id=(TEXT, False), **ACTOR_FIELDS),
    ),
    Endpoint(method="GET", path="/topics", about="Topics and their subscriptions", handler=list_topics),
    Endpoint(
        method="POST",
        path="/topics/replay",
        about="Gives a subscription the events since a time (or the earliest) again",
        handler=replay_subscription,
        parameters=body_parameters(name=(TEXT, True), since=(TIME, True), **ACTOR_FIELDS),
    ),
    Endpoint(
        method="POST",
        path="/now",
        about="Retries all waiting deliveries of a target now",
        handler=ControlBus.retry_now,
        parameters=body_parameters(target=(TEXT, True), **ACTOR_FIELDS),
    ),
    Endpoint(
        method="POST",
        path="/reclaim",
        about="Sends the deliveries again that the broker had for a target",
        handler=ControlBus.reclaim,
        parameters=body_parameters(target=(TEXT, True), **ACTOR_FIELDS),
    ),
    Endpoint(
        method="POST",
        path="/pause",
        about="Pauses a target or a route, with the reason",
        handler=ControlBus.pause,
        parameters=body_parameters(**PAUSE_FIELDS, until=(TIME, False), **{**ACTOR_FIELDS, "reason": (TEXT, True)}),
    ),
    Endpoint(
        method="POST",
        path="/resume",
        about="Ends a pause",
        handler=ControlBus.resume,
        parameters=body_parameters(**_RESUME_FIELDS, **ACTOR_FIELDS),
    ),
    Endpoint(
        method="POST",
        path="/backup",
        role="admin",
        about="Backs up the store into a new folder on the machine of the bus",
        handler=ControlBus.back_up,
        is_local=True,
        parameters=body_parameters(place=(TEXT, True), **ACTOR_FIELDS),
    ),
    Endpoint(
        method="POST",
        path="/probe",
        about="Connects to a target and logs in, without sending a message",
        handler=ControlBus.probe,
        is_local=True,
        parameters=body_parameters(target=(TEXT, True)),
    ),
    Endpoint(
        method="POST",
        path="/drain",
        role="admin",
        about="Closes the sources and finishes deliveries in progress",
        handler=ControlBus.drain,
        parameters=body_parameters(**ACTOR_FIELDS),
        is_local=True,
    ),
    Endpoint(method="GET", path="/nodes", about="The nodes of the group", handler=list_nodes, is_local=True),
    Endpoint(
        method="POST",
        path="/nodes/forget",
        role="admin",
        about="Removes a node that will never come back",
        handler=forget_node,
        parameters=body_parameters(name=(TEXT, True), **ACTOR_FIELDS, unheard=({"type": "boolean"}, False)),
        is_local=True,
    ),
)
