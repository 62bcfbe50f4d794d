"""Explains how a route would treat a message that a person has pasted. Nothing is stored or sent."""

import base64
from typing import Final

import msgspec

from esb.admin.access.pasted_rights import list_held_secrets, require_payloads_for, require_tables
from esb.admin.access.redactor import Redactor
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints import scopes
from esb.admin.endpoints.declarations import NO_PREVIEW, post
from esb.admin.messages.step_view import ExplanationJson, explain_steps
from esb.admin.request_parsing import BadRequest, check_name
from esb.admin.request_types import PlaygroundRequest
from esb.config.model import Config
from esb.config.pseudonyms import blank_pseudonyms
from esb.config.route_graph import RouteGraph
from esb.dry_run.explain import example_message
from esb.redaction import noting_protected_uses
from esb.remedies import RemedyKind

MAX_PASTED_BYTES: Final = 1_000_000


class PastedExplanation(ExplanationJson):
    """The explanation of a pasted message.

    `protected` names the secrets with which the result was made, and a stored body.
    """

    route: str
    protected: list[str]


@post("/playground", seen=NO_PREVIEW, scope=scopes.EDIT_ROUTE, payloads="partly", payload_field="protected", ask="one")
async def explain_pasted(control: ControlBus, request: PlaygroundRequest) -> PastedExplanation:
    """Explains how a route would treat a message (base64), with the output of each step; nothing is stored or sent.

    Raises UnknownName, BadRequest, Forbidden, and ConfigUnavailable for a stopped route.
    """
    return await explain_with(control, control.config, request)


async def explain_with(control: ControlBus, config: Config, request: PlaygroundRequest) -> PastedExplanation:
    """Explains a pasted message as `explain_pasted` does, but by any configuration. The running configuration decides
    which values are hidden.
    """
    route = check_name("route", request["route"], config.routes, config.names)
    body = base64.b64decode(request["body"])
    if len(body) > MAX_PASTED_BYTES:
        explain = RemedyKind("Explain a file", "explain {name} FILE --steps").of(
            name=config.names.shown("route", route)
        )
        raise BadRequest(f"the message has more than {MAX_PASTED_BYTES:,} bytes").with_remedies(explain)
    headers = {name.lower(): value for name, value in request.get("headers", {}).items()}
    row = example_message(route, body, headers, control.current_time, request.get("name", ""))
    redactor = Redactor(control.config).with_pasted(body, config)
    routes = RouteGraph(config.routes, without=("topic",)).paths([route])  # an explanation ends at an event
    await require_tables(control, request, routes)
    async with control.past_configs.open_rerun(config, route) as replanner:
        with noting_protected_uses() as used:
            explanation = await explain_steps(replanner, row, redactor)
    used |= list_held_secrets(config, routes)
    require_payloads_for(used, request, [config.names.shown("route", name) for name in routes])
    response = {"route": route, "protected": sorted(used), **explanation}
    # With the pseudonym of a guessed value a person could recognise that value in stored messages.
    blanked: PastedExplanation = msgspec.json.decode(blank_pseudonyms(msgspec.json.encode(response)))
    return blanked
