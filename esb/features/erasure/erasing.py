"""Finds, exports and erases the messages of a subject. Neither a response nor the journal repeats its value."""

import re
import sqlite3
from collections.abc import Collection, Mapping
from contextlib import suppress
from itertools import islice
from math import inf
from pathlib import Path
from typing import Final, TypedDict
from uuid import uuid4

from msgspec.structs import replace

from esb.admin.api.merge_rules import Identity
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints.declarations import NO_PREVIEW, post
from esb.admin.messages.message_view import MessageDetails, describe_message
from esb.admin.request_parsing import BadRequest, NotFound, parse_action
from esb.admin.serializers import format_time
from esb.admin.store import message_keys
from esb.admin.store.data_folder import RETIRED_FOLDER
from esb.config.locations import bus_data_folder
from esb.config.model import Config
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.journeys import DeliveryRow
from esb.errors import StoreError, counted
from esb.features.caller_limits.counts import CallerCounts
from esb.features.cluster.status import count_unstored
from esb.features.erasure.erasures import ErasureOutcome, describe_sources
from esb.features.erasure.late_keys import LateKeys, compute_late_keys
from esb.features.erasure.proof import INBOX_NOT_SEARCHED, FinalSearch, Proof
from esb.features.erasure.requests import (
    EraseRequest,
    ExportRequest,
    KeysRequest,
    SearchRequest,
    SubjectRequest,
    check_key,
    parse_subject,
    require_store,
)
from esb.features.erasure.store import erasure, traces
from esb.features.erasure.store.batch_responses import without_response
from esb.features.erasure.store.erasure import Effects, ErasureScope
from esb.features.erasure.store.family import RelatedMessage, Sources
from esb.features.erasure.store.subject import Subject
from esb.features.erasure.store.tokens import UNUSED_KEY_ADVICE, find_other_tokens, has_encrypted_fields

FIND_KEYS_S: Final = 10.0
"""Seconds for which a search in a running bus computes the keys of older messages."""
MAX_SEARCHES: Final = 8
"""Erasures whose last search is kept, so that a request can let it go on."""
_ROUTES: Final = "SELECT route, count(*) FROM message WHERE made = 'source' AND cause <> 'erased' GROUP BY route"
MAX_LISTED: Final = 1000
"""Messages of one store that a list has."""
MAX_NAMED_BACKUPS: Final = 10
_BACKUPS: Final = "SELECT object FROM action WHERE what = 'backup' ORDER BY rowid DESC"
MAX_EXPORTED: Final = 10_000
_RECEIPT: Final = re.compile(r"[0-9a-f]{12,32}")

_ALWAYS: Final = {
    "backups": "backups and copies of the data folder from before the erasure. Erase again after a restore",
    "logs": "log lines, traces, notifications of alerts, recordings and exports",
    "other values": "a name or other value of the person in notes, the audit log, tables, and messages without the key",
    "sources": "what the sources keep, such as files, mailboxes and tables. A repeat is accepted as a new message",
}


class Item(TypedDict):
    """A message that was found for a subject. A `shared` one may have other people's data too. `stays` is the reason
    why it is not erased now.
    """

    id: str
    route: str
    state: str
    shared: bool
    stays: str


class Place(TypedDict):
    """A place that a search or an erasure does not reach, and `what` may be there."""

    name: Identity[str]
    what: str


class TargetCounts(TypedDict):
    """The numbers of a subject's deliveries to one target.

    `received`: deliveries that the target has or may have. `dropped`: those that waited or were dead. `queued`: dropped
    ones that a broker has, or that were under way.
    """

    target: Identity[str]
    received: int
    dropped: int
    queued: int


class Counts(TypedDict):
    """The numbers of messages, records and groups that an erasure concerns."""

    messages: int
    shared: int
    waiting: int
    held: int
    sent_records: int
    groups: int


class Findings(TypedDict):
    """What the stores have of a subject. `not_seen` are the messages that cannot be found by the key."""

    key: str
    stores: list[str]
    counts: Counts
    items: list[Item]
    targets: list[TargetCounts]
    other_spellings: int
    not_seen: list[Place]


class Found(Findings):
    """The response to a search for a subject, with its legal holds and the links to other stores.

    `inboxes` have messages that no store has yet.
    """

    inboxes: list[Place]
    holds: list[str]
    links: list[str]


class Exported(Findings):
    """The export of a subject's own messages."""

    exported: list[MessageDetails]
    inboxes: list[Place]


