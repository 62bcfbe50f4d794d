"""The events of messages in the order of time, and the page with those of one business key."""

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, cast

from aiohttp import web
from msgspec import Struct

from esb.admin.api.merge_rules import gaps_of
from esb.admin.messages.message_trace import MAX_MESSAGES, Trace, TracedMessage, trace_message
from esb.admin.messages.message_view import DeliveryDetails, MessageEdit
from esb.admin.messages.message_words import (
    MADE_WORDS,
    describe_reason,
    format_action,
    format_case,
    format_failure,
    format_place,
    format_rows,
    left_out_parts,
    list_repairs,
)
from esb.admin.messages.search import search_messages
from esb.admin.request_types import SearchRequest, TraceRequest
from esb.engine.store.outbox.early_retries import CIRCUIT_OPEN, RETRY_AFTER
from esb.engine.store.outbox.file_names import received_name
from esb.engine.store.records import QUESTION_CLASS
from esb.errors import capitalize
from esb.features.page.formats import to_seconds
from esb.features.page.page_request import PageRequest, Refused
from esb.features.page.rendering import url
from esb.features.page.states import HELD, show_state

MESSAGES_OF_PAGE: Final = 20
"""Messages with the key that one page traces."""
MAX_EVENTS: Final = 1000


class TimelineEvent(Struct, frozen=True, kw_only=True):
    """One line of the timeline. `at` is None for what lasts until now. `message` is the id of its message."""

    at: float | None
    tone: str
    title: str
    detail: str = ""
    message: str
    route: str
    target: str = ""
    node: str = ""
    tag: str = ""


def list_events(journeys: Sequence[TracedMessage]) -> list[TimelineEvent]:
    """Turns the path of a message over routes and nodes into one list of events. They are ordered by time; events of
    one moment stay in the order of their causes."""
    ordered = sorted(journeys, key=lambda item: item["made"] != "source")
    events = [event for item in ordered for event in _message_events(item)]
    return sorted(events, key=lambda event: (float("inf") if event.at is None else event.at, bool(event.target)))


def _message_events(item: TracedMessage) -> Iterator[TimelineEvent]:
    repairs = list_repairs(item["actions"])
    notes = cast(list[str], item["trace"].get("notes", []))
    place = {"message": item["id"], "route": item["route"], "node": item["node"]}
    taken = "; ".join(f"case {case['case']}: {format_case(case)}" for case in item["cases"] if case["true"])
    yield TimelineEvent(at=to_seconds(item["accepted"]), tone="info", title=_arrival_title(item), detail=taken, **place)
    for part in left_out_parts(item):
        yield TimelineEvent(at=to_seconds(item["accepted"]), tone="info", title="Left out", detail=part, **place)
    yield from (_action_event(action, place) for action in repairs if not action["target"])
    if item["waits"] is not None:
        yield TimelineEvent(at=None, tone="waiting", title="Waits", detail=item["waits"]["why"], **place)
    if item["closed"] and (item["reason"] or item["parts"] or not (item["deliveries"] or item["handed"])):
        rows = format_rows(item)
        detail = "; ".join(filter(None, (rows and f"rows: {rows}", item["reason"])))
        tone = show_state(item["state"]).tone
        title = show_state(item["state"]).word.capitalize()
        yield TimelineEvent(at=to_seconds(item["closed"]), tone=tone, title=title, detail=detail, **place)
    for delivery in item["deliveries"]:
        tag = "write" if delivery["writes"] else ""
        own = [_action_event(action, place) for action in repairs if action["target"] == delivery["target"]]
        repairs = [action for action in repairs if action["target"] != delivery["target"]]
        yield from _delivery_events(delivery, {**place, "tag": tag}, own)
    for note in notes:
        at = to_seconds(item["closed"] or item["accepted"])
        yield TimelineEvent(at=at, tone="info", title="Note", detail=note, **place)


