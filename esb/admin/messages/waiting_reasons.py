"""Explains why a delivery or a message waits: since when, until when, and the remedy. Pure functions."""

from collections.abc import Mapping, Sequence
from typing import Final, TypedDict

from msgspec import Struct
from msgspec.structs import replace

from esb.admin.api.payload_fields import NO_RIGHT, Reason
from esb.admin.held.troubles import Trouble, describe_code
from esb.admin.messages.next_steps import delivery_next_step
from esb.admin.serializers import format_time, to_text
from esb.config.specs.targets import TargetSpec
from esb.config.tools.error_pages import code_title
from esb.engine.store.journeys import AttemptRow, DeliveryRow, MessageRow
from esb.engine.store.outbox.facts import Stage, has_values, is_file_line, is_slip
from esb.engine.store.outbox.handed_over import MAX_FRAME_BYTES
from esb.engine.store.records import QUESTION_WAIT_CODE
from esb.message.causes import Cause, name_state
from esb.message.masking import mask
from esb.plugin.remote_steps import requested_route
from esb.redaction import HIDDEN
from esb.remedies import (
    CHECK,
    OPEN_HELD,
    OPEN_MESSAGE,
    PROBE,
    RECLAIM,
    RESUME,
    RESUME_BUS,
    RETRY_NOW,
    SHOW_HELD,
    SHOW_NODES,
    SHOW_PLUGINS,
    SHOW_WAITING,
    START_BUS,
    TRACE_MESSAGE,
    Remedies,
    Remedy,
    RemedyKind,
    change_setting,
    first_command,
    with_commands,
)

TARGET_HALTS: Final = ("bus", "probed", "down")
"""The kinds of halts whose reason is an error of the target, which may have a value of a message."""


class WaitJson(TypedDict):
    """A `WaitReason` in a response. For a terminal, `do` is the advice with its commands, and `type` the first one."""

    why: Reason
    trouble: str
    since: str | None
    until: str | None
    advice: str
    do: str
    type: str
    remedies: Remedies


class HaltJson(WaitJson):
    """The reason why a target accepts nothing now, in a response."""

    kind: str


class WaitReason(Struct, frozen=True):
    """The reason for a wait."""

    why: str
    """The reason in words."""
    since: float | None
    """The start in seconds since the epoch; None when it is unknown."""
    until: float | None
    """The end in seconds since the epoch; None when it is unknown or not set."""
    advice: str
    """What an operator does besides the remedies. It names no command."""
    remedies: Sequence[Remedy] = ()
    steps: str = ""
    """For a held item: its actions in words for a terminal. The page has them as forms."""

    @property
    def do(self) -> str:
        """The advice for a terminal. A command alone needs no words."""
        if not self.advice and len(self.remedies) == 1 and not self.remedies[0]["setting"]:
            return self.steps or self.command
        return with_commands(self.advice, self.remedies)

    @property
    def command(self) -> str:
        """The command to begin with."""
        return first_command(self.remedies)

    def to_json(self, plain: WaitReason | None = None) -> WaitJson:
        """The reason as a part of a response. `plain` is the same reason without values, if this one may have any."""
        return {
            "why": self.why,
            "trouble": (plain or self).why,
            "since": None if self.since is None else format_time(self.since),
            "until": None if self.until is None else format_time(self.until),
            "advice": self.advice,
            "do": self.do,
            "type": self.command,
            "remedies": list(self.remedies),
        }


class Halt(Struct, frozen=True):
    """The reason why a target accepts nothing now. `kind` is a key of `_HALTS`. With `stopped` the bus is
    not running and must be started first."""

    kind: str
    reason: str
    since: float | None = None
    until: float | None = None
    stopped: bool = False
    cause: Cause = ""
    connection: str = ""
    code: str = ""

    def without_values(self) -> Halt:
        """Returns a copy whose reason has only the cause or the code, if it is an error of the target."""
        if self.kind not in TARGET_HALTS:
            return self
        trouble = describe_code(self.code) if self.code and not self.cause else Trouble(cause=self.cause).describe()
        return replace(self, reason=trouble or NO_RIGHT)


