"""Finds the deliveries of an older file that was read after a newer one, and would overwrite its values at a target.

Its records are those of `record_keys.py`. It cannot ask the index, for which the file that came last is the newest.
"""

import json
import sqlite3
from collections.abc import Collection, Iterable, Iterator, Sequence
from datetime import datetime
from itertools import islice
from typing import Final, NamedTuple

from esb.admin.held.overwritten_places import MAX_WRITES, OverwrittenPlaces
from esb.config.route_graph import DETACHED_EDGES, RouteGraph
from esb.config.specs.routes import RouteSpec
from esb.engine.bus import Bus
from esb.engine.routing.guesses.doubts import Doubt
from esb.engine.store.outbox.facts import IS_TO_RECIPIENT
from esb.engine.store.outbox.record_keys import WHOLE_LIST
from esb.engine.store.outbox.rows import unpack_values
from esb.engine.store.outbox.transaction import read_deliveries
from esb.engine.store.records import StoredDelivery
from esb.engine.store.sqlite.selects import Columns
from esb.engine.store.sqlite.uid_index import ROW_OF_UID
from esb.engine.store.staged import inherited
from esb.message.csv.joined_rows import ANY_KEY, ORIGINALS_KEY

CLEARLY_OLDER_S: Final = 60.0
"""Files that are copied together get their times in any order, and some servers list only minutes."""
MAX_COMPARED_FILES: Final = 100
"""The files before it that a file is compared with."""

_CELLS: Final = Columns(f"m.id, m.accepted_at, m.trace, {inherited.SOURCE} AS source")
_FILES: Final = f"""SELECT {_CELLS} FROM file_name f CROSS JOIN message m ON m.id = f.message
WHERE f.message <= ? AND m.route = ? ORDER BY f.message DESC LIMIT ?"""
_MADE: Final = """WITH RECURSIVE made (id) AS (SELECT value FROM json_each(?)
UNION ALL SELECT m.id FROM made CROSS JOIN message m ON m.parent = made.id)"""
_NOT_FAILED: Final = f"""{_MADE} SELECT d.id FROM made CROSS JOIN delivery d ON d.message = made.id
WHERE +d.state IN ('due', 'forwarded', 'delivered') AND d.{IS_TO_RECIPIENT}"""
_ANCESTOR: Final = f"""WITH RECURSIVE above (id, parent, route) AS (
SELECT id, parent, route FROM message WHERE id = {ROW_OF_UID}
UNION ALL SELECT m.id, m.parent, m.route FROM above CROSS JOIN message m ON m.id = above.parent)
SELECT id, route FROM above WHERE parent IS NULL"""
_KEPT_FILES: Final = 8

Place = tuple[str, str, str]
"""The target, the key and the detail of a `Write`."""


class _File(NamedTuple):
    """A file that a route has read, with its modification time and the row of its message."""

    row: int
    name: str
    mtime: float


def _list_orders(route: RouteSpec) -> set[str]:
    """Returns the values of the option `order` among the file sources of a route. The set is empty if the route reads
    no files.
    """
    return {getattr(source.options, "order", "") for source in route.sources if hasattr(source.options, "settled")}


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
            readers = [name for name, route in config.routes.items() if _list_orders(route)]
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
    ancestor, route = db.execute(_ANCESTOR, (uid,)).fetchone() or (0, "")
    files = list(_read_files(db, ancestor, route))
    if not files or files[-1].row != ancestor or route not in places.config.routes:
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
    if _list_orders(route) <= {"name", "filename"}:  # the route says that the names tell the age
        return [it for it in newer if it.name >= file.name]
    return newer


def _read_files(db: sqlite3.Connection, last: int, route: str) -> Iterator[_File]:
    """Reads the latest files of a route up to the row `last`, in the order of their arrival. Files of returned rows are
    left out, because their time is that of their correction.
    """
    rows = db.execute(_FILES, (last, route, MAX_COMPARED_FILES + 1)).fetchall()
    for found in map(_CELLS.read, reversed(rows)):
        source = unpack_values(found.source)
        mtime = source.get("mtime")
        if isinstance(mtime, datetime) and ORIGINALS_KEY not in unpack_values(found.trace):
            yield _File(found.id, source["name"], min(mtime.timestamp(), found.accepted_at))
