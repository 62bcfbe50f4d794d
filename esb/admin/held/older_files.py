"""Detects that an older file was read after a newer one, and has overwritten its values at a target.

A notice stays while the target has the older values. With `strict` such values are not sent. The check works beside the
deliveries, and reads them only when the times of a route's files are out of order. All its knowledge comes from the
store, so it goes on after a restart.

Its records are those of `record_keys.py`. It cannot ask the index, for which the file that came last is the newest.
"""

from __future__ import annotations

import json
import sqlite3
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from datetime import datetime
from itertools import islice
from typing import Final, NamedTuple, TypeVar

from msgspec.structs import replace

from esb.admin.held.overwritten_places import MAX_WRITES, OverwrittenPlaces
from esb.config.route_graph import DETACHED_EDGES, RouteGraph
from esb.config.specs.routes import RouteSpec
from esb.engine.bus import Bus
from esb.engine.routing.guesses.doubts import Doubt
from esb.engine.routing.guesses.guess_places import add_origin
from esb.engine.store.notice_table import is_acknowledged
from esb.engine.store.outbox.facts import IS_TO_RECIPIENT
from esb.engine.store.outbox.record_keys import WHOLE_LIST
from esb.engine.store.outbox.rows import unpack_values
from esb.engine.store.outbox.transaction import read_deliveries
from esb.engine.store.records import StoredDelivery
from esb.engine.store.sqlite.selects import Columns, select_value
from esb.engine.store.sqlite.uid_index import ROW_OF_UID
from esb.engine.store.staged import inherited
from esb.engine.wrong_results import name_notice
from esb.message.csv.joined_rows import ANY_KEY, ORIGINALS_KEY
from esb.message.guesses import WORK, Guess, call_with

T = TypeVar("T")
CLEARLY_OLDER_S: Final = 60.0
"""Files that are copied together get their times in any order, and some servers list only minutes."""
MAX_COMPARED_FILES: Final = 100
"""The files before it that a file is compared with."""
MAX_WAITING_FILES: Final = 1000
"""Of more files that are not compared yet, as at a start, only the last ones count."""

_CELLS: Final = Columns(f"m.id, m.uid, m.accepted_at, m.trace, {inherited.SOURCE} AS source")
_FILES: Final = f"""SELECT {_CELLS} FROM file_name f CROSS JOIN message m ON m.id = f.message
WHERE f.message > ? AND f.message <= ? AND m.route = ? ORDER BY f.message DESC LIMIT ?"""
_MADE: Final = """WITH RECURSIVE made (id) AS (SELECT value FROM json_each(?)
UNION ALL SELECT m.id FROM made CROSS JOIN message m ON m.parent = made.id)"""
_IS_OPEN: Final = f"{_MADE} SELECT 1 FROM made CROSS JOIN message m ON m.id = made.id WHERE m.state = 'open' LIMIT 1"
_DELIVERED: Final = f"""{_MADE} SELECT d.id, d.order_key FROM made CROSS JOIN delivery d ON d.message = made.id
WHERE +d.state = 'delivered' AND d.{IS_TO_RECIPIENT}"""
_NOT_FAILED: Final = f"""{_MADE} SELECT d.id FROM made CROSS JOIN delivery d ON d.message = made.id
WHERE +d.state IN ('due', 'forwarded', 'delivered') AND d.{IS_TO_RECIPIENT}"""
_ORIGIN: Final = f"""WITH RECURSIVE above (id, parent, route) AS (
SELECT id, parent, route FROM message WHERE id = {ROW_OF_UID}
UNION ALL SELECT m.id, m.parent, m.route FROM above CROSS JOIN message m ON m.id = above.parent)
SELECT id, route FROM above WHERE parent IS NULL"""
_KEPT_FILES: Final = 8

Place = tuple[str, str, str]
"""The target, the key and the detail of a `Write`."""


class _File(NamedTuple):
    """A file that a route has read, with its modification time and the row of its message."""

    row: int
    uid: str
    name: str
    mtime: float
    accepted_at: float


def list_orders(route: RouteSpec) -> set[str]:
    """Returns the values of the option `order` among the file sources of a route. The set is empty if the route reads
    no files.
    """
    return {getattr(source.options, "order", "") for source in route.sources if hasattr(source.options, "settled")}


