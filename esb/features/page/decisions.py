"""The page on which a person confirms an action that ends a problem."""

from collections.abc import Mapping
from typing import Any, NotRequired, TypedDict
from uuid import uuid4

from aiohttp import web

from esb.admin.endpoints import list_endpoints
from esb.admin.monitoring.bus_status import BusStatus
from esb.admin.request_parsing import BadRequest, NotFound
from esb.features.page.overview import read_overview
from esb.features.page.page_request import ActionNotice, PageRequest, Refused
from esb.features.page.parts import done
from esb.features.page.remedies import DECISIONS, Decision, list_remedies
from esb.features.page.rendering import url


class _Decided(TypedDict):
    """The response of the endpoint of any decision. All have `next`. `selected` and `warnings` are of a replay."""

    next: str
    later: NotRequired[int]
    selected: NotRequired[int]
    warnings: NotRequired[list[str]]


def _find_decision(page_request: PageRequest) -> Decision:
    """Returns the decision that the address names.

    Raises NotFound, also for the action of a feature that is not installed.
    """
    decision = DECISIONS.get(page_request.request.match_info["kind"])
    if decision is None or all(endpoint.path != decision.path for endpoint in list_endpoints()):
        raise NotFound("there is no page at this address")
    return decision


async def show_decision(page_request: PageRequest) -> web.Response:
    """Shows the form that confirms an action, with the problems that it ends."""
    return await _render(page_request, page_request.request.query)


async def _render(page_request: PageRequest, typed: Mapping[str, str], **values: Any) -> web.Response:
    kind = page_request.request.match_info["kind"]
    address = url("/ui/problems", kind, name=typed.get("name"), key=typed.get("key"))
    overview = await read_overview(page_request)
    problems = [item for item in overview.problems if any(remedy.address == address for remedy in item.remedies)]
    return page_request.render(
        "decision.html",
        kind=kind,
        decision=_find_decision(page_request),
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
        remedies = list_remedies(entry["component"], "", [entry.get("command", ""), *entry.get("commands", ())])
        if entry.get("seen") and any(remedy.address == address for remedy in remedies):
            marks.append(entry["seen"])
    return ",".join(marks) or None


async def decide(page_request: PageRequest) -> web.Response:
    """Carries out the action that a person has confirmed, such as acknowledging a notice.

    A refusal shows the form again, with what was typed.
    """
    decision = _find_decision(page_request)
    form = await page_request.form()
    try:
        fields = _read_fields(page_request.request.match_info["kind"], form)
        response = await page_request.call_path(_Decided, "POST", decision.path, **fields)
    except (BadRequest, Refused) as error:
        if isinstance(error, Refused) and error.status not in (400, 404):
            raise
        return await _render(
            page_request, form, notice=ActionNotice("failing", f"Nothing was done: {error}."), http_status=400
        )
    if decision is DECISIONS["resend"]:
        warnings = "".join(f" Warning: {warning}." for warning in response.get("warnings", ()))
        if not response.get("selected"):
            return page_request.redirect("/", done(response, "Nothing is left to send.", ""))
        return page_request.redirect(
            url("/ui/replays", form["token"]), done(response, f"Sending has begun.{warnings}", "")
        )
    if response.get("later"):
        text = "The problem has changed since you looked, so it stays open."
        return page_request.redirect("/", ActionNotice("attention", text))
    return page_request.redirect("/", done(response, f"{decision.label}: done.", ""))


def _read_fields(kind: str, form: Mapping[str, str]) -> dict[str, object]:
    """Builds the request for the endpoint of a decision from its form. Raises BadRequest."""
    decision = DECISIONS[kind]
    name = form.get("name", "")
    value = form.get("value", "").strip()
    fields: dict[str, object] = {**decision.fields, "reason": form.get("reason", "").strip()}
    if decision.name_field:
        fields[decision.name_field] = [name] if kind == "ack" else name
    if kind in ("notice", "drift"):
        fields["seen"] = form.get("seen")
    if kind == "counter":
        try:
            fields["number"] = int(value)
        except ValueError:
            raise BadRequest("the next number must be an integer") from None
    if kind == "source":
        fields["id"] = uuid4().hex  # all workers and nodes must see one reset
        fields["values"] = {form.get("key", ""): value}
    if kind == "resend":
        if not (name and form.get("key")):
            raise BadRequest("the notice or its target is missing")
        fields["target"] = form["key"]
        fields["name"] = form.get("token")  # a form that is posted twice starts one replay
    return fields
