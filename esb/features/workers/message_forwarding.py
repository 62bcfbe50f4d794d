"""Serializes messages and forwards them to the worker of the same machine that must accept them."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import cast
from uuid import uuid4

from msgspec import Struct
from msgspec.structs import replace

from esb.engine.ingress.forwarding import KnownOutcome
from esb.engine.ingress.reading_requests import CHECK_INTERVAL_S
from esb.engine.register.owners import RoutePlaces
from esb.engine.store.sqlite.body_file import StoredBody
from esb.engine.store.sqlite.body_files import MAX_INLINE_BYTES
from esb.engine.store.staged.released_keys import may_repeat
from esb.engine.store.staged.stages import KeyClaim, KeyHolder, StageProgress
from esb.engine.store.store import Store
from esb.errors import Busy, StoreError
from esb.features.cluster.forwarded_messages import AcceptResult, ForwardedMessage, to_error, to_forwarded
from esb.features.workers.ownership import Ownership
from esb.features.workers.repeats.by_content import DigestRequest
from esb.features.workers.repeats.by_key import KeyRequest
from esb.features.workers.repeats.finder import OutcomeAtWorker, OutcomeRequest, RepeatFinder
from esb.features.workers.worker_group import WorkerGroup
from esb.message.values.filled_key import FilledKey
from esb.plugin.sources import Accepted, Incoming, PlanResult


class AcceptRequest(Struct, frozen=True, tag="take"):
    """Messages of one source, to be accepted in their order."""

    route: str
    source: str
    messages: Sequence[ForwardedMessage]
    ticket: str = ""
    """Names the request in `CallerGone`."""
    places: RoutePlaces | None = None
    """The places of the route at the sender, for `Ownership.learn`."""


class CallerGone(Struct, frozen=True, tag="gone"):
    """Says that the caller of a forwarded message no longer waits."""

    ticket: str


class StatusRequest(Struct, frozen=True, tag="whereabouts"):
    """Asks for the state of a message, as far as its sender may know it."""

    uid: str


WorkerRequest = AcceptRequest | CallerGone | OutcomeRequest | StatusRequest | KeyRequest | DigestRequest | KeyClaim


class MessageForwarding:
    """Decides which worker must accept a message, and forwards it there."""

    def __init__(self, workers: WorkerGroup, ownership: Ownership, store: Store, repeats: RepeatFinder) -> None:
        self._workers = workers
        self._ownership = ownership
        self._store = store
        self._repeats = repeats

    def is_planned_first(self, route: str) -> bool:
        """Whether a route's messages must be planned first, because their idempotency key decides which worker stores
        them.
        """
        return self._ownership.is_planned_first(route)

    def owner_before_planning(self, route: str, message: Incoming) -> int | None:
        """The other worker that plans and accepts this message. None when this worker does, or when the owner is not
        known before planning."""
        return self._unless_own(self._ownership.owner_before_planning(route, message))

    def owner_after_planning(self, route: str, message: Incoming, key: FilledKey | None) -> int | None:
        """The other worker that must accept a planned message, given its idempotency key; None when this
        worker does."""
        text = None if key is None else key.text
        return self._unless_own(self._ownership.owner_after_planning(route, message, text))

    async def claim_at_owner(self, progress: StageProgress) -> StageProgress:
        """Reserves the idempotency key of a message that was released from hold, at the worker that is responsible for
        the key.

        That is the worker that has the key, or else the one that owns it. The message stays in this store. Raises
        StoreError while such a worker is away.
        """
        if (claim := progress.claim) is None:
            return progress
        try:
            worker, claim = await self._locate(claim)
            if worker == self._workers.number:
                return replace(progress, claim=claim)
            claim = replace(claim, may_repeat=await self._store.write(partial(may_repeat, message=progress.message)))
            holder = await self._workers.request(worker, claim, cast(type[KeyHolder], KeyHolder | None))
        except Busy as error:
            raise StoreError(f"the once key of message {claim.uid} cannot be looked up: {error}") from error
        return replace(progress, claim=claim, key_holder=holder)

    async def _locate(self, claim: KeyClaim) -> tuple[int, KeyClaim]:
        """Finds the worker that decides whether a released message may have its idempotency key. Raises Busy.

        Returns its number, and the claim with the key as that worker has stored it.
        """
        by_key = self._ownership.owner_of_key(claim.route, claim.caller, claim.key)
        owner = self._ownership.group_owners.get(claim.route, by_key)
        found = await self._repeats.find_keys([claim.as_acceptance()], owner)
        first = found.get(0)
        if isinstance(first, Busy):
            raise first
        if first is None:
            return owner, claim
        return first.worker, replace(claim, key=str(first.key))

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
            request = AcceptRequest(route, source, packed, ticket, self._ownership.places_of(route))
            results = await self._workers.request(owner, request, list[AcceptResult])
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
        """Tells the worker that got a forwarded message (`owner`) when the message's sender stops waiting for the
        reply.

        It tries repeatedly, because a large message may reach that worker after the first try.
        """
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
        body = b""
        file = ""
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
            planned = OutcomeAtWorker(self._workers, owner if result.worker is None else result.worker, result.id)
        return Accepted(
            id=result.id, duplicate=result.duplicate, reply=result.reply, planned=planned, version=result.version
        )
