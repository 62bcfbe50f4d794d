"""The page on which a person confirms an action that ends a problem."""

from collections.abc import Mapping
from typing import Any, NotRequired, TypedDict
from uuid import uuid4

from aiohttp import web

from esb.admin.endpoints import Endpoint, list_endpoints
from esb.admin.monitoring.bus_status import BusStatus
from esb.admin.request_parsing import BadRequest, NotFound
from esb.features.page.overview import read_overview
from esb.features.page.page_part import list_parts
from esb.features.page.page_request import ActionNotice, PageRequest, Refused
from esb.features.page.parts import done
from esb.features.page.rendering import url
from esb.remedies import CONFIRMATION_PAGE, SEND_AGAIN, Action


class _Decided(TypedDict):
    """The response of the endpoint of any decision. All have `next`. `selected` and `warnings` are of a replay."""

    next: str
    later: NotRequired[int]
    selected: NotRequired[int]
    warnings: NotRequired[list[str]]


def _find_action(page_request: PageRequest) -> tuple[Action, Endpoint]:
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
    action, endpoint = _find_action(page_request)
    form = await page_request.form()
    try:
        fields = _read_fields(action, endpoint, form)
        response = await page_request.call_path(_Decided, "POST", endpoint.path, **fields)
    except (BadRequest, Refused) as error:
        if isinstance(error, Refused) and error.status not in (400, 404):
            raise
        return await _render(
            page_request, form, notice=ActionNotice("failing", f"Nothing was done: {error}."), http_status=400
        )
    if action is SEND_AGAIN:
        warnings = "".join(f" Warning: {warning}." for warning in response.get("warnings", ()))
        if not response.get("selected"):
            return page_request.redirect("/", done(response, "Nothing is left to send.", ""))
        return page_request.redirect(
            url("/ui/replays", form["token"]), done(response, f"Sending has begun.{warnings}", "")
        )
    if response.get("later"):
        text = "The problem has changed since you looked, so it stays open."
        return page_request.redirect("/", ActionNotice("attention", text))
    return page_request.redirect("/", done(response, f"{action.label}: done.", ""))


def _read_fields(action: Action, endpoint: Endpoint, form: Mapping[str, str]) -> dict[str, object]:
    """Builds the request for the endpoint of an action from its form. Raises BadRequest."""
    kind = action.kind
    name = form.get("name", "")
    value = form.get("value", "").strip()
    common = {
        "reason": form.get("reason", "").strip(),
        "seen": form.get("seen"),
        "id": uuid4().hex,  # all workers and nodes must see one action
    }
    fields: dict[str, object] = {item.name: common[item.name] for item in endpoint.parameters if item.name in common}
    fields |= action.of(name=name, key=form.get("key", ""))["fields"]
    if kind == "ack":
        fields["ids"] = [name]
    if kind == "counter":
        try:
            fields["number"] = int(value)
        except ValueError:
            raise BadRequest("the next number must be an integer") from None
    if kind == "source":
        fields["values"] = {form.get("key", ""): value}
    if kind == "resend":
        if not (name and form.get("key")):
            raise BadRequest("the notice or its target is missing")
        fields["seen"] = None  # the mark is of the notice, not of its deliveries
        fields["name"] = form.get("token")  # a form that is posted twice starts one replay
    return fields
