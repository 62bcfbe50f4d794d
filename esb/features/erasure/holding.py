"""Places, lists and releases legal holds."""

import re
import sqlite3
from typing import Final, TypedDict

from msgspec.structs import replace

from esb.admin.api.merge_rules import Identity
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints.declarations import NO_PREVIEW, get, post
from esb.admin.request_parsing import BadRequest, NotFound, parse_action
from esb.admin.request_types import NoParameters
from esb.admin.serializers import format_time
from esb.engine.store.journal_chain import OperatorAction, log_action
from esb.engine.store.outbox.transaction import Transaction
from esb.errors import Conflict
from esb.features.erasure.erasing import Place, list_unseen
from esb.features.erasure.late_keys import compute_late_keys
from esb.features.erasure.requests import HoldRequest, ReleaseHoldRequest, parse_subject, require_store
from esb.features.erasure.store import holds
from esb.features.erasure.store.holds import MAX_HOLDS, Hold
from esb.message.part_names import Names

_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")


class HoldJson(TypedDict):
    """A legal hold in a response.

    `on` is the route, or the name of the subject's key. `stores` is the number of stores that have the hold.
    """

    name: Identity[str]
    on: str
    since: str
    actor: str
    why: str
    messages: int
    stores: int


class WaitingErasure(TypedDict):
    """An erasure by the id of its receipt, with the number of messages that it waits for."""

    name: Identity[str]
    messages: int


class Holds(TypedDict):
    """The legal holds and the unfinished erasures. `stores` is the number of stores that have responded."""

    holds: list[HoldJson]
    erasures: list[WaitingErasure]
    stores: int


class Placed(Holds):
    """The response to placing a legal hold: all holds, and in `not_seen` the messages that its business key cannot
    find.
    """

    not_seen: list[Place]


class Released(TypedDict):
    """The name of a legal hold that has ended."""

    released: str


@get("/subject/holds", role="admin", is_slow=True)
async def list_holds(control: ControlBus, request: NoParameters) -> Holds:
    """The holds without their values, and the erasures that are not complete."""
    return await control.query(_read_holds, control.names)


def _read_holds(db: sqlite3.Connection, names: Names) -> Holds:
    listed: list[HoldJson] = [
        {
            "name": hold.name,
            "on": _describe(replace(hold, route=names.shown("route", hold.route))),
            "since": format_time(hold.since),
            "actor": hold.actor,
            "why": hold.why,
            "messages": holds.count_covered(db, hold),
            "stores": 1,
        }
        for hold in holds.read_holds(db)
    ]
    waiting: list[WaitingErasure] = [{"name": name, "messages": n} for name, n in holds.count_waiting(db)]
    return {"holds": listed, "erasures": waiting, "stores": 1}


def _describe(hold: Hold) -> str:
    return f"route {hold.route}" if hold.subject is None else f"subject by {hold.subject.name}"


@post("/subject/hold", seen=NO_PREVIEW, role="admin", is_slow=True)
async def place_hold(control: ControlBus, request: HoldRequest) -> Placed:
    """Places a legal hold on the messages of a subject or a route.

    The same hold again changes nothing, so that a store that lacks it can get it.
    """
    store, erasures = require_store(control)
    action = parse_action(request, "hold")
    hold = await _parse_hold(control, request, action)

    def change(transaction: Transaction) -> None:
        known = {item.name: item for item in holds.read_holds(transaction.db)}
        if (other := known.get(hold.name)) is None:
            if len(known) >= MAX_HOLDS:
                raise BadRequest(f"there are {MAX_HOLDS} holds already, which is the limit. Release one first")
            holds.save_hold(transaction, hold)
            log_action(transaction, replace(action, why=hold.why), f"hold {hold.name} on {_describe(hold)}")
        elif (other.route, other.subject) != (hold.route, hold.subject):
            raise Conflict(
                f"the hold {hold.name} is on something else: another subject or route. Choose another name", code="C811"
            )

    await store.write(change)
    not_seen: list[Place] = []
    if hold.subject is not None:
        late = await compute_late_keys(control, hold.subject.name, save=True)
        not_seen = await list_unseen(control, hold.subject.name, late, hold.subject.value)
    await erasures.list_held(control.config, at_once=True)
    return {**await list_holds(control, {}), "not_seen": not_seen}


async def _parse_hold(control: ControlBus, request: HoldRequest, action: OperatorAction) -> Hold:
    name = request["name"]
    route = request.get("route") or ""
    if not _NAME.fullmatch(name) or not action.why.strip() or bool(route) == ("subject" in request):
        raise BadRequest("a hold needs a name (letters, digits, . _ -), a reason, and either a subject or a route")
    hold = Hold(name=name, route=route, actor=action.actor, why=action.why, since=control.current_time)
    if route:
        await control.check_known("route", route)
        return hold
    subject = await parse_subject(control, request["subject"] or "")
    if subject.is_in(name):
        raise BadRequest("the name of a hold stays in the audit log, so it must not have the subject's value")
    return replace(hold, subject=subject, why=subject.removed_from(hold.why))


@post("/subject/release", seen=NO_PREVIEW, role="admin", is_slow=True)
async def release_hold(control: ControlBus, request: ReleaseHoldRequest) -> Released:
    """Ends a hold: retention and waiting erasures then delete its messages."""
    name = request["name"]
    action = parse_action(request, "release hold")
    if not action.why.strip():
        raise BadRequest("releasing a hold needs a reason")

    def change(transaction: Transaction) -> None:
        if not holds.delete_hold(transaction, name):
            raise NotFound(f"there is no hold {name!r:.70}")
        log_action(transaction, action, f"hold {name}")

    await control.access.commit(change)
    require_store(control)[1].finish_soon()
    return {"released": name}