class OlderFiles:
    """Watches the files of one route, and keeps a notice open for each older file that has overwritten newer values. It
    belongs to one configuration.
    """

    def __init__(self, bus: Bus, places: OverwrittenPlaces, route: str) -> None:
        self._store = bus.store
        self._report = bus.notices.add
        self._planner = bus.planners.all()[route]
        self._places = places
        self._route = route
        self._last_row = 0
        self._before: deque[_File] = deque(maxlen=MAX_COMPARED_FILES)
        self._overwritten: dict[_File, dict[Place, Place]] = {}
        """For each older file: the places that still have its values, each with that of its whole list."""

    async def check(self) -> None:
        """Compares the files that have arrived since the last check, and opens or ends their notices."""
        before = set(self._overwritten)
        found = await self._store.query(self._follow_files)
        open_names = {file.name for file in self._overwritten}
        for file in before | found:
            if file.name not in open_names:
                self._call_with_guess(self._report, file, is_over=True)
        for file in sorted(self._overwritten.keys() - before):
            name = name_notice(self._call_with_guess(add_origin, file))
            if not await self._store.query(is_acknowledged, name, file.accepted_at):
                self._call_with_guess(self._report, file)

    def _call_with_guess(self, call: Callable[[Guess], T], file: _File, *, is_over: bool = False) -> T:
        meaning = f"the file {file.name} has overwritten the values of a newer file, because it was read later"
        remedy = "put the newer file back"
        if list_orders(self._planner.spec) != {"mtime"}:
            remedy += '. To read waiting files oldest first, write order = "mtime"'
        work = replace(self._planner.work_on(file.uid), place=("route", self._route, "from"))
        return call_with(WORK, work, call, Guess(meaning, remedy, is_notice=True, is_over=is_over))

    def _follow_files(self, db: sqlite3.Connection) -> set[_File]:
        """Checks the files that the route has read since the last call, and returns those that have overwritten values
        of a newer file at a target, even if those values are back by now.
        """
        found: set[_File] = set()
        last = select_value(db, "SELECT coalesce(max(message), 0) FROM file_name")
        for file in _read_files(db, self._last_row, last, self._route):
            newer = _list_newer(file, self._before, self._planner.spec)
            if (newer or self._overwritten) and db.execute(_IS_OPEN, (json.dumps([file.row]),)).fetchone():
                last = file.row - 1
                break
            self._compare(db, file, newer)
            found.update(self._overwritten)
        self._last_row = last
        return found

    def _compare(self, db: sqlite3.Connection, file: _File, newer: Sequence[_File]) -> None:
        """Updates which records at targets have values of an older file: drops those that this file has written again,
        and adds those at which it has overwritten a `newer` file.
        """
        self._before.append(file)
        if self._overwritten:
            wanted = {place for places in self._overwritten.values() for pair in places.items() for place in pair}
            again = {place for place, _ in self._read_places(db, [file]) if place in wanted}
            left = {
                older: dict(filter(again.isdisjoint, places.items())) for older, places in self._overwritten.items()
            }
            self._overwritten = {older: places for older, places in left.items() if places}
        if not newer:
            return
        own = dict(islice(self._read_places(db, [file]), MAX_WRITES))
        if own:
            keys = {key for _, key in islice(_list_delivered(db, [file]), MAX_WRITES)}
            if common := {place: own[place] for place, _ in self._read_places(db, newer, keys) if place in own}:
                self._overwritten[file] = common

    def _read_places(
        self, db: sqlite3.Connection, files: Sequence[_File], keys: Collection[str | None] = ()
    ) -> Iterator[tuple[Place, Place]]:
        """Yields each record at a target that these files have written, paired with the whole list that it belongs to.
        With `keys` only the deliveries with these order keys are read.
        """
        rows = (row for row, key in _list_delivered(db, files) if not keys or key in keys)
        deliveries = (delivery for row in rows for delivery in read_deliveries(db, [row]))
        return _list_places(db, self._places, deliveries)


