"""The names by which people know messages: their business keys, such as "order 4711"."""

from collections.abc import Iterable
from typing import TypedDict

from esb.admin.access.redactor import Redactor
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints import scopes
from esb.admin.endpoints.declarations import get
from esb.admin.messages.message_words import MAX_NAMED_IDS, format_name
from esb.admin.request_parsing import BadRequest
from esb.admin.request_types import NamesRequest
from esb.admin.store import message_keys


class MessageNames(TypedDict):
    names: dict[str, str]


@get("/names", scope=scopes.SEE_NAMES)
async def list_names(control: ControlBus, request: NamesRequest) -> MessageNames:
    """The names of these messages or deliveries by their ids."""
    ids = request.get("ids", [])
    if len(ids) > MAX_NAMED_IDS:
        raise BadRequest(f"one request names at most {MAX_NAMED_IDS} messages")
    return {"names": await name_messages(control, ids)}


async def name_messages(control: ControlBus, ids: Iterable[str]) -> dict[str, str]:
    """The name for each id of a message or a delivery. Hidden keys are no part of a name, and a message without
    another key is left out."""
    wanted = list(ids)
    redactor = Redactor(control.config)
    names = {}
    for row in await control.query(message_keys.read_messages, [item[:36] for item in wanted]):
        names[row.uid] = format_name(redactor.redact_keys(row.route, row.keys))
    return {item: name for item in wanted if (name := names.get(item[:36]))}