class ErasureReceipt(Findings, Proof):
    """The receipt of an erasure: what was erased, what is left, and what was not reached.

    `not_purged` says why erased bytes may still be in the files of a store.
    """

    receipt: str
    erased_at: str
    actor: str
    journal_records: int
    not_purged: list[str]
    not_reached: list[Place]


class SavedKeys(TypedDict):
    """The number of messages that have got keys, by route."""

    saved: dict[str, int]
    not_seen: list[Place]


@post("/subject/keys", seen=NO_PREVIEW, role="admin", is_slow=True)
async def save_keys(control: ControlBus, request: KeysRequest) -> SavedKeys:
    """Computes a business key for the messages that were stored before their route had it."""
    name = request["name"]
    await check_key(control, name)
    late = await compute_late_keys(control, name, save=True)
    await control.record_action(parse_action(request, "compute keys"), f"key {name}")
    return {"saved": dict(+late.saved), "not_seen": await list_unseen(control, name, late)}


async def list_unseen(control: ControlBus, key: str, late: LateKeys, value: str = "") -> list[Place]:
    """Lists the routes whose messages a search for a person by this business key would miss, each with the cause.

    `value` is the sought one.
    """
    sources = describe_sources(control.config, control.access.bodies)
    reached = {*sources.keyed_routes.get(key, ()), *sources.subscribers}
    stored = await control.query(lambda db: db.execute(_ROUTES).fetchall())
    causes: Mapping[str, Collection[str]] = {
        f"the route has no key {key}": [route for route, _ in stored if route not in reached],
        "they lack the key, and cannot be read to compute it": +late.unreadable,
        "they lack the key, and their bodies are deleted": late.pruned,
        f"they lack the key, and are too many to compute it now. Run esb subject keys {key}": late.skipped,
    }
    routes = sorted({route for some in causes.values() for route in some})
    places: list[Place] = [
        {
            "name": f"messages of {control.names.shown('route', route)}",
            "what": "; ".join(text for text, some in causes.items() if route in some),
        }
        for route in routes
    ]
    if problems := sources.tokens.problems:
        places.append({"name": "tokens", "what": f"they cannot be computed: {'; '.join(problems)}"})
    others = sources.tokens.finder_of_others(value)(repr([keys.get(key) for keys in late.keys.values()]).encode())
    for head in sorted(others.union(*(await control.query(find_other_tokens, sources.tokens, key, value)).values())):
        what = f"messages have them as {key}, and the search did not use their key. {UNUSED_KEY_ADVICE}"
        places.append({"name": f"tokens of {head}", "what": what})
    return places


@post("/subject/find", seen=NO_PREVIEW, role="admin", is_slow=True)
async def find_subject(control: ControlBus, request: SubjectRequest) -> Found:
    """The messages of a subject, and what an erasure would do; repeat it while it gives new links.

    Nothing is changed, but the search is recorded.
    """
    inboxes = await _list_inboxes(control)
    subject, sources, late = await _parse(control, request)
    plan, effects, links = await control.query(_survey, sources, subject, request.get("links", []))
    await _record(control, request, "find subject", subject, plan)
    holds = await control.query(erasure.find_holds, subject)
    findings = await _describe(control, subject, plan, effects, late)
    return {**findings, "holds": holds, "links": sorted(links), "inboxes": inboxes}


@post("/subject/export", seen=NO_PREVIEW, role="admin", payloads="always", is_slow=True)
async def export_subject(control: ControlBus, request: ExportRequest) -> Exported:
    """The subject's own messages with their bodies and deliveries. Shared ones are only listed."""
    inboxes = await _list_inboxes(control)
    subject, sources, late = await _parse(control, request)
    plan, effects, _ = await control.query(_survey, sources, subject, request.get("links", []))
    own = [item for _, item in sorted(plan.family.own.items()) if not item.is_erased]
    if len(own) > MAX_EXPORTED:
        raise BadRequest(
            f"the subject has {len(own)} messages in one store, but an export takes at most {MAX_EXPORTED}"
        )
    unmask = request.get("unmask")
    unmasking = {} if unmask is None else {"unmask": subject.removed_from(unmask)}
    redactor = await control.redactor({**request, **unmasking}, f"subject by {subject.name}")  # type: ignore[typeddict-item]
    await _record(control, request, "export subject", subject, plan)
    exported = []
    for item in own:
        try:
            journey = await control.past_configs.read_journey(item.uid)
        except NotFound:  # it was pruned just now
            continue
        journey = replace(journey, deliveries=[_without_others(control.config, row) for row in journey.deliveries])
        exported.append(await describe_message(control, journey, redactor, None, with_body=True))
    findings = await _describe(control, subject, plan, effects, late)
    return {**findings, "exported": exported, "inboxes": inboxes}


