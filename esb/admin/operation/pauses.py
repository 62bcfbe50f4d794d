"""Endpoints that pause, resume and drain."""

import logging
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import partial
from typing import NotRequired

from esb.admin.api.name_fields import TargetName, show_scoped, translate_names
from esb.admin.changes.target_probe import LookupProbe
from esb.admin.changes.waiting_report import UpdateReport, describe_total
from esb.admin.changes.waiting_update import compare_waiting
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints import scopes
from esb.admin.endpoints.declarations import NO_PREVIEW, post
from esb.admin.messages.waiting_reasons import change_window, switch_on
from esb.admin.monitoring.connections import read_connections
from esb.admin.request_parsing import BadRequest, NotFound, check_name, parse_action, parse_time
from esb.admin.request_types import Action, PauseRequest, ResumeRequest
from esb.admin.serializers import WithLater, WithNext
from esb.admin.store import message_queries
from esb.admin.store.held_marks import find_mark
from esb.config.saved_results import select_database_lookups
from esb.config.specs.routes import RouteSpec
from esb.config.specs.targets import TargetSpec
from esb.engine.delivery.flow_control import BY_OPENING_HOURS
from esb.engine.ingress.stored_problems import acknowledge_problem
from esb.engine.store.notice_table import acknowledge_earlier, acknowledge_notice, read_summary_mark
from esb.engine.store.outbox.transaction import Transaction
from esb.errors import EsbError
from esb.remedies import RESUME, SHOW_NOTICES

log = logging.getLogger("esb.admin")


class Paused(WithNext):
    paused: str


class Resumed(WithNext, WithLater):
    """The response to a resume. `dead` counts the dead letters of each resumed target, which stay held."""

    resumed: str
    outdated: UpdateReport | None
    dead: NotRequired[dict[TargetName, int]]


class Drained(WithNext):
    drained: bool


@post("/pause", seen=NO_PREVIEW, scope=scopes.PAUSE_PART)
async def pause(control: ControlBus, request: PauseRequest) -> Paused:
    """Pauses a target, a route or a connection, with the reason."""
    bus = control.require_bus()
    scope, name = _parse_scope(control, request)
    shown = f"{scope} {show_scoped(control.names, name, scope)}"
    if not request.get("reason"):
        raise BadRequest("a pause needs a reason")
    if scope == "route" and not control.config.routes[name].sources:
        raise BadRequest(f"{shown} has no source, so it cannot be paused. Pause the routes that send to it")
    until = parse_time(request.get("until"))
    await bus.pauses.pause(scope, name, request["reason"], until=until, by=request.get("actor", ""))
    return {"paused": shown, "next": RESUME.of(scope=scope, name=show_scoped(control.names, name, scope))["command"]}


@post("/resume", seen="seen", scope=scopes.RESUME_PART)
async def resume(control: ControlBus, request: ResumeRequest) -> Resumed:
    """Ends a pause, or acknowledges a notice.

    `outdated` has the deliveries of a target that are now sent with old content.
    """
    if request["scope"] == "notice":
        return await _acknowledge(control, request)
    if request["scope"] == "lookup":
        return await _accept_rows(control, request)
    bus = control.require_bus()
    scope, name = _parse_scope(control, request)
    shown = f"{scope} {show_scoped(control.names, name, scope)}"
    off = _find_spec(control, scope, name).off if scope in ("target", "route") else None
    if off:
        remedy = switch_on(scope, show_scoped(control.names, name, scope))
        raise BadRequest(f"{shown} is off in the configuration ({off})").with_remedies(remedy)
    pause = bus.outbound.lanes[name].flow.pause if scope == "target" and name in bus.outbound.lanes else None
    if pause is not None and pause.by == BY_OPENING_HOURS:
        remedy = change_window(control.names.shown("target", name))
        raise BadRequest(f"{shown} is {pause.reason}. It resumes when the window opens").with_remedies(remedy)
    outdated = await _warn_of_outdated(control, name) if scope == "target" else None
    targets = _list_targets(control, scope, name)
    if scope == "connection":
        for target in targets:
            await _warn_of_outdated(control, target)
    await bus.pauses.resume(scope, name, by=request.get("actor", ""))
    if scope == "connection":
        connections = {item["name"]: item for item in await read_connections(control)}
        bus.services.logins.renew(connections[name]["parts"])
    if connection := bus.pauses.find_paused_connection(scope, name):
        resumed = f"{shown}, but its connection {connection} is still paused"
        return {
            "resumed": resumed,
            "outdated": outdated,
            "next": RESUME.of(scope="connection", name=connection)["command"],
        }
    response: Resumed = {"resumed": shown.rstrip(), "outdated": outdated, "next": "esb status"}
    figures = await control.query(message_queries.targets) if targets else []
    if dead := {item.target: item.dead for item in figures if item.target in targets and item.dead}:
        response["dead"] = dead
    return response


