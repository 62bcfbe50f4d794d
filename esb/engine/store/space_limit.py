"""Keeps a store within `retain.space`: the oldest finished bodies go first, then the oldest journeys.

Each of the two has a share of the space that it keeps, whatever else fills the store. Source message ids, idempotency
keys and unfinished messages are never deleted for space. A route that floods the store gives way before the others.
"""

import asyncio
import logging
import sqlite3
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from math import inf

import msgspec

from esb.engine.store import retention
from esb.engine.store.outbox.accounting import KIND_ENTRIES, PRUNED_PREFIX, hour_of
from esb.engine.store.outbox.transaction import RunTransaction, Transaction
from esb.engine.store.parts.registry import rows_of
from esb.engine.store.reader import Readers
from esb.engine.store.retention import FINISHED_WITH_BODY, FINISHED_WITHOUT_BODY, Pruned, WaitingParents
from esb.engine.store.sqlite.selects import select_value

log = logging.getLogger("esb.store")

SHARE = 0.25
"""The part of the space that finished messages with a body keep, and the part that those without one keep."""
FLOOD_SHARE = 1 / 3
"""A route with more than this part of all routes' bytes floods the store."""
FLOOD_CHECK_S = 60.0
"""The pause between two searches for such a route."""
PAGE_MESSAGES = 2000
"""Messages that one query measures."""
MESSAGE_BYTES = 350
"""Bytes of a row with its index entries, without the columns of variable length."""
DELIVERY_BYTES = 150
MEASURING_PAUSE_FACTOR = 20
"""After a measurement of more than `QUICK_S` the next one waits this many times as long."""
QUICK_S = 0.25
REPORT_S = 86400.0
"""Seconds for which the status reports deleted journeys, and between two log lines about deleted bodies."""

BODIES_CUT = "the store has reached `retain.space`, so the oldest bodies are deleted before `retain.body` has passed"
JOURNEYS_CUT = (
    "the store is full, so the oldest message histories are deleted before `retain.journey` has passed."
    " Raise `retain.space` in [defaults], or shorten `retain.journey`"
)
OVERFULL = (
    "the store is larger than it may be, because source message ids, idempotency keys and unfinished or dead messages"
    " take over half of its space. Raise `retain.space` in [defaults], shorten `once_for`, or clear the dead letters"
)
ON_HOLD = (
    "the store has reached `retain.space`, and the legal hold {} keeps messages: other messages are deleted early, and"
    " the store may grow beyond its limit. Raise `retain.space` in [defaults], or release the hold"
)

_BARE = f"""{MESSAGE_BYTES} + coalesce(length(m.headers), 0) + coalesce(length(m.source), 0)
+ coalesce(length(m.trace), 0)
+ (SELECT total({DELIVERY_BYTES} + coalesce(length(params), 0)) FROM delivery WHERE message = m.id)"""
_SIZE = f"""{_BARE} + coalesce((SELECT size FROM body WHERE id = m.body), 0)
+ (SELECT total(coalesce((SELECT size FROM body WHERE id = d.body AND id <> m.body), 0)
    + coalesce((SELECT length(record) FROM sent WHERE delivery = d.id), 0)) FROM delivery d WHERE d.message = m.id)"""
_MEASURE = f"""WITH page AS MATERIALIZED (
    SELECT id FROM message m WHERE route IN (SELECT value FROM json_each(:routes)) AND {{}}
    AND closed_at <= :at AND (closed_at < :at OR id < :row) ORDER BY closed_at DESC, id DESC LIMIT :limit
) SELECT closed_at, id, bytes FROM (
    SELECT m.closed_at, m.id, sum({_SIZE}) OVER (ORDER BY m.closed_at DESC, m.id DESC) AS bytes
    FROM page CROSS JOIN message m ON m.id = page.id
) ORDER BY bytes <= :room, iif(bytes <= :room, -bytes, bytes) LIMIT 1"""
"""Adds up a page of messages, the newest first. Gives the first one that exceeds the room, or else the last one."""
_SAMPLE = f"""SELECT coalesce(total(bytes) / sum(n), 0), coalesce(total(bare) / sum(n), 0) FROM (
    SELECT {_SIZE} + (made = 'part') * coalesce((SELECT size FROM body WHERE id = m.body), 0) AS bytes, {_BARE} AS bare,
        {rows_of("m.id")} AS n
    FROM message m WHERE route = ? AND {{}} AND NOT EXISTS (SELECT 1 FROM message WHERE parent = m.id AND made = 'part')
    ORDER BY closed_at DESC LIMIT 100)"""
