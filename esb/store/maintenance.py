"""Maintenance of a running store: prunes what is over its time, removes its files, and keeps the WAL and the file
small."""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Any, Protocol

from esb.store import retention
from esb.store.operator import old_configs
from esb.store.outbox.transaction import Transaction
from esb.store.reader import Readers
from esb.store.retention import Pruned, RetentionTimes, WaitingParents
from esb.store.sqlite.migrations import last_row_numbers
from esb.store.sqlite.open_checks import DATABASE_NAME, PAGE_BYTES, WAL_PAGES

PRUNE_TIME_S = 60.0
"""Seconds that one run of pruning takes at most."""
RARE_INTERVAL_S = 3600.0
"""Seconds between two runs of what is seldom needed."""
MAX_WAL_BYTES = 8 * WAL_PAGES * PAGE_BYTES
"""A WAL that has grown beyond this is emptied: some reader has kept it open for long."""
IDLE_WAL_BYTES = 1_000_000
"""A larger WAL is emptied when no message has arrived between two runs."""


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


RunTransaction = Callable[[Callable[[Transaction], Any]], Awaitable[Any]]


class StoreMaintenance:
    """Prunes the store. `write` runs a function in a transaction, `run_outside` outside of any."""

    def __init__(
        self,
        folder: Path,
        readers: Readers,
        write: RunTransaction,
        run_outside: Callable[[Callable[[sqlite3.Connection], None]], Awaitable[None]],
    ) -> None:
        self._folder = folder
        self._readers = readers
        self._write = write
        self._run_outside = run_outside
        self._waiting_parents = WaitingParents()
        self._compacted_at = -RARE_INTERVAL_S
        self._last_rows = (0, 0, 0)

    async def run(self, retains: Mapping[str, RetentionRule], now: float, space: int | None = None) -> Pruned:
        """Prunes once; returns what was removed. `space` is what the store may take, in bytes.

        The WAL is emptied also when pruning fails: on a full disk that is what gives room again.
        """
        is_idle = False
        try:
            before, self._last_rows = self._last_rows, await self._readers.read(last_row_numbers)
            is_idle = before == self._last_rows
            pruned = await self._prune(retains, now, space or retention.default_space_bytes(self._folder))
            if is_idle:
                await self._run_outside(retention.release_cache)
            return pruned
        finally:
            wal = self._folder / f"{DATABASE_NAME}-wal"
            if wal.exists() and wal.stat().st_size > (IDLE_WAL_BYTES if is_idle else MAX_WAL_BYTES):
                await self._run_outside(retention.checkpoint_wal)

    async def _prune(self, retains: Mapping[str, RetentionRule], now: float, space: int) -> Pruned:
        loop = asyncio.get_running_loop()
        until = loop.time() + PRUNE_TIME_S
        saved_times = await self._readers.read(retention.read_times)
        keeps = {**saved_times, **{name: _retention_times(item) for name, item in retains.items()}}
        after = dict(keeps)
        for name in await self._readers.read(retention.known_routes):
            keeps.setdefault(name, RetentionTimes())
        pruned = Pruned()
        for route in await self._readers.read(retention.routes_to_prune, keeps, now):
            pruned = _add_counts(pruned, await self._prune_route(route, keeps[route], now, until))
        await self._prune_oldest_sent(keeps, space, now, until)
        pruned = _add_counts(pruned, await self._prune_oldest(list(keeps), space, now, until))
        if after != saved_times:
            await self._write(partial(retention.save_times, times=after))
        await self._write(retention.delete_expired)
        if loop.time() - self._compacted_at > RARE_INTERVAL_S:
            self._compacted_at = loop.time()
            for name, item in retains.items():
                if item.space is not None and item.space < space:
                    pruned = _add_counts(pruned, await self._prune_to_size(name, item.space, until))
            await self._write(retention.compact_accounting)
            if names := await self._readers.with_reader(
                lambda reader: reader.query(old_configs.find_outdated), seconds=PRUNE_TIME_S
            ):
                await self._write(partial(old_configs.delete_configs, names=names))
        await self._run_outside(retention.release_free_pages)
        return pruned

    async def _prune_route(self, route: str, keep: RetentionTimes, now: float, until: float) -> Pruned:
        prune_bodies = partial(retention.prune_bodies, keep_sent=keep.sent_s > keep.body)
        pruned = await self._prune_in_chunks(prune_bodies, route, now - keep.body, until)
        await self._prune_in_chunks(retention.prune_sent, route, now - keep.sent_s, until)
        pruned = _add_counts(
            pruned, await self._prune_in_chunks(retention.prune_journeys, route, now - keep.journey, until)
        )
        if keep.dead is not None:
            pruned = _add_counts(
                pruned, await self._prune_in_chunks(retention.prune_held_messages, route, now - keep.dead, until)
            )
        return pruned

    async def _prune_in_chunks(
        self,
        prune: Callable[[Transaction, str, float, WaitingParents], Pruned],
        route: str,
        before: float,
        until: float,
    ) -> Pruned:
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
        before = await self._readers.with_reader(
            lambda reader: reader.query(retention.body_cutoff, route, space), seconds=PRUNE_TIME_S
        )
        return Pruned() if before is None else await self._prune_in_chunks(retention.prune_bodies, route, before, until)

    async def _prune_oldest_sent(
        self, keeps: Mapping[str, RetentionTimes], space: int, now: float, until: float
    ) -> None:
        """Prunes records that have outlived the bodies of their messages while the store takes more than `space`."""
        for route, keep in keeps.items():
            prune = partial(retention.prune_sent, route=route, before=now - keep.body, parents=self._waiting_parents)
            while keep.sent_s > keep.body and asyncio.get_running_loop().time() < until:
                if await self._readers.read(retention.count_used_bytes) <= space or not (await self._write(prune)).more:
                    break

    async def _prune_oldest(self, routes: list[str], space: int, now: float, until: float) -> Pruned:
        """Prunes the oldest closed bodies while the store takes more than `space`, before any source is refused."""
        pruned = Pruned()
        while asyncio.get_running_loop().time() < until:
            if await self._readers.read(retention.count_used_bytes) <= space:
                break
            route = await self._readers.read(retention.oldest_route, routes)
            if route is None:
                break
            chunk: Pruned = await self._write(_prune_bodies_call(route, now, self._waiting_parents))
            pruned = _add_counts(pruned, chunk)
            if not chunk.bodies:
                routes = [name for name in routes if name != route]
        return pruned


def _prune_bodies_call(route: str, before: float, parents: WaitingParents) -> Callable[[Transaction], Pruned]:
    return lambda transaction: retention.prune_bodies(transaction, route, before, parents)


def _retention_times(rule: RetentionRule) -> RetentionTimes:
    dead, sent = (None if time is None else float(time) for time in (rule.dead, rule.sent))
    return RetentionTimes(float(rule.body), float(rule.journey), dead, sent)


def _add_counts(one: Pruned, other: Pruned) -> Pruned:
    return Pruned(one.bodies + other.bodies, one.journeys + other.journeys, one.more or other.more)
