"""Maintenance of a running store: prunes expired rows, removes their files, and keeps the WAL and the file small."""

import asyncio
import sqlite3
from collections import Counter
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from functools import partial
from itertools import batched
from math import ceil, inf
from pathlib import Path
from typing import Protocol

from esb.clock import Clock
from esb.engine.store import config_changes, old_records, retention
from esb.engine.store.encryption.key_names import SOURCE_ID_SCOPE
from esb.engine.store.hold_terms import read_held_routes
from esb.engine.store.outbox import engine_queries
from esb.engine.store.outbox.accounting import HOUR_S, hour_of
from esb.engine.store.outbox.idempotency.source_ids import SOURCE_ID_LIFETIME_S
from esb.engine.store.outbox.transaction import RunTransaction, Transaction
from esb.engine.store.outbox.value_indexing import IndexPruning
from esb.engine.store.reader import Readers
from esb.engine.store.retention import Pruned, RetentionTimes, WaitingParents
from esb.engine.store.space_limit import SpaceLimit, SpaceRun
from esb.engine.store.sqlite.body_files import BodyFiles
from esb.engine.store.sqlite.disk_reserve import DiskReserve
from esb.engine.store.sqlite.migrations import last_row_numbers
from esb.engine.store.sqlite.open_checks import DATABASE_NAME, PAGE_BYTES, WAL_PAGES
from esb.engine.store.sqlite.selects import select_rows
from esb.engine.store.startup import save_clock
from esb.engine.store.writer import Writer
from esb.errors import EsbError

MIN_RETAINED_IDS = 10_000
"""The newest ids of each source stay. Behind a full backlog a source may take days to store one batch, and
acknowledges none of it before."""
PAGE_IDS = 2000
"""Ids that one query or one transaction passes over."""

_IN_PAGE = f"FROM ledger WHERE scope = '{SOURCE_ID_SCOPE}' AND key >= ? AND key < ?"
_NEXT_PAGE = f"SELECT key {_IN_PAGE} ORDER BY key LIMIT 1 OFFSET ?"
_HOURS = f"SELECT CAST((expires - {SOURCE_ID_LIFETIME_S}) / {HOUR_S} AS INTEGER) hour, count(*) n {_IN_PAGE} GROUP BY 1"

Page = tuple[str, str]
"""A range of keys: the first one, and the first one behind it."""

PRUNE_TIME_S = 60.0
"""Seconds that one run of pruning takes at most."""
RARE_INTERVAL_S = 3600.0
"""Seconds between two runs of the hourly jobs."""
MAX_WAL_BYTES = 8 * WAL_PAGES * PAGE_BYTES
"""A WAL that has grown beyond this is emptied: some reader has kept it open for long."""
IDLE_WAL_BYTES = 1_000_000
"""A larger WAL is emptied when no message has arrived between two runs."""


def first_retained_hour(ids_by_hour: Mapping[int, int], lifetime_s: float, now: float) -> int | None:
    """The hour before which the ids of a source are deleted; None when all stay.

    Two more hours are kept than the lifetime has, because the first and the last may have only one id. Hours in the
    future prove nothing: the clock was set back, or `once_for` gave the ids a longer life."""
    hours = sorted((hour for hour in ids_by_hour if hour <= hour_of(now)), reverse=True)
    retained_ids = 0
    for retained_hours, hour in enumerate(hours):
        if retained_hours >= ceil(lifetime_s / HOUR_S) + 2 and retained_ids >= MIN_RETAINED_IDS:
            return hour + 1
        retained_ids += ids_by_hour[hour]
    return None


