"""Handles the requests of other workers, and queries all workers for a sender."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from functools import reduce
from operator import or_
from typing import Any

import msgspec
from msgspec import Raw

from esb.admin.store.source_positions import read_all_positions
from esb.engine.store.records import SenderStatus
from esb.engine.store.store import Store
from esb.errors import Busy, StoreError
from esb.features.workers.message_forwarding import (
    AcceptRequest,
    KeyRequest,
    OutcomeRequest,
    StatusRequest,
    WorkerRequest,
    to_incoming,
    to_result,
)
from esb.features.workers.worker_group import WorkerGroup
from esb.plugin.sources import Accept, PlanResult


class RequestHandler:
    """Handles one request. `accept` returns the acceptor for the names of route and source; `wait_for_outcome` returns
    when a message is planned completely. `handlers` answer the requests of other features, by their type."""

    def __init__(
        self,
        store: Store,
        accept: Callable[[str, str], Accept],
        wait_for_outcome: Callable[[str], Awaitable[PlanResult]],
        handlers: Mapping[type, Callable[..., Awaitable[object]]] = {},
    ) -> None:
        kinds: list[Any] = [WorkerRequest, *handlers]
        self._decode = msgspec.msgpack.Decoder(reduce(or_, kinds)).decode
        self._handlers = handlers
        self._store = store
        self._accept = accept
        self._wait_for_outcome = wait_for_outcome

    async def __call__(self, request: Raw) -> Any:
        match self._decode(request):
            case AcceptRequest(route, source, messages):
                return [
                    to_result(item)
                    for item in await self._accept_messages(route, source, [to_incoming(item) for item in messages])
                ]
            case OutcomeRequest(uid):
                return await self._wait_for_outcome(uid)
            case StatusRequest(uid):
                return await self._store.sources.sender_status(uid)
            case KeyRequest() as asked:
                return await asked.answer(self._store)
            case other:
                return await self._handlers[type(other)](other)

    async def _accept_messages(self, route: str, source: str, messages: Any) -> Any:
        try:
            accept = self._accept(route, source)
        except KeyError:
            return [StoreError(f"route {route} does not run here")] * len(messages)
        return await accept.many(messages)


class AllWorkers:
    """Queries that need the stores of all workers: the state of a message, and the position of a source."""

    def __init__(self, store: Store, workers: WorkerGroup) -> None:
        self._store = store
        self._workers = workers

    async def sender_status(self, uid: str) -> SenderStatus | None:
        """The state of a message, as far as its sender may know it. None when no worker that replies knows it (any
        more)."""
        status = await self._store.sources.sender_status(uid)
        if status is not None:
            return status
        others = await asyncio.gather(*(self._status_at(number, uid) for number in self._workers.others))
        return next((item for item in others if item is not None), None)

    async def checkpoint(self, source: str, name: str) -> bytes | None:
        """The newest position of a source, whichever worker ran it."""
        return (None if name else self._workers.read_checkpoint(source)) or await self._store.sources.checkpoint(
            source, name
        )

    async def save_checkpoint(self, source: str, checkpoint: bytes) -> None:
        """Commits the position of a source, and saves it for the worker that runs the source next."""
        await self._store.sources.save_checkpoint(source, checkpoint)
        self._workers.save_checkpoint(source, checkpoint)

    async def positions(self, source: str) -> Mapping[str, int]:
        """The offset of the last stored message of each partition, whichever worker has stored it."""
        return await asyncio.to_thread(read_all_positions, self._workers.folder, source)

    async def _status_at(self, number: int, uid: str) -> SenderStatus | None:
        try:
            return await self._workers.request(number, StatusRequest(uid), SenderStatus | None)  # type: ignore[arg-type]
        except (Busy, StoreError):
            return None
