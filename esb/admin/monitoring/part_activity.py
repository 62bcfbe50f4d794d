"""The endpoint for the recent activity of one route or target. Its numbers add up over workers and nodes."""

from typing import Final, TypedDict

from esb.admin.access.redactor import masking_redactor
from esb.admin.access.withheld_fields import AttemptText
from esb.admin.api.merge_rules import Earliest, Identity, LastEvents
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints import scopes
from esb.admin.endpoints.declarations import get
from esb.admin.held.dead_letter_commands import details_reader
from esb.admin.messages.waiting_reasons import last_error_text
from esb.admin.monitoring.backlog_trend import BacklogTrend
from esb.admin.request_types import ActivityRequest, LastAnswerRequest
from esb.admin.serializers import format_time
from esb.admin.store import message_queries, part_activity
from esb.engine.delivery.lane import Lane
from esb.engine.store.outbox.accounting import KIND_ENTRIES, PLANNED_ENTRIES, hour_of
from esb.engine.store.pause_table import read_pauses

HOURS: Final = 24
MAX_ATTEMPTS: Final = 10
_BOOKS: Final = frozendict(
    route=("messages", tuple(KIND_ENTRIES.values()), ("quarantined", "unmatched", "dead", "expired")),
    target=("deliveries", PLANNED_ENTRIES[:1], ("dead", "expired")),
)
"""For each scope: its book, its entries for accepted items, and its entries for failed ones."""


class HourCounts(TypedDict):
    name: Identity[str]
    came: int
    failed: int


class PauseJson(TypedDict):
    by: str
    since: str | None
    until: str | None


FailedAttempt = TypedDict(
    "FailedAttempt", {"id": str, "n": int, "at": str, "class": str, "code": str, "text": AttemptText, "ms": float}
)


class Activity(TypedDict):
    hours: list[HourCounts]
    pause: PauseJson | None


class TargetActivity(Activity):
    open_circuits: int
    shrinkage_per_s: float
    backlog: dict[str, int]
    started: Earliest[str]
    failed_attempts: LastEvents[FailedAttempt]


class AnswerJson(TypedDict):
    at: str
    answer: str


class LastAnswer(TypedDict):
    failed_attempts: LastEvents[AnswerJson]


@get("/last-answer", payloads="partly", payload_field="answer", scope=scopes.SEE_LAST_ANSWER)
async def show_last_answer(control: ControlBus, request: LastAnswerRequest) -> LastAnswer:
    """The beginning of the response to the newest failed attempt of each store, the newest first."""
    await control.check_known("target", request["target"])
    redactor = masking_redactor(control.config, request)
    details = details_reader(control)
    attempts = await control.query(part_activity.read_failed_attempts, request["target"], 1, "retried" in request)
    return {
        "failed_attempts": [
            {"at": format_time(item.at), "answer": await details.read_answer(delivery, redactor)}
            for delivery, item in attempts
        ]
    }


@get("/activity/{scope}", scope=scopes.SEE_ACTIVITY)
async def show_activity(control: ControlBus, request: ActivityRequest) -> Activity | TargetActivity:
    """Returns the counts by hour and the pause of one route or target. `hours` count by the hour in which each message
    was accepted, the oldest first.
    """
    scope = request["scope"]
    name = request["name"]
    await control.check_known(scope, name)
    book, came, failed = _BOOKS[scope]
    first = hour_of(control.current_time) - HOURS + 1
    entries = await control.query(part_activity.read_hours, book, name, first)
    parked = await control.query(part_activity.count_parked_by_hour, book, name)

    def total(hour: int, names: tuple[str, ...]) -> int:
        return sum(entries.get(hour, {}).get(entry, 0) for entry in names)

    activity: Activity = {
        "hours": [
            {
                "name": format_time(hour * 3600),
                "came": total(hour, came),
                "failed": total(hour, failed) + parked.get(hour, 0),
            }
            for hour in range(first, first + HOURS)
        ],
        "pause": await _read_pause(control, scope, name),
    }
    return await _target_activity(control, name, activity) if scope == "target" else activity


async def _read_pause(control: ControlBus, scope: str, name: str) -> PauseJson | None:
    """The stored pause, unless its time is over."""
    pauses = await control.query(read_pauses)
    pause = next((item for item in pauses if (item.scope, item.name) == (scope, name)), None)
    if pause is None or (pause.until is not None and pause.until <= control.current_time):
        return None
    action = await control.query(message_queries.last_action, "pause", f"{scope} {name}")
    return {
        "by": pause.by,
        "since": None if action is None else format_time(action.at),
        "until": None if pause.until is None else format_time(pause.until),
    }


async def _target_activity(control: ControlBus, name: str, activity: Activity) -> TargetActivity:
    """Adds the backlog, the circuit and the failed attempts of a target to its activity.

    `open_circuits` is the number of processes whose circuit for the target is open.
    """
    bus = control.bus
    redactor = await control.redactor({}, "")
    lane = None if bus is None else bus.outbound.lanes.get(name)
    attempts = await control.query(part_activity.read_failed_attempts, name, MAX_ATTEMPTS)
    return {
        **activity,
        "open_circuits": int(lane is not None and _is_circuit_open(lane)),
        "shrinkage_per_s": 0.0 if bus is None else bus.parts[BacklogTrend].shrinkage_per_s(name),
        "backlog": {} if bus is None else bus.parts[BacklogTrend].series(name),
        "started": format_time(control.current_time if bus is None else bus.started),
        "failed_attempts": [
            {
                "id": delivery[:36],
                "n": item.n,
                "at": format_time(item.at),
                "class": item.kind,
                "code": item.code,
                "text": redactor.redact_text(last_error_text(item)),
                "ms": round(item.ms, 1),
            }
            for delivery, item in attempts
        ],
    }


def _is_circuit_open(lane: Lane) -> bool:
    """Whether the default circuit breaker, or the one of `open_after`, is open."""
    pause = lane.flow.pause
    return lane.outcomes.outage.is_open or (pause is not None and pause.cause == "circuit-open")
