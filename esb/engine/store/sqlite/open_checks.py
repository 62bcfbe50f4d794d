"""Opening a store: one process, a local disk, the right settings, a sound file. No file is ever replaced."""

import contextlib
import fcntl
import os
import sqlite3
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from esb.config.durable_write import LEAVES_NO_FILES, as_disk_error, fsync_file, fsync_folder
from esb.config.store_key import find_cipher
from esb.engine.store.encryption import key_records
from esb.engine.store.encryption.sealing import connection_class
from esb.engine.store.sqlite import migrations
from esb.engine.store.sqlite.machine_needs import require_needs
from esb.errors import NoTemporaryFolder, SecretMissing, StoreCorrupt, StoreError, StoreFull, StoreLocked
from esb.message.cipher import NO_CIPHER, Cipher

DATABASE_NAME = "esb.db"
PAGE_BYTES = 8192
MAX_CHECK_BYTES = 1_000_000_000
"""A file up to this size is checked completely after an unclean end, before anything is accepted."""
WAL_PAGES = 1000
"""Pages in the WAL after which a commit copies them into the file (8 MB). Senders wait for that."""
_HEADER_BYTES = 100


@contextmanager
def lock_folder(folder: Path, make_room: Callable[[], None] = lambda: None) -> Iterator[None]:
    """Locks the folder for this process. Raises StoreLocked with the process id of the holder. `make_room` is
    called with the lock, before anything is written."""
    try:
        folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        descriptor = os.open(folder / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    except OSError as error:
        raise StoreError(f"{folder} cannot be used for the store: {error.strerror}") from error
    try:
        _lock_exclusively(descriptor)
    except OSError as error:
        holder = _read_holder(descriptor)
        os.close(descriptor)
        raise StoreLocked(f"the store in {folder} is open in process {holder}. Stop that process first") from error
    try:
        make_room()
        os.ftruncate(descriptor, 0)
        with contextlib.suppress(OSError):  # on a full disk the lock works without the number
            os.pwrite(descriptor, str(os.getpid()).encode(), 0)
        yield
    finally:
        os.close(descriptor)


def _lock_exclusively(descriptor: int) -> None:
    """Takes the exclusive lock of a store. Raises OSError at once when a process has the store open. The brief shared
    lock of `find_lock_holder` is waited for, up to five seconds.
    """
    for _ in range(500):
        with contextlib.suppress(BlockingIOError):
            return fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
        fcntl.flock(descriptor, fcntl.LOCK_UN)
        time.sleep(0.01)
    raise BlockingIOError


def _read_holder(descriptor: int) -> str:
    return os.pread(descriptor, 32, 0).decode(errors="replace").strip() or "of unknown number"


def find_lock_holder(folder: Path) -> str:
    """The id of the process that has the store open; "" when no process has."""
    with contextlib.suppress(FileNotFoundError), (folder / "lock").open("rb") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return _read_holder(file.fileno())
    return ""


def create_database(folder: Path, node: str) -> bool:
    """Creates the database where there is none; False when there is one.

    It gets its name only when it is whole, so that an empty file is never one of ours.
    """
    require_needs(folder)
    file = folder / DATABASE_NAME
    if file.exists():
        return False
    if (folder / f"{DATABASE_NAME}-wal").exists():
        raise StoreCorrupt(
            f"{file} is missing, but its -wal file exists. Put {DATABASE_NAME} back, or move {DATABASE_NAME}-wal away"
        )
    new_file = folder / f"{DATABASE_NAME}.new"
    for name in ("home", new_file.name, f"{new_file.name}-wal", f"{new_file.name}-shm"):
        (folder / name).unlink(missing_ok=True)
    try:
        _build_database(new_file, node)
    except sqlite3.Error as error:
        raise as_store_error(error, new_file) from error
    new_file.rename(file)
    fsync_folder(folder)
    return True


def _build_database(new_file: Path, node: str) -> None:
    """Builds the new file. The order matters: auto_vacuum would silently stay off once there are tables, and pages that
    are still in the -wal file when the last connection closes may stay there, while the file gets its name without
    it."""
    with contextlib.closing(sqlite3.connect(new_file, isolation_level=None)) as db:
        db.execute(f"PRAGMA page_size = {PAGE_BYTES}")
        db.execute("PRAGMA auto_vacuum = INCREMENTAL")
        db.execute("PRAGMA synchronous = OFF")  # the file is fsynced once, before it gets its name
        db.execute("PRAGMA temp_store = MEMORY")  # a container may have no folder for temporary files
        migrations.create_schema(db, node)
        (mode,) = db.execute("PRAGMA journal_mode = WAL").fetchone()
    if mode != "wal":
        raise StoreError(f"{new_file} does not support WAL: its journal_mode stays {mode}")
    new_file.chmod(0o600)
    fsync_file(new_file)


def check_header(file: Path) -> None:
    """Checks that a file begins like a database, without changing it or its -wal file. Raises StoreCorrupt."""
    size = file.stat().st_size
    if not size:
        raise StoreCorrupt(f"{file} is empty. Put the right file back, or move this one away")
    if size < _HEADER_BYTES or _has_foreign_header(file):
        raise StoreCorrupt(f"{file} is not a database. Put the right file back, or move this one away")


def _has_foreign_header(file: Path) -> bool:
    """Whether SQLite refuses the header of a file. Any other fault is left to the opening that follows.

    Only SQLite may open the file: closing another descriptor would end the locks of all connections of this process."""
    try:
        with contextlib.closing(sqlite3.connect(f"file:{_quoted(file)}?mode=ro&immutable=1", uri=True)) as db:
            db.execute("PRAGMA schema_version").fetchone()
    except sqlite3.Error as error:
        return primary_code(error) == sqlite3.SQLITE_NOTADB
    return False


def configure(db: sqlite3.Connection, *, durable: bool) -> None:
    """Applies the settings of the writing connection and checks the settings of the file. Raises StoreError."""
    db.execute(f"PRAGMA synchronous = {'FULL' if durable else 'OFF'}")
    db.execute("PRAGMA cache_size = -8000")
    db.execute("PRAGMA temp_store = MEMORY")
    db.execute("PRAGMA secure_delete = FAST")
    db.execute(f"PRAGMA wal_autocheckpoint = {WAL_PAGES}")
    db.execute(f"PRAGMA journal_size_limit = {4 * WAL_PAGES * PAGE_BYTES}")
    vacuum, mode = (db.execute(f"PRAGMA {name}").fetchone()[0] for name in ("auto_vacuum", "journal_mode"))
    if (vacuum, mode) != (2, "wal"):
        raise StoreError(f"the store's file was not made by esb: it has auto_vacuum {vacuum} and journal_mode {mode}")


def check_integrity(db: sqlite3.Connection) -> str:
    """The first fault that `quick_check` finds; "" for a sound file."""
    try:
        (found,) = db.execute("PRAGMA quick_check(1)").fetchone()
    except sqlite3.DatabaseError as error:
        if primary_code(error) in (sqlite3.SQLITE_INTERRUPT, sqlite3.SQLITE_BUSY):
            raise
        return str(error)
    return "" if found == "ok" else str(found)


def find_lost_rows(db: sqlite3.Connection, committed: tuple[int, int]) -> str:
    """Compares the store with the last row numbers that were `committed`, and describes the missing rows, or returns
    "". Rows are missing when the -wal file is gone or the file is an older copy.
    """
    _, message, delivery = migrations.last_row_numbers(db)
    lost = [
        f"{name} {here} of {last}"
        for name, here, last in (("message", message, committed[0]), ("delivery", delivery, committed[1]))
        if here < last
    ]
    return ", ".join(lost)


def connect_read_only(file: Path) -> sqlite3.Connection:
    """Opens a connection that cannot write, beside a running bus or on a stopped one. Raises StoreKeyMissing."""
    cipher, cause = find_store_cipher(file.parent)
    db = sqlite3.connect(
        read_only_uri(file), uri=True, isolation_level=None, check_same_thread=False, factory=connection_class(cipher)
    )
    try:
        db.execute("PRAGMA query_only = 1")
        key_records.unlock(db, cipher, file, cause)
    except BaseException:
        db.close()
        raise
    return db


def find_store_cipher(folder: Path) -> tuple[Cipher, str]:
    """The cipher for reading a store, and the reason when its secret cannot be read: a plain store needs none."""
    try:
        return find_cipher(folder), ""
    except SecretMissing as error:
        return NO_CIPHER, str(error)


def check_store_keys(file: Path, cipher: Cipher, cause: str = "") -> None:
    """Checks that the cipher has all keys of a store, without changing any file. Raises StoreKeyMissing. Any other
    fault is left to the opening that follows.
    """
    uri = f"{read_only_uri(file)}&immutable={int(is_closed(file))}"  # otherwise SQLite would create a -wal file
    with contextlib.suppress(sqlite3.Error), contextlib.closing(sqlite3.connect(uri, uri=True, timeout=0)) as db:
        key_records.check_keys(key_records.read_keys(db), cipher, file, cause)


def _quoted(file: Path) -> str:
    return str(file.resolve()).replace("%", "%25").replace("?", "%3f").replace("#", "%23")


def read_only_uri(file: Path) -> str:
    """The URI of a connection that cannot write."""
    uri = f"file:{_quoted(file)}?mode=ro"
    if not LEAVES_NO_FILES.get():
        return uri
    # SQLite cannot read a -wal file without a -shm file, so a copy that lacks it gets one.
    has_index = file.with_name(f"{file.name}-shm").exists()
    return f"{uri}&immutable={int(is_closed(file))}&readonly_shm={int(has_index)}"


def is_closed(file: Path) -> bool:
    """Whether the database has no -wal file: no bus has it open, and the file itself has all commits."""
    return not file.with_name(f"{file.name}-wal").exists()


def primary_code(error: sqlite3.Error) -> int:
    """SQLite's result code without the extended part; 0 where the error is not SQLite's."""
    code: int = getattr(error, "sqlite_errorcode", 0)
    return code & 0xFF


def as_store_error(error: sqlite3.Error, file: Path | str = "the store") -> StoreError:
    """The StoreError for an error of SQLite."""
    match primary_code(error):
        case sqlite3.SQLITE_FULL:
            return StoreFull(f"{file}: the disk is full")
        case sqlite3.SQLITE_CORRUPT | sqlite3.SQLITE_NOTADB:
            return StoreCorrupt(f"{file} is damaged ({error}). esb has not changed it")
        case sqlite3.SQLITE_BUSY | sqlite3.SQLITE_LOCKED:
            return StoreLocked(f"{file} is locked by another program")
        case sqlite3.SQLITE_READONLY | sqlite3.SQLITE_CANTOPEN | sqlite3.SQLITE_PERM:
            return StoreError(f"{file} cannot be written: {error}. Check that the folder and the disk are writable")
        case sqlite3.SQLITE_IOERR if error.sqlite_errorcode == sqlite3.SQLITE_IOERR_GETTEMPPATH:
            lack = NoTemporaryFolder("SQLite can write neither to TMPDIR nor to /var/tmp or /tmp")
            return StoreError(str(lack), code=lack.code)
        case _:
            return StoreError(f"{file}: {error}")


@contextmanager
def disk_errors(place: Path) -> Iterator[None]:
    """Turns errors of SQLite and of the file system into StoreError."""
    try:
        yield
    except sqlite3.Error as error:
        raise as_store_error(error, place) from error
    except OSError as error:
        raise as_disk_error(error, error.filename or str(place)) from error