async def _list_inboxes(control: ControlBus) -> list[Place]:
    """Lists the broker's queues with forwarded messages that no store has yet, and that a search therefore misses.

    Call it before the store is read, or a message that moves there meanwhile would be in neither.
    """
    return [
        {"name": f"inbox.{control.names.shown('route', name)}", "what": INBOX_NOT_SEARCHED}
        for name in await count_unstored(control)
    ]


def _without_others(config: Config, row: DeliveryRow) -> DeliveryRow:
    """A delivery without the responses to its batches, which may repeat the data of other people."""
    target = config.targets.get(row.target)
    note = without_response(row.note)
    reason = without_response(row.reason)
    if target is not None and target.batch is None and (note, reason) == (row.note, row.reason):
        return row
    return replace(row, note=note, reason=reason, attempt_rows=[replace(item, params={}) for item in row.attempt_rows])


@post("/subject/erase", seen="links", role="admin", is_slow=True)
async def erase_subject(control: ControlBus, request: EraseRequest) -> ErasureReceipt:
    """Erases the subject in this store, purges its files, and begins the search for what is left. Raises OnHold."""
    subject = await parse_subject(control, request["subject"])
    receipt = _parse_receipt(request)
    action = _action(request, "erase", subject)
    erasures = require_store(control)[1]
    late = await compute_late_keys(control, subject.name, save=True)
    outcome = await erasures.erase(control.config, subject, request.get("links", []), receipt, action)
    effects = outcome.effects
    effects.queued.update(outcome.in_flight)
    if control.bus is not None:
        with suppress(StoreError):  # the maintenance reports it
            await control.bus.parts[CallerCounts].save()
    erasures.searches.pop((receipt, subject), None)
    proof = await _search(control, request, subject, receipt, late)
    unreached = {**await control.query(_list_backups, subject), **_list_unreached(control, outcome)}
    return {
        **await _describe(control, subject, outcome.plan, effects, late),
        **proof,
        "receipt": receipt,
        "erased_at": format_time(control.current_time),
        "actor": action.actor,
        "journal_records": effects.journal,
        "not_purged": [f"{control.node_name('')}: {outcome.not_purged}"] if outcome.not_purged else [],
        "not_reached": [{"name": name, "what": what} for name, what in unreached.items()],
    }


@post("/subject/search", seen=NO_PREVIEW, role="admin", is_slow=True)
async def search_subject(control: ControlBus, request: SearchRequest) -> Proof:
    """Continues the search at the end of an erasure; repeat it until is_searched is true."""
    return await _search(control, request, await parse_subject(control, request["subject"]), _parse_receipt(request))


async def _search(
    control: ControlBus, request: SearchRequest, subject: Subject, receipt: str, late: LateKeys | None = None
) -> Proof:
    """Begins or continues the search for what an erasure has left, and returns its state. The audit log gets the final
    result, with the places that the operator has accepted.
    """
    searches = require_store(control)[1].searches
    if (receipt, subject) not in searches:
        late = late or await compute_late_keys(control, subject.name, save=False)
        unstored = await count_unstored(control)
        searches[receipt, subject] = FinalSearch(control.config, subject, (+late.unreadable).items())
        searches[receipt, subject].add_inboxes(unstored)
    search = searches[receipt, subject]
    for name in list(searches)[:-MAX_SEARCHES]:
        del searches[name]
    await search.proceed(control)
    proof = search.describe(request.get("accept", ()))
    left, accepted = (", ".join(item["name"] for item in some) for some in (proof["remains"], proof["accepted"]))
    result = f"receipt {receipt}: left: {left or 'nothing'}; accepted: {accepted or 'nothing'}"
    if proof["is_searched"] and result != search.recorded:
        await control.record_action(_action(request, "check erasure", subject), result)
        search.recorded = result
    return proof


def _parse_receipt(request: SearchRequest) -> str:
    receipt = request.get("receipt") or uuid4().hex[:12]
    if not _RECEIPT.fullmatch(receipt):
        raise BadRequest("receipt must be 12 to 32 hexadecimal digits")
    if request.get("accept") and not request.get("reason", "").strip():
        raise BadRequest("accepting a place needs a reason")
    return receipt


def _list_backups(db: sqlite3.Connection, subject: Subject) -> Mapping[str, str]:
    """The newest backups of the journal that are still in their place. They are outside of the store, like a target,
    and so no obstacle to an erasure."""
    recorded = dict.fromkeys(folder for (folder,) in db.execute(_BACKUPS))
    present = islice((folder for folder in recorded if _may_exist(Path(folder))), MAX_NAMED_BACKUPS)
    return {f"backup {subject.removed_from(folder)}": "it is not searched, and may have the data" for folder in present}


