"""Incremental polling: reads the rows that are new by a column whose values grow. Changes nothing in the database."""

from collections.abc import Sequence
from contextlib import suppress
from datetime import date, datetime
from functools import partial
from typing import Any, Final, Literal
from uuid import uuid4

import msgspec
from esb_plugins.adapters.sql.database import Database, Values
from esb_plugins.adapters.sql.options import SqlSource
from esb_plugins.adapters.sql.reading.known_rows import KnownRows, NewRow, short
from esb_plugins.adapters.sql.reading.late_rows import LateRows, Pace
from esb_plugins.adapters.sql.reading.pages import Page, Pages, Row, in_time
from esb_plugins.adapters.sql.reading.position import Edge, Ends, GrowingPosition, Ledger, is_in_the_future, mark_of
from esb_plugins.adapters.sql.zones import zones_of
from msgspec.structs import replace

from esb import Accept, Context, DatabaseZones, Unavailable, read_moment

END_ROWS: Final = 16
MANY_CHANGES: Final = 8
"""Fewer changed rows count as an update, in a table that is known not to have been truncated."""
STATISTICS_DELAY_S: Final = 60.0
"""PostgreSQL may count a deleted row so much later."""

Verdict = Literal["same", "updated", "refilled", "doubtful"]
"""`updated`: all rows of a small table have changed, and nothing else points to a new filling."""
Cells = dict[str, list[str]]
_DAY_CHARS: Final = len("2026-03-01")
_MINUTE_CHARS: Final = len("2026-03-01 19:30")


async def check_ends(
    pages: Pages, table: str | None, before: Ends | None, time: float, *, is_filtered: bool
) -> tuple[Verdict, Ends | None]:
    """Notices that the keys of a table begin again, as after TRUNCATE or a restored backup.

    A source that reads each row once would take the new rows for the old ones. So the content of the first and the last
    rows is saved, and compared at the next poll. Compares the ends of the table with those of the last check. Returns
    the verdict, and the ends to save.
    """
    now = await _read_ends(pages, table)
    if now is None:
        return "same", before and replace(before, was_empty=True)
    if before is None:
        return "same", now
    has_moved = not now.highest.equals(before.highest)
    is_lower = has_moved and not (await pages.read(None, 1, lower=Edge(before.highest))).rows
    verdict = judge(before, now, is_lower=is_lower, is_filtered=is_filtered)
    if verdict in ("refilled", "doubtful") or before.columns != now.columns:
        return verdict, now
    cells = _cells(await pages.last(END_ROWS, Edge(before.highest, is_closed=True)), pages) if has_moved else now.cells
    is_replaced = are_other_rows(before.cells, cells)
    if not now.storage:
        return "doubtful" if is_replaced else verdict, now
    changed_at = time if is_replaced else before.changed_at
    if changed_at is None:
        return verdict, now
    if (before.storage, before.removals) != (now.storage, now.removals):
        return "doubtful", now
    return "same", replace(now, changed_at=changed_at if time - changed_at < STATISTICS_DELAY_S else None)


def are_other_rows(before: Cells, now: Cells) -> bool:
    """Whether the highest keys now belong to different rows, as after a refill, and were not merely updated.

    An update leaves most columns as they are, or one of those that tell the rows apart, such as a customer or a time of
    creation. One changed value in a larger table is an update, too.
    """
    columns = enumerate(zip(*before.values(), strict=True))
    distinctive = {index for index, values in columns if 2 * len(set(values) - {""}) > len(values)}
    evidence = 0
    for place in filter(now.__contains__, before):
        filled = {index for index, value in enumerate(before[place]) if value}
        changed = {index for index, value in enumerate(now[place]) if index in filled and value != before[place][index]}
        needed = distinctive & filled or filled
        if not needed <= changed or (len(needed) == 1 and 2 * len(changed) < len(filled)):
            break
        evidence += len(needed)
    return evidence >= (1 if len(before) == 1 else 2)


