"""The endpoints that read and verify the journal's chain. Each store has its own chain, so each has its own entry."""

import asyncio
import re
import socket
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, TypedDict

from msgspec import Struct

from esb.admin.access.withheld_fields import ActionText
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints.declarations import get
from esb.admin.monitoring.journal import list_spellings
from esb.admin.request_parsing import BadRequest, parse_limit, parse_past_time
from esb.admin.request_types import RecordsRequest, VerifyRequest
from esb.admin.serializers import format_time
from esb.admin.store.data_folder import RETIRED_FOLDER
from esb.admin.store.journal_check import STEP_RECORDS, VerifiedChain, verify_step
from esb.admin.store_access import Query
from esb.config.locations import bus_data_folder
from esb.engine.store import journal_chain
from esb.engine.store.journal_chain import Link, Record
from esb.engine.store.reader import open_reader, query_store
from esb.engine.store.sqlite.open_checks import DATABASE_NAME
from esb.message.part_names import Names

_POSITION: Final = re.compile(r"(.+):(-?\d{1,18}|end)", re.ASCII)
_HEAD: Final = re.compile(r"(.+):(\d{1,18}):([0-9a-f]{64})", re.ASCII)
_NAME_SEPARATOR: Final = re.compile(", (?:approved by )?")


class RecordJson(TypedDict):
    """One record of the audit log. `time` is `at` as the hash has it."""

    number: int
    at: str
    actor: str
    what: str
    hash: str
    time: str
    digest: str
    salt: ActionText
    object: str
    why: ActionText


class StoreRecord(RecordJson):
    """A record as `esb audit` prints it, with the place that it comes from."""

    store: str
    host: str


class StoreRecords(TypedDict):
    """One page of a store's audit log.

    `position` continues the reading; it ends with `:end` after the last record.
    """

    id: str
    host: str
    records: list[RecordJson]
    position: str


class Records(TypedDict):
    """The response that lists the audit log, with one page for each store."""

    stores: list[StoreRecords]


class FaultJson(TypedDict):
    """The first record at which the hash chain of an audit log is broken."""

    number: int
    kind: str
    text: str


class VerifiedStore(TypedDict):
    """The result of verifying one store's hash chain. `number` and `hash` are those of the last intact record."""

    id: str
    folder: str
    records: int
    expired: int
    redacted: list[int]
    number: int
    hash: str
    fault: FaultJson | None


class Verified(TypedDict):
    """The response to a verification of the audit log, with a result for each store."""

    stores: list[VerifiedStore]


class _Store(Struct, frozen=True):
    """A store whose audit log this process reads."""

    id: str
    folder: Path
    query: Query


def name_both(authors: Sequence[str], approver: str) -> str:
    """Joins the authors and the approver of a change into one actor for the journal. The filter `who` finds each of
    them.
    """
    return ", ".join([*authors, *([f"approved by {approver}"] if approver else [])])


@get("/audit", role="admin", is_slow=True)
async def list_records(control: ControlBus, request: RecordsRequest) -> Records:
    """The records of the audit log with their hashes, by store. A page may be empty although more follow."""
    positions = {found[0]: found[1] for found in _parse(_POSITION, request.get("after", ()), "after")}
    stores = await _find_stores(control)
    return {
        "stores": [await _read_page(store, positions.get(store.id, ""), request, control.names) for store in stores]
    }


async def _read_page(store: _Store, position: str, request: RecordsRequest, names: Names) -> StoreRecords:
    limit = parse_limit(request, 100)
    is_back = "newest" in request
    matches = _build_filter(request, names)
    is_filtered = any(request.get(name) for name in ("who", "what", "q", "since", "until"))
    wanted = STEP_RECORDS if is_filtered else limit
    read = list[Record]()
    if position != "end":
        condition = (f"rowid {'<' if is_back else '>'} ?", int(position)) if position else ("1",)
        read = list(await store.query(journal_chain.read_records, *condition, limit=wanted, newest_first=is_back))
    found = list(filter(matches, read))[:limit]
    last = found[-1].row if len(found) == limit else read[-1].row if len(read) == wanted else "end"
    return {
        "id": store.id,
        "host": socket.gethostname(),
        "records": [_record_json(record) for record in found],
        "position": f"{store.id}:{last}",
    }


def _build_filter(request: RecordsRequest, names: Names) -> Callable[[Record], bool]:
    since = parse_past_time(request.get("since"))
    until = parse_past_time(request.get("until"))
    who = request.get("who")
    what = request.get("what")
    texts = [text.lower() for text in list_spellings(request.get("q") or "", names)]
    return lambda record: (
        (not who or who == record.actor or who in _NAME_SEPARATOR.split(record.actor))
        and (not what or record.what == what)
        and any(text in record.object.lower() or text in record.why.lower() for text in texts)
        and (since is None or record.at >= since)
        and (until is None or record.at < until)
    )


def _record_json(record: Record) -> RecordJson:
    return {
        "number": record.number,
        "at": format_time(record.at),
        "actor": record.actor,
        "what": record.what,
        "hash": record.hash.hex(),
        "time": f"{record.at:.6f}",
        "digest": record.digest.hex(),
        "salt": record.salt.hex(),
        "object": record.object,
        "why": record.why,
    }


@get("/audit/verify", role="admin", is_slow=True)
async def verify_chains(control: ControlBus, request: VerifyRequest) -> Verified:
    """Verifies the hash chain of each store's audit log."""
    given = _parse(_HEAD, request.get("heads", ()), "heads")
    heads = {store: Link(int(number), bytes.fromhex(digits)) for store, number, digits in given}
    return {"stores": [await _verify(store, heads, control.current_time) for store in await _find_stores(control)]}


async def _verify(store: _Store, heads: Mapping[str, Link], now: float) -> VerifiedStore:
    progress = VerifiedChain()
    while not progress.is_done:
        await store.query(verify_step, progress, heads.get(store.id), now)
    fault = progress.fault
    return {
        "id": store.id,
        "folder": str(store.folder),
        "records": progress.records,
        "expired": progress.expired,
        "redacted": progress.redacted,
        "number": progress.link.number,
        "hash": progress.link.hash.hex(),
        "fault": None if fault is None else {"number": fault.number, "kind": fault.kind, "text": fault.text},
    }


def _parse(pattern: re.Pattern[str], texts: Sequence[str], name: str) -> list[tuple[str, ...]]:
    found = [match.groups() for text in texts if (match := pattern.fullmatch(text))]
    if len(found) < len(texts):
        raise BadRequest(f"{name} must have values of an earlier response")
    return found


async def _find_stores(control: ControlBus) -> list[_Store]:
    """Returns the stores whose audit logs this process reads: its own, and for the first worker of a machine also those
    of former workers.
    """
    folder = control.config.data_folder
    data = bus_data_folder(folder)
    is_first = folder == data or folder.name == "1"
    retired = sorted((data / RETIRED_FOLDER).glob(f"*/{DATABASE_NAME}")) if is_first else []
    others = [await asyncio.to_thread(_open_retired, file.parent) for file in retired]
    return [_Store(control.access.node, folder, control.query), *others]


def _open_retired(folder: Path) -> _Store:

    async def query[T](call: Callable[..., T], /, *arguments: Any, **options: Any) -> T:
        return await asyncio.to_thread(query_store, folder, call, *arguments, **options)

    with open_reader(folder) as reader:
        return _Store(reader.node(), folder, query)
