"""Finds, exports and erases the messages of a subject. Neither a response nor the journal repeats its value."""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import Final, TypedDict
from uuid import uuid4

from msgspec.structs import replace

from esb.admin.api.merge_rules import Identity
from esb.admin.control_bus import ControlBus
from esb.admin.messages.message_view import MessageDetails, describe_message
from esb.admin.request_parsing import BadRequest, NotFound, parse_action
from esb.admin.serializers import format_time
from esb.admin.store import message_keys
from esb.admin.store.data_folder import RETIRED_FOLDER
from esb.config.model import Config
from esb.config.sections.part_keys import part_keys
from esb.engine.store.encryption.key_names import read_names
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.journeys import DeliveryRow
from esb.engine.store.outbox.rows import HELD_STATES
from esb.engine.store.sqlite import cursor_table
from esb.errors import StoreError, counted
from esb.features.caller_limits.counts import RETAINED_DAYS, CallerCounts
from esb.features.erasure.erasures import Outcome
from esb.features.erasure.requests import EraseRequest, ExportRequest, SubjectRequest, parse_subject, require_store
from esb.features.erasure.store import erasure, traces
from esb.features.erasure.store.batch_responses import without_response
from esb.features.erasure.store.erasure import Effects, Plan
from esb.features.erasure.store.family import Member, Sources
from esb.features.erasure.store.subject import MIN_DISTINCT_CHARS, Subject

_CALLERS: Final = "SELECT caller FROM caller_day"
_LACKING_KEY: Final = f"""SELECT DISTINCT route, made = 'part' FROM message WHERE body IS NOT NULL AND stage = ''
AND made IN ('source', 'route', 'part') AND state NOT IN {(*HELD_STATES, "dropped")}
AND id NOT IN (SELECT message FROM keyed WHERE name = ?)"""
_TEXTS: Final = {
    "journal": ("SELECT actor, object FROM action", "a record names a user or an object with the value"),
    "pauses": ("SELECT reason FROM pause", "a reason has the value until its pause ends"),
    "reasons": (
        "SELECT reason FROM message WHERE state IN ('quarantined', 'unmatched', 'dead', 'dropped') AND reason <> ''"
        " UNION SELECT error FROM delivery WHERE error <> ''",
        "the reason of another message or delivery has the value",
    ),
    "attempts": ("SELECT params FROM attempt", "a failed attempt of another delivery has the value"),
    "configuration": (
        "SELECT body FROM definition UNION ALL SELECT content FROM draft UNION ALL SELECT content FROM table_change"
        " UNION ALL SELECT key FROM row_use",
        "the configuration or a table has the value, or their history or a draft",
    ),
    "counters": (
        "SELECT name FROM counter UNION ALL SELECT key FROM awaited UNION ALL SELECT title FROM awaited",
        "the name of a counter or an awaited acknowledgement has the value",
    ),
    "groups": ("SELECT key FROM state", "the key of a group or stream with messages of other people has the value"),
}
"""A query for each place, and its line in the receipt."""

MAX_LISTED: Final = 1000
"""Messages of one store that a list has."""
MAX_EXPORTED: Final = 10_000
_RECEIPT: Final = re.compile(r"[0-9a-f]{12,32}")

_ALWAYS: Final = {
    "backups": "backups and copies of the data folder from before the erasure; erase again after a restore",
    "logs": "log lines, traces, notifications of alerts, recordings and exports",
    "other values": "a name or another value of the person in notes, the journal, tables, and messages without the key",
    "sources": "what the sources keep, such as files, mailboxes and tables; a repeat is accepted as a new message",
}


def find_remains(db: sqlite3.Connection, subject: Subject) -> dict[str, str]:
    """A line for each place, by its name. A short value is in many texts by chance, and is not searched in them."""
    rows = [(owner, value) for owner, value in cursor_table.read_values(db) if not owner.startswith("drift.")]
    places = {  # a source would read everything again without its position
        f"the stored position or state of {source}": "it has the value until a newer one replaces it"
        for source in sorted({source for source, value in rows if subject.is_in(value)})
    }
    if any(map(subject.is_in, db.execute(_CALLERS))):
        places["counts of callers"] = f"the name of a caller has the value, until {RETAINED_DAYS} days after its calls"
    if len(subject.value) < MIN_DISTINCT_CHARS:
        return places
    if any(
        map(subject.is_in, read_names(db, "SELECT scope, key FROM ledger UNION ALL SELECT scope, key FROM keyring"))
    ):
        places["idempotency keys"] = "those of shared or other messages have the value until they expire"
    return places | {name: line for name, (query, line) in _TEXTS.items() if any(map(subject.is_in, db.execute(query)))}