def _action_event(action: MessageEdit, place: Mapping[str, str]) -> TimelineEvent:
    return TimelineEvent(
        at=to_seconds(action["at"]),
        tone="attention" if action["what"] == "hold" else "info",
        title=capitalize(format_action(action)),
        detail=describe_reason(action["what"], action["why"]),
        target=action["target"],
        **place,
    )


def _arrival_title(item: TracedMessage) -> str:
    """Returns the title of the first event of a message, which says where it came from."""
    if item["made"] == "part":
        return (format_place(item["trace"]) or f"row {item['part']}").capitalize()
    if item["made"] == "route":
        return "Passed on to the route"
    if item["made"] != "source":
        return f"{MADE_WORDS[item['made']].capitalize()} another message"
    return f"Received {received_name(item['source'])}".strip()


def _delivery_events(
    delivery: DeliveryDetails, of_message: Mapping[str, str], repairs: Sequence[TimelineEvent]
) -> Iterator[TimelineEvent]:
    target = delivery["target"]
    state = delivery["state"]
    place = {**of_message, "target": target}
    for attempt in delivery["history"]:
        texts = [text for key, text in attempt["said"].items() if key not in (CIRCUIT_OPEN, RETRY_AFTER)]
        detail = " ".join([f"{format_failure(attempt, target)}:", *texts])
        title = f"Attempt {attempt['n']} failed"
        node = {"node": attempt["node"]}
        is_question = attempt["class"] == QUESTION_CLASS
        tone, title = ("waiting", "Has it arrived?") if is_question else ("failing", title)
        yield TimelineEvent(at=to_seconds(attempt["at"]), tone=tone, title=title, detail=detail, **place | node)
    yield from repairs
    if delivery["ended"]:
        detail = delivery["note"] if state == "delivered" else delivery["reason"]
        tone = show_state(state).tone
        title = show_state(state).word.capitalize()
        node = {"node": delivery["node"] or place["node"]}
        yield TimelineEvent(at=to_seconds(delivery["ended"]), tone=tone, title=title, detail=detail, **place | node)
    elif show_state(state) == HELD:
        yield TimelineEvent(at=None, tone=HELD.tone, title="Held", detail=delivery["reason"], **place)
    else:
        why = delivery["reason"] if delivery["waits"] is None else delivery["waits"]["why"]
        yield TimelineEvent(at=None, tone="waiting", title="Waits", detail=why, **place)


async def show_timeline(page_request: PageRequest) -> web.Response:
    """The events of all messages with the business key `q`. A text that is no key leads to the search."""
    key = page_request.request.query.get("q", "").strip()
    before = page_request.request.query.get("before", "")
    result = await page_request.get(search_messages, SearchRequest(q=key, before=before, limit=MESSAGES_OF_PAGE))
    if not result["by_key"]:
        return page_request.redirect(url("/ui/messages", q=key))
    traces = await asyncio.gather(*(_read_trace(page_request, hit["id"]) for hit in reversed(result["found"])))
    journeys = {(item["id"], item["node"]): item for trace in traces for item in trace["journeys"]}
    events = list_events(list(journeys.values()))
    gaps = [gaps_of(response) for response in (result, *traces)]
    return page_request.render(
        "timeline.html",
        key=key,
        result=result,
        gaps=next((gap for gap in gaps if gap.get("absent") or gap.get("alone")), {}),
        journeys={item["id"]: item for item in journeys.values()},
        events=events[-MAX_EVENTS:],
        is_cut=len(events) > MAX_EVENTS or any(len(trace["journeys"]) >= MAX_MESSAGES for trace in traces),
        is_first_page=not before,
    )


async def _read_trace(page_request: PageRequest, uid: str) -> Trace:
    """Reads the path of a message over routes and nodes.

    The trace is empty if the message was deleted after the search.
    """
    try:
        return await page_request.get(trace_message, TraceRequest(id=uid))
    except Refused as error:
        if error.status != 404:
            raise
        return {"journeys": [], "next": ""}