async def delete_outlived(
    readers: Readers, write: RunTransaction, lifetimes: Mapping[str, float], now: float
) -> AsyncIterator[None]:
    """Deletes the source message ids that are older than the lifetime that their source declares.

    It yields after each page, so that the caller can go on in a later run.

    Every id is saved for 90 days. A shorter lifetime passes only in the hours in which the source stores new messages.
    A bus that is stopped, or a source that is paused or cut off before it could acknowledge, therefore keeps its ids.
    The hours are read from the ids themselves, so that nothing is recorded for a message.
    """
    for source, lifetime_s in lifetimes.items():
        pages: list[Page] = []
        ids_by_hour: Counter[int] = Counter()
        begin = f"{source}:"
        end = f"{source}<"  # the keys with an id (":"), and those with a row (";")
        while begin != end:
            following, counts = await readers.read(_count_page, begin, end)
            ids_by_hour.update(counts)
            pages.append((begin, following))
            begin = following
            yield
        if (hour := first_retained_hour(ids_by_hour, lifetime_s, now)) is not None:
            for page in pages:
                await write(partial(_delete_before, page=page, hour=hour))
                yield


def _count_page(db: sqlite3.Connection, begin: str, end: str) -> tuple[str, dict[int, int]]:
    """Counts one page of source message ids by the hour of their commit. Returns the first key of the next page, and
    the counts.
    """
    (following,) = db.execute(_NEXT_PAGE, (begin, end, PAGE_IDS)).fetchone() or (end,)
    return following, dict(select_rows(db, "hour, n", _HOURS, (begin, following)))


def _delete_before(transaction: Transaction, page: Page, hour: int) -> None:
    # The plus keeps SQLite from the index by expiry, which has the ids of all sources.
    transaction.db.execute(f"DELETE {_IN_PAGE} AND +expires < ?", (*page, hour * HOUR_S + SOURCE_ID_LIFETIME_S))


class RetentionRule(Protocol):
    """How long a route's closed messages stay, in seconds. `space` is the limit of their bodies in bytes."""

    @property
    def body(self) -> float: ...

    @property
    def journey(self) -> float: ...

    @property
    def dead(self) -> float | None: ...

    @property
    def sent(self) -> float | None: ...

    @property
    def space(self) -> int | None: ...


