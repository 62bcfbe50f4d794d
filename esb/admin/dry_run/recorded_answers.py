"""Plans a message past its requests with the recorded replies. No request is sent."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from esb.engine.routing.planner import Planner
from esb.engine.routing.step_runner import PlanEnded, PlanListener
from esb.engine.staged.parallel_requests import ParallelRequests
from esb.engine.staged.request_protocol import StepRequests, UnknownReplies, WaitingMessage
from esb.engine.staged.resume import decisions_of, message_at_stage, read_body, step_index, stored_message
from esb.engine.staged.sequential_requests import SequentialRequests
from esb.engine.store.records import NewBody, NewMessage, OpenMessage
from esb.errors import MessageError
from esb.plugin.interfaces import Codec
from esb.plugin.remote_steps import Answer

_REQUESTS: Mapping[bool, StepRequests[Any]] = {False: ParallelRequests(), True: SequentialRequests()}
"""The implementation for a step, by whether it sends its requests one after the other."""


class ReplayedRequests(Struct, frozen=True):
    """The message after a step with requests, and all replies so far; or the targets whose reply is `unknown`."""

    new: NewMessage | None = None
    answers: Mapping[int, Mapping[str, Answer]] = {}
    unknown: tuple[str, ...] = ()


def replay_requests(
    planner: Planner, row: OpenMessage, known: Mapping[bytes, Answer], json: Codec, listener: PlanListener | None
) -> ReplayedRequests:
    """Plans a message from a step with requests to the next staged step. `known` are recorded replies by the
    fingerprint of their request: a configuration that sends other requests finds none."""
    stop, data = step_index(row.stage), read_body(row)
    message, decisions = stored_message(row, data), decisions_of(row)
    body = NewBody(data=data, size=row.size, media=row.media)
    place: dict[str, Any] = {} if row.part is None else {"parent": row.parent, "part": row.part, "last": row.last}
    replies: dict[str, Answer] = {}
    try:
        message = message_at_stage(planner, row, data, json)
        found = _REQUESTS[planner.route.steps[stop].serial].replay(WaitingMessage(planner, row, message, stop), known)
        if isinstance(found, UnknownReplies):
            return ReplayedRequests(unknown=found.targets)
        if found is not None:
            replies, message = found, planner.apply_answers(stop, message, found, decisions, listener)
    except (PlanEnded, MessageError) as error:
        return ReplayedRequests(planner.end_with_error(message, body, row.made, decisions, error, **place))
    new = replace(planner.plan_after(message, body, row.made, stop, decisions, listener), **place)
    return ReplayedRequests(new, {**row.answers, stop: replies})
