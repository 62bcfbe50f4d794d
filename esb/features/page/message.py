"""The search for messages, and the page of one: its timeline, its payloads, and the explanation of its route."""

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Final, cast

from aiohttp import web

from esb.admin.held.failing_step import UNSAFE_CLASSES
from esb.admin.messages import message_view
from esb.admin.messages.message_trace import TracedMessage, explain_message, trace_message
from esb.admin.messages.message_view import MessageDetails, MessageWithBody
from esb.admin.messages.message_words import (
    format_case,
    format_decision,
    format_outcome,
    format_rows,
    single_hit,
)
from esb.admin.messages.next_steps import class_of_code
from esb.admin.messages.search import SEARCH_STATES, search_messages
from esb.admin.messages.step_view import MAX_BODY_CHARS, MessageExplanation
from esb.admin.monitoring.status import read_status
from esb.admin.request_types import ExplainRequest, MessageRequest, SearchRequest, TraceRequest, UnmaskFields
from esb.admin.store.message_queries import QUEUE_OF_STATE
from esb.config.contracts.waivers import WAIVED_KEY
from esb.features.page.held_offers import offer_messages
from esb.features.page.page_part import list_parts, read_held_notices
from esb.features.page.page_request import ActionNotice, PageRequest, Refused
from esb.features.page.rendering import command, url
from esb.features.page.states import name_outcome, show_state
from esb.features.page.time_fields import as_local, with_offset
from esb.features.page.timeline import list_events
from esb.groups import group_pairs

_CRITERIA: Final = ("q", "route", "target", "state", "since", "until", "bodies")
BODY_SEARCH_S: Final = 86400
"""The time range of a search in bodies for which none was typed."""

MAX_RERUN_BYTES: Final = 256_000
"""The steps of a larger message run again only on request."""


async def show_search(page_request: PageRequest) -> web.Response:
    """Searches for messages by the criteria in the address, and shows the hits. One exact hit leads to its message."""
    query = page_request.request.query
    zone = page_request.site.zone()
    typed = {name: query.get(name, "").strip() for name in _CRITERIA}
    if typed["bodies"] and not (typed["since"] or typed["until"]):
        typed["since"] = f"{datetime.fromtimestamp(page_request.site.now() - BODY_SEARCH_S, zone):%Y-%m-%dT%H:%M}"
    criteria = typed | {name: with_offset(typed[name], zone) for name in ("since", "until")}
    before = query.get("before", "")
    result = None
    problem = {}
    status = 200
    try:
        result = await page_request.get(search_messages, cast(SearchRequest, {**criteria, "before": before}))
    except Refused as error:
        if error.status not in (400, 403, 404):
            raise
        problem = {"notice": ActionNotice("failing", str(error))}
        status = error.status
    if result is not None and not before:
        uid = single_hit(result)
        if uid is not None:
            return page_request.redirect(url("/ui/messages", uid))
    known = await page_request.get(read_status)
    return page_request.render(
        "search.html",
        http_status=status,
        result=result,
        typed=typed | {name: as_local(criteria[name], zone) for name in ("since", "until")},
        criteria=criteria,
        is_first_page=not before,
        routes=_choices([item["name"] for item in known["routes"]], typed["route"]),
        targets=_choices([item["name"] for item in known["targets"]], typed["target"]),
        states=[(state, show_state(state).word) for state in SEARCH_STATES if state not in QUEUE_OF_STATE],
        same_command=_search_command(criteria),
        **problem,
    )


def _choices(names: list[str], chosen: str) -> list[str | tuple[str, str]]:
    """Returns the options of a drop-down list. The chosen name stays, though only old messages may have it."""
    return [("", "Any"), *sorted({*names, chosen} - {""})]


def _search_command(criteria: Mapping[str, str]) -> str:
    options = [word for name in _CRITERIA[1:-1] if criteria[name] for word in (f"--{name}", criteria[name])]
    options += ["--bodies"] if criteria["bodies"] else []
    text = criteria["q"]
    return command("messages", "search", *([*options, "--", text] if text.startswith("-") else [text, *options]))


async def show_message(page_request: PageRequest) -> web.Response:
    """Shows the page of one message. The id of a delivery leads to its message."""
    return await _render(page_request, {})


async def show_unmasked(page_request: PageRequest) -> web.Response:
    """Shows the page of a message with its hidden values. The reason goes into the journal."""
    form = await page_request.form()
    try:
        return await _render(page_request, {"unmask": form.get("reason") or " ", "key": form.get("key")})
    except Refused as error:
        if error.status not in (400, 401, 403):
            raise
        return page_request.redirect(
            url("/ui/messages", page_request.request.match_info["id"]), ActionNotice("failing", str(error))
        )