class StoreMaintenance:
    """Keeps a running store small: prunes old messages and records, removes orphaned files, and empties the WAL."""

    def __init__(
        self, folder: Path, clock: Clock, writer: Writer, readers: Readers, bodies: BodyFiles, disk: DiskReserve
    ) -> None:
        self._folder = folder
        self._clock = clock
        self._writer = writer
        self._readers = readers
        self._bodies = bodies
        self._disk = disk
        self._index: IndexPruning | None = None
        self._run_outside = writer.run_outside_transaction
        self._waiting_parents = WaitingParents()
        self._hourly_at = -inf
        self._id_deletion: AsyncIterator[None] | None = None
        self._last_rows = (0, 0, 0)
        self._space_limit = SpaceLimit(readers, self._write, self._waiting_parents)

    async def run(
        self, retains: Mapping[str, RetentionRule], space: int | None = None, id_lifetimes: Mapping[str, float] = {}
    ) -> Pruned:
        """Prunes and tidies once, and records the time. `space` is the limit of the store in bytes, `id_lifetimes` are
        the lifetimes that sources declare for their ids. Nothing is pruned while the clock is unconfirmed."""
        pruned = Pruned()
        if not self._writer.clock_unconfirmed:
            pruned = await self._prune_and_shrink(retains, id_lifetimes, space)
        await self._remove_orphaned_bodies()
        await self._write(save_clock)
        return pruned

    def _write[T](self, call: Callable[[Transaction], T]) -> asyncio.Future[T]:
        """Queues a transaction that may prune messages, and lets it save their values in the index of newest values
        first.
        """

        def prune(transaction: Transaction) -> T:
            if self._index:
                transaction.save_values = partial(self._index.save_values, has_room=not self._disk.is_full)
            return call(transaction)

        return self._writer.enqueue_transaction(prune)

    async def check_space(self) -> None:
        """Raises EsbError while the space of the store is too small for the configured retention times."""
        if warning := self._space_limit.warning:
            raise EsbError(warning)

    @property
    def is_clock_unconfirmed(self) -> bool:
        """Whether the clock has jumped and no operator has confirmed the new time."""
        return self._writer.clock_unconfirmed

    def set_clock_unconfirmed(self, unconfirmed: bool) -> None:
        """Sets whether a jump of the clock awaits an operator's confirmation. Until then nothing is pruned and no
        idempotency key expires.
        """
        self._writer.clock_unconfirmed = unconfirmed

    async def _remove_orphaned_bodies(self) -> None:
        """Removes files of bodies that were written long ago and that no row names. The rows are read first, because a
        commit with an unknown outcome may have succeeded."""
        if names := self._bodies.pop_orphans():
            known = await self._readers.read(engine_queries.body_file_names)
            self._bodies.remove([name for name in names if name not in known])

    async def _prune_and_shrink(
        self, retains: Mapping[str, RetentionRule], id_lifetimes: Mapping[str, float], space: int | None
    ) -> Pruned:
        """Prunes the store, frees its cache, and empties a WAL that has grown too large.

        The cache of a busy store is freed once an hour, because it fills with pages that nobody reads again. The WAL is
        emptied also when pruning fails, because on a full disk that gives room again.
        """
        now = self._clock.now()
        is_disk_full = self._disk.is_full
        is_idle = False
        try:
            before, self._last_rows = self._last_rows, await self._readers.read(last_row_numbers)
            is_idle = before == self._last_rows
            limit = space or retention.default_space_bytes(self._folder)
            pruned = await self._prune(retains, id_lifetimes, now, limit, is_disk_full)
            if is_idle or self._hourly_at == now:
                await self._run_outside(retention.release_cache)
            return pruned
        finally:
            wal = self._folder / f"{DATABASE_NAME}-wal"
            if wal.exists() and wal.stat().st_size > (IDLE_WAL_BYTES if is_idle else MAX_WAL_BYTES):
                await self._run_outside(retention.checkpoint_wal)

    async def _prune(
        self,
        retains: Mapping[str, RetentionRule],
        id_lifetimes: Mapping[str, float],
        now: float,
        space: int,
        is_disk_full: bool,
    ) -> Pruned:
        """Deletes everything whose retention time has passed, and then the oldest messages that do not fit into
        `space`.
        """
        until = asyncio.get_running_loop().time() + PRUNE_TIME_S
        holds = await self._readers.read(read_held_routes)
        times = await self._update_times(retains)
        # Each statement respects the holds too, but would read all messages of such a route to find none.
        keeps = {route: keep for route, keep in times.items() if route not in holds.values()}
        events = self._writer.events
        if events.read_records:
            self._index = IndexPruning(events.read_records(), {route: now - keep.body for route, keep in keeps.items()})
        pruned = Pruned()
        for route in await self._readers.read(retention.routes_to_prune, keeps, now):
            pruned += await self._prune_route(route, keeps[route], now, until)
        await self._repeat(partial(retention.delete_expired, others=events.prune), until)
        if abs(now - self._hourly_at) >= RARE_INTERVAL_S:
            self._hourly_at = now
            if self._id_deletion is None:
                self._id_deletion = delete_outlived(self._readers, self._write, id_lifetimes, now)
            for name, item in retains.items():
                if item.space is not None and item.space < space and name in keeps:
                    pruned += await self._prune_to_size(name, item.space, until)
            await self._trim_records(times, now, until)
            if self._index:
                await self._index.trim(partial(self._readers.query, seconds=PRUNE_TIME_S), self._write, space)
        await self._continue_id_deletion(until)
        prune_sent = partial(self._prune_oldest_sent, keeps, space, now, until)
        run = SpaceRun(list(keeps), space, now, until, prune_sent, holds=list(holds))
        await self._space_limit.enforce(run, is_disk_full=is_disk_full)
        await self._run_outside(retention.release_free_pages)
        return pruned + run.pruned

    async def _update_times(self, retains: Mapping[str, RetentionRule]) -> dict[str, RetentionTimes]:
        """Saves the configured retention times. Returns the times of every route that the store knows."""
        saved = await self._readers.read(retention.read_times)
        keeps = {**saved, **{name: _retention_times(item) for name, item in retains.items()}}
        if keeps != saved:
            await self._write(partial(retention.save_times, times=keeps))
        return dict.fromkeys(await self._readers.read(retention.known_routes), RetentionTimes()) | keeps

    async def _repeat(self, delete_chunk: Callable[[Transaction], bool], until: float) -> None:
        """Repeats a transaction while it returns True and there is time."""
        while await self._write(delete_chunk) and asyncio.get_running_loop().time() < until:
            pass

    async def _continue_id_deletion(self, until: float) -> None:
        """Continues the deletion of old source message ids until it is done, or the deadline has passed. In the second
        case this run prunes nothing for space, because the ids may make room enough.
        """
        pages, self._id_deletion = self._id_deletion, None
        if pages is not None:
            async for _ in pages:
                if asyncio.get_running_loop().time() > until:
                    self._id_deletion = pages
                    return

    async def _trim_records(self, keeps: Mapping[str, RetentionTimes], now: float, until: float) -> None:
        """Merges old accounting entries, and deletes old configurations and actions. An action stays at least as long
        as any journey."""
        accounts = await self._readers.read(old_records.read_accounts)
        for batch in batched(accounts, old_records.CHUNK_ACCOUNTS, strict=False):
            await self._write(partial(old_records.merge_accounting, accounts=batch))
        if names := await self._readers.query(config_changes.find_outdated, seconds=PRUNE_TIME_S):
            await self._write(partial(config_changes.delete_configs, names=names))
        age_s = max([old_records.HISTORY_S, *(max(keep.journey, keep.dead or 0.0) for keep in keeps.values())])
        before = now - age_s - (now - age_s) % old_records.ACTIONS_STEP_S
        await self._repeat(partial(old_records.delete_actions, before=before), until)

    async def _prune_route(self, route: str, keep: RetentionTimes, now: float, until: float) -> Pruned:
        prune_bodies = partial(retention.prune_bodies, keep_sent=keep.sent_s > keep.body)
        pruned = await self._prune_in_chunks(prune_bodies, route, now - keep.body, until)
        await self._prune_in_chunks(retention.prune_sent, route, now - keep.sent_s, until)
        pruned += await self._prune_in_chunks(retention.prune_journeys, route, now - keep.journey, until)
        if keep.dead is not None:
            pruned += await self._prune_in_chunks(retention.prune_held_messages, route, now - keep.dead, until)
        return pruned

    async def _prune_in_chunks(
        self,
        prune: Callable[[Transaction, str, float, WaitingParents], Pruned],
        route: str,
        before: float,
        until: float,
    ) -> Pruned:
        """Repeats a pruning transaction for a route until nothing is left or the deadline `until` has passed."""
        pruned = Pruned()
        while True:
            chunk: Pruned = await self._write(
                lambda transaction: prune(transaction, route, before, self._waiting_parents)
            )
            pruned = Pruned(pruned.bodies + chunk.bodies, pruned.journeys + chunk.journeys, chunk.more)
            if not chunk.more or asyncio.get_running_loop().time() > until:
                return pruned

    async def _prune_to_size(self, route: str, space: int, until: float) -> Pruned:
        """Prunes the oldest closed bodies of a route that has a limit of its own, until the others fit into it."""
        before = await self._readers.query(lambda db: retention.body_cutoff(db, route, space), seconds=PRUNE_TIME_S)
        return Pruned() if before is None else await self._prune_in_chunks(retention.prune_bodies, route, before, until)

    async def _prune_oldest_sent(
        self, keeps: Mapping[str, RetentionTimes], space: int, now: float, until: float, routes: Sequence[str]
    ) -> None:
        """Deletes the sent records that have outlived the bodies of their messages, for as long as the store takes more
        than `space`.
        """
        for route in routes:
            keep = keeps[route]
            prune = partial(retention.prune_sent, route=route, before=now - keep.body, parents=self._waiting_parents)
            while keep.sent_s > keep.body and asyncio.get_running_loop().time() < until:
                if await self._readers.read(retention.count_used_bytes) <= space or not (await self._write(prune)).more:
                    break


def _retention_times(rule: RetentionRule) -> RetentionTimes:
    dead, sent = (None if time is None else float(time) for time in (rule.dead, rule.sent))
    return RetentionTimes(float(rule.body), float(rule.journey), dead, sent)