def _may_exist(folder: Path) -> bool:
    try:
        return folder.exists()
    except OSError:
        return True


def _list_unreached(control: ControlBus, outcome: ErasureOutcome) -> Mapping[str, str]:
    """Lists the places that an erasure cannot reach, such as targets and backups, each with what may be there."""
    effects = outcome.effects
    targets = sorted(control.names.shown("target", name) for name in effects.received | effects.queued)
    places = {f"target {name}": "it has or may have messages" for name in targets}
    undoing = {route.name for route in control.config.routes.values() if any(step.effect.undoes for step in route.do)}
    sagas = [item.uid for item in effects.asking if item.route in undoing]
    places |= {f"the saga of {uid}": "it has ended where it was, and is not undone" for uid in sagas[:MAX_LISTED]}
    if outcome.plan.waiting_copies.mentions:
        places["fields of other messages"] = "they have the value, and are not delivered yet or are held"
    if outcome.plan.waiting_copies.responses:
        places["responses to batches"] = "other members of these batches are under a legal hold, and keep their copies"
    if control.config.bus.broker != "embedded":
        places["queues of the broker"] = "deliveries in them are still sent, and their nodes keep receipts of that"
        if outcome.plan.waiting:
            places["other nodes"] = "their receipts and keys of the messages that are erased later, until they expire"
    if (bus_data_folder(control.config.data_folder) / RETIRED_FOLDER).is_dir():
        places["retired stores"] = f"the folder {RETIRED_FOLDER} in the data folder. You can delete it"
    if has_encrypted_fields(control.config):
        places["encrypted fields"] = "the value is not found where a message has it only in an encrypted field"
    return {**places, **_ALWAYS}


async def _parse(control: ControlBus, request: SubjectRequest) -> tuple[Subject, Sources, LateKeys]:
    """Parses the subject of a request, and prepares the search for it. The keys of older messages are computed for this
    request alone, and are not saved.
    """
    subject = await parse_subject(control, request["subject"])
    late = await compute_late_keys(control, subject.name, save=False, seconds=FIND_KEYS_S if control.bus else inf)
    return subject, replace(describe_sources(control.config, control.access.bodies), late_keys=late.keys), late


def _survey(
    db: sqlite3.Connection, sources: Sources, subject: Subject, links: Collection[str]
) -> tuple[ErasureScope, Effects, set[str]]:
    """Plans an erasure without changing anything. Returns the plan, its effects, and the references by which other
    stores find their related data.
    """
    plan = erasure.plan_erasure(db, sources, subject, links)
    more = traces.find_links(db, plan.family, plan.erased)
    return plan, erasure.count_effects(db, plan), plan.family.links | more


def _action(request: SubjectRequest | SearchRequest, name: str, subject: Subject) -> OperatorAction:
    action = parse_action(request, name)
    return replace(action, why=subject.removed_from(action.why))


async def _record(
    control: ControlBus, request: SubjectRequest, name: str, subject: Subject, plan: ErasureScope
) -> None:
    count = counted(len(plan.erased) + len(plan.waiting), "message")
    await control.record_action(_action(request, name, subject), f"subject by {subject.name}: {count}")


async def _describe(
    control: ControlBus, subject: Subject, plan: ErasureScope, effects: Effects, late: LateKeys
) -> Findings:
    own = sum(row in plan.family.own for row in plan.erased)
    members = [*plan.waiting.values(), *((item, "") for _, item in sorted(plan.erased.items()))]
    keys = await control.query(message_keys.find_keys, subject.value)
    return {
        "key": subject.name,
        "stores": [control.node_name("")],
        "counts": {
            "messages": own,
            "shared": len(plan.erased) - own,
            "waiting": plan.waits,
            "held": effects.held,
            "sent_records": effects.sent_records,
            "groups": effects.groups,
        },
        "items": [_item(member, plan, why) for member, why in members[:MAX_LISTED]],
        "targets": [
            {
                "target": name,
                "received": effects.received[name],
                "dropped": effects.dropped[name],
                "queued": effects.queued[name],
            }
            for name in sorted(effects.received | effects.dropped)
        ],
        "other_spellings": sum(name == subject.name and value not in subject.spellings for name, value in keys),
        "not_seen": await list_unseen(control, subject.name, late, subject.value),
    }


def _item(member: RelatedMessage, plan: ErasureScope, why: str) -> Item:
    is_shared = member.row in plan.family.shared
    return {"id": member.uid, "route": member.route, "state": member.state, "shared": is_shared, "stays": why}