def find_unsearched(db: sqlite3.Connection, key: str) -> list[tuple[str, bool]]:
    """The routes with bodies that lack the key and are not searched for its value, and whether these are of parts."""
    return sorted((route, bool(is_part)) for route, is_part in db.execute(_LACKING_KEY, (key,)))


class Item(TypedDict):
    """A message. A `shared` one may have other people's data too. `stays` is the reason why it is not erased now."""

    id: str
    route: str
    state: str
    shared: bool
    stays: str


class Place(TypedDict):
    name: Identity[str]
    what: str


class TargetCounts(TypedDict):
    """`received`: deliveries that the target has or may have. `dropped`: those that waited or were dead. `queued`:
    dropped ones that a broker has, or that were under way."""

    target: Identity[str]
    received: int
    dropped: int
    queued: int


class Counts(TypedDict):
    messages: int
    shared: int
    waiting: int
    held: int
    sent_records: int
    groups: int


class Findings(TypedDict):
    key: str
    stores: list[str]
    counts: Counts
    items: list[Item]
    targets: list[TargetCounts]
    other_spellings: int


class Found(Findings):
    holds: list[str]
    links: list[str]


class Exported(Findings):
    exported: list[MessageDetails]


class Receipt(Findings):
    """`not_purged` says why erased bytes may still be in the files of a store."""

    receipt: str
    erased_at: str
    actor: str
    journal_records: int
    not_purged: list[str]
    not_reached: list[Place]


async def find_subject(control: ControlBus, request: SubjectRequest) -> Found:
    """All that an erasure would do. Nothing is changed, but the search is recorded."""
    subject, sources = await _parse(control, request)
    plan, effects, links = await control.query(_survey, sources, subject, request.get("links", []))
    await _record(control, request, "find subject", subject, plan)
    holds = await control.query(erasure.find_holds, subject)
    return {**await _describe(control, subject, plan, effects), "holds": holds, "links": sorted(links)}


async def export_subject(control: ControlBus, request: ExportRequest) -> Exported:
    """The subject's own messages with their bodies and deliveries. Shared ones are only listed."""
    subject, sources = await _parse(control, request)
    plan, effects, _ = await control.query(_survey, sources, subject, request.get("links", []))
    own = [item for _, item in sorted(plan.family.own.items()) if not item.is_erased]
    if len(own) > MAX_EXPORTED:
        raise BadRequest(f"the subject has {len(own)} messages in one store; an export takes {MAX_EXPORTED}")
    unmasking = {"unmask": subject.removed_from(request["unmask"])} if "unmask" in request else {}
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
    return {**await _describe(control, subject, plan, effects), "exported": exported}


def _without_others(config: Config, row: DeliveryRow) -> DeliveryRow:
    """A delivery without the responses to its batches, which may repeat the data of other people."""
    target, note, reason = config.targets.get(row.target), without_response(row.note), without_response(row.reason)
    if target is not None and target.batch is None and (note, reason) == (row.note, row.reason):
        return row
    return replace(row, note=note, reason=reason, attempt_rows=[replace(item, params={}) for item in row.attempt_rows])


async def erase_subject(control: ControlBus, request: EraseRequest) -> Receipt:
    """Erases the subject in this store, and purges its files. Raises OnHold."""
    subject = await parse_subject(control, request["subject"])
    receipt = request.get("receipt") or uuid4().hex[:12]
    if not _RECEIPT.fullmatch(receipt):
        raise BadRequest("receipt must be 12 to 32 hexadecimal digits")
    action, erasures = _action(request, "erase", subject), require_store(control)[1]
    outcome = await erasures.erase(control.config, subject, request.get("links", []), receipt, action)
    effects = outcome.effects
    effects.queued.update(outcome.under_way)
    if control.bus is not None:
        with suppress(StoreError):  # the maintenance reports it
            await control.bus.parts[CallerCounts].save()
    left = await control.query(find_remains, subject) | await _list_unsearched(control, subject.name)
    return {
        **await _describe(control, subject, outcome.plan, effects),
        "receipt": receipt,
        "erased_at": format_time(control.current_time),
        "actor": action.actor,
        "journal_records": effects.journal,
        "not_purged": [f"{control.node_name('')}: {outcome.not_purged}"] if outcome.not_purged else [],
        "not_reached": [{"name": name, "what": what} for name, what in _list_unreached(control, outcome, left).items()],
    }


