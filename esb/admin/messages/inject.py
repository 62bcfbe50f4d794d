"""The endpoint that sends a message to a route."""

from __future__ import annotations

import base64
from typing import TypedDict

from esb.admin.access.redactor import masking_redactor
from esb.admin.control_bus import ControlBus
from esb.admin.request_parsing import check_name
from esb.admin.request_types import InjectRequest
from esb.admin.serializers import BodyJson, WithNext, body_json
from esb.engine.store.journal_chain import OperatorAction
from esb.plugin.interfaces import Incoming


class ReplyJson(TypedDict):
    status: int
    body: BodyJson | None


class Injected(WithNext):
    id: str
    duplicate: bool
    reply: ReplyJson | None


async def inject_message(control: ControlBus, request: InjectRequest) -> Injected:
    """Hands a message to a route as its source would. With an `actor` it is recorded, and the reply is masked."""
    bus, route = control.require_bus(), check_name("route", request["route"], control.config.routes)
    bus.pauses.refuse_after_restore(route)
    headers = dict(request.get("headers", {}))
    body = base64.b64decode(request["body"])
    about = {"name": request.get("name", ""), "path": {}, "query": {}}
    if request.get("actor"):
        await control.record_action(OperatorAction(what="send", actor=request["actor"]), f"route {route}")
    accepted = await bus.inbound.inject(route, Incoming(body=body, headers=headers, about=about))
    reply = accepted.reply
    answer = None if reply is None else body_json(reply.body)
    if reply is not None and (request.get("withhold") or request.get("actor")):
        answer = await masking_redactor(control.config, request).with_body(body).redact_body(reply.body)
    return {
        "id": accepted.id,
        "duplicate": accepted.duplicate,
        "reply": None if reply is None else {"status": reply.status, "body": answer},
        "next": f"esb messages show {accepted.id}",
    }