_LIST_WAITING: Final = RemedyKind("Show what waits", "waiting", "/ui/messages?state=waiting")
_TEST_BROKER: Final = RemedyKind("Test the broker", "doctor", "/ui/system", "GET /system")
_UPDATE_WAITING: Final = RemedyKind(
    "Update the waiting deliveries",
    "waiting replay {name} --through now",
    "/ui/targets/{name}/outdated",
    "POST /waiting/update",
)
_RESTART: Final = "fix the cause, then restart esb"
_HALTS: Final[Mapping[str, tuple[str, str]]] = frozendict(
    {
        "absent": ("the target cannot run: {reason}", _RESTART),
        "off": ("the target is off in the configuration: {reason}", ""),
        "gone": (
            "the target was removed from the configuration",
            "add the target again, or restart esb, which holds the delivery",
        ),
        "table": ("paused in the configuration: {reason}", ""),
        "probed": ("paused by the bus: {reason}", "fix the target. Then esb resumes it by itself"),
        "bus": ("paused by the bus: {reason}", "fix the target. It does not resume by itself"),
        "rejected": (
            "paused by the bus: {reason}",
            "fix the target, then resume it. If the configuration is at fault, fix it and update the waiting "
            "deliveries first. Without a fix they are rejected too",
        ),
        "restore": ("paused: {reason}", "resume the bus, or this target alone"),
        "person": ("paused: {reason}", ""),
        "connection": ("paused: {reason}", ""),
        "window": ("{reason}", "nothing to do until the window opens"),
        "down": ("the target is down: {reason}", "nothing to do: esb connects again"),
        "held back": ("the target is held back after {reason}", "nothing to do: esb sends it when the time is over"),
        "stalled": ("the target makes no progress, because {reason}", "look for locks and long work at its server"),
        "queue": (
            "the target's queue cannot be used: {reason}",
            "fix the queue at the broker. The delivery is then sent",
        ),
        "broker": ("the broker is not available: {reason}", "fix the broker. The delivery is then sent"),
        "stopped": ("the bus is not running", ""),
    }
)
"""For each kind: the reason and the advice."""
_BROKER_HALTS = ("queue", "broker")
"""Halts that affect only deliveries which go through the broker."""
_RETRY_ADVICE: Mapping[str, str] = frozendict(
    auth="correct the login of {name}",
    throttled="the target is unavailable or overloaded",
    unknown="esb retries with the same id",
    fault="fix the plugin of {name}. The log has its traceback",
)
_CLOCK_SET_BACK = "the clock was set back in the meantime"
_WAIT_FOR_TURN = "nothing to do: it is sent as soon as the target is free"


def switch_on(scope: str, name: str) -> Remedy:
    """The remedy for a route or a target that is off."""
    return change_setting('Remove "off"', scope, name, "off")


def change_window(name: str) -> Remedy:
    """The remedy for a target whose window is closed."""
    return change_setting("Send sooner", "target", name, "window")


def _list_remedies(kind: str, name: str, connection: str) -> list[Remedy]:
    """What a person can do about a kind of halt of this target."""
    resume = RESUME.of(scope="target", name=name)
    probe = PROBE.of(name=name)
    remedies = {
        "absent": [SHOW_PLUGINS.of()],
        "off": [switch_on("target", name)],
        "gone": [CHECK.of()],
        "table": [resume],
        "probed": [probe, resume],
        "bus": [resume],
        "rejected": [SHOW_HELD.of(scope="target", name=name), _UPDATE_WAITING.of(name=name), resume],
        "restore": [RESUME_BUS.of(), resume],
        "person": [resume],
        "connection": [RESUME.of(scope="connection", name=connection)],
        "window": [SHOW_WAITING.of(name=name), change_window(name)],
        "down": [probe],
        "held back": [RETRY_NOW.of(name=name)],
        "stalled": [probe],
        "queue": [],
        "broker": [_TEST_BROKER.of()],
        "stopped": [START_BUS.of()],
    }
    return remedies[kind]


def explain_halt(name: str, halt: Halt, accepted: float) -> WaitReason:
    """The wait reason of something that was accepted at this time, while its target is halted."""
    kind = "rejected" if halt.cause == "rejections" else halt.kind
    why, advice = _HALTS[kind]
    first = [START_BUS.of()] if halt.stopped else []
    remedies = [*first, *_list_remedies(kind, name, halt.connection)]
    since = accepted if halt.since is None else halt.since
    return WaitReason(why.format(reason=halt.reason), since, halt.until, advice, remedies)


def halt_json(name: str, halt: Halt | None) -> HaltJson | None:
    """A target's halt and what to do about it, as a part of a response; None when it is not halted."""
    if halt is None:
        return None
    waits = explain_halt(name, halt, 0.0).to_json(explain_halt(name, halt.without_values(), 0.0))
    since, until = (None if at is None else format_time(at) for at in (halt.since, halt.until))
    return {"kind": halt.kind, **waits, "since": since, "until": until}


