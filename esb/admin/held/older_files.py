"""Gives a notice while a target has the values of a file that is clearly older than a file before it.

It works beside the deliveries, and reads them only when the times of a route's files are out of order. All its
knowledge comes from the store, so the notice is back after a restart."""

from __future__ import annotations

import json
import sqlite3
from collections import deque
from collections.abc import Collection, Iterator, Sequence
from datetime import datetime
from itertools import islice
from typing import Final, NamedTuple

from msgspec.structs import replace

from esb.admin.held.overwritten_places import MAX_WRITES, OverwrittenPlaces
from esb.config.model import RouteSpec
from esb.engine.bus import Bus
from esb.engine.store.outbox.facts import IS_TO_RECIPIENT
from esb.engine.store.outbox.rows import unpack_values
from esb.engine.store.outbox.transaction import read_deliveries
from esb.engine.store.sqlite.selects import Columns, select_value
from esb.engine.store.staged import inherited
from esb.message.guesses import WORK, Guess, call_with
from esb.message.joined_rows import ANY_KEY, ORIGINALS_KEY

CLEARLY_OLDER_S: Final = 60.0
"""Files that are copied together get their times in any order, and some servers list only minutes."""
MAX_COMPARED_FILES: Final = 100
"""The files before it that a file is compared with."""
MAX_WAITING_FILES: Final = 1000
"""Of more files that are not compared yet, as at a start, only the last ones count."""

_CELLS: Final = Columns(f"m.id, m.uid, m.accepted_at, m.trace, {inherited.SOURCE} AS source")
_FILES: Final = f"""SELECT {_CELLS} FROM file_name f CROSS JOIN message m ON m.id = f.message
WHERE f.message > ? AND f.message <= ? AND m.route = ? ORDER BY f.message DESC LIMIT {MAX_WAITING_FILES}"""
_MADE: Final = """WITH RECURSIVE made (id) AS (SELECT value FROM json_each(?)
UNION ALL SELECT m.id FROM made CROSS JOIN message m ON m.parent = made.id)"""
_IS_OPEN: Final = f"{_MADE} SELECT 1 FROM made CROSS JOIN message m ON m.id = made.id WHERE m.state = 'open' LIMIT 1"
_DELIVERED: Final = f"""{_MADE} SELECT d.id, d.order_key FROM made CROSS JOIN delivery d ON d.message = made.id
WHERE +d.state = 'delivered' AND d.{IS_TO_RECIPIENT}"""

Place = tuple[str, str, tuple[str, ...]]
"""The target, the key and the detail of a `Write`."""


class _File(NamedTuple):
    row: int
    uid: str
    name: str
    mtime: float


def list_orders(route: RouteSpec) -> set[str]:
    """The `order` of each source of files."""
    return {getattr(source.options, "order", "") for source in route.sources if hasattr(source.options, "settled")}


class OlderFiles:
    """Follows the files of one route, by one configuration."""

    def __init__(self, bus: Bus, places: OverwrittenPlaces, route: str) -> None:
        self._store = bus.store
        self._report = bus.notices.add_unstored
        self._planner = bus.planners.all()[route]
        self._places = places
        self._route = route
        self._last_row = 0
        self._before: deque[_File] = deque(maxlen=MAX_COMPARED_FILES)
        self._overwritten: dict[_File, dict[Place, Place]] = {}
        """For each older file: the places that still have its values, each with that of its whole list."""

    async def check(self) -> None:
        """Gives and ends the notices."""
        before = set(self._overwritten)
        await self._store.query(self._follow_files)
        for file in before ^ self._overwritten.keys():
            meaning = f"the file {file.name} has overwritten the values of a newer file, because it was read later"
            remedy = "put the newer file back"
            if list_orders(self._planner.spec) != {"mtime"}:
                remedy += '; with order = "mtime" waiting files are read oldest first'
            work = replace(self._planner.work_on(file.uid), place=("route", self._route, "from"))
            call_with(WORK, work, self._report, Guess(meaning, remedy, is_notice=True, is_over=file in before))

    def _follow_files(self, db: sqlite3.Connection) -> None:
        last = select_value(db, "SELECT coalesce(max(message), 0) FROM file_name")
        for file in _read_files(db, self._last_row, last, self._route):
            newer = [it for it in self._before if it.mtime > file.mtime + CLEARLY_OLDER_S]
            if list_orders(self._planner.spec) <= {"name", "filename"}:  # the route says that the names tell the age
                newer = [it for it in newer if it.name >= file.name]
            if (newer or self._overwritten) and db.execute(_IS_OPEN, (json.dumps([file.row]),)).fetchone():
                last = file.row - 1
                break
            self._compare(db, file, newer)
        self._last_row = last

    def _compare(self, db: sqlite3.Connection, file: _File, newer: Sequence[_File]) -> None:
        """Forgets the places that this file has written again, and finds those that a newer file had written."""
        self._before.append(file)
        if self._overwritten:
            wanted = {place for places in self._overwritten.values() for pair in places.items() for place in pair}
            again = {place for place, _ in self._read_places(db, [file]) if place in wanted}
            left = {
                older: dict(filter(again.isdisjoint, places.items())) for older, places in self._overwritten.items()
            }
            self._overwritten = {older: places for older, places in left.items() if places}
        if newer and (own := dict(islice(self._read_places(db, [file]), MAX_WRITES))):
            keys = {key for _, key in islice(_list_delivered(db, [file]), MAX_WRITES)}
            if common := {place: own[place] for place, _ in self._read_places(db, newer, keys) if place in own}:
                self._overwritten[file] = common

    def _read_places(
        self, db: sqlite3.Connection, files: Sequence[_File], keys: Collection[str | None] = ()
    ) -> Iterator[tuple[Place, Place]]:
        """The places that these files have written, each with that of its whole list. With `keys` only the deliveries
        with these order keys are read."""
        rows = (row for row, key in _list_delivered(db, files) if not keys or key in keys)
        deliveries = (delivery for row in rows for delivery in read_deliveries(db, [row]))
        writes = (write for delivery in deliveries for write in self._places.of_delivery(db, delivery, ()))
        return (((it.target, it.key, it.detail), (it.target, it.scope, ())) for it in writes if it.key != ANY_KEY)


def _read_files(db: sqlite3.Connection, after: int, last: int, route: str) -> Iterator[_File]:
    """The files in the order of their arrival. Returned rows are left out: their time is that of their correction."""
    for found in map(_CELLS.read, reversed(db.execute(_FILES, (after, last, route)).fetchall())):
        source = unpack_values(found.source)
        if isinstance(mtime := source.get("mtime"), datetime) and ORIGINALS_KEY not in unpack_values(found.trace):
            yield _File(found.id, found.uid, source["name"], min(mtime.timestamp(), found.accepted_at))


def _list_delivered(db: sqlite3.Connection, files: Sequence[_File]) -> Iterator[tuple[int, str | None]]:
    """The row and the order key of each delivery that these files have caused."""
    return db.execute(_DELIVERED, (json.dumps([file.row for file in files]),))