def judge(before: Ends, now: Ends, *, is_lower: bool, is_filtered: bool) -> Verdict:
    """Decides from the first and last rows at two checks whether a table is the same, updated, refilled or in doubt.

    `is_lower`: the highest value has fallen. `is_filtered`: rows may leave and return without being deleted.
    """
    is_new_file = before.storage != now.storage
    common = before.rows.keys() & now.rows.keys()
    if before.columns != now.columns:
        return "doubtful" if common and is_lower and not is_filtered else "same"
    changed = {place for place in common if before.rows[place] != now.rows[place]}
    if changed and changed == common:
        if (is_lower or before.was_empty) and (is_new_file or not is_filtered):
            return "refilled"
        if is_lower or is_new_file or len(changed) >= (MANY_CHANGES if now.storage else 2):
            return "doubtful"
        return "updated"
    highest = next(iter(now.rows))
    last_rows = list(before.rows)[:END_ROWS]
    has_gap = len(before.rows) == 2 * END_ROWS and not before.was_empty
    is_far_lower = has_gap and highest not in common and common.isdisjoint(last_rows)
    return "doubtful" if is_lower and not is_filtered and (highest in changed or is_far_lower) else "same"


async def _read_ends(pages: Pages, table: str | None) -> Ends | None:
    """Reads the digests of the table's first and last rows. Returns None if it has no usable last row."""
    last = await pages.last(END_ROWS)
    if not last or last[0].place[0] is None:
        return None
    rows = [*last, *((await pages.read(None, END_ROWS)).rows if len(last) == END_ROWS else [])]
    storage = ""
    removals = ""
    query = pages.database.dialect.storage
    if table is not None and query:
        storage, removals = (await in_time(pages.database.fetch(query, [pages.relation], 1))).values[0]
    return Ends(
        highest=mark_of(last[0].place[0]),
        rows={short(row.digest(with_content=False)): short(row.digest(with_content=True)) for row in rows},
        columns=_digest(last[0].names),
        storage=str(storage or ""),
        removals=removals,
        cells=_cells(last, pages),
    )


def _cells(rows: Sequence[Row], pages: Pages) -> Cells:
    """Returns for each row a short digest of each value outside of its key, and "" for NULL."""
    key = {name.lower() for name in pages.order}
    return {
        short(row.digest(with_content=False)): [
            "" if value is None else _digest([value])[:4]
            for name, value in zip(row.names, row.values, strict=True)
            if name.lower() not in key
        ]
        for row in rows
    }


def _digest(values: Sequence[object]) -> str:
    return short(Row((), values, (), ()).digest(with_content=True))


