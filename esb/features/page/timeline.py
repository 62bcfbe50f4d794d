"""Turns the path of a message over routes and nodes into one list of events. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from msgspec import Struct

from esb.admin.messages.message_trace import TracedMessage
from esb.admin.messages.message_view import DeliveryDetails
from esb.admin.messages.message_words import MADE_WORDS, format_case, format_failure, left_out_parts
from esb.engine.store.outbox.early_retries import CIRCUIT_OPEN, RETRY_AFTER
from esb.engine.store.outbox.file_names import received_name
from esb.features.page.formats import to_seconds

_TONES = {"delivered": "ok", "dead": "failing", "dropped": "idle", "superseded": "idle", "split": "ok", "done": "ok"}


class Event(Struct, frozen=True, kw_only=True):
    """One line of the timeline. `at` is None for what lasts until now. `message` is the id of its message."""

    at: float | None
    tone: str
    title: str
    detail: str = ""
    message: str
    route: str
    target: str = ""
    node: str = ""


def list_events(journeys: Sequence[TracedMessage]) -> list[Event]:
    """The events of these messages by time; events of one moment stay in the order of their causes."""
    ordered = sorted(journeys, key=lambda item: item["made"] != "source")
    events = [event for item in ordered for event in _message_events(item)]
    return sorted(events, key=lambda event: (float("inf") if event.at is None else event.at, bool(event.target)))


def _message_events(item: TracedMessage) -> Iterator[Event]:
    place = {"message": item["id"], "route": item["route"], "node": item["node"]}
    taken = "; ".join(f"case {case['case']}: {format_case(case)}" for case in item["cases"] if case["true"])
    yield Event(at=to_seconds(item["accepted"]), tone="info", title=_origin(item), detail=taken, **place)
    for part in left_out_parts(item):
        yield Event(at=to_seconds(item["accepted"]), tone="info", title="Left out", detail=part, **place)
    if item["waits"] is not None:
        yield Event(at=None, tone="waiting", title="Waits", detail=item["waits"]["why"], **place)
    if item["closed"] and (item["reason"] or item["parts"] or not (item["deliveries"] or item["handed"])):
        parts = ", ".join(f"{count} {state}" for state, count in item["parts"].items())
        detail = "; ".join(filter(None, (parts and f"parts: {parts}", item["reason"])))
        tone = _TONES.get(item["state"], "attention")
        yield Event(at=to_seconds(item["closed"]), tone=tone, title=item["state"].capitalize(), detail=detail, **place)
    for delivery in item["deliveries"]:
        yield from _delivery_events(delivery, place)
    for edit in item.get("edits", ()):  # a node of an earlier version has none
        verb = {"replan": "Updated", "replay": "Replayed"}.get(edit.get("what"), "Edited")
        title = f"{verb} by {edit['by']}" if edit["by"] else verb
        yield Event(
            at=to_seconds(edit["at"]), tone="info", title=title, detail=edit["why"], target=edit["target"], **place
        )


def _origin(item: TracedMessage) -> str:
    if item["made"] == "part":
        return f"Part {item['part']}"
    if item["made"] == "route":
        return "Passed on to the route"
    if item["made"] != "source":
        return f"{MADE_WORDS[item['made']].capitalize()} another message"
    return f"Received {received_name(item['source'])}".strip()


def _delivery_events(delivery: DeliveryDetails, origin: Mapping[str, str]) -> Iterator[Event]:
    target, state = delivery["target"], delivery["state"]
    place = {**origin, "target": target}
    for attempt in delivery["history"]:
        texts = [text for key, text in attempt["said"].items() if key not in (CIRCUIT_OPEN, RETRY_AFTER)]
        detail = " ".join([f"{format_failure(attempt, target)}:", *texts])
        title, node = f"Attempt {attempt['n']} failed", {"node": attempt["node"]}
        yield Event(at=to_seconds(attempt["at"]), tone="failing", title=title, detail=detail, **place | node)
    if delivery["ended"]:
        detail = delivery["note"] if state == "delivered" else delivery["reason"]
        tone, node = _TONES.get(state, "attention"), {"node": delivery["node"] or place["node"]}
        yield Event(
            at=to_seconds(delivery["ended"]), tone=tone, title=state.capitalize(), detail=detail, **place | node
        )
    else:
        why = delivery["reason"] if delivery["waits"] is None else delivery["waits"]["why"]
        tone, title = ("attention", "Parked") if state == "parked" else ("waiting", "Waits")
        yield Event(at=None, tone=tone, title=title, detail=why, **place)