def _list_targets(control: ControlBus, scope: str, name: str) -> list[str]:
    """Returns the targets that the pause of a target or connection concerns."""
    if scope != "connection":
        return [name] if scope == "target" else []
    places = map(control.names.stored_place, control.config.connections[name].uses)
    return [str(place[1]) for place in places if place[0] == "target" and place[1] in control.config.targets]


async def _acknowledge(control: ControlBus, request: ResumeRequest) -> Resumed:
    """Ends a stored notice, also of a stopped bus. Raises NotFound.

    With `seen`, a notice stays for its later messages, and that of a feature stays whole if it has changed. The name of
    a poll's notice is a digest of the page, so it needs no `seen`.
    """
    name = request.get("name", "")
    action = parse_action(request, "acknowledge")
    mark = await control.query(find_mark, request["seen"]) if request.get("seen") else None

    def acknowledge(transaction: Transaction) -> tuple[int, bool]:
        if mark is not None and read_summary_mark(transaction.db, name) not in (None, mark):
            return 1, False
        later = 0 if mark is None else acknowledge_earlier(transaction, name, mark, action)
        return later, not later and acknowledge_notice(transaction, name, action)

    if control.bus is not None:
        await control.bus.notices.wrong_results.save()
    later, was_stored = await control.access.commit(acknowledge)
    if later:
        resumed = f"notice {name}, but it has changed and stays open"
        return {"resumed": resumed, "outdated": None, "later": later, "next": "esb status"}
    effect = ""
    if not was_stored:
        effect = ": from the next poll on, pages of this form count as empty. Other pages are still reported"
        was_stored = await control.access.commit(partial(acknowledge_problem, name=name, action=action))
    if not was_stored:
        raise NotFound(f"there is no notice {name!r:.60}").with_remedies(SHOW_NOTICES.of())
    if control.bus is not None:
        control.bus.notices.forget(name)
    return {"resumed": f"notice {name}{effect}", "outdated": None, "next": "esb status"}


async def _accept_rows(control: ControlBus, request: ResumeRequest) -> Resumed:
    """Lets a SQL lookup use the rows that its database has now, however few they are."""
    name = check_name("lookup", request.get("name", ""), select_database_lookups(control.config))
    await control.require_bus().parts[LookupProbe].accept(name)
    await control.record_action(parse_action(request, "resume"), f"lookup {name}")
    return {"resumed": f"lookup {name}", "outdated": None, "next": "esb status"}


async def _warn_of_outdated(control: ControlBus, target: str) -> UpdateReport | None:
    """Compares a target's waiting deliveries with the running configuration, and logs and returns any differences. A
    failed comparison does not keep the target paused.
    """
    try:
        report = await compare_waiting(control, {"target": target})
    except EsbError as error:
        shown = control.names.shown("target", target)
        log.warning("the waiting deliveries for %s were not compared with the configuration: %s", shown, error)
        return None
    if report["counts"]:
        total = describe_total(translate_names(report, UpdateReport, control.names))
        log.warning("%s. They are sent as they are", total, extra={"component": f"target.{target}"})
    return report if report["counts"] or report["after"] else None


def _find_spec(control: ControlBus, scope: str, name: str) -> RouteSpec | TargetSpec:
    return control.config.routes[name] if scope == "route" else control.config.targets[name]


def _parse_scope(control: ControlBus, request: PauseRequest | ResumeRequest) -> tuple[str, str]:
    scope = request["scope"]
    name = request.get("name", "")
    known: Mapping[str, Iterable[str]] = {
        "target": control.config.targets,
        "route": control.config.routes,
        "connection": control.config.connections,
        "clock": [""],
        "bus": [""],
    }
    return scope, check_name(scope, name, known[scope], control.names)


@post("/drain", seen=NO_PREVIEW, role="admin", ask="workers")
async def drain_bus(control: ControlBus, request: Action) -> Drained:
    """Closes the sources and waits for the deliveries in progress. The process goes on and answers requests."""
    bus = control.require_bus()
    with suppress(EsbError):  # a bus with a full disk can be drained too
        await control.record_action(parse_action(request, "drain"), "bus")
    done = await bus.drain()
    return {"drained": done, "next": "esb status"}
