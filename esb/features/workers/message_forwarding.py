"""Serializes messages and forwards them to the worker of the same machine that must accept them."""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from hashlib import sha256
from pathlib import Path
from time import monotonic
from typing import Final, cast
from uuid import uuid4

from msgspec import Struct
from msgspec.structs import replace

from esb.admin.store.source_positions import read_highest_positions
from esb.engine.ingress.forwarding import KnownOutcome, Repeats
from esb.engine.ingress.reading_requests import CHECK_INTERVAL_S
from esb.engine.store.outbox import positions
from esb.engine.store.outbox.idempotency import has_other_body, key_scope, stored_payload
from esb.engine.store.reader import query_each
from esb.engine.store.records import SAVED_ELSEWHERE, Acceptance, NewBody, Stored
from esb.engine.store.sqlite.body_file import StoredBody
from esb.engine.store.sqlite.body_files import MAX_INLINE_BYTES
from esb.engine.store.sqlite.locations import find_stores
from esb.engine.store.staged.released_keys import may_repeat
from esb.engine.store.staged.stages import KeyClaim, KeyHolder, Progress
from esb.engine.store.store import Store
from esb.errors import Busy, Problem, StoreError
from esb.features.cluster.forwarded_messages import AcceptResult, ForwardedMessage, to_error, to_forwarded
from esb.features.workers.ownership import Ownership
from esb.features.workers.worker_group import WorkerGroup
from esb.message.ids import uid_of_source_id
from esb.message.value_rules import SharedKey
from esb.plugin.sources import Accepted, Incoming, PlanResult

HELD_S: Final = 1.0
"""Seconds after its last message in which a partition is taken to be still with this worker."""


class RepeatFinder:
    """Finds repeats for worker `number` after a partition has moved to it. The other stores are not read while the
    worker goes on in a partition behind their positions."""

    def __init__(self, data: Path, number: int) -> None:
        self._data = data
        self._number = number
        self._held: dict[tuple[str, str], tuple[int, float]] = {}

    async def find(self, route: str, source: str, messages: Sequence[Incoming]) -> Repeats:
        """The messages whose ids another worker has. A store that cannot be read must not stop this worker: a repeat is
        then delivered again, with its id."""
        first: dict[str, int] = {}
        last: dict[str, int] = {}
        for message in messages:
            if (position := message.position) is not None and position != SAVED_ELSEWHERE:
                first.setdefault(position.partition, position.offset)
                last[position.partition] = position.offset
        elsewhere: dict[str, int] = {}
        found: Repeats = {}
        if not all(self._continues(source, partition, offset) for partition, offset in first.items()):
            try:
                elsewhere, found = await asyncio.to_thread(self._read_others, route, source, messages)
            except StoreError:
                return {}
        for partition, offset in last.items():
            if offset > elsewhere.get(partition, -1):
                self._held[source, partition] = (offset, monotonic())
            else:
                self._held.pop((source, partition), None)
        return found

    def _continues(self, source: str, partition: str, offset: int) -> bool:
        held = self._held.get((source, partition))
        return held is not None and offset > held[0] and monotonic() - held[1] < HELD_S

    def _read_others(self, route: str, source: str, messages: Sequence[Incoming]) -> tuple[dict[str, int], Repeats]:
        folders = [folder for number, folder in find_stores(self._data).items() if number != self._number]
        elsewhere = read_highest_positions(folders, source)
        uids = {
            at: uid_of_source_id(route, item.id_seed or item.source_id)
            for at, item in enumerate(messages)
            if item.source_id is not None
            and item.position is not None
            and item.position.offset <= elsewhere.get(item.position.partition, -1)
        }
        stored = query_each(folders if uids else (), partial(_compare_stored, uids=uids, messages=messages))
        return elsewhere, {at: found for of_store in stored for at, found in of_store.items()}


def _compare_stored(db: sqlite3.Connection, uids: Mapping[int, str], messages: Sequence[Incoming]) -> Repeats:
    known = positions.find_stored(db, list(uids.values()))
    return {at: _unless_reused(db, known[uid], messages[at]) for at, uid in uids.items() if uid in known}


