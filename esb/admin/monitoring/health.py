"""The endpoints for health checks, and the problems of a bus."""

import asyncio
from collections.abc import Iterator, Sequence
from typing import Final, Literal, TypedDict

from esb.admin.api.merge_rules import MemberResponse
from esb.admin.changes.approvals import ChangeState
from esb.admin.changes.unapplied_files import describe_unapplied
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints import scopes
from esb.admin.endpoints.declarations import get
from esb.admin.held.troubles import describe_code
from esb.admin.monitoring.client_certificates import certificate_information, certificate_problems
from esb.admin.monitoring.code_remedies import DOUBTED_POSITION_CODES, list_code_remedies
from esb.admin.monitoring.concurrency_limits import ConcurrencyLimits
from esb.admin.monitoring.crash_problems import list_crash_problems
from esb.admin.monitoring.notice_entries import notice_information, notice_problems
from esb.admin.monitoring.private_folders import private_folder_problems
from esb.admin.monitoring.source_problems import (
    list_hanging_polls,
    list_refused_partners,
    list_refused_strangers,
    list_source_information,
    list_source_problems,
    with_source_notices,
)
from esb.admin.monitoring.status_part import esb_status
from esb.admin.monitoring.subscription_lag import overdue_problems
from esb.admin.operation.backup import backup_problems
from esb.admin.request_types import NoParameters
from esb.admin.serializers import InformationJson, ProblemJson, ShownInformation
from esb.config.locations import rejection_reason
from esb.engine.ingress.source_runner import sources_of
from esb.engine.planner_pool.processes import ProcessPool
from esb.errors import counted
from esb.hooks import call_hook
from esb.plugin.targets import Occupied
from esb.remedies import PLAN, READ_MANUAL, SHOW_WAITING, TRACE_MESSAGE, first_command

DOUBT_CODES: Final = ("D541", "D543", *DOUBTED_POSITION_CODES)
"""A source suspects that it would miss items. Another node or a restart would have the same doubt."""


class Health(TypedDict):
    state: Literal["up"]
    bus: str


class Readiness(TypedDict):
    state: Literal["ready", "degraded"]
    problems: list[ProblemJson]


@get("/health", scope=scopes.SEE_HEALTH, ask="workers")
async def read_health(control: ControlBus, request: NoParameters) -> Health:
    """Whether the process is alive."""
    return {"state": "up", "bus": control.config.bus.name}


def name_members(responses: Sequence[MemberResponse]) -> Sequence[MemberResponse]:
    """Adds the name of its member to each problem, where there are several members."""

    def add_name(item: MemberResponse) -> MemberResponse:
        problems = [{**problem, "at": item.name} for problem in item.answer["problems"]]
        return MemberResponse(item.name, 200, {**item.answer, "problems": problems})

    return [add_name(item) if item.name and item.status == 200 and len(responses) > 1 else item for item in responses]


def _merge_readiness(responses: Sequence[MemberResponse]) -> Sequence[MemberResponse]:
    """Orders the workers' readiness responses, so that a worker that is not ready decides the state. A worker without a
    response makes the bus degraded.
    """
    answered = [
        MemberResponse(item.name, 200, item.answer) for item in responses if item.status and "state" in item.answer
    ]
    degraded = (
        [MemberResponse("", 200, {"state": "degraded", "problems": []})] if len(answered) < len(responses) else []
    )
    answered.sort(key=lambda item: bool(item.answer["state"] == "ready"))
    return name_members([*degraded, *answered, *(item for item in responses if not item.status)])


@get("/ready", merge=_merge_readiness, ask="workers")
async def read_readiness(control: ControlBus, request: NoParameters) -> Readiness:
    """Whether this node should get messages; "degraded" with the reasons when one of its parts does not run. Problems
    of the broker and of other nodes are reported too, but leave this one ready. So do a paused connection and a
    doubt."""
    bus = control.bus
    problems = _component_problems(control)
    shared = () if bus is None else {name for part in call_hook(esb_status) for name in part.group_components(bus)}
    sources = () if bus is None else bus.inbound.sources
    excused = {*shared, *(source.name for source in sources if source.connection_pause and source.paused is None)}
    is_ready = all(problem["component"] in excused or problem.get("code") in DOUBT_CODES for problem in problems)
    return {"state": "ready" if is_ready else "degraded", "problems": [*problems, *_peer_problems(control)]}


def _peer_problems(control: ControlBus) -> list[ProblemJson]:
    bus = control.bus
    return [] if bus is None else [problem for part in call_hook(esb_status) for problem in part.peer_faults(bus)]


