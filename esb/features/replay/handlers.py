"""Handlers for replays at a rate: the dry run, the start, the progress and the stop. Each worker and node replays the
items of its own store, at its share of the rate."""

# ruff: noqa: UP037 - a class would load the lazy types of fields without quotes

import asyncio
import re
from collections.abc import Mapping, Sequence
from functools import partial
from itertools import batched
from typing import Annotated, Any, Final, TypedDict, cast, get_args

from msgspec.structs import asdict, replace

from esb.admin.access.redactor import Redactor, masking_redactor
from esb.admin.api.merge_rules import Earliest, Identity, Latest, OldestFirst
from esb.admin.api.name_fields import TargetName
from esb.admin.api.payload_fields import NO_RIGHT, PayloadMark, Reason
from esb.admin.changes.seen_config import require_seen_config
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints import scopes
from esb.admin.endpoints.declarations import NO_PREVIEW, get, post
from esb.admin.held.dead_letter_details import PREVIEW_BYTES
from esb.admin.held.delivered_items import list_repeat_effects
from esb.admin.held.failed_deliveries import DeliveryTrial, list_effects, try_items
from esb.admin.held.halted_targets import RejectionPauses, TargetHalt, find_halts, find_resumable, is_operator
from esb.admin.held.outcome_counts import OutcomeCounts
from esb.admin.held.outdated_items import list_warnings, read_outdated, read_warnings
from esb.admin.held.resent_files import read_letters, warn_of_repeats
from esb.admin.held.running_release import keeps_newer
from esb.admin.held.seen_items import MAX_ROWS, count_later
from esb.admin.held.unguarded_ways import warn_of_ways
from esb.admin.messages.step_view import OutputJson, with_request
from esb.admin.repair.effects import count_effects
from esb.admin.repair.kinds import UNPAIRED, Cause
from esb.admin.repair.preview_counts import PreviewCounts
from esb.admin.request_parsing import (
    ONLY_ROUTES,
    SELECTION_OPTIONS,
    BadRequest,
    NotFound,
    parse_action,
    parse_integer,
    parse_limit,
    parse_past_time,
    parse_required_selection,
    parse_selection,
    selection_command,
    show_selection,
)
from esb.admin.request_types import Named, NoParameters, Withholding
from esb.admin.serializers import WithLater, WithNext, format_time
from esb.admin.store.dead_letter_queries import read_troubles
from esb.admin.store.held_marks import keep_seen, read_seen
from esb.admin.store.replay import Selected
from esb.engine.bus import Bus
from esb.engine.routing.request_builders import RequestBuilders
from esb.engine.store.outbox.newer_values import NewerValues, Outdated
from esb.engine.store.records import NewBody, NewDelivery
from esb.features.replay import records
from esb.features.replay.defaults import DEFAULT_RATE, DEFAULT_WAIT
from esb.features.replay.job import BATCH_ITEMS, ReplayJob, Resending, open_planning
from esb.features.replay.records import MAX_RECORDED_IDS, ReplayRun
from esb.features.replay.requests import PreviewRequest, StartReplayRequest, StopReplayRequest
from esb.features.replay.scopes import REPLAY_RUN, SEE_REPLAY, SEE_REPLAYS
from esb.features.replay.trials import (
    TrialJson,
    count_replaced_edits,
    count_unstored,
    count_verdicts,
    parse_through,
    select_items,
    targets_of,
    trial_json,
    warn_of_kept_ids,
)
from esb.features.replay.unfinished import is_unfinished, read_command
from esb.message.delivery_marks import planned_values
from esb.plugin.option_types import Duration, Rate

MAX_TRIED: Final = 200
"""Items of one store that a dry run plans; the replay plans each of the others before it sends it."""
MAX_OUTPUTS: Final = 3
"""Outputs of one item that a dry run shows."""
_PROCESSING_OPTIONS: Final = ("process_again", "replace_edits", "row_key_at", "causes", "declined")
_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9-]{0,63}")


class TrialDetails(TrialJson):
    """The dry run of one item, with the outputs that it would send."""

    failure: Reason
    trouble: str
    sent: bool
    lacks_reply: bool
    is_waived: bool
    outputs: "list[OutputJson]"


class ReplayPreview(PreviewCounts):
    """The dry run of a replay of held items.

    `unpaired` counts the items that equal no corrected row or document, and stay held for that. `unsure` counts the
    items on which `pair_by` decides. An operator's replay resumes the `resumable` targets among the `halts`.
    """

    not_kept: int
    last: Latest[str | None]
    replaces_edits: int
    unpaired: int
    unsure: int
    counts: dict[str, int]
    deliveries: OldestFirst[TrialDetails]
    halts: list[TargetHalt]
    resumable: list[TargetName]