class GrowingColumn:
    """The reader that polls a table or query for rows beyond its watermark in a growing column.

    position.py explains where a poll begins. late_rows.py and `check_ends` check the rows below that.
    """

    def __init__(self, options: SqlSource, context: Context, position: GrowingPosition) -> None:
        self._options = options
        self._context = context
        self._saved = position
        self._begin_at(position)
        self._pages: tuple[Pages, Pages] | None = None
        self._ends_pace = Pace(context, "a table that is filled anew")
        self._problem = ""
        self._has_logged_update = False

    @property
    def is_doubtful(self) -> bool:
        """Whether the table may have been restored or filled anew."""
        return self._position.is_doubtful

    async def read(self, database: Database, accept: Accept, *, is_poll: bool) -> str:
        """Submits all new rows as messages; after a notification only the rows from the highest value read so far on.

        Returns the description of rows that need attention.
        """
        if self._pages is None or self._pages[0].database is not database:
            self._pages = Pages(self._options, database), Pages(self._options, database, only_keys=True)
        pages, keys = self._pages
        if self._position.given_by:
            await self._convert_floor(keys)
        if self._position.given_by:  # no row can be read yet
            self._problem = await pages.unordered()
        elif is_poll:
            await self._poll(pages, keys, accept)
        else:
            await self._read_from(self._position.latest_edge, pages, accept)
        await self._save()
        return "; ".join(filter(None, (self._position.problem(str(self._options.growing)), self._problem)))

    def _begin_at(self, position: GrowingPosition) -> None:
        self._position = position
        self._known = KnownRows(self._options, position.versions, is_restart=position.latest is not None)
        self._late = LateRows(self._context, self._known)

    async def _convert_floor(self, keys: Pages) -> None:
        """Converts the time of `start` or of a reset for the growing column, as soon as a row shows its type.

        A reset names a time as `esb sources` shows it, so by the clock of the database. Raises Unavailable for a time
        that occurs twice or never.
        """
        position = self._position
        samples = [row.place[0] for row in await keys.last(END_ROWS)]
        if not samples or position.floor is None:
            return
        zones = zones_of(self._options, self._context.time_zone)
        if position.given_by == "reset":
            zones = replace(zones, bus=zones.database)
        is_clock_column = keys.columns[0].trait == "seven digits"
        try:
            value = first_value(position.floor.text, samples, zones, is_clock_column=is_clock_column)
        except (ValueError, OverflowError) as error:
            raise Unavailable(f"the {position.given_by} at {position.floor.text} does not fit: {error}") from None
        is_text = keys.database.dialect.compares_times_as_text
        self._position = position.beginning_at(str(value) if is_text else value)

    async def _poll(self, pages: Pages, keys: Pages, accept: Accept) -> None:
        begun = self._context.clock.now()
        self._problem = await pages.unordered()
        if not self._known.follows_changes and self._ends_pace.is_due:
            with self._ends_pace.running():
                await self._check_ends(pages)
        edge = self._position.floor_edge
        self._known.begin_poll()
        await self._read_from(edge, pages, accept)
        self._known.end_poll()
        self._position = self._position.after_poll(begun, self._options)
        take = partial(self._take_late, pages, accept)
        ledger = await self._late.check(keys, pages, self._position.ledger or Ledger(), edge, take)
        self._position = replace(self._position, ledger=ledger)

    async def _check_ends(self, pages: Pages) -> None:
        position = self._position
        is_filtered = self._known.is_filtered
        now = self._context.clock.now()
        verdict, ends = await check_ends(pages, self._options.table, position.ends, now, is_filtered=is_filtered)
        if verdict == "updated" and not self._has_logged_update:
            self._has_logged_update = True
            self._context.logger("sql").warning(
                "all rows of the small table have other values, which counts as an update. If the table was "
                "filled anew, `esb sources reset` reads it again"
            )
        if verdict == "refilled":
            self._context.logger("sql").warning("the table has been filled anew, and is read from its first row")
            self._begin_at(position.begun_again())
        is_doubtful = self._position.is_doubtful or verdict == "doubtful"
        self._position = replace(self._position, ends=ends, is_doubtful=is_doubtful)

    async def _read_from(self, edge: Edge | None, pages: Pages, accept: Accept) -> None:
        async for page in pages.scan(edge):
            if page.rows:
                await self._take(pages, page, accept)

    async def _take(self, pages: Pages, page: Page, accept: Accept) -> None:
        """Submits the new rows of a page, and advances the position, but not to a time in the future."""
        rows = page.rows
        self._note_columns(rows)
        now = self._context.clock.now()
        horizon = now + self._options.overlap
        present = next((row for row in reversed(rows) if not is_in_the_future(row.place[0], horizon)), None)
        if present is not rows[-1]:
            self._problem = (
                f"rows have a {self._options.growing} in the future. "
                "They are read, but the saved position does not advance to them"
            )
        position = self._position if present is None else self._position.with_latest(present.place[0], now)
        if new := self._known.new_among(rows, self._position):
            await self._hand_over(pages, new, accept, position)
        if new or not page.has_more or present is not rows[-1]:  # other pages only repeat lower values
            self._position = position
        if any(row.is_certain for row in new):
            await self._save()

    async def _take_late(self, pages: Pages, accept: Accept, rows: Sequence[Row]) -> None:
        self._note_columns(rows)
        if new := self._known.new_among(rows, self._position, is_below=True):
            await self._hand_over(pages, new, accept, None)

    def _note_columns(self, rows: Sequence[Row]) -> None:
        if rows and self._known.follows_changes:
            self._position = self._position.with_names(rows[0].names)

    async def _hand_over(
        self, pages: Pages, new: Sequence[NewRow], accept: Accept, position: GrowingPosition | None
    ) -> None:
        """Submits rows to the bus as messages, and commits `position` with the last one.

        `position` is None for late rows, which are below the low watermark. A row that is new for certain gets a second
        source message id if the store has its first. Raises the first refusal.
        """
        prefix = self._position.id_prefix
        follows_changes = self._known.follows_changes
        while new:
            ids = [f"{prefix} {(row.first_content if follows_changes else row.place).hex()}" for row in new]
            messages = pages.messages([row.row for row in new], ids, self._context.time_zone)
            if position is not None:
                messages[-1] = replace(messages[-1], checkpoint=msgspec.json.encode(self._with_versions(position)))
            again = []
            refusals = []
            for row, result in zip(new, await accept.many(messages), strict=True):
                if isinstance(result, Exception):
                    refusals.append(result)
                elif result.duplicate and row.is_certain and prefix == self._position.id_prefix:
                    again.append(row)
                else:
                    self._known.add(row, is_repeat=result.duplicate, is_below=position is None)
            if refusals:
                raise refusals[0]
            new, prefix = again, f"{prefix} {uuid4().hex}"

    def _with_versions(self, position: GrowingPosition) -> GrowingPosition:
        return replace(position, versions=dict(self._known.versions))

    async def _save(self) -> None:
        position = self._with_versions(self._position)
        if position != self._saved:
            await self._context.save_checkpoint(msgspec.json.encode(position))
            self._saved = position