def _component_problems(control: ControlBus) -> list[ProblemJson]:
    if control.bus is None:
        return [{"component": "bus", "state": "down", "reason": "it is not running"}]
    healths = control.bus.services.healths
    problems: list[ProblemJson] = [
        {"component": name, "state": item.state, "reason": item.reason}
        for name, item in healths.items()
        if item.state != "up"
    ]
    paused = {source.name for source in control.bus.inbound.sources if source.pause_reason is not None}
    for problem in problems:
        health = healths[problem["component"]]
        if health.code:
            problem["code"] = health.code
        position_key = _find_position_key(control, problem["component"], health.code)
        if position_key:
            problem["position_key"] = position_key
        shown = control.names.shown_part(problem["component"])
        if remedies := [*health.remedies, *list_code_remedies(shown, health.code, position_key)]:
            problem["remedies"] = remedies
        if problem["component"] in paused:
            problem["paused"] = True
    if control.bus.store.refusal:
        problems.append({"component": "store", "state": "down", "reason": str(control.bus.store.refusal)})
    return problems + [fault for part in call_hook(esb_status) for fault in part.faults(control.bus)]


def _find_position_key(control: ControlBus, component: str, code: str) -> str:
    """Returns the key to give to `esb sources reset --set`, for a problem whose code says that a source's read position
    may be wrong; "" for other problems.
    """
    if code not in DOUBTED_POSITION_CODES:
        return ""
    specs = (spec for name, _, spec in sources_of(control.config) if name == component)
    return next((key for spec in specs for key in spec.reset_keys), "")


async def list_problems(control: ControlBus) -> list[ProblemJson]:
    """Collects all problems for the status of this process, also those of the features."""
    problems = [
        *(() if control.bus is None else [*_component_problems(control), *_peer_problems(control)]),
        *_login_problems(control),
        *_maintenance_problems(control),
        *backup_problems(control),
        *await private_folder_problems(control),
        *await overdue_problems(control.config, control.query, control.current_time),
        *await _disk_config_problems(control),
        *await notice_problems(control),
        *await list_crash_problems(control),
        *_reading_problems(control),
        *occupancy_problems(control),
        *_stall_problems(control),
        *list_hanging_polls(control),
        *list_refused_partners(control),
        *await list_source_problems(control),
        *await certificate_problems(control),
        *[problem for part in call_hook(esb_status) for problem in await part.problems(control)],
    ]
    return list(map(_with_command, await with_source_notices(control, problems)))


def _with_command(problem: ProblemJson) -> ProblemJson:
    """Adds the commands of its remedies to a problem. Only a problem with a title has a first one."""
    if "title" in problem:
        problem.setdefault("command", first_command(problem.get("remedies", [])))
    _add_other_commands(problem, problem.get("command", ""))
    return problem


def _show_information(entry: InformationJson) -> ShownInformation:
    command = first_command(entry.get("remedies", []))
    _add_other_commands(entry, command)
    return {**entry, "command": command}


def _add_other_commands(entry: ProblemJson | InformationJson, first: str) -> None:
    if others := [item["command"] for item in entry.get("remedies", []) if item["command"] not in ("", first)]:
        entry["commands"] = others
        entry["summary"] = entry.get("summary", entry["reason"])


async def list_information(control: ControlBus) -> list[ShownInformation]:
    """Collects the entries of the status that need no action, also those of the features."""
    entries = [
        *await notice_information(control),
        *list_refused_strangers(control),
        *await list_source_information(control),
        *await certificate_information(control),
        *occupancy_information(control),
        *(() if control.bus is None else list_planner_information(control.bus.planners.processes)),
        *(() if control.bus is None else control.bus.parts[ConcurrencyLimits].list_information()),
        *[item for part in call_hook(esb_status) for item in await part.information(control)],
    ]
    return list(map(_show_information, entries))


def _reading_problems(control: ControlBus) -> list[ProblemJson]:
    """Returns a problem for each route whose read requests have got no result. The bus stays ready, so that it gets
    further requests.
    """
    failures = {} if control.bus is None else control.bus.reading_requests.problems.list_open()
    return [
        {
            "component": f"requests.{route}",
            "state": "degraded",
            "title": f"{counted(last.count, 'request')} of route {control.names.shown('route', route)} got no result",
            "reason": last.reason if last.count == 1 else f"{last.reason} (the reason of the last one)",
            "trouble": describe_code(last.code),
            "remedies": [TRACE_MESSAGE.of(id=last.uid) if last.uid else READ_MANUAL.of(topic=last.code)],
            "awaited": [item.lane.name for item in last.backends if last.is_outage or last.code != "D460"],
        }
        for route, last in failures.items()
    ]