def without_values(row: DeliveryRow) -> DeliveryRow:
    """Returns a copy of a delivery whose reason, attempts and order key have no value of its message."""
    return replace(
        row,
        reason=row.reason and (Trouble(cause=row.cause, code=row.code).describe() or NO_RIGHT),
        attempt_rows=tuple(replace(attempt, params={}) for attempt in row.attempt_rows),
        order_key=row.order_key and HIDDEN if has_values(row.order_key) else row.order_key,
    )


def explain_delivery(
    row: DeliveryRow,
    halt: Halt | None,
    spec: TargetSpec | None,
    ahead: tuple[str, str] | None,
    now: float,
    *,
    in_progress: bool = False,
) -> WaitReason | None:
    """Explains why a delivery waits; None when it has ended. `halt` is the halt of its target. `ahead` is the id and
    the state of the first delivery with the same order key, where that is another one."""
    if row.state in ("dead", "parked"):
        return _explain_dead_letter(row)
    if row.state not in ("due", "forwarded"):
        return None
    route = requested_route(row.target)
    if route is not None and (halt is None or halt.kind != "stopped"):
        why = f"request sent to route {route}, waiting for the reply"
        return WaitReason(why, row.accepted_at, None, "", [TRACE_MESSAGE.of(id=row.uid)])
    kind = "" if halt is None else halt.kind
    if in_progress and kind != "stalled":
        return _explain_in_progress(row, spec)
    if halt is not None and kind not in ("stopped", *_BROKER_HALTS):
        return explain_halt(row.target, halt, row.accepted_at)
    if row.state == "forwarded":
        return _explain_broker(row, halt)
    if halt is not None and kind == "stopped" and not row.attempt_rows:
        return explain_halt(row.target, halt, row.accepted_at)
    if row.due is None and ahead is not None:
        return _explain_order(row, *ahead)
    later = row.due is not None and row.due > now
    if halt is not None and kind in _BROKER_HALTS and not later and row.size <= MAX_FRAME_BYTES:
        return explain_halt(row.target, halt, row.accepted_at)
    if row.cause == "occupied":
        return WaitReason(mask(row.reason), row.accepted_at, row.due, "nothing to do if the receiver is only late")
    if row.attempt_rows:
        return _explain_retry(row, now, stopped=kind == "stopped")
    if later:
        return _explain_not_due(row, now)
    return WaitReason(_describe_backlog(spec), row.accepted_at, None, _WAIT_FOR_TURN)


def explain_unplanned(stage: str, accepted: float, stopped: str, halt: Halt | None) -> WaitReason:
    """Explains why a message waits that does not have its deliveries yet. `stopped` is the reason why its route is
    stopped; `halt` applies to all messages: the bus is not running, or the broker is away."""
    if halt is not None and halt.kind == "stopped":
        return explain_halt("", halt, accepted)
    kind = Stage.parse(stage).kind
    if kind == "key":
        why = "waiting for the other nodes: one of them may have the same idempotency key"
        if halt is not None:
            broker = explain_halt("", replace(halt, kind="broker"), accepted)
            return WaitReason(f"{why}, and {broker.why}", accepted, None, broker.advice, broker.remedies)
        return WaitReason(why, accepted, None, "nothing to do: esb asks again every few seconds", [SHOW_NODES.of()])
    if stopped:
        return WaitReason(f"the route is stopped: {stopped}", accepted, None, _RESTART, [SHOW_PLUGINS.of()])
    if kind == "parts":
        do = "nothing to do: the rows are gathered when the last one is planned"
        return WaitReason("waiting for all rows of the message", accepted, None, do)
    if kind == "remote":
        do = "see its requests, which are listed as deliveries"
        why = "requests sent to other systems, waiting for the replies"
        return WaitReason(why, accepted, None, do, [_LIST_WAITING.of()])
    return WaitReason(
        "the message is not planned yet",
        accepted,
        None,
        "nothing to do: planning continues as soon as there is capacity",
    )


def explain_turn(accepted: float, holder: str, unfinished: MessageRow) -> WaitReason:
    """Explains why a message waits behind the earlier message `holder`. `unfinished` is that message, or one that was
    made of it."""
    word = name_state(unfinished.state)
    state = word if unfinished.uid == holder else f"its message {unfinished.uid} is {word}"
    is_list = Stage.parse(unfinished.stage).kind == "split"
    why = f"waiting for message {holder} ({state}), {'which is being split' if is_list else 'with the same order key'}"
    is_held = unfinished.state in ("quarantined", "unmatched")
    action = OPEN_HELD if is_held else OPEN_MESSAGE
    advice = "see what that message waits for" if unfinished.state == "open" else "release or discard that message"
    return WaitReason(why, accepted, None, advice, [action.of(id=unfinished.uid)])


