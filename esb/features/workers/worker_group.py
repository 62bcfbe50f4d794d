"""The workers of one machine as seen by one of them: requests to the others, and leases for sources that one worker
runs."""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, ExitStack, asynccontextmanager
from pathlib import Path
from typing import Any
from uuid import uuid4

import msgspec
from msgspec import Raw

from esb.admin.store.data_folder import worker_folder
from esb.config.durable_write import fsync_file, fsync_folder, open_descriptor, try_lock
from esb.config.sealed_files import seal_for
from esb.engine.register.matching import REGISTER_OWNER
from esb.engine.register.owners import OWNERS_NAME, Owners, key_owner, source_message_owner
from esb.engine.store.shared_checkpoints import read_shared_checkpoint, shared_file
from esb.engine.store.sqlite.locations import find_stores
from esb.features.workers.rpc import WorkerClient, serve
from esb.plugin.sources import Share

POLL_INTERVAL_S = 0.5
"""Seconds between two attempts to get a lease that another worker holds."""
AWAY_AFTER_S = 2.0
"""Seconds without a heartbeat after which the owner of a source counts as away."""


class WorkerGroup:
    """Connects one worker to the others of its bus: requests, leases of sources, and shared checkpoints. This worker is
    `number` of `count`. `folder` belongs to the group, and each worker has a folder of its own in it.
    """

    def __init__(self, number: int, count: int, folder: Path) -> None:
        self.number = number
        self.count = count
        self.folder = folder
        self.own_folder: Path | None = self.store_folder(number)
        self.others: Sequence[int] = [other for other in range(1, count + 1) if other != number]
        self._clients: dict[int, WorkerClient] = {}
        self.shared_sources: set[str] = set()
        self.handlers: dict[type, Callable[..., Awaitable[object]]] = {}

    def find_retired(self) -> list[int]:
        """Returns the numbers of the other workers that only serve a leftover store, from a run without workers or with
        more of them.
        """
        return sorted(find_stores(self.folder).keys() - {self.number, *self.others})

    def find_all_others(self) -> list[int]:
        """The other workers, with the retired ones."""
        return [*self.others, *self.find_retired()]

    def store_folder(self, number: int) -> Path:
        """The folder of a worker's store."""
        return worker_folder(self.folder, number)

    def key_owner(self, key: str) -> int:
        """The worker that owns this key."""
        return key_owner(key, self.count)

    async def request[T](self, number: int, content: Any, reply_type: type[T]) -> T:
        """Sends a request to another worker and returns its reply. Raises Busy while that worker is away, StoreError
        when it ended before it replied."""
        if number not in self._clients:
            self._clients[number] = WorkerClient(f"worker {number}", self.store_folder(number) / "crew.sock")
        return await self._clients[number].request(content, reply_type)

    def add_handler[T](self, kind: type[T], handle: Callable[[T], Awaitable[object]]) -> None:
        """Lets another feature answer requests of its own, which are tagged Structs. Call it before the bus starts."""
        self.handlers[kind] = handle

    def serve(self, handle: Callable[[Raw], Awaitable[Any]]) -> AbstractAsyncContextManager[None]:
        """Handles requests of the other workers while the block runs."""
        return serve(self.store_folder(self.number) / "crew.sock", handle)

    # Sources

    def shared_file(self, name: str, suffix: str) -> Path:
        """The path of a file that all workers use for the object of this name."""
        return shared_file(self.folder, name, suffix)

    @asynccontextmanager
    async def share(self, name: str) -> AsyncIterator[Share]:
        """Divides a source among the workers: all run the block at once, and each gets its `Share` of the source's
        objects.
        """
        self.shared_sources.add(name)
        with open_descriptor(self.shared_file(f"{name} {self.number}", "part")) as descriptor:
            try:
                while not try_lock(descriptor):  # noqa: ASYNC110 (another worker is checking the lock)
                    await asyncio.sleep(0.01)
                yield SourceShare(self, name)
            finally:
                self.shared_sources.discard(name)

    @asynccontextmanager
    async def lease(self, name: str, owner: int, on_release: Callable[[], None]) -> AsyncIterator[Share]:
        """Runs the block in one worker at a time. The lease ends with the process, for whatever reason (flock). While
        its owner is away another worker gets the lease; `on_release` is called there when the owner is back."""
        is_owner = owner == self.number
        wanted = self.shared_file(name, "wanted")
        with open_descriptor(self.shared_file(name, "lease")) as descriptor, ExitStack() as stack:
            await _wait_for_lock(descriptor, wanted, is_owner)
            if not is_owner:
                stack.callback(asyncio.ensure_future(_wait_until_wanted(wanted, on_release)).cancel)
            yield Share()

    def save_checkpoint(self, source: str, checkpoint: bytes) -> None:
        """Saves the position of a source for the worker that runs it next. A power cut may leave an older position.
        The worker then reads messages again, and they are recognised by their source message id."""
        path = self.shared_file(source, "checkpoint")
        part = path.with_suffix(f".{uuid4().hex}")
        part.write_bytes(seal_for(path, checkpoint))
        fsync_file(part)  # else a power cut can leave the new name without its content
        is_first = not path.exists()
        part.rename(path)
        if is_first or source in (REGISTER_OWNER, OWNERS_NAME):  # older ones would point to the wrong memory
            fsync_folder(path.parent)

    def save_owners(self, owners: Owners) -> None:
        """Saves which store owns each route. The record is a checkpoint, so that it is encrypted and backed up like
        one.
        """
        self.save_checkpoint(OWNERS_NAME, msgspec.json.encode(owners))

    def read_checkpoint(self, source: str) -> bytes | None:
        """The saved position of a source; None when no worker has saved one. Raises StoreError without its key."""
        return read_shared_checkpoint(self.folder, source)


