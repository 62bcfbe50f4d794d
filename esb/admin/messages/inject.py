"""The endpoints that send a message to a route: a real one, or that of a test of the configuration."""

import base64
import json
from decimal import Decimal
from typing import Any, TypedDict

from esb.admin.access.redactor import masking_redactor
from esb.admin.api.name_fields import TargetName, translate_names
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints import scopes
from esb.admin.endpoints.declarations import NO_PREVIEW, post
from esb.admin.held.troubles import Trouble
from esb.admin.request_parsing import BadRequest, check_name
from esb.admin.request_types import InjectRequest, TryRequest
from esb.admin.serializers import BodyJson, WithNext, body_json
from esb.config.sections.tests import KEYS_BY_TARGET, stand_in_conflicts
from esb.config.specs.checks import ScenarioSpec
from esb.engine.store.journal_chain import OperatorAction
from esb.errors import EsbError, MessageError, describe, with_hint
from esb.plugin.sources import Incoming
lazy from esb.admin.messages.live_tests import run_live_test


class InvalidStandIn(EsbError):
    """A live test redirects the deliveries of a target to another target that cannot take them."""

    code = "C440"


class TestResult(TypedDict):
    failures: list[str]
    warnings: list[str]


@post("/try", seen=NO_PREVIEW, payloads="always", ask="one")
async def run_test(control: ControlBus, request: TryRequest) -> TestResult:
    """Runs a test in the running bus: its message (base64) is sent to other targets, or to none."""
    bus = control.require_bus()
    route = check_name("route", request["route"], bus.config.routes, control.names)
    stand_ins = dict(request.get("to") or {})
    for name, to in stand_ins.items():
        for known in (name, to):
            check_name("target", known, bus.config.targets, control.names)
        for problem, hint in stand_in_conflicts(name, to, stand_ins, bus.config.targets):
            raise InvalidStandIn(with_hint(problem, hint))
    given = _parse_object(request["given"])
    expect = _parse_object(request["expect"])
    for key in expect.keys() & KEYS_BY_TARGET:
        expect[key] = translate_names(expect[key], dict[TargetName, object], control.names.inverse)
    test = ScenarioSpec(name=request["name"], place=(), route=route, given=given, expect=expect)
    try:
        found = await run_live_test(bus, test, base64.b64decode(request["body"]), stand_ins)
        return {"failures": list(found.failures), "warnings": list(found.warnings)}
    except (TypeError, ValueError) as error:
        raise BadRequest(f"esb check would have refused this test: {describe(error)}") from error


def _parse_object(text: str) -> dict[str, Any]:
    """Decodes an object of the test from JSON text, so that its numbers stay exact."""
    try:
        tree = json.loads(text, parse_float=Decimal)
    except ValueError as error:
        raise BadRequest(f"this is not JSON: {error}") from error
    if not isinstance(tree, dict):
        raise BadRequest("given and expect must be objects")
    return tree


class ReplyJson(TypedDict):
    status: int
    body: BodyJson | None


class Injected(WithNext):
    id: str
    duplicate: bool
    reply: ReplyJson | None


@post(
    "/inject",
    seen=NO_PREVIEW,
    payloads="partly",
    payload_field="reply",
    scope=scopes.EDIT_ROUTE,
    ask="one",
    rejection="the route refuses the message",
)
async def inject_message(control: ControlBus, request: InjectRequest) -> Injected:
    """Sends a message (base64) to a route. With an `actor` it is recorded, and the reply is masked."""
    bus = control.require_bus()
    route = check_name("route", request["route"], control.config.routes, control.names)
    bus.pauses.refuse_after_restore(route)
    headers = dict(request.get("headers", {}))
    body = base64.b64decode(request["body"])
    about = {"name": request.get("name", ""), "path": {}, "query": {}}
    if request.get("actor"):
        await control.record_action(OperatorAction(what="send", actor=request["actor"]), f"route {route}")
    try:
        accepted = await bus.inbound.inject(route, Incoming(body=body, headers=headers, about=about))
    except MessageError as error:
        if request.get("withhold"):  # it may quote a value that a step has decrypted or looked up
            error.args = (Trouble(code=error.code, field=error.place).describe(),)
        raise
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