def _unless_reused(db: sqlite3.Connection, first: Stored, message: Incoming) -> str | Incoming:
    """The uid of a repeat. A message with another body gets the problem for which it is quarantined, and an id with its
    digest."""
    body = message.body
    if message.may_differ or not isinstance(body, bytes):
        return first.uid
    if not has_other_body(db, NewBody(data=body, size=len(body)), b"", first):
        return first.uid
    problem = Problem("M270", f"conflict with another body: message {first.uid} had the same id at the source")
    return replace(message, source_id=f"{message.source_id}/{sha256(body).hexdigest()}", id_seed="", problem=problem)


class AcceptRequest(Struct, frozen=True, tag="take"):
    """Messages of one source, to be accepted in their order."""

    route: str
    source: str
    messages: Sequence[ForwardedMessage]
    ticket: str = ""
    """Names the request in `CallerGone`."""


class CallerGone(Struct, frozen=True, tag="gone"):
    """Says that the caller of a forwarded message no longer waits."""

    ticket: str


class OutcomeRequest(Struct, frozen=True, tag="planned"):
    """Asks for the outcome of planning a message. The reply is sent when planning has ended."""

    uid: str


class StatusRequest(Struct, frozen=True, tag="whereabouts"):
    """Asks for the state of a message, as far as its sender may know it."""

    uid: str


class KeyRequest(Struct, frozen=True, tag="has_key"):
    """Asks whether an idempotency key is stored; with `payload` only if it has this one."""

    route: str
    caller: str
    key: str
    payload: bytes | None = None

    async def answer(self, store: Store) -> bool:
        stored = await store.write(partial(stored_payload, name=(key_scope(self.route, self.caller), self.key)))
        return stored is not None and self.payload in (None, stored)


WorkerRequest = AcceptRequest | CallerGone | OutcomeRequest | StatusRequest | KeyRequest | KeyClaim