class SourceShare(Share):
    """One worker's share of a source: the objects whose names it owns, and the objects of workers that do not run the
    source now."""

    def __init__(self, workers: WorkerGroup, source: str) -> None:
        self._workers = workers
        self._source = source
        self._away: dict[int, tuple[float, bool]] = {}

    def takes(self, name: str, /) -> bool:
        number = self._workers.key_owner(name)
        return number == self._workers.number or self._is_away(number)

    def new_work_id(self) -> str:
        source_id = uuid4().hex
        while not self.owns(source_id):
            source_id = uuid4().hex
        return source_id

    def owns(self, work_id: str, /) -> bool:
        return source_message_owner(work_id, self._workers.count) == self._workers.number

    def _is_away(self, number: int) -> bool:
        checked_at, is_away = self._away.get(number, (0.0, False))
        if time.monotonic() - checked_at > POLL_INTERVAL_S:
            is_away = _is_free(self._workers.shared_file(f"{self._source} {number}", "part"))
            self._away[number] = (time.monotonic(), is_away)
        return is_away


async def _wait_for_lock(descriptor: int, wanted: Path, is_owner: bool) -> None:
    """Returns when this process holds the lock. It polls, because a blocking flock() could not be cancelled. The owner
    comes first; the other workers wait until its heartbeats have stopped for a while."""
    last_sign = _modified_at(wanted)
    since = time.monotonic()
    while True:
        if is_owner:
            wanted.touch()
        elif (latest := _modified_at(wanted)) != last_sign:
            last_sign = latest
            since = time.monotonic()
        if (is_owner or time.monotonic() - since > AWAY_AFTER_S) and try_lock(descriptor):
            return
        await asyncio.sleep(POLL_INTERVAL_S)


async def _wait_until_wanted(wanted: Path, on_release: Callable[[], None]) -> None:
    last_sign = _modified_at(wanted)
    while _modified_at(wanted) == last_sign:  # noqa: ASYNC110 (another process changes the file)
        await asyncio.sleep(POLL_INTERVAL_S)
    on_release()


def _is_free(path: Path) -> bool:
    """Whether no process has locked this file."""
    with open_descriptor(path) as descriptor:
        return try_lock(descriptor)


def _modified_at(path: Path) -> int:
    return path.stat().st_mtime_ns if path.exists() else 0