def first_value(text: str, samples: Values, zones: DatabaseZones, *, is_clock_column: bool) -> Any:
    """Returns the value to compare with a column that has the values `samples`, for a day or a time by ISO 8601.

    Without an offset the time is in `zones.bus`. `is_clock_column` says that the column keeps times without an offset,
    even if the driver gives them as texts. Raises ValueError for a time that occurs twice or never.
    """
    moment = _as_time(text)
    sample = next((value for value in samples if isinstance(value, date)), None)
    if moment is None:
        return text
    if isinstance(sample, datetime) and sample.tzinfo is not None:
        return zones.moment(moment)
    if isinstance(sample, datetime) or is_clock_column:
        return zones.clock(moment)
    if sample is not None:
        return (zones.clock(moment) if len(text) > _DAY_CHARS else moment).date()
    return _like_text(moment, str(samples[0]), zones) or text


def _like_text(moment: datetime, sample: str, zones: DatabaseZones) -> str | None:
    """Spells a time so that it sorts among texts such as `sample`. Returns None unless their zone is known."""
    known = _as_time(sample) if sample[_DAY_CHARS : _DAY_CHARS + 1] in (" ", "T") else None
    if known is None or (known.tzinfo is None and not zones.has_time_texts):
        return None
    clock = zones.clock(moment) if known.tzinfo is None else zones.moment(moment).astimezone(known.tzinfo)
    spelled = clock.replace(tzinfo=None).isoformat(sample[_DAY_CHARS])
    if clock.microsecond:
        return spelled.rstrip("0")
    return spelled if sample[_MINUTE_CHARS:].startswith(":") else spelled.removesuffix(":00")


def _as_time(text: str) -> datetime | None:
    with suppress(ValueError):
        return read_moment(text)
    return None