async def _disk_config_problems(control: ControlBus) -> list[ProblemJson]:
    """The reasons why the configuration on disk is not the running one. The bus stays ready."""
    remark = rejection_reason if control.bus is None else control.bus.parts[ChangeState].files_notice.text_for
    reason = await asyncio.to_thread(remark, control.config.file)
    alarm = "" if control.bus is None else control.bus.parts[ChangeState].approval_warning
    reasons = {"table": reason, "approval": alarm}
    problems: list[ProblemJson] = [
        {"component": name, "state": "degraded", "reason": text, "remedies": [PLAN.of()]}
        for name, text in reasons.items()
        if text
    ]
    if reason and await asyncio.to_thread(rejection_reason, control.config.file):  # a person has set the files aside
        problems[0]["title"] = "The files on disk are not in use"
    if control.bus is not None and not reason:
        files = await describe_unapplied(control.bus)
        if files:
            title = "A change on disk waits"
            problems.append(
                {"component": "table", "state": "degraded", "title": title, "reason": files, "remedies": [PLAN.of()]}
            )
    return problems


def _login_problems(control: ControlBus) -> list[ProblemJson]:
    outages = {} if control.bus is None else control.bus.services.gate.outages()
    return [{"component": f"auth.{name}", "state": "degraded", "reason": text} for name, text in outages.items()]


def _maintenance_problems(control: ControlBus) -> list[ProblemJson]:
    """Background tasks of the bus that fail."""
    errors = {} if control.bus is None else control.bus.maintenance.errors
    return [{"component": "upkeep", "state": "degraded", "reason": f"{name}: {why}"} for name, why in errors.items()]


def occupancy_information(control: ControlBus) -> list[InformationJson]:
    """Returns the status entries for targets that wait for their receiver, as long as that is no problem."""
    return [
        {
            "component": f"target.{name}",
            "title": f"Target {control.names.shown('target', name)} waits for its receiver",
            "reason": reason,
            "trouble": describe_code(Occupied.code),
            "remedies": [SHOW_WAITING.of(name=control.names.shown("target", name))],
        }
        for name, reason in _list_reasons(control, is_overdue=False)
    ]


def occupancy_problems(control: ControlBus) -> list[ProblemJson]:
    """Returns the problems of targets that have waited too long for their receiver."""
    return [
        {
            "component": f"target.{name}",
            "state": "degraded",
            "code": Occupied.code,
            "title": f"Target {control.names.shown('target', name)} has waited too long for its receiver",
            "reason": reason,
            "remedies": [SHOW_WAITING.of(name=control.names.shown("target", name))],
        }
        for name, reason in _list_reasons(control, is_overdue=True)
    ]


def _stall_problems(control: ControlBus) -> list[ProblemJson]:
    """Returns a problem for each target that makes no progress. Failed attempts have their own line in the status."""
    lanes = {} if control.bus is None else control.bus.outbound.lanes
    stalls = {name: lane.connection.find_stall() for name, lane in lanes.items()}
    return [
        {
            "component": f"target.{name}",
            "state": "degraded",
            "title": f"Target {control.names.shown('target', name)} makes no progress",
            "reason": reason,
            "remedies": [SHOW_WAITING.of(name=control.names.shown("target", name))],
        }
        for name, reason in stalls.items()
        if reason
    ]


def _list_reasons(control: ControlBus, *, is_overdue: bool) -> Iterator[tuple[str, str]]:
    lanes = {} if control.bus is None else control.bus.outbound.lanes
    for name, lane in lanes.items():
        wait = lane.outcomes.failures.occupancy.wait_at(control.current_time)
        if wait is not None and wait.is_overdue == is_overdue:
            yield name, wait.reason


def list_planner_information(pool: ProcessPool) -> list[InformationJson]:
    """Returns the status entries about the planner processes. There are none while the bus needs no planners.

    A failure of a planner costs only speed, so it is no problem.
    """
    entries = []
    if pool.pids:
        processes = counted(len(pool.pids), "further process", "further processes")
        entries.append(_to_entry("The bus uses planners", f"costly messages are converted and routed in {processes}"))
    if pool.failure:
        entries.append(_to_entry("The bus works with fewer planners", pool.failure))
    return entries


def _to_entry(title: str, reason: str) -> InformationJson:
    return {"component": "planners", "title": title, "reason": reason, "remedies": [READ_MANUAL.of(topic="deployment")]}
