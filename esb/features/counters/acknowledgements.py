"""Endpoints that list and close the interchanges which are refused or not acknowledged, and their problems."""

from typing import Final, NotRequired, TypedDict

from esb.admin.api.payload_fields import Reason
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints.declarations import get, post
from esb.admin.request_parsing import BadRequest, NotFound, parse_action, parse_limit
from esb.admin.request_types import ActionWithReason, Limited
from esb.admin.serializers import ProblemJson, WithNext, format_time
from esb.engine.store.journal_chain import log_action
from esb.engine.store.outbox.transaction import Transaction
from esb.features.counters import awaited
from esb.features.counters.awaited import AwaitedDocument
from esb.redaction import printable
from esb.remedies import CLOSE_INTERCHANGE, RemedyKind

MAX_PROBLEMS: Final = 20
"""Interchanges that the status names. It counts the older ones."""
_LIST: Final = RemedyKind("List the interchanges", "acks", "/")


class AcksRequest(Limited, total=False):
    """A request for the open interchanges of one target, or of all."""

    target: str


class CloseAcksRequest(ActionWithReason):
    """A request to close interchanges by their ids, or all refused and overdue ones of a target."""

    ids: NotRequired[list[str]]
    target: NotRequired[str | None]


class AwaitedJson(TypedDict):
    """An interchange that is refused, or waits for its acknowledgement."""

    id: str
    title: str
    target: str
    messages: list[str]
    sent: str
    due: str | None
    state: str
    reason: Reason


class AwaitedList(WithNext):
    """The interchanges that are refused, or wait for their acknowledgement."""

    acks: list[AwaitedJson]


class AcksClosed(WithNext):
    """The number of interchanges that were closed."""

    closed: int


@get("/acks")
async def list_acknowledgements(control: ControlBus, request: AcksRequest) -> AwaitedList:
    """The refused interchanges, then the waiting ones by their deadline."""
    limit = parse_limit(request, 100)
    found = await control.query(awaited.read_open, control.current_time, limit, request.get("target"))
    rows: list[AwaitedJson] = [
        {
            "id": item.id,
            "title": item.title,
            "target": item.target,
            "messages": item.messages.split(),
            "sent": format_time(item.sent),
            "due": None if item.due is None else format_time(item.due),
            "state": item.state,
            "reason": item.reason,
        }
        for item in found
    ]
    return {"acks": rows, "next": f"esb trace {rows[0]['messages'][0]}" if rows else ""}


@post("/acks/close", seen="ids")
async def close_acknowledgements(control: ControlBus, request: CloseAcksRequest) -> AcksClosed:
    """Closes interchanges by their ids, or all refused and overdue ones of a target.

    Raises NotFound when this store has none of them.
    """
    ids = request.get("ids", [])
    target = request.get("target")
    action = parse_action(request, "close")
    if not ids and target is None:
        raise BadRequest("name the ids of interchanges, or a target").with_remedies(_LIST.of())

    def close(transaction: Transaction) -> int:
        titles = awaited.close(transaction, ids, target)
        for title in titles:
            log_action(transaction, action, title)
        return len(titles)

    count = await control.access.commit(close)
    if not count:
        raise NotFound("no such interchange is open").with_remedies(_LIST.of())
    return {"closed": count, "next": "esb acks"}


async def acknowledgement_problems(control: ControlBus) -> list[ProblemJson]:
    """A problem for each of the newest refused or overdue interchanges, and one for the rest."""
    found, total = await control.query(awaited.read_problems, control.current_time, MAX_PROBLEMS)
    problems = [_problem(item) for item in found]
    if total > len(found):
        title = f"Older interchanges that are refused or not acknowledged: {total - len(found)}"
        reason = "they are shown when you have closed the newer ones"
        problems.append(
            {"component": "acks", "state": "degraded", "reason": reason, "title": title, "remedies": [_LIST.of()]}
        )
    return problems


def _problem(item: AwaitedDocument) -> ProblemJson:
    first, *others = item.messages.split()
    messages = f"message {first}" + (f" and {len(others)} more" if others else "")
    what = "is refused" if item.state == "refused" else "is not acknowledged in time"
    reason = item.reason or f"the acknowledgement was due at {format_time(item.due or 0.0)}"
    return {
        "component": f"ack.{item.target}.{item.id}",
        "state": "degraded",
        "reason": printable(reason),
        "title": printable(f"{item.title[:1].upper()}{item.title[1:]} ({messages}) {what}"),
        "command": _LIST.of()["command"],
        "remedies": [CLOSE_INTERCHANGE.of(name=item.id)],
    }