async def _list_unsearched(control: ControlBus, key: str) -> dict[str, str]:
    routes = control.config.routes
    return {
        f"messages of {name} without the key": "they may be older than the key, and stay until their retention ends"
        for name, is_part in await control.query(find_unsearched, key)
        if name in routes and key in (part_keys(routes[name]) if is_part else routes[name].keys)
    }


def _list_unreached(control: ControlBus, outcome: Outcome, left: Mapping[str, str]) -> Mapping[str, str]:
    effects = outcome.effects
    places = {f"target {name}": "it has or may have messages" for name in sorted(effects.received | effects.queued)}
    undoing = {route.name for route in control.config.routes.values() if any(step.effect.undoes for step in route.do)}
    sagas = [item.uid for item in effects.asking if item.route in undoing]
    places |= {f"the saga of {uid}": "it has ended where it was, and is not undone" for uid in sagas[:MAX_LISTED]}
    places |= left
    if effects.responses_on_hold:
        places["responses to batches"] = "other members of these batches are under a legal hold, and keep their copies"
    if control.config.bus.broker != "embedded":
        places["queues of the broker"] = "deliveries in them are still sent, and their nodes keep receipts of that"
        if outcome.plan.waiting:
            places["other nodes"] = "their receipts and keys of the messages that are erased later, until they expire"
    data = control.config.data_folder
    if any(
        (folder / RETIRED_FOLDER).is_dir() for folder in (data, *[data.parent.parent] * (data.parent.name == "workers"))
    ):
        places["retired stores"] = f"the folder {RETIRED_FOLDER} in the data folder; it can be deleted"
    return {**places, **_ALWAYS}


async def _parse(control: ControlBus, request: SubjectRequest) -> tuple[Subject, Sources]:
    return await parse_subject(control, request["subject"]), require_store(control)[1].sources(control.config)


def _survey(
    db: sqlite3.Connection, sources: Sources, subject: Subject, links: Collection[str]
) -> tuple[Plan, Effects, set[str]]:
    plan = erasure.plan_erasure(db, sources, subject, links)
    more = traces.find_links(db, plan.family, plan.erased)
    return plan, erasure.count_effects(db, plan), plan.family.links | more


def _action(request: SubjectRequest, name: str, subject: Subject) -> OperatorAction:
    action = parse_action(request, name)
    return replace(action, why=subject.removed_from(action.why))


async def _record(control: ControlBus, request: SubjectRequest, name: str, subject: Subject, plan: Plan) -> None:
    count = counted(len(plan.erased) + len(plan.waiting), "message")
    await control.record_action(_action(request, name, subject), f"subject by {subject.name}: {count}")


async def _describe(control: ControlBus, subject: Subject, plan: Plan, effects: Effects) -> Findings:
    own = sum(row in plan.family.own for row in plan.erased)
    members = [*plan.waiting.values(), *((item, "") for _, item in sorted(plan.erased.items()))]
    keys = await control.query(message_keys.find_keys, subject.value)
    return {
        "key": subject.name,
        "stores": [control.node_name("")],
        "counts": {
            "messages": own, "shared": len(plan.erased) - own, "waiting": len(plan.waiting), "held": effects.held,
            "sent_records": effects.sent_records, "groups": effects.groups,
        },
        "items": [_item(member, plan, why) for member, why in members[:MAX_LISTED]],
        "targets": [
            {"target": name, "received": effects.received[name], "dropped": effects.dropped[name],
             "queued": effects.queued[name]}
            for name in sorted(effects.received | effects.dropped)
        ],
        "other_spellings": sum(name == subject.name and value not in subject.spellings for name, value in keys),
    }  # fmt: skip


def _item(member: Member, plan: Plan, why: str) -> Item:
    is_shared = member.row in plan.family.shared
    return {"id": member.uid, "route": member.route, "state": member.state, "shared": is_shared, "stays": why}