class _Risks(TypedDict, total=False):
    """The warnings about a replay that only a running bus can give.

    `repeats` warns of held items whose rows have arrived already, and `unguarded` of targets where nothing is held back
    for a newer value.
    """

    repeats: list[str]
    unguarded: list[str]


class ReplayStarted(WithNext, WithLater, _Risks):
    """The response to starting a replay: its name, and the number of selected items."""

    name: str
    selected: int
    warnings: list[str]


class FailedItem(TypedDict):
    """An item that has failed again in a replay. It is held again, unless it `is_retried`."""

    id: str
    reason: Reason
    trouble: str
    is_retried: bool


class OpenItem(TypedDict):
    """An item that a replay has sent, and that had no outcome in time."""

    id: str
    target: str


class ReplayJson(OutcomeCounts):
    """The selection and progress of a replay in a response. `ReplayRun` explains the fields."""

    name: Identity[str]
    kind: str
    selection: dict[str, object]
    period: dict[str, object]
    through: str
    rate: str
    actor: str
    why: str
    started: Earliest[str]
    last: Latest[str]
    selected: int
    phase: Annotated[records.Phase, partial(min, key=get_args(records.Phase).index)]
    note: Annotated[str, PayloadMark(lambda note, run: NO_RIGHT if run["phase"] == "halted" else note)]
    """Of a halted replay it may have the error of a target."""
    replayed: int
    succeeded: int
    resumed: list[TargetName]
    had: int
    skipped: int
    replaced: int
    overtaken: int
    too_late: int
    failed: list[FailedItem]
    open: list[OpenItem]
    left: int
    unfinished: Annotated[bool, any]
    command: Annotated[str, partial(min, key=lambda command: "KEY" in command.split())]


class ReplayList(TypedDict):
    """The response of `GET /replays`."""

    replays: list[ReplayJson]


class ReplayStopped(WithNext):
    """The response to stopping a replay. `stopped` is 0 if it had ended before."""

    stopped: int


@get("/held/{kind}/preview", scope=scopes.SEE_SELECTION, payloads="partly")
async def preview_replay(control: ControlBus, request: PreviewRequest) -> ReplayPreview:
    """The dry run of a replay. Nothing is changed. `selected` counts all items, `counts` the oldest ones, which are
    planned; `deliveries` shows the first planned ones. The results of `lacking_reply` ready items depend on a reply."""
    seen = await control.query(read_seen)
    items = await control.query(select_items, request, MAX_ROWS)
    through = request.get("through") or "now"
    redactor = masking_redactor(control.config, request)
    limit = parse_limit(request, 20)
    trials: list[DeliveryTrial] = []
    shown: list[TrialDetails] = []
    guard = NewerValues(control.config)
    outdated = list[Outdated]()
    async with open_planning(control, request) as planning:
        for some in batched(items[:MAX_TRIED], BATCH_ITEMS, strict=False):
            batch = await try_items(control, planning, some)
            shown += [await describe_trial(control, item, redactor, request) for item in batch[: limit - len(shown)]]
            outdated += await control.query(read_outdated, control.config, (), batch, guard)
            trials += [
                replace(item, outputs=tuple(replace(out, body=NewBody()) for out in item.outputs)) for item in batch
            ]
    outdated += await control.query(read_outdated, control.config, items, [item for item in trials if item.target])
    ready = [item for item in trials if item.is_sent]
    repeated = await list_repeat_effects(control, parse_selection(request)) if request.get("delivered") else []
    command = selection_command(show_selection(request, control.names), "replay")
    return {
        "selected": len(items),
        "not_kept": await control.query(count_unstored, request),
        "last": format_time(items[-1].accepted_at) if items else None,
        "tried": len(trials),
        "ready": len(ready),
        "lacking_reply": sum(item.lacks_reply for item in ready),
        "dropped": sum(item.is_dropped for item in ready),
        "left": len(items[:MAX_TRIED]) - len(trials),
        "replaces_edits": count_replaced_edits(ready),
        "unpaired": sum(item.cause in UNPAIRED for item in trials),
        "unsure": sum((item.cause or item.doubt) in (Cause.UNSURE_ROW, Cause.MORE_ROWS) for item in trials),
        "warnings": list_warnings(outdated),
        "repeats": await _list_repeats(control, items) + warn_of_kept_ids(ready),
        "unguarded": await warn_of_ways(control, items),
        "counts": count_verdicts(trials),
        "effects": count_effects(control.config, [*list_effects(ready), *repeated]),
        "deliveries": shown,
        "halts": await find_halts(control, targets_of(ready)),
        "resumable": sorted(await find_resumable(control) & targets_of(ready)),
        "configuration": control.config.hash,
        "seen": seen,
        "next": f"{command} --through {through}" if ready else "esb status",
    }


