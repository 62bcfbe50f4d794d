"""Keeps the newest rows of each SQL lookup in a file of the data folder, where all workers and commands find them.

The rows are not in the store, because the loader needs them before the store is open.
"""

import fcntl
import shutil
import threading
from collections.abc import Mapping
from contextlib import suppress
from math import inf, nextafter
from pathlib import Path
from typing import Final
from weakref import WeakValueDictionary

import msgspec

from esb.config.durable_write import fsync_folder, fsync_tree, open_descriptor, write_whole
from esb.config.locations import bus_data_folder
from esb.config.model import Config
from esb.config.sealed_files import RESULTS_FOLDER, RESULTS_SUFFIX, read_sealed, seal_for
from esb.config.sections.files.config_files import QUERY_RESULT_SUFFIX
from esb.config.sections.tables.lookups import LookupQuery, RowIndexer, read_queries
from esb.config.tables.database_lookup import UNKNOWN_TIME, DatabaseLookup, QueryResult, SavedResult
from esb.config.toml.diagnostics import Diagnostics
from esb.errors import EsbError, SecretMissing, StoreError, describe
from esb.message.lookup_log import LookupTimes

type RowTimes = Mapping[str, float]

_shared: Final[WeakValueDictionary[Path, SavedResult]] = WeakValueDictionary()
_replacing: Final = threading.Lock()
"""Keeps a thread with older rows from replacing the newer rows of another thread."""


def open_lookup(
    query: LookupQuery, data: Path, folder: Path, diagnostics: Diagnostics, *, is_snapshot: bool
) -> DatabaseLookup:
    """Returns the lookup of a query, with the rows that are saved in the data folder. Reports a lookup without rows.

    `folder` has the files of the configuration. Rows among the files of a snapshot belong to its query. Those on disk
    may be older than the query, so they count only until the lookup is first read.
    """
    results = bus_data_folder(data).resolve() / RESULTS_FOLDER
    file = results / f"{query.name}.{query.result_id}{RESULTS_SUFFIX}"
    with _replacing:
        saved = _shared.setdefault(file, SavedResult(file))
    in_folder = query.file_in(folder)
    lookup = DatabaseLookup(
        name=query.name,
        key=query.options.key_columns,
        indexer=RowIndexer.of(query),
        saved=saved,
        in_folder=QueryResult(in_folder.read_bytes(), UNKNOWN_TIME) if in_folder.is_file() else None,
        starts_from_folder=is_snapshot or not _has_been_read(results, query.name),
    )
    try:
        load_newest(lookup)
        fault = lookup.fault
    except SecretMissing, PermissionError:
        fault = ""  # a person who checks the files need not have the key or the rights of the bus
    except (EsbError, OSError) as error:
        fault = f"the saved rows of lookup {query.name} cannot be read: {describe(error)}"
    if fault:
        hint = f"run esb lookups {query.name}. A running bus does it by itself"
        diagnostics.add_machine_problem(("lookup", query.name, "sql"), "E690", fault, hint)
    return lookup


def _has_been_read(results: Path, name: str) -> bool:
    """Whether the lookup has saved rows, also if they are those of another query."""
    with suppress(PermissionError):  # another user checks the files
        return any(results.glob(f"{name}.*{RESULTS_SUFFIX}"))
    return False


def list_database_lookups(config: Config) -> list[tuple[LookupQuery, DatabaseLookup]]:
    """The SQL lookups of a valid configuration, each with its query."""
    queries = read_queries(config.raw_values, config.environment)
    lookups = select_database_lookups(config)
    return [(query, lookups[query.name]) for query in queries]


def list_new_lookups(before: Config, after: Config) -> list[tuple[LookupQuery, DatabaseLookup]]:
    """The SQL lookups of a configuration whose query or database the one before it does not have."""
    known = {lookup.saved for lookup in select_database_lookups(before).values()}
    return [(query, lookup) for query, lookup in list_database_lookups(after) if lookup.saved not in known]


def select_database_lookups(config: Config) -> Mapping[str, DatabaseLookup]:
    return {name: lookup for name, lookup in config.lookups.items() if isinstance(lookup, DatabaseLookup)}


def read_row_times(config: Config) -> RowTimes:
    """The time of the newest rows of each SQL lookup that has rows."""
    results = ((name, lookup.newest) for name, lookup in select_database_lookups(config).items())
    return {name: result.read_at for name, result in results if result is not None}


