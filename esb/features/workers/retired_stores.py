"""Inspects the stores of a run without workers or with more of them, and moves the empty ones aside."""

import logging
import sqlite3
from contextlib import closing, suppress
from pathlib import Path

from msgspec import Struct
from msgspec.structs import replace

from esb.admin.store.data_folder import RETIRED_FOLDER, read_worker_count
from esb.config.model import Config
from esb.engine.register.owners import Owners
from esb.engine.store.counter_guards import is_owner
from esb.engine.store.parts.registry import count_rows_of
from esb.engine.store.reader import open_database
from esb.engine.store.sqlite import cursor_table, migrations
from esb.engine.store.sqlite.locations import find_stores
from esb.engine.store.sqlite.open_checks import DATABASE_NAME, read_only_uri
from esb.errors import StoreError

log = logging.getLogger("esb")

_STORE_FILES = (
    f"{DATABASE_NAME}-shm",
    f"{DATABASE_NAME}-wal",
    "bodies",
    "inflight",
    "last-fault",
    "home",
    "reserve",
    DATABASE_NAME,
)
_COUNT_SQL = f"""SELECT
(SELECT {count_rows_of("d.message")} FROM delivery d WHERE state IN ('due', 'forwarded'))
    + (SELECT count(*) FROM message WHERE stage <> ''),
(SELECT count(*) FROM delivery WHERE state IN ('dead', 'parked'))
    + (SELECT count(*) FROM message WHERE state IN ('quarantined', 'unmatched')) + (SELECT count(*) FROM notice),
(SELECT count(*) FROM ledger WHERE expires > :now) + (SELECT count(*) FROM keyring WHERE expires > :now),
(SELECT {count_rows_of("m.id")} FROM message m),
(SELECT count(*) FROM pause) + (SELECT count(*) FROM receipt WHERE sent = 0)
    + (SELECT count(*) FROM state) + (SELECT count(*) FROM timer) + (SELECT count(*) FROM newest_value)"""


class StoreContents(Struct, frozen=True):
    """The counts of a store's content: deliveries that wait, items that need a decision, idempotency keys, and message
    histories. `unsent` counts pauses, receipts, state and newest values, which other processes may not know."""

    waiting: int
    held: int
    keys: int
    journeys: int
    unsent: int
    has_counters: bool = False

    def __bool__(self) -> bool:
        return any((self.waiting, self.held, self.keys, self.journeys, self.unsent, self.has_counters))

    def __str__(self) -> str:
        return (
            f"{self.waiting} waiting deliveries, {self.held} held items, {self.keys} idempotency"
            f" keys, {self.journeys} stored messages{', the counters of the bus' if self.has_counters else ''}"
        )


def count_contents(folder: Path, now: float) -> StoreContents:
    """Counts the content of a store, even while a worker uses it. Raises StoreError."""
    with open_database(folder) as db:
        migrations.add_stand_ins(db)
        counts = db.execute(_COUNT_SQL, {"now": now}).fetchone()
        return replace(StoreContents(*counts), has_counters=is_owner(db))


def read_checkpoints(data: Path) -> dict[str, bytes]:
    """The position of each source in the store of a bus that ran without workers, by source name. Raises StoreError."""
    if not (data / DATABASE_NAME).exists():
        return {}
    with open_database(data) as db:
        return cursor_table.read_unnamed(db)


def find_orphan_stores(data: Path, count: int) -> dict[int, Path]:
    """The stores that belong to none of `count` workers, by number."""
    return {number: folder for number, folder in find_stores(data).items() if not 1 <= number <= count}


def describe_orphan_stores(config: Config, owners: Owners, now: float) -> dict[Path, str]:
    """Says, for each store that belongs to no present worker, why it still has a process and what it holds."""
    data = config.data_folder
    stores = owners.find_stores(config.routes)
    texts = {}
    for number, folder in find_orphan_stores(data, read_worker_count(data)).items():
        routes = ", ".join(config.names.shown("route", name) for name, store in stores.items() if store == number)
        role = f"keeps the routes {routes}" if routes else "has no worker any more, but still runs until it is empty"
        try:
            texts[folder] = f"this store {role}: {count_contents(folder, now)}"
        except StoreError as error:
            texts[folder] = str(error)
    return texts


def retire_empty_stores(data: Path, count: int, now: float) -> list[int]:
    """Moves the empty stores aside that belong to none of `count` workers. Returns the numbers of the other ones."""
    for number, folder in find_orphan_stores(data, count).items():
        try:
            if not count_contents(folder, now):
                log.info("the store in %s is empty and was moved to %s", folder, retire_store(data, number, now))
        except StoreError as error:
            log.error("%s", error)
    return list(find_orphan_stores(data, count))


def retire_store(data: Path, number: int, now: float) -> Path:
    """Moves an empty store, with its accounting and its journal of actions, to the retired folder and returns its new
    place. No process may have it open."""
    folder = find_stores(data)[number]
    place = data / RETIRED_FOLDER / f"{number}-{now:.0f}"
    place.mkdir(parents=True, mode=0o700)
    with closing(sqlite3.connect(folder / DATABASE_NAME)) as db:  # closing it merges the -wal file into the database
        db.execute("SELECT id FROM node").fetchone()
    for name in _STORE_FILES:
        if (folder / name).exists():
            (folder / name).rename(place / name)
    return place


def read_retired_ids(data: Path) -> set[str]:
    """The ids of the stores that `retire_store` has moved aside, as far as users have not deleted them.

    An id is not encrypted, so this needs no key."""
    ids = set[str]()
    for file in (data / RETIRED_FOLDER).glob(f"*/{DATABASE_NAME}"):
        uri = f"{read_only_uri(file)}&immutable=1"  # otherwise SQLite would create a -wal file
        with suppress(sqlite3.Error), closing(sqlite3.connect(uri, uri=True)) as db:
            ids.update(node for (node,) in db.execute("SELECT id FROM node"))
    return ids