async def redactor_for(control: ControlBus, redactor: Redactor, name: str) -> Redactor:
    """The redactor with the hidden values of this message."""
    journey = await control.past_configs.read_journey(name)
    body = await control.access.read_shown(journey.body, journey.body_file, 0, redactor.searched_bytes)
    return await redactor.with_stored(control.access, journey, body)


async def describe_trial(
    control: ControlBus, trial: DeliveryTrial, redactor: Redactor, request: Withholding
) -> TrialDetails:
    """Describes the dry run of one replayed item with the outputs that it would send, masked as the caller may see
    them.
    """
    if trial.ancestor:
        redactor = await redactor_for(control, redactor, trial.ancestor)
    redactor = await redactor_for(control, redactor, trial.id)
    redactor = redactor.with_body(trial.edited_body)
    builders = RequestBuilders(control.require_bus().services)
    outputs: list[OutputJson] = []
    for item in trial.outputs[:MAX_OUTPUTS]:
        target = item.target or trial.target
        view: OutputJson = {
            "target": target,
            "body": await redactor.redact_output(item.content, item.body.media, PREVIEW_BYTES),
        }
        if builders.find(target) is not None:
            journey = await control.past_configs.read_journey(trial.id)
            values = planned_values(item.params.values)
            planned = NewDelivery(
                target=target, nr=item.nr, values=values, headers=item.params.headers, media=item.body.media
            )
            built = await asyncio.to_thread(
                builders.of_planned, planned, item.content, journey.headers, journey.message.uid
            )
            view = await with_request(view, built, redactor.with_placeholders(values), PREVIEW_BYTES)
        outputs.append(view)
    return {
        **trial_json(trial.with_address(builders.services, redactor)),
        "failure": redactor.redact_text(trial.failure),
        "trouble": (await control.query(read_troubles, [trial.id]))[trial.id],
        "details": [] if request.get("withhold") else [redactor.redact_text(line) for line in trial.details],
        "sent": trial.is_sent,
        "lacks_reply": trial.lacks_reply,
        "is_waived": bool(trial.waivers),
        "outputs": outputs,
    }


@post("/replays", seen="seen", scope=REPLAY_RUN)
async def start_replay(control: ControlBus, request: StartReplayRequest, *, may_resume: bool = True) -> ReplayStarted:
    """Starts a replay and returns at once. A second request with the same name starts nothing. A held item stays
    held if it would overwrite a newer value, unless `keep_newer` is false. Such a delivered item is left out too.
    An operator's replay of held items resumes a target that esb has paused for rejections."""
    parse_required_selection(request)
    through = parse_through(request)
    known = await control.query(records.read_run, request["name"])
    if known:
        return _started_json(known)
    async with open_planning(control, request):
        selected = await control.query(select_items, request, MAX_ROWS)
    items = await control.query(keep_seen, selected, request.get("seen"))
    configuration = control.config.hash
    resumes = may_resume and is_operator(request) and request["kind"] != "delivered"
    pauses = RejectionPauses(control, await find_resumable(control) if resumes else (), request.get("actor", ""))
    job = Resending(control, {**request, "through": through, "keep_newer": keeps_newer(request)}, items, pauses)
    warnings = await control.query(read_warnings, control.config, items)
    repeats = await _list_repeats(control, items)
    unguarded = await warn_of_ways(control, items)
    started = await start_job(control, request, job, len(items), configuration)
    later = count_later(len(selected) - len(items))
    return {**started, **later, "warnings": warnings, "repeats": repeats, "unguarded": unguarded}


async def _list_repeats(control: ControlBus, items: Sequence[Selected]) -> list[str]:
    rows = [item.row for item in items if item.is_message]
    return await warn_of_repeats(control, await control.query(read_letters, rows))


async def start_job(
    control: ControlBus, request: StartReplayRequest, job: ReplayJob, selected: int, configuration: str
) -> ReplayStarted:
    """Records and starts any replay. Raises BadRequest, and PlanOutdated if it names another `configuration`."""
    bus = control.require_bus()
    if not _NAME.fullmatch(request["name"]):
        raise BadRequest("the name of a replay has 1 to 64 letters, digits and hyphens")
    require_seen_config(configuration, request.get("configuration"))
    action = parse_action(request, "replay")
    now = bus.clock.now()
    rate = parse_option(Rate, "--rate", request.get("rate") or DEFAULT_RATE)
    wait = parse_option(Duration, "--wait", request.get("wait") or DEFAULT_WAIT)
    share = _share(bus, selected, parse_integer(request.get("total")))
    run = ReplayRun(
        name=request["name"],
        kind=request["kind"],
        selection=_recorded_selection(request),
        through=request.get("through") or "now",
        rate=str(rate),
        actor=action.actor,
        why=action.why,
        started=now,
        last=now,
        bus_started=bus.started,
        selected=selected,
        period=_recorded_period(request, now),
    )
    if await control.access.commit(partial(records.begin_run, run=run)):
        bus.tasks.start(job.run(rate.per_second * share, float(wait)), name=f"replay {run.name}")
    return _started_json(run)