def list_refreshed(config: Config, used: LookupTimes) -> list[str]:
    """The SQL lookups whose newest rows are not the rows that a message has `used`."""
    newest = read_row_times(config)
    return [name for name, times in used.items() if name in newest and times != [newest[name]]]


def list_results(config: Config) -> dict[str, bytes]:
    """The newest rows of each SQL lookup as CSV, by names such as `products.sql.csv`. They are empty for a lookup
    without rows.
    """
    files = {}
    for name, lookup in select_database_lookups(config).items():
        result = lookup.newest
        files[name + QUERY_RESULT_SUFFIX] = b"" if result is None or lookup.fault else result.content
    return files


def list_result_texts(config: Config) -> dict[str, str]:
    """Like `list_results`, but as texts, and without the lookups that have no rows."""
    return {name: rows.decode() for name, rows in list_results(config).items() if rows}


def is_outdated(saved: SavedResult) -> bool:
    """Whether another process has saved rows that this process has not loaded. Raises OSError."""
    return _read_version(saved.file) not in ((), saved.file_version)


def _read_version(file: Path) -> tuple[int, ...]:
    try:
        status = file.stat()
    except FileNotFoundError, NotADirectoryError:
        return ()
    return status.st_ino, status.st_size, status.st_mtime_ns


def load_newest(lookup: DatabaseLookup) -> None:
    """Loads the rows that another process has saved, if there are any. Blocks. Raises OSError and EsbError."""
    saved = lookup.saved
    with _replacing:
        if not is_outdated(saved):
            return
        version = _read_version(saved.file)
        result = _read_result(saved.file)
        result.index(lookup.indexer)
        saved.newest = result
        saved.file_version = version


def _read_result(file: Path) -> QueryResult:
    try:
        read_at, content = msgspec.msgpack.decode(read_sealed(file), type=tuple[float, bytes])
    except msgspec.DecodeError as error:
        raise StoreError(f"{file} is damaged: {error}") from error
    return QueryResult(content, read_at)


def had_rows(lookup: DatabaseLookup) -> bool:
    """Whether the last saved result of a lookup has any rows, also if it is that of a former query. Blocks."""
    with suppress(EsbError, OSError):
        files = lookup.saved.file.parent.glob(f"{lookup.name}.*{RESULTS_SUFFIX}")
        last = max(files, key=lambda file: file.stat().st_mtime_ns, default=None)
        return last is not None and _read_result(last).content.count(b"\n") > 1
    return False


def has_saved(lookup: DatabaseLookup, content: bytes) -> bool:
    """Whether these rows are the newest ones, and are in their file."""
    saved = lookup.saved
    is_newest = saved.newest is not None and saved.newest.content == content
    return is_newest and _read_version(saved.file) == saved.file_version


def new_result(lookup: DatabaseLookup, content: bytes, now: float) -> QueryResult:
    """Returns the result that follows the newest one. Its time is later, also if the clock has gone back: messages tell
    results apart by their times.
    """
    newest = lookup.saved.newest
    return QueryResult(content, now if newest is None else max(now, nextafter(newest.read_at, inf)))


def save_result(saved: SavedResult, result: QueryResult) -> None:
    """Writes a result to its file, and makes it the newest one. Blocks. Raises OSError and EsbError."""
    results = saved.file.parent
    results.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    results.mkdir(exist_ok=True, mode=0o700)
    content = seal_for(saved.file, msgspec.msgpack.encode((result.read_at, result.content)))
    with open_descriptor(saved.file.with_suffix(".lock")) as lock, _replacing:
        fcntl.flock(lock, fcntl.LOCK_EX)  # a worker that starts may be encrypting the former rows with a new key
        write_whole(saved.file, content, is_shared=True)
        saved.newest = result
        saved.file_version = _read_version(saved.file)
    fsync_folder(results.parent)


def copy_results(data: Path, destination: Path) -> None:
    """Copies the saved rows of all lookups from one data folder or backup to another. Raises OSError."""
    files = list((data / RESULTS_FOLDER).glob(f"*{RESULTS_SUFFIX}"))
    if not files:
        return
    copies = destination / RESULTS_FOLDER
    copies.mkdir(exist_ok=True, mode=0o700)
    for file in files:
        shutil.copyfile(file, copies / file.name)
    fsync_tree(copies)