class MessageForwarding:
    """Decides which worker must accept a message, and forwards it there."""

    def __init__(self, workers: WorkerGroup, ownership: Ownership, store: Store) -> None:
        self._workers = workers
        self._ownership = ownership
        self._store = store
        self._repeats = RepeatFinder(workers.folder, workers.number)

    def is_planned_first(self, route: str) -> bool:
        """Whether the owner of a route's messages is known only after planning."""
        return self._ownership.is_planned_first(route)

    def owner_before_planning(self, route: str, message: Incoming) -> int | None:
        """The other worker that plans and accepts this message. None when this worker does, or when the owner is not
        known before planning."""
        return self._unless_own(self._ownership.owner_before_planning(route, message))

    def owner_after_planning(self, route: str, message: Incoming, key: str | None) -> int | None:
        """The other worker that must accept a planned message, given its idempotency key; None when this
        worker does."""
        return self._unless_own(self._ownership.owner_after_planning(route, message, key))

    async def with_stored_key(self, acceptance: Acceptance) -> Acceptance:
        """The planned message with the idempotency key that format 1 gave it, if the owner of that key has it. The
        same while that worker is away: the message may be a repeat, so it is refused until the worker is back. A
        SharedKey is not taken unasked, since it may be the key of another message."""
        route, caller = acceptance.message.route, acceptance.message.caller
        key, former = acceptance.key, acceptance.other_key
        if key is None or former is None or not (acceptance.is_by_value and self.is_planned_first(route)):
            return acceptance
        request = KeyRequest(route, caller, str(former), acceptance.payload if type(former) is SharedKey else None)
        owner = self._ownership.owner_of_key(route, caller, former)
        if owner == self._ownership.owner_of_key(route, caller, key):
            return acceptance
        is_own, is_stored = owner == self._workers.number, request.payload is None
        with suppress(Busy, StoreError):
            is_stored = await (request.answer(self._store) if is_own else self._workers.request(owner, request, bool))
        return replace(acceptance, key=request.key, other_key=None) if is_stored else acceptance

    async def claim_at_owner(self, progress: Progress) -> Progress:
        """Claims the key of a released message at the worker that owns it. The message stays in this store. Raises
        StoreError while that worker is away."""
        if (claim := progress.claim) is None:
            return progress
        key = str((await self.with_stored_key(claim.as_acceptance())).key)
        claim, owners = replace(claim, key=key), self._ownership
        owner = owners.group_owners.get(claim.route) or owners.owner_of_key(claim.route, claim.caller, key)
        if owner == self._workers.number:
            return replace(progress, claim=claim)
        claim = replace(claim, may_repeat=await self._store.write(partial(may_repeat, message=progress.message)))
        try:
            holder = await self._workers.request(owner, claim, cast(type[KeyHolder], KeyHolder | None))
        except Busy as error:
            raise StoreError(f"the once key of message {claim.uid} cannot be looked up: {error}") from error
        return replace(progress, claim=claim, key_holder=holder)

    async def find_repeats(self, route: str, source: str, messages: Sequence[Incoming]) -> Repeats:
        """The messages with a position whose ids another worker has stored."""
        return await self._repeats.find(route, source, messages)

    def _unless_own(self, owner: int | None) -> int | None:
        return None if owner == self._workers.number else owner

    async def forward(
        self, owner: int, route: str, source: str, messages: Sequence[Incoming]
    ) -> list[Accepted | Exception]:
        """Returns the owner's result for each message once it has committed them. While the owner is away every result
        is Busy."""
        files: list[str] = []
        is_abandoned = messages[0].is_abandoned if len(messages) == 1 else None
        ticket = uuid4().hex if is_abandoned else ""
        watcher = is_abandoned and asyncio.ensure_future(self._watch_caller(owner, ticket, is_abandoned))
        try:
            packed = [await self._pack(message, files) for message in messages]
            results = await self._workers.request(
                owner, AcceptRequest(route, source, packed, ticket), list[AcceptResult]
            )
        except (Busy, StoreError) as error:
            return [error] * len(messages)
        finally:
            self._store.bodies.remove(files)
            if watcher:
                watcher.cancel()
        for message, result in zip(messages, results, strict=True):
            if not result.kind:
                self.save_checkpoint(source, message)
        return [self._to_accepted(owner, message, result) for message, result in zip(messages, results, strict=True)]

    async def _watch_caller(self, owner: int, ticket: str, is_abandoned: Callable[[], bool]) -> None:
        """Tells the owner when the caller has gone. A large message may reach the owner after the first try."""
        with suppress(Busy, StoreError):
            while not (is_abandoned() and await self._workers.request(owner, CallerGone(ticket), bool)):
                await self._store.clock.sleep(CHECK_INTERVAL_S)

    def save_checkpoint(self, source: str, message: Incoming) -> None:
        """Saves the position of the source after a message that is on disk, for the worker that runs the source
        next."""
        if message.checkpoint is not None:
            self._workers.save_checkpoint(source, message.checkpoint)

    async def _pack(self, message: Incoming, files: list[str]) -> ForwardedMessage:
        """Describes the message for the other worker. A large body is passed as a file; a file written here is added to
        `files`."""
        body, file = b"", ""
        if isinstance(message.body, Path):
            file = str(message.body.absolute())
        elif isinstance(message.body, StoredBody):
            file = str(message.body.file.folder.absolute() / message.body.file.name)
        elif isinstance(message.body, bytes) and len(message.body) <= MAX_INLINE_BYTES:
            body = message.body
        else:
            stored = await self._store.bodies.write(message.body)
            body = stored.data or b""
            if stored.file is not None:
                files.append(stored.file)
                file = str(self._store.bodies.folder.absolute() / stored.file)
        return to_forwarded(message, body, file)

    def _to_accepted(self, owner: int, message: Incoming, result: AcceptResult) -> Accepted | Exception:
        if result.kind:
            return to_error(result)
        planned: Callable[[], Awaitable[PlanResult]] | None = None
        if result.outcome is not None:
            planned = KnownOutcome(result.outcome)
        elif message.source_id is not None:
            planned = partial(self._workers.request, owner, OutcomeRequest(result.id), PlanResult)
        return Accepted(
            id=result.id, duplicate=result.duplicate, reply=result.reply, planned=planned, version=result.version
        )