def _explain_dead_letter(row: DeliveryRow) -> WaitReason:
    tries = row.attempt_rows
    since = row.ended_at or (tries[-1].at if tries else row.accepted_at)
    remedies = [OPEN_HELD.of(id=row.id)]
    return WaitReason(f"{row.state}: {mask(row.reason)}", since, None, "", remedies, delivery_next_step(row))


def _explain_order(row: DeliveryRow, ahead: str, state: str) -> WaitReason:
    line = "on the same routing slip" if is_slip(row.order_key) else f"with the same order key {row.order_key or ''}"
    if is_file_line(row.order_key):
        line = "an earlier row of the same file"
    why = f"waiting for {ahead} ({name_state(state)}), {line.rstrip()}"
    action = OPEN_HELD if state in ("dead", "parked") else OPEN_MESSAGE
    return WaitReason(why, row.accepted_at, None, "", [action.of(id=ahead)])


def _explain_in_progress(row: DeliveryRow, spec: TargetSpec | None) -> WaitReason:
    before = f"; the attempt before: {_describe_failure(row)}" if row.attempt_rows else ""
    end = "" if spec is None else f": it times out after {spec.timeout}"
    return WaitReason(f"sent, waiting for the response{before}", row.accepted_at, None, f"nothing to do{end}")


def _explain_broker(row: DeliveryRow, halt: Halt | None) -> WaitReason:
    """The wait reason of a delivery in the broker. Which node will deliver it is unknown until its outcome is back."""
    why = "in the broker, or at the node that delivers it"
    if halt is None:
        advice = "nothing to do while a delivering node runs. If the queue was emptied, reclaim its deliveries"
        return WaitReason(why, row.accepted_at, None, advice, [SHOW_NODES.of(), RECLAIM.of(name=row.target)])
    halted = explain_halt(row.target, halt, row.accepted_at)
    return WaitReason(f"{why}; {halted.why}", row.accepted_at, None, halted.advice, halted.remedies)


def _explain_not_due(row: DeliveryRow, now: float) -> WaitReason:
    """The wait reason of a delivery before its first attempt and its due time: it was released in a sequence, it
    was deferred, or the clock was ahead when it was accepted."""
    why = f"not due yet: {mask(row.reason)}" if row.reason else "not due yet"
    if row.accepted_at > now:
        why = f"{why}: {_CLOCK_SET_BACK}"
    return WaitReason(why, row.accepted_at, row.due, "", [RETRY_NOW.of(name=row.target)])


def _explain_retry(row: DeliveryRow, now: float, *, stopped: bool) -> WaitReason:
    """The wait reason after a failed attempt."""
    first = row.attempt_rows[0]
    last = row.attempt_rows[-1]
    why = _describe_failure(row)
    if stopped:
        return WaitReason(f"{why}; the bus is not running", first.at, None, "", [START_BUS.of()])
    probe = PROBE.of(name=row.target)
    if row.due is None or row.due <= now:
        return WaitReason(why, first.at, None, "nothing to do: the next attempt starts soon", [probe])
    if last.at > now:
        why = f"{why}; {_CLOCK_SET_BACK}"
    if last.code == QUESTION_WAIT_CODE:
        return WaitReason(why, first.at, row.due, "nothing to do: the first request could still arrive")
    advice = _RETRY_ADVICE.get(last.kind, "").format(name=row.target)
    retry = RETRY_NOW.of(name=row.target)
    return WaitReason(why, first.at, row.due, advice, [retry] if advice else [retry, probe])


def _describe_failure(row: DeliveryRow) -> str:
    """The error of the last attempt, and the number of attempts."""
    last = row.attempt_rows[-1]
    tries = f"{row.attempts} attempts" if row.attempts != 1 else "1 attempt"
    return f"{last_error_text(last)} ({last.code}, {tries})"


def last_error_text(attempt: AttemptRow) -> str:
    """The error text of a failed attempt: the target's own, or the title of the error code."""
    return mask(to_text(attempt.params.get("text", ""))) or code_title(attempt.code)


def _describe_backlog(spec: TargetSpec | None) -> str:
    limit = "" if spec is None or spec.limit is None else f", limit {spec.limit.per_second:g} per second"
    return f"not sent yet: other deliveries are before it{limit}"
