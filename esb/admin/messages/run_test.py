"""Endpoint that runs a test of the configuration in the running bus."""

from __future__ import annotations

import base64
import json
from decimal import Decimal
from typing import Any, TypedDict

from esb.admin.control_bus import ControlBus
from esb.admin.request_parsing import BadRequest, check_name
from esb.admin.request_types import TryRequest
from esb.config.model import ScenarioSpec
from esb.config.sections.tests import stand_in_conflicts
from esb.errors import EsbError, describe


class InvalidStandIn(EsbError):
    """This target cannot stand in for the other one."""

    code = "C440"


class TestResult(TypedDict):
    failures: list[str]


async def run_test(control: ControlBus, request: TryRequest) -> TestResult:
    """Sends a marked message through a route and compares the outcome with the expected one."""
    from esb.admin.messages.live_tests import run_live_test

    bus = control.require_bus()
    route, stand_ins = check_name("route", request["route"], bus.config.routes), dict(request.get("to") or {})
    for name, to in stand_ins.items():
        for known in (name, to):
            check_name("target", known, bus.config.targets)
        for problem, hint in stand_in_conflicts(name, to, stand_ins, bus.config.targets):
            raise InvalidStandIn(f"{problem}; {hint}")
    given, expect = _parse_object(request["given"]), _parse_object(request["expect"])
    test = ScenarioSpec(name=request["name"], place=(), route=route, given=given, expect=expect)
    try:
        return {"failures": list(await run_live_test(bus, test, base64.b64decode(request["body"]), stand_ins))}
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
