"""The endpoint for the journal of actions."""

from typing import Literal, TypedDict

import msgspec
from msgspec import Struct

from esb.admin.access.withheld_fields import ActionText
from esb.admin.api.merge_rules import LastEvents
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints.declarations import get
from esb.admin.request_parsing import BadRequest, parse_limit, parse_past_time
from esb.admin.request_types import JournalRequest
from esb.admin.serializers import format_time
from esb.admin.store import message_queries
from esb.engine.store.config_changes import TABLE_CHANGE, read_changed_tables
from esb.engine.store.journal_chain import OperatorAction
from esb.message.part_names import Names


class ActionJson(TypedDict):
    at: str
    actor: str
    what: str
    object: str
    why: ActionText


class Journal(TypedDict):
    actions: LastEvents[ActionJson]


class _Attempt(Struct, frozen=True):
    """A record for the audit log that another process hands in: a view, a sign-in, a refusal or a backup."""

    what: Literal["view payloads", "view keys", "sign in", "refused login", "refused request", "backup"]
    actor: str
    object: str
    why: str = ""


def parse_record(body: bytes) -> tuple[OperatorAction, str]:
    """A view, a sign-in, a refusal or a backup that another process hands in, with its object. Raises BadRequest."""
    try:
        given = msgspec.json.decode(body, type=_Attempt)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise BadRequest(f"this is no record of the audit log: {error}") from None
    return OperatorAction(what=given.what, actor=given.actor, why=given.why), given.object


def list_spellings(text: str, names: Names) -> set[str]:
    """The searched text, and the same with the stored name of a renamed part, which the journal has."""
    bare = [f"{kind} {names.stored(kind, text)}" for kind in ("route", "target") if names.stored(kind, text) != text]
    return {text, names.inverse.in_text(text), *bare}


@get("/actions")
async def list_actions(control: ControlBus, request: JournalRequest) -> Journal:
    """The actions of operators, the newest first."""
    rows = await control.query(
        message_queries.actions,
        parse_limit(request, 100),
        texts=list_spellings(request.get("q") or "", control.names),
        actor=request.get("who") or None,
        what=request.get("what") or None,
        since=parse_past_time(request.get("since")),
        until=parse_past_time(request.get("until")),
    )
    tables = await control.query(read_changed_tables, [row.object for row in rows if row.what == TABLE_CHANGE])
    objects = [f"table {tables[row.object]}" if row.object in tables else row.object for row in rows]
    return {
        "actions": [
            {"at": format_time(row.at), "actor": row.actor, "what": row.what, "object": name, "why": row.why}
            for row, name in zip(rows, objects, strict=True)
        ]
    }