class OlderFileDoubts:
    """Finds the deliveries that would overwrite the values of a newer file. It asks the store once for each file."""

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self._places: OverwrittenPlaces | None = None
        self._file_routes: Collection[str] = ()
        self._newer: dict[tuple[str, float], tuple[str, set[Place]]] = {}

    async def find(self, rows: Sequence[StoredDelivery]) -> list[tuple[StoredDelivery, Doubt]]:
        """Returns each of these deliveries that would overwrite the values of a newer file, with the warning about
        it.
        """
        places = self._follow_config()
        found = []
        for row in rows:
            if row.route in self._file_routes and row.target in places.keys and not row.round:
                route, newer = await self._find_newer(places, row)
                overwrites = await self._bus.store.read(_overwrites, places, row, newer) if newer else False
                if overwrites:
                    found.append((row, _doubt_of(route)))
        return found

    def _follow_config(self) -> OverwrittenPlaces:
        config = self._bus.config
        if self._places is None or self._places.config is not config:
            self._places = OverwrittenPlaces(self._bus)
            readers = [name for name, route in config.routes.items() if list_orders(route)]
            graph = RouteGraph(config.routes, without=DETACHED_EDGES)  # a message behind these belongs to no file
            self._file_routes = set(graph.paths(readers))
            self._newer.clear()
        return self._places

    async def _find_newer(self, places: OverwrittenPlaces, delivery: StoredDelivery) -> tuple[str, set[Place]]:
        file = delivery.uid.rpartition("-")[0], delivery.accepted_at  # the ids of rows differ only at the end
        if file in self._newer:
            return self._newer[file]
        newer = await self._bus.store.read(_read_newer, places, delivery.uid)
        self._newer[file] = newer
        if len(self._newer) > _KEPT_FILES:
            del self._newer[next(iter(self._newer))]
        return newer


def _doubt_of(route: str) -> Doubt:
    meaning = "its file would overwrite the values of a newer file, because it was read later"
    remedy = 'compare the two files. To read waiting files oldest first, write order = "mtime"'
    return Doubt(meaning, remedy, place="", text="", within=("route", route, "from"))


def _read_newer(db: sqlite3.Connection, places: OverwrittenPlaces, uid: str) -> tuple[str, set[Place]]:
    """Returns the route of the file that a message was made of, and the records at targets that are written by newer
    files which arrived before it.
    """
    origin, route = db.execute(_ORIGIN, (uid,)).fetchone() or (0, "")
    files = list(_read_files(db, 0, origin, route, most=MAX_COMPARED_FILES + 1))
    if not files or files[-1].row != origin or route not in places.config.routes:
        return route, set()
    newer = _list_newer(files[-1], files[:-1], places.config.routes[route])
    rows = db.execute(_NOT_FAILED, (json.dumps([file.row for file in newer]),))
    deliveries = (delivery for (row,) in rows for delivery in read_deliveries(db, [row]))
    return route, {place for place, _ in islice(_list_places(db, places, deliveries), MAX_WRITES)}


def _overwrites(db: sqlite3.Connection, places: OverwrittenPlaces, delivery: StoredDelivery, newer: set[Place]) -> bool:
    return any(place in newer or whole in newer for place, whole in _list_places(db, places, [delivery]))


def _list_places(
    db: sqlite3.Connection, places: OverwrittenPlaces, deliveries: Iterable[StoredDelivery]
) -> Iterator[tuple[Place, Place]]:
    """Yields the identity of each record that these deliveries write at a target, paired with that of the whole list
    which contains the record.
    """
    writes = (write for delivery in deliveries for write in places.of_delivery(db, delivery, ()))
    return (((it.target, it.key, it.detail), (it.target, it.scope, WHOLE_LIST)) for it in writes if it.key != ANY_KEY)


def _list_newer(file: _File, before: Iterable[_File], route: RouteSpec) -> list[_File]:
    """Returns the files that were read before this file, but are clearly newer."""
    newer = [it for it in before if it.mtime > file.mtime + CLEARLY_OLDER_S]
    if list_orders(route) <= {"name", "filename"}:  # the route says that the names tell the age
        return [it for it in newer if it.name >= file.name]
    return newer


def _read_files(
    db: sqlite3.Connection, after: int, last: int, route: str, most: int = MAX_WAITING_FILES
) -> Iterator[_File]:
    """Reads the files of a route in a range of rows, in the order of their arrival. Files of returned rows are left
    out, because their time is that of their correction.
    """
    for found in map(_CELLS.read, reversed(db.execute(_FILES, (after, last, route, most)).fetchall())):
        source = unpack_values(found.source)
        mtime = source.get("mtime")
        if isinstance(mtime, datetime) and ORIGINALS_KEY not in unpack_values(found.trace):
            yield _File(
                found.id, found.uid, source["name"], min(mtime.timestamp(), found.accepted_at), found.accepted_at
            )


def _list_delivered(db: sqlite3.Connection, files: Sequence[_File]) -> Iterator[tuple[int, str | None]]:
    """The row and the order key of each delivery that these files have caused."""
    return db.execute(_DELIVERED, (json.dumps([file.row for file in files]),))