def _started_json(run: ReplayRun) -> ReplayStarted:
    return {"name": run.name, "next": f"esb replays show {run.name}", "selected": run.selected, "warnings": []}


def parse_option[U: (Duration, Rate)](kind: type[U], option: str, text: str) -> U:
    """Parses the text of an option as a rate or a duration. Raises BadRequest."""
    try:
        return kind.parse(text)
    except ValueError as error:
        raise BadRequest(f"{option}: {error}") from None


def _recorded_selection(request: Mapping[str, Any]) -> dict[str, Any]:
    selection = {
        name: request[name]
        for name in (*SELECTION_OPTIONS, ONLY_ROUTES, "changed", *_PROCESSING_OPTIONS)
        if request.get(name)
    }
    if request.get("lookup") and request.get("change"):
        selection.update(lookup=request["lookup"], change=request["change"])
    ids = request.get("ids") or ()
    return selection | ({"ids": list(ids[:MAX_RECORDED_IDS])} if ids and not request.get("all") else {})


def _recorded_period(request: Mapping[str, Any], now: float) -> dict[str, str]:
    period = {}
    for name in ("since", "until"):
        moment = parse_past_time(request.get(name) or None, now=now // 1)  # whole seconds, on which workers agree
        if moment is not None:
            period[name] = format_time(moment)
    return period


def _share(bus: Bus, own: int, total: int | None) -> float:
    """This store's share of the rate: by its share of the items where their `total` is known, else an equal one."""
    if total:
        return own / max(own, total, 1)
    return 1 / max(bus.cluster.workers.count, 1 + len(bus.cluster.membership.other_ids))


@get("/replays", has_troubles=True, scope=SEE_REPLAYS)
async def list_replays(control: ControlBus, request: NoParameters) -> ReplayList:
    """The replays with their progress."""
    redactor = await control.redactor({}, "")
    return {"replays": [await _run_json(control, run, redactor) for run in await control.query(records.read_runs)]}


@get("/replays/{name}", has_troubles=True, scope=SEE_REPLAY)
async def show_replay(control: ControlBus, request: Named) -> ReplayJson:
    """The progress of one replay. Raises NotFound."""
    return await _run_json(control, await _find_run(control, request), await control.redactor({}, ""))


@post("/replays/{name}/stop", seen=NO_PREVIEW, scope=REPLAY_RUN)
async def stop_replay(control: ControlBus, request: StopReplayRequest) -> ReplayStopped:
    """Stops a replay: nothing more is sent. Items that were sent are still delivered. Raises NotFound."""
    run = await _find_run(control, request)
    action = parse_action(request, "stop replay")
    stopped = await control.access.commit(partial(records.stop_run, name=run.name, act=action))
    return {"stopped": int(stopped), "next": f"esb replays show {run.name}"}


async def _find_run(control: ControlBus, request: Named) -> ReplayRun:
    run = await control.query(records.read_run, request["name"])
    if run is None:
        raise NotFound(f"there is no replay {request['name']!r:.60}")
    return run


async def _run_json(control: ControlBus, run: ReplayRun, redactor: Redactor) -> ReplayJson:
    is_orphan = run.phase == "running" and (control.bus is None or control.bus.started != run.bus_started)
    if group := run.selection.get("group"):
        run = replace(run, selection={**run.selection, "group": redactor.name_group(str(group))})
    troubles = await control.query(read_troubles, [item.id for item in run.failed])
    selection = {name: value for name, value in run.selection.items() if name not in (ONLY_ROUTES, "row_key_at")}
    recorded = {name: value for name, value in asdict(run).items() if name in ReplayJson.__annotations__}
    return {
        **cast(ReplayJson, recorded),
        "selection": show_selection(selection, control.names),
        "started": format_time(run.started),
        "last": format_time(run.last),
        "phase": "interrupted" if is_orphan else run.phase,
        "note": redactor.redact_text(run.note),
        "arrived": run.succeeded,
        "by_target": list(run.by_target),
        "resumed": list(run.resumed),
        "failed": [
            {
                "id": item.id,
                "reason": redactor.redact_text(item.reason),
                "trouble": troubles[item.id],
                "is_retried": item.is_retried,
            }
            for item in run.failed
        ],
        "open": [{"id": item.id, "target": item.target} for item in run.open],
        "left": run.left,
        "unfinished": await is_unfinished(control, run),
        "command": await control.query(read_command, run, redactor, control.names),
    }