"""The mean bytes of a message or row. A file that was split would distort it. It is left out, and the body of each part
counts twice."""
_FIRST_BODY = f"SELECT accepted_at FROM message m WHERE route = ? AND {FINISHED_WITH_BODY} ORDER BY closed_at LIMIT 1"
STORED_SINCE = f"""SELECT total(n * ((entry IN {tuple(KIND_ENTRIES.values())}) - (entry GLOB '{PRUNED_PREFIX}*')))
FROM account WHERE book = 'messages' AND name = ? AND hour >= ?"""


class RouteSize(msgspec.Struct, frozen=True):
    """Estimated bytes of all stored messages of a route, of one with its bodies, and of one without."""

    total: float
    message: float
    journey: float


def estimate_size(db: sqlite3.Connection, route: str) -> RouteSize:
    """Estimates the bytes that a route's messages take in the store. It reads only the accounting and the newest
    messages, however large the store is.
    """
    first = select_value(db, _FIRST_BODY, (route,))
    condition = FINISHED_WITHOUT_BODY if first is None else FINISHED_WITH_BODY
    message, journey = db.execute(_SAMPLE.format(condition), (route,)).fetchone()
    stored, with_body = (select_value(db, STORED_SINCE, (route, hour_of(at))) for at in (0, first or 0))
    return RouteSize(stored * journey + with_body * (message - journey), message, journey)


@dataclass
class _Measurement:
    """The progress of adding up the sizes of messages, from the newest backwards, which may take several runs. `at` and
    `row` are the end time and row of the last message counted. It is complete when `room` is below 0.
    """

    room: int
    at: float = inf
    row: int = 0
    seconds: float = 0.0


@dataclass
class _Share:
    """The space that is reserved for one kind of finished messages: those with a body, or those without.

    The messages that ended after `cutoff` filled `size` bytes at the last measurement. `measurement` is dropped when
    the store fits, because messages that arrive later make it outdated.
    """

    condition: str
    prune: Callable[[Transaction, str, float, WaitingParents], Pruned]
    routes: Sequence[str]
    size: int = 0
    cutoff: float = -inf
    measure_at: float = -inf
    measurement: _Measurement | None = None


@dataclass
class SpaceRun:
    """The parameters and the result of one run of pruning for space.

    `until` is its deadline on the clock of the event loop. `pruned` grows while it lasts. `holds` are the names of the
    legal holds. `prune_sent` deletes the sent records of some routes that have outlived their bodies.
    """

    routes: Sequence[str]
    space: int
    now: float
    until: float
    prune_sent: Callable[[Sequence[str]], Awaitable[None]]
    pruned: Pruned = Pruned()  # noqa: RUF009
    holds: Sequence[str] = ()

    @property
    def has_time(self) -> bool:
        return asyncio.get_running_loop().time() < self.until


