"""The page on which a person confirms an action, such as one that ends a problem."""

from collections.abc import Mapping
from typing import Any, NotRequired, TypedDict
from uuid import uuid4

from aiohttp import web

from esb.admin.endpoints import Endpoint, list_endpoints
from esb.admin.monitoring.bus_status import BusStatus
from esb.admin.request_parsing import BadRequest, NotFound
from esb.features.page.decision_forms import FORMS, Answers, DecisionForm, Outlook
from esb.features.page.overview import read_overview
from esb.features.page.page_part import list_parts
from esb.features.page.page_request import ActionNotice, PageRequest, Refused
from esb.features.page.parts import done
from esb.features.page.rendering import url
from esb.remedies import CLOSE_INTERCHANGE, CONFIRMATION_PAGE, RemedyKind


class _Decided(TypedDict):
    """The response of the endpoint of an action that needs only a reason."""

    next: str
    later: NotRequired[int]


def _find_action(page_request: PageRequest) -> tuple[RemedyKind, Endpoint]:
    """Returns the action that the address names, and its endpoint.

    Raises NotFound, also for the action of a feature that is not installed.
    """
    actions = {action.kind: action for part in list_parts() for action in part.actions}
    action = actions.get(page_request.request.match_info["kind"])
    endpoints = {f"{endpoint.method} {endpoint.path}": endpoint for endpoint in list_endpoints()}
    if action is None or action.endpoint not in endpoints:
        raise NotFound("there is no page at this address")
    return action, endpoints[action.endpoint]


async def show_decision(page_request: PageRequest) -> web.Response:
    """Shows the form that confirms an action, with the problems that it ends."""
    return await _render(page_request, page_request.request.query)


async def _render(page_request: PageRequest, typed: Mapping[str, str], **values: Any) -> web.Response:
    action, endpoint = _find_action(page_request)
    address = url(CONFIRMATION_PAGE, action.kind, name=typed.get("name"), key=typed.get("key"))
    overview = await read_overview(page_request)
    problems = [item for item in overview.problems if any(remedy["page"] == address for remedy in item.remedies)]
    return page_request.render(
        "decision.html",
        action=action,
        endpoint=endpoint,
        problems=problems,
        seen=_find_seen(overview.status, address),
        typed=typed,
        outlook=await _look_ahead(page_request, typed.get("name", "")),
        token=uuid4().hex,
        **values,
    )


def _find_seen(status: BusStatus, address: str) -> str | None:
    """Returns the marks of the entries of the status that the decision at this address ends, if they have any."""
    marks = []
    for entry in (*status["problems"], *status["information"]):
        remedies = entry.get("remedies", ())
        if entry.get("seen") and any(remedy["page"] == address for remedy in remedies):
            marks.append(entry["seen"])
    return ",".join(marks) or None


async def decide(page_request: PageRequest) -> web.Response:
    """Carries out the action that a person has confirmed, such as acknowledging a notice.

    A refusal shows the form again, with what was typed.
    """
    action, _ = _find_action(page_request)
    form = await page_request.form()
    answers = {"name": "", "key": "", "reason": ""} | {name: text.strip() for name, text in form.items()}
    try:
        return await _find_form(action).carry_out(page_request, answers)
    except (BadRequest, Refused) as error:
        if isinstance(error, Refused) and error.status not in (400, 404, 409):
            raise
        notice = ActionNotice("failing", f"Not done: {error}.", remedies=error.remedies)
        return await _render(page_request, form, notice=notice, http_status=400)


def _find_form(action: RemedyKind) -> DecisionForm:
    return FORMS.get(action.kind, DecisionForm(_confirm))


async def _look_ahead(page_request: PageRequest, name: str) -> Outlook:
    """Reads the consequences of the action, for a person who may take it."""
    action, endpoint = _find_action(page_request)
    look_ahead = _find_form(action).look_ahead
    if look_ahead is None or page_request.refusal("POST", endpoint.path):
        return Outlook()
    return await look_ahead(page_request, name)


async def _confirm(page_request: PageRequest, answers: Answers) -> web.Response:
    """Carries out an action that needs only a reason."""
    action, endpoint = _find_action(page_request)
    common = {
        "reason": answers["reason"],
        "seen": answers.get("seen"),
        "id": uuid4().hex,  # all workers and nodes must see one action
    }
    fields: dict[str, object] = {item.name: common[item.name] for item in endpoint.parameters if item.name in common}
    fields |= action.of(name=answers["name"], key=answers["key"])["fields"]
    if action is CLOSE_INTERCHANGE:
        fields["ids"] = [answers["name"]]
    response = await page_request.call_path(_Decided, "POST", endpoint.path, **fields)
    if response.get("later"):
        text = "The problem has changed since you looked, so it stays open."
        return page_request.redirect("/", ActionNotice("attention", text))
    return page_request.redirect("/", done(response, f"{action.label}: done.", ""))
