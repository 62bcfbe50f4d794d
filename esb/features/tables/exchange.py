"""Brings the changes of tables to all workers and nodes. Each applies them itself, and keeps the same history."""

from base64 import b64decode, b64encode
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final, NotRequired, TypedDict

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from esb.admin.api.members import Members
from esb.admin.api.merge_responses import Replies
from esb.admin.changes.approvals import ChangeState
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints import endpoint_of
from esb.admin.endpoints.declarations import NO_PREVIEW, post
from esb.admin.messages.past_configs import running_replanner
from esb.admin.request_parsing import BadRequest
from esb.errors import EsbError
from esb.features.tables import history
from esb.features.tables.aftermath import finish_change
from esb.features.tables.catalog import read_catalog
from esb.features.tables.changes import TableConflict, apply_change, report_trouble
from esb.features.tables.history import TableChange
from esb.features.tables.requests import ExchangeRequest

MAX_OFFER_BYTES: Final = 5_000_000
"""The compressed contents that fit into one request between nodes."""


class OfferedChanges(Struct, frozen=True):
    """Changes of one table that a worker or node sends to the others, the newest first.

    `contents` has the files of the first changes. `is_running` says whether the sender runs the newest change.
    Otherwise the changes are only history.
    """

    changes: list[TableChange]
    contents: list[bytes]
    is_running: bool


_decode_offer: Final = msgspec.msgpack.Decoder(OfferedChanges).decode


class Exchanged(TypedDict):
    """The response to an exchange of table changes.

    `newest` has the time of the last change of each table at the member that responds.
    """

    newest: NotRequired[dict[str, float]]
    offers: list[str]
    notes: list[str]
    warnings: list[str]


async def make_offers(control: ControlBus, known: Mapping[str, float]) -> list[str]:
    """Encodes each table's changes after its time in `known` for other members, as far as one request holds them.

    History and running table are read under one lock, because a member never applies a change that it took as history.
    """
    offers = list[str]()
    room = MAX_OFFER_BYTES
    for name, after in known.items():
        async with control.require_bus().parts[ChangeState].files_lock:
            changes = await control.query(history.read_changes, name, history.MAX_CONTENTS, after)
            table = (await read_catalog(control)).get(name) if changes else None
        contents: list[bytes] = []
        for change in changes:
            content = await control.query(history.read_content, name, change.id)
            if content is None or (len(content) > room and (offers or contents)):
                break
            contents.append(content)
            room -= len(content)
        if contents:
            offer = OfferedChanges(changes, contents, table is not None and table.version == changes[0].after)
            offers.append(b64encode(msgspec.msgpack.encode(offer)).decode())
    return offers


async def exchange(control: ControlBus, offers: Sequence[str] = ()) -> Replies:
    """Synchronises the changes of tables with all other workers and nodes.

    It sends `offers`, and adopts the changes that they have and this store lacks.
    """
    newest = {name: repr(change.at) for name, change in (await control.query(history.read_newest)).items()}
    replies = await Members(control).ask(endpoint_of(answer_exchange), {"newest": newest, "offers": offers})
    await _adopt_all(control, [offer for response in replies.answers.values() for offer in response["offers"]])
    return replies


@post("/tables/exchange", seen=NO_PREVIEW, role="admin", is_slow=True, is_internal=True)
async def answer_exchange(control: ControlBus, request: ExchangeRequest) -> Exchanged:
    """For workers and nodes: exchanges the changes of tables.

    Adopts the offered changes, and responds with those that the sender lacks.
    """
    try:
        newest = {name: change.at for name, change in (await control.query(history.read_newest)).items()}
        known = {name: float(request["newest"].get(name, 0)) for name in newest}
        return {
            **await _adopt_all(control, request["offers"]),
            "newest": newest,
            "offers": await make_offers(control, known),
        }
    except ValueError, msgspec.DecodeError:
        raise BadRequest("this is no request of a worker or node") from None


async def _adopt_all(control: ControlBus, offers: Sequence[str]) -> Exchanged:
    """Adopts the table changes that other members offer, and follows up each change that is applied.

    Running changes come first, because another member may offer the same change as history.
    """
    bus = control.require_bus()
    result: Exchanged = {"offers": [], "notes": [], "warnings": []}
    for offer in sorted(map(_decode_offer, map(b64decode, offers)), key=lambda offer: not offer.is_running):
        before = running_replanner(bus)
        try:
            async with bus.parts[ChangeState].files_lock:
                is_applied = await _adopt(control, offer)
        except EsbError as error:
            result["warnings"].append(f"the last change of {offer.changes[0].name} is not applied here: {error}")
            report_trouble(bus, offer.changes[0].name, result["warnings"][-1])
            continue
        if is_applied:
            # A start or a reload may have brought the rows before their change.
            earlier = offer.changes[len(offer.contents) - 1] if before.config is bus.config else before
            notes, warnings = await finish_change(control, offer.changes[0], earlier)
            result["notes"] += notes
            result["warnings"] += warnings
    return result


async def _adopt(control: ControlBus, offer: OfferedChanges) -> bool:
    """Saves the offered changes of a table, and applies the newest if its sender runs it. Returns whether it did.

    Of two concurrent changes the later one wins, and the status names the replaced one.
    """
    bus = control.require_bus()
    newest = offer.changes[0]
    trouble = ""
    own = await control.query(history.read_changes, newest.name)
    table = (await read_catalog(control)).get(newest.name) if offer.is_running else None
    if (own and own[0].at >= newest.at) or (offer.is_running and table is None):  # this member may get the table later
        return False
    if table is not None:
        if table.version not in {version for item in offer.changes for version in (item.before, item.after)}:
            if not own or own[0].after != table.version:
                raise TableConflict(
                    "this node or worker runs another version of the file. Copy the right version here and apply it"
                )
            if own[0].id not in {item.id for item in offer.changes}:
                trouble = f"a later change on another node has replaced the one by {', '.join(own[0].authors)}"
        await apply_change(bus, replace(newest, before=table.version, replaces=[]), offer.contents[0])
    saved = {item.id for item in own} | (set() if table is None else {newest.id})
    for at, change in enumerate(offer.changes):
        if change.id not in saved:
            content = offer.contents[at] if at < len(offer.contents) else None
            await bus.store.write(partial(history.save_change, change=replace(change, replaces=[]), content=content))
    report_trouble(bus, newest.name, trouble)
    return table is not None