class SpaceLimit:
    """Prunes the oldest finished messages to keep the store within `retain.space`. `warning` is set while deleting
    their bodies is not enough.
    """

    def __init__(self, readers: Readers, write: RunTransaction, parents: WaitingParents) -> None:
        self._readers = readers
        self._write = write
        self._parents = parents
        self._shares: dict[tuple[str, ...], tuple[_Share, _Share]] = {}
        self._is_overfull = self._is_at_limit = False
        self._journeys_cut_at = self._logged_at = self._grouped_at = -inf
        self.warning = ""

    async def enforce(self, run: SpaceRun, *, is_disk_full: bool) -> None:
        """Prunes the oldest finished messages until the store fits into `retain.space`. On a full disk no space is
        reserved for their bodies: new messages come before old ones.
        """
        share = int(run.space * SHARE)
        used = await self._count_used(run)
        if used > run.space:
            await self._group_routes(run)
            for routes, (bodies, journeys) in self._shares.items():
                await run.prune_sent(routes)
                is_too_large = await self._shrink(bodies, 0 if is_disk_full else share, run)
                if not is_too_large or not await self._shrink(journeys, share, run):
                    break
            else:
                self._is_overfull = True
        if run.pruned.bodies and abs(run.now - self._logged_at) >= REPORT_S:
            self._logged_at = run.now
            log.info(BODIES_CUT)
        if run.pruned.journeys:
            self._journeys_cut_at = run.now
        elif used <= 0.9 * run.space:  # close below the limit the next messages fill the store again
            self._journeys_cut_at = -inf
        is_cut = run.now - self._journeys_cut_at < REPORT_S
        self.warning = OVERFULL if self._is_overfull else JOURNEYS_CUT if is_cut else ""
        self._is_at_limit = used > (0.9 * run.space if self._is_at_limit else run.space)
        if run.holds and self._is_at_limit:
            self.warning = ON_HOLD.format(", ".join(run.holds[:5]))

    async def _group_routes(self, run: SpaceRun) -> None:
        """Decides in which order routes are pruned for space: first those that flood the store, then all."""
        if abs(run.now - self._grouped_at) < FLOOD_CHECK_S and tuple(run.routes) in self._shares:
            return
        sizes = {route: (await self._readers.read(estimate_size, route)).total for route in run.routes}
        limit = FLOOD_SHARE * sum(sizes.values())
        floods = tuple(route for route, size in sizes.items() if size > limit)
        has_others = any(0 < size <= limit for size in sizes.values())
        groups = [floods, tuple(sizes)] if floods and has_others else [tuple(sizes)]
        self._shares = {routes: self._shares.get(routes) or _new_shares(routes) for routes in groups}
        self._grouped_at = run.now

    async def _count_used(self, run: SpaceRun) -> int:
        """Returns the bytes that the store takes.

        If it fits into its space, the measurements in progress are dropped.
        """
        used = await self._readers.read(retention.count_used_bytes)
        if used <= run.space:
            self._is_overfull = False
            for bodies, journeys in self._shares.values():
                bodies.measurement = journeys.measurement = None
        return used

    async def _shrink(self, share: _Share, size: int, run: SpaceRun) -> bool:
        """Prunes the oldest messages of one kind while the store is too large. Returns True if that kind is down to
        `size` bytes, and the store is still too large.
        """
        if size != share.size:
            share.size = size
            share.cutoff = -inf
            share.measure_at = -inf
            share.measurement = None
        if not await self._prune_to_cutoff(share, run):
            return False
        if run.now < share.measure_at:
            return share.measurement is not None
        if share.measurement is None or share.measurement.room < 0:
            share.measurement = _Measurement(size)
        await self._measure(share, share.measurement, run)
        return await self._prune_to_cutoff(share, run)

    async def _measure(self, share: _Share, state: _Measurement, run: SpaceRun) -> None:
        """Finds the time up to which messages may be pruned (`share.cutoff`): the end of the newest message that does
        not fit into the space of the share.

        A measurement for which the run has no time changes nothing, and continues in the next run.
        """
        loop = asyncio.get_running_loop()
        while state.room >= 0:
            if not run.has_time:
                return
            begun = loop.time()
            behind = (state.at, state.row)
            found = await self._readers.read(_measure_page, share.condition, share.routes, behind, state.room)
            state.at, state.row, size = found or (-inf, 0, state.room + 1)
            state.room -= size
            state.seconds += loop.time() - begun
        share.cutoff = state.at
        share.measure_at = run.now + MEASURING_PAUSE_FACTOR * (state.seconds - QUICK_S)

    async def _prune_to_cutoff(self, share: _Share, run: SpaceRun) -> bool:
        """Prunes the oldest messages of one kind until the store fits, but none that ended after `share.cutoff`.
        Returns True if that time is reached, and the store still does not fit.
        """
        routes = list(share.routes)
        while run.has_time and await self._count_used(run) > run.space:
            oldest = await self._readers.read(retention.find_oldest, share.condition, routes)
            at, route = oldest or (inf, "")
            if oldest is None or at > share.cutoff:
                return True
            # A whole chunk would take all messages of a quiet route, while busy routes keep older ones.
            for before in (min(at + (run.now - at) / 20, share.cutoff), share.cutoff):
                chunk: Pruned = await self._write(partial(_prune, share, route, before, self._parents))
                run.pruned += chunk
                if chunk.bodies or chunk.journeys:
                    break
            else:
                routes.remove(route)  # its messages wait for their parts or their subscribers
        return False


def _new_shares(routes: Sequence[str]) -> tuple[_Share, _Share]:
    bodies = _Share(FINISHED_WITH_BODY, retention.prune_bodies, routes)
    return bodies, _Share(FINISHED_WITHOUT_BODY, retention.prune_journeys, routes)


def _prune(share: _Share, route: str, before: float, parents: WaitingParents, transaction: Transaction) -> Pruned:
    return share.prune(transaction, route, before, parents)


def _measure_page(
    db: sqlite3.Connection, condition: str, routes: Sequence[str], behind: tuple[float, int], room: int
) -> tuple[float, int, int] | None:
    """Adds up the sizes of one page of messages, the newest first, until they exceed `room`. Returns the end time and
    the row of the last message counted, and the sum. Returns None after the last page.
    """
    given = {"routes": msgspec.json.encode(routes).decode(), "at": behind[0], "row": behind[1], "room": room}
    found = db.execute(_MEASURE.format(condition), {**given, "limit": PAGE_MESSAGES}).fetchone()
    if found is None:
        return None
    at, row, size = found
    return at, row, int(size)
