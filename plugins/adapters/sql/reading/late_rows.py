"""Finds the rows that have appeared below the floor, such as those of a long transaction.

The keys of the newest rows are compared with those that were read, and an unknown row is handed over. The older rows
are counted: the store may have forgotten their ids, so a new one among them can only be reported.
"""

from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

from esb_plugins.adapters.sql.reading.known_rows import KnownRows
from esb_plugins.adapters.sql.reading.pages import Page, Pages, QueryTimeout, Row
from esb_plugins.adapters.sql.reading.position import EMPTY, Edge, Ledger, Tally, count_new, mark_of, with_places
from msgspec.structs import replace

from esb import Context

TIMEOUT_PAUSE_S: Final = 86400.0

MAX_WATCHED_ROWS: Final = 20_000
"""When more rows are watched, half as many are kept."""
MAX_WATCHED_S: Final = 45 * 86400.0
"""A row at the floor may be 30 days older, and the store knows its id for 90 days."""
MAX_TALLIED_ROWS: Final = 200_000
"""More older rows are only counted: no new row is read while their keys are."""

Take = Callable[[Sequence[Row]], Awaitable[None]]


class Pace:
    """Limits the share of time that a check of a source takes. Lets a quick check run with each poll, and a slow one
    seldom: it rests `factor` times as long as it took. After a timeout it rests for a day, so that it does not keep the
    source from reading."""

    def __init__(self, context: Context, subject: str, factor: int = 30) -> None:
        self._context = context
        self._subject = subject
        self._factor = factor
        self._ended = self._pause = 0.0

    @property
    def is_due(self) -> bool:
        return not 0 <= self._context.clock.now() - self._ended < self._pause

    @contextmanager
    def running(self) -> Iterator[None]:
        clock = self._context.clock
        begun = clock.now()
        try:
            yield
        except QueryTimeout:
            self._ended = clock.now()
            self._pause = TIMEOUT_PAUSE_S
            self._context.logger("sql").warning(
                "the check for %s takes too long, and is put off. Give the columns of growing and key an index",
                self._subject,
            )
            raise
        self._ended = clock.now()
        self._pause = (self._ended - begun) * self._factor