async def _render(page_request: PageRequest, unmask: UnmaskFields) -> web.Response:
    name = page_request.request.match_info["id"]
    request = MessageRequest(id=name, body="1", cut=MAX_BODY_CHARS, **unmask)
    try:
        message = cast(MessageWithBody, await page_request.get(message_view.show_message, request))
    except Refused as error:
        if error.status != 404:
            raise
        return page_request.render("no_message.html", http_status=404, name=name)
    if message["id"] != name:
        return page_request.redirect(url("/ui/messages", message["id"]))
    page_request.routes = [message["route"]]
    journeys = (await page_request.get(trace_message, TraceRequest(id=name)))["journeys"]
    explained, why_not, may_rerun = await _explain(page_request, message, unmask)
    states = [message["state"], *(item["state"] for item in message["deliveries"])]
    bodies = [message.get("body"), *(item["sent"]["body"] for item in message["deliveries"] if item["sent"])]
    followers = _list_followers(name, journeys)
    return page_request.render(
        "message.html",
        message=message,
        actions=[await part.message_actions(page_request, message) for part in list_parts() if part.message_actions],
        causes=[
            await part.message_causes(page_request, message["route"]) for part in list_parts() if part.message_causes
        ],
        journeys=journeys,
        followers=followers,
        offers=await offer_messages(page_request, [item["id"] for item in (message, *followers) if _has_held(item)]),
        rows=format_rows(message),
        events=list_events(journeys),
        source={name: value for name, value in message["source"].items() if name != WAIVED_KEY},
        explained=explained,
        why_not=why_not,
        may_rerun=may_rerun,
        outcome="" if explained is None else name_outcome(format_outcome(explained)),
        cases=[(case, format_case(case)) for case in message["cases"]],
        decision=format_decision(message["trace"]),
        differing=[] if explained is None else _differing_targets(message, explained),
        queue=next((QUEUE_OF_STATE[state] for state in states if state in QUEUE_OF_STATE), ""),
        sections=await read_held_notices(page_request, name) if QUEUE_OF_STATE.keys() & states else [],
        is_unmasked=bool(unmask),
        is_masked=any(body and body.get("masked") for body in bodies),
    )


def _has_held(message: MessageDetails) -> bool:
    return message["state"] in QUEUE_OF_STATE or any(item["state"] in QUEUE_OF_STATE for item in message["deliveries"])


def _list_followers(uid: str, journeys: Sequence[TracedMessage]) -> list[TracedMessage]:
    """The messages that were made from this one, directly or not. A trace has each after its parent."""
    family = {uid}
    followers = []
    for item in journeys:
        event = item["source"].get("event") if "topic" in item["source"] else None
        if item["id"] != uid and (item["parent"] or str(event)) in family:
            family.add(item["id"])
            followers.append(item)
    return followers


async def _explain(
    page_request: PageRequest, message: MessageWithBody, unmask: UnmaskFields
) -> tuple[MessageExplanation | None, str, bool]:
    """Runs the steps of a message again, and returns the explanation with the output of each step. If they are not run,
    returns None, the reason, and whether the person can ask for it.
    """
    if not page_request.principal.sees_payloads_of(message["route"]):
        return None, "The output of the steps needs the right to see payloads.", False
    if message.get("body") is None:
        return None, "The body is deleted, so the steps cannot run again.", False
    if not page_request.request.query.get("steps"):
        reason = _why_only_on_request(message)
        if reason:
            return None, reason, True
    request = ExplainRequest(id=message["id"], steps="1", **unmask)
    try:
        return await page_request.get(explain_message, request), "", False
    except Refused as error:
        return None, f"The steps cannot run again: {error}.", False


def _why_only_on_request(message: MessageDetails) -> str:
    """Returns why the steps of a message are not run again unasked, or "" if that is safe."""
    codes = [error["code"] for error in cast(list[dict[str, str]], message["trace"].get("errors", []))]
    cause = message["cause"]
    if cause == "poison" or any(class_of_code(code) in UNSAFE_CLASSES for code in codes):
        return "This message made a step fail, hang or crash. It may do so again."
    return "This message is large. Its steps would slow the bus down." if message["size"] > MAX_RERUN_BYTES else ""


def _differing_targets(message: MessageDetails, explained: MessageExplanation) -> list[str]:
    """The targets that got other bytes than the steps give now. A built request has more than the steps give."""
    made = group_pairs(
        (output["target"], output["body"].get("text") if output["body"] else None)
        for output in explained.get("outputs", ())
        if "fields" not in output
    )
    return [
        item["target"]
        for item in message["deliveries"]
        if item["sent"] and item["sent"]["body"] and not item["sent"]["body"].get("masked") and item["target"] in made
        if item["sent"]["body"].get("text") not in made[item["target"]]
    ]