class LateRows:
    """Finds rows that were committed late, below the watermark at which the last poll began.

    It submits the recent ones, and only counts older ones.
    """

    def __init__(self, context: Context, known: KnownRows) -> None:
        self._context = context
        self._known = known
        self._watching = Pace(context, "late rows")
        self._counting = Pace(context, "older rows", 100)
        self._is_restart = self._can_count = True

    async def check(self, keys: Pages, pages: Pages, ledger: Ledger, edge: Edge | None, take: Take) -> Ledger:
        """Searches for rows that were committed late below `edge`, if that is due, and calls `take` with them.

        Returns the new ledger, which has the saved counts and checksums of the rows below that watermark.
        """
        if not self._watching.is_due:
            return ledger
        if edge is None:
            self._known.keep_below([])
            return ledger
        now = self._context.clock.now()
        ledger = replace(ledger, since=ledger.since or now)
        with self._watching.running():
            is_old = now - ledger.since > MAX_WATCHED_S
            if self._is_restart and is_old:
                ledger = await self._count_watched(keys, ledger)
            else:
                await self._recall(keys, ledger)
                ledger = await self._watch(keys, pages, ledger, edge, take)
            self._is_restart = False
            if is_old:
                ledger = replace(await self._with_base(keys, ledger, edge), since=now, upper=None)
        if ledger.base not in (None, ledger.first) and self._counting.is_due:
            with self._counting.running():
                ledger = await self._count_older(keys, ledger)
        return ledger

    async def _recall(self, keys: Pages, ledger: Ledger) -> None:
        """Restores after a restart which of the newest rows below the watermark were submitted already.

        They all count as submitted if they match the saved checksum. Otherwise the store tells which are new. Rows that
        change leave all the time, and their ids change with each new column, so a smaller number of them is trusted
        too.
        """
        if not self._is_restart or ledger.upper is None:
            return
        places: list[bytes] = []
        async for page in keys.scan(ledger.base, ledger.upper):
            places += (row.digest(with_content=False) for row in page.rows)
            if len(places) > ledger.watched:
                return
        if _checksum(places) == ledger.checksum or (self._known.follows_changes and len(places) < ledger.watched):
            self._known.trust(places)

    async def _watch(self, keys: Pages, pages: Pages, ledger: Ledger, edge: Edge, take: Take) -> Ledger:
        """Scans the keys of the newest rows below the watermark `edge`, and passes rows that were never read to `take`.

        These newest rows are the watched ones. Returns the ledger with their new count and checksum.
        """
        newest: dict[bytes, Any] = {}
        is_cut = False
        async for page in keys.scan(ledger.base, edge):
            places = [row.digest(with_content=False) for row in page.rows]
            if unknown := [index for index, place in enumerate(places) if not self._known.is_below(place)]:
                after = page.rows[unknown[0] - 1] if unknown[0] else page.after
                await _take_rows(pages.scan(ledger.base, edge, after), {places[index] for index in unknown}, take)
            newest.update(zip(places, (row.place[0] for row in page.rows), strict=True))
            if len(newest) > MAX_WATCHED_ROWS:
                newest, is_cut = dict(deque(newest.items(), MAX_WATCHED_ROWS)), True
        places = list(newest)
        self._known.keep_below(places)
        if is_cut:
            places = places[len(places) // 2 :]
            middle = newest[places[0]]
            base = edge if middle is None else Edge(mark_of(middle), is_closed=True)
            places = [] if middle is None else [place for place in places if newest[place] != middle]
            ledger = await self._with_base(keys, ledger, base)
        return replace(ledger, upper=edge, watched=len(places), checksum=_checksum(places))

    async def _count_watched(self, keys: Pages, ledger: Ledger) -> Ledger:
        """Counts the rows that were added among the newest rows below the watermark, and records them as missed.

        It takes the place of `_watch` when the store may have forgotten the ids of these rows.
        """
        await keys.last(1)
        count = None if ledger.upper is None else await self._count(keys, ledger.base, ledger.upper)
        return replace(ledger, missed=ledger.missed + max((count or 0) - ledger.watched, 0))

    async def _with_base(self, keys: Pages, ledger: Ledger, base: Edge) -> Ledger:
        """Narrows the range that is searched key by key for late commits: returns the ledger with a higher `base`.

        The rows below `base` are only counted.
        """
        added = None if ledger.older is None else await self._count(keys, ledger.base, base)
        older = None if added is None else (ledger.older or 0) + added
        tally = await _tallied(keys.scan(ledger.base, base), ledger.tally if ledger.older else EMPTY, older)
        return replace(ledger, base=base, older=older, tally=tally)

    async def _count_older(self, keys: Pages, ledger: Ledger) -> Ledger:
        """Detects late commits among the rows that are too old to be compared key by key, by counting these rows.

        Each added one is recorded as missed.
        """
        assert ledger.base is not None
        count = await self._count(keys, ledger.first, ledger.base)
        added = 0 if count is None or ledger.older is None else max(count - ledger.older, 0)
        tally = await _tallied(keys.scan(ledger.first, ledger.base), EMPTY, count)
        if tally and ledger.tally:
            added = count_new(ledger.tally, tally)
        return replace(ledger, older=count, tally=tally, missed=ledger.missed + added)

    async def _count(self, keys: Pages, lower: Edge | None, upper: Edge) -> int | None:
        try:
            return await keys.count(lower, upper) if self._can_count else None
        except QueryTimeout:
            self._can_count = False
            raise


async def _tallied(pages: AsyncIterator[Page], tally: Tally, total: int | None) -> Tally:
    """Adds the row keys in the pages to a fingerprint of a table's keys, by which added rows are noticed later.

    The fingerprint (`tally`) has a count and a checksum for each group of keys. Returns () if it is unknown, or would
    stand for too many rows.
    """
    if not tally or total is None or total > MAX_TALLIED_ROWS:
        return ()
    async for page in pages:
        tally = with_places(tally, (row.digest(with_content=False) for row in page.rows))
    return tally


async def _take_rows(pages: AsyncIterator[Page], places: set[bytes], take: Take) -> None:
    """Finds in the pages the full rows that have these key digests, and passes them to `take`."""
    async for page in pages:
        found = {row.digest(with_content=False): row for row in page.rows}
        await take([row for place, row in found.items() if place in places])
        places.difference_update(found)
        if not places:
            return


def _checksum(places: Iterable[bytes]) -> int:
    return sum(map(int.from_bytes, places)) % 2**48
