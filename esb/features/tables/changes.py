"""Changes one table of the running configuration, whatever else has changed on disk.

The rename of the file decides: the store has the change as pending before it, and as done once it runs. `recover`
completes a pending change whose file was written, and drops any other."""

import asyncio
import errno
import fcntl
import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final
from uuid import uuid4

import msgspec
from msgspec.structs import replace

from esb.admin.changes.applying import set_files_notice, with_open_admin
from esb.admin.changes.approvals import ChangeState
from esb.admin.changes.findings import require_table_answers
from esb.admin.changes.rule_check import require_no_new_breach
from esb.admin.monitoring.audit import name_both
from esb.admin.store import config_history
from esb.config import locations
from esb.config.durable_write import write_whole
from esb.config.loader import load_with_warnings
from esb.config.model import Config
from esb.config.rules import RulesBroken
from esb.config.sections.files.config_files import compute_hashes
from esb.config.sections.tables.csv_file import LOOKUPS_FOLDER
from esb.config.stored_tables import (
    EDITS_FOLDER,
    STORED_FOLDER,
    StoredTable,
    edits_path,
    read_all_stored,
    stored_path,
    version_of,
)
from esb.engine.bus import Bus
from esb.engine.process_memory import building_config
from esb.engine.reload import switch_config
from esb.engine.store.config_changes import TABLE_CHANGE
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.outbox import engine_queries
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.reader import query_store
from esb.engine.store.sqlite.locations import find_stores
from esb.errors import ConfigError, EsbError, Problem, StoreError
from esb.features.canary.control import stay_undone
from esb.features.canary.slot import CanarySlot
from esb.features.drafts import queries
from esb.features.tables import history
from esb.features.tables.history import TableChange, unpack_contents
from esb.features.tables.open_edits import drop_rolled_back, read_all_edits, read_disk, record_change
from esb.features.tables.template_rows import require_safe_rows, try_logins

_READ_ONLY: Final = (errno.EROFS, errno.EACCES, errno.EPERM, errno.EBUSY)
"""EBUSY is the error of a rename onto a file that is mounted by itself."""


class TableConflict(EsbError):
    """The table, its file or its draft has changed meanwhile."""

    code = "C940"
    admin_status = 409


async def read_definition(bus: Bus, config_hash: str) -> bytes:
    definition = await bus.store.read(engine_queries.definition, config_hash)
    if definition is None:
        raise StoreError(f"the store lacks the configuration {config_hash[:12]}. Restart the bus")
    return definition


async def read_table_file(bus: Bus, name: str, config_hash: str) -> bytes:
    """The file of a table as a stored configuration has it."""
    files = await asyncio.to_thread(locations.decode_companion_files, await read_definition(bus, config_hash))
    return files.get(f"{LOOKUPS_FOLDER}/{name}", b"")


async def load_changed(bus: Bus, name: str, content: bytes, folder: Path) -> tuple[Config, list[Problem]]:
    """Loads the running configuration with other content for one table. Returns it with its warnings.

    Its files are written to `folder`, which must exist for as long as it is used. Raises ConfigError.
    """
    running = bus.config
    registry = bus.registry

    def load(definition: bytes) -> tuple[Config, list[Problem]]:
        texts = locations.restore_config(definition, folder).texts
        if compute_hashes(running.file, folder, texts, registry)[0] != running.hash:
            raise ConfigError("files beside an included file have changed on disk. An admin must apply them first")
        (folder / LOOKUPS_FOLDER / name).write_bytes(content)
        return load_with_warnings(running.file, registry, texts, folder)

    config, problems = await asyncio.to_thread(load, await read_definition(bus, running.hash))
    return with_open_admin(running, await bus.adapt_config(config)), problems


async def require_rules(bus: Bus, name: str, config: Config) -> list[Problem]:
    """Checks a changed table for blocking findings, and against the house rules. Returns the warnings of those rules,
    or raises ConfigError.

    The problems of house rules are located at the table, because its editor knows no other file.
    """
    await require_table_answers(config, bus.config, bus.registry)
    try:
        problems = await require_no_new_breach(bus, config)
    except RulesBroken as error:
        raise RulesBroken([_at_table(name, item) for item in error.problems]) from None
    return [_at_table(name, item) for item in problems]


def _at_table(name: str, problem: Problem) -> Problem:
    return replace(problem, file=name, line=None, column=None)


async def apply_change(bus: Bus, change: TableChange, contents: bytes, *, is_first: bool = False) -> list[str]:
    """Puts a change of a table into effect, writes its file, and adds it to the history.

    `is_first` means that no worker or node has the change yet, so the logins of its rows may still refuse it. Then it
    returns a warning for each login that stays untested. The caller holds `files_lock`.

    Raises TableConflict, ConfigError, TargetsUnreachable and StoreError.
    """
    running = bus.config
    _, content = await asyncio.to_thread(unpack_contents, contents)
    version = version_of(await read_table_file(bus, change.name, running.hash))
    if version not in (change.before, change.after):
        raise TableConflict(f"{change.name} was changed meanwhile. Review the draft again")
    if version == change.after:
        async with bus.change_lock:
            await _commit(bus, running, running, change, contents)
        return []
    untested: list[str] = []
    folder = running.data_folder / "tables" / f"{uuid4().hex}-edited"
    trial = bus.parts[CanarySlot].trial
    try:
        with building_config():  # not for a review, whose garbage would stay for ever
            config, _ = await load_changed(bus, change.name, content, folder)
        await require_rules(bus, change.name, config)
        if is_first:
            await require_safe_rows(bus, config)
            untested = await try_logins(bus, config)
        commit = partial(_commit, bus, running, config, change, contents)
        await switch_config(bus, config, bus.registry, is_from_files=False, commit=commit)
        if trial is not None and trial.state == "undone" and bus.parts[CanarySlot].trial is None:
            bus.parts[CanarySlot].trial = trial
        await bus.store.write(partial(history.confirm_change, change=change))
    finally:
        await asyncio.to_thread(_prune_snapshots, folder, bus.config)
    return untested


def _prune_snapshots(newest: Path, running: Config) -> None:
    if running.snapshot_folder == newest:
        locations.delete_older_snapshots(newest, running)
    else:
        shutil.rmtree(newest, ignore_errors=True)


async def _commit(bus: Bus, running: Config, config: Config, change: TableChange, contents: bytes) -> None:
    """Makes a change durable: saves it as pending, writes the table's file, and records it in the journal."""
    if bus.config is not running:
        raise TableConflict("the configuration was changed at the same time. Try again")
    if config is not running and bus.parts[CanarySlot].is_running:
        raise TableConflict("another configuration is on trial as a canary. An admin must promote or undo it first")
    notice = await asyncio.to_thread(bus.parts[ChangeState].files_notice.text_for, config.file)
    plan = replace(config_history.actual_plan(running, config), table=change.name)
    moved = bus.outbound.moved_targets
    actor = name_both(change.authors, change.approver)
    action = OperatorAction(what=TABLE_CHANGE, actor=actor, why=f"{change.name}: {change.reason}")

    def announce(transaction: Transaction) -> None:
        history.save_change(transaction, change, contents, pending=True)
        config_history.save_intent(transaction, plan, action)

    await bus.store.write(announce)
    try:
        change = replace(change, replaces=await asyncio.to_thread(write_table, config, change, contents))
    except OSError as error:
        raise StoreError(f"{change.name} cannot be saved: {error}") from error
    try:
        await asyncio.to_thread(_save_for_start, bus, config)
    except OSError as error:
        raise StoreError(f"{change.name} is written, and takes effect as soon as this error ends: {error}") from error

    def record(transaction: Transaction) -> None:
        history.save_change(transaction, change, contents, pending=config is not running)
        if config is not running:
            config_history.save_change(transaction, plan, action, moved)
        else:
            config_history.log_unless_recorded(transaction, action, f"table {change.name}", config.hash)

    await stay_undone(bus, config)
    await bus.store.write(record)
    if notice and not await asyncio.to_thread(locations.differs_from_disk, config, bus.registry):
        notice = ""
        await asyncio.to_thread(locations.accept_files, config)
    await asyncio.to_thread(set_files_notice, bus, notice)


def _save_for_start(bus: Bus, config: Config) -> None:
    """Saves the changed configuration as the last good one, which the next start can fall back on."""
    workers = bus.cluster.workers
    if config is not bus.config and workers.number != 0:  # worker 1 writes to the folder of store 0
        locations.save_last_good(config)
        if workers.own_folder is not None and workers.number == 1:
            locations.copy_worker_snapshot(workers.folder, workers.own_folder)


def write_table(config: Config, change: TableChange, contents: bytes) -> list[str]:
    """Writes the changed table to its file, or to the data folder if the file is read-only.

    In the second case it returns the versions of the file that the stored table replaces, and otherwise []. Raises
    TableConflict if the file has another change, and OSError.
    """
    before, content = unpack_contents(contents)
    with _locking(locations.bus_data_folder(config.data_folder)):
        known = read_all_edits(config).get(change.name)
        if known is not None and known.undecided and known.last_change == change.id and change.before == change.after:
            return []  # a new worker takes over the history, and must leave the deployed file as it is
        locations.extend_rejection(config, {config.folder / LOOKUPS_FOLDER / change.name: content})
        found = read_disk(config, change.name)
        is_written = read_disk(config, change.name, keeps_edits=False) == content
        if not is_written and version_of(found) not in (change.before, change.disk, change.after):
            raise TableConflict(f"the file {change.name} was changed on disk meanwhile. Review the draft again")
        if not is_written and version_of(found) == change.disk != change.before:
            drop_rolled_back(config, change.name, before)
        replaces = _write_or_store(config, change.name, content)
        # A node that has missed changes begins with an earlier version.
        record_change(config, change, found if version_of(found) == change.before else before, content)
        return replaces


def _write_or_store(config: Config, name: str, content: bytes) -> list[str]:
    data = locations.bus_data_folder(config.data_folder)
    path = config.folder / LOOKUPS_FOLDER / name
    stored = stored_path(data, name)
    try:
        if path.read_bytes() != content:
            write_whole(path.resolve(), content)
    except OSError as error:
        if error.errno not in _READ_ONLY:
            raise
        earlier = read_all_stored(data).get(name, StoredTable([], b""))
        found = version_of(read_disk(config, name, keeps_edits=False))
        replaces = list(dict.fromkeys([*earlier.replaces, found]))
        stored.parent.mkdir(exist_ok=True)
        write_whole(stored, msgspec.msgpack.encode(StoredTable(replaces, content)))
        return replaces
    stored.unlink(missing_ok=True)
    return []


@contextmanager
def _locking(data: Path) -> Iterator[None]:
    """Holds a file lock for the tables, because the workers of a machine write the same files."""
    with (data / "tables.lock").open("a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


async def recover(bus: Bus) -> list[TableChange]:
    """Completes or drops the changes that were interrupted, and returns the completed ones. The caller holds
    `files_lock`."""
    completed = []
    for change in await bus.store.query(history.read_pending):
        contents = await bus.store.query(history.read_content, change.name, change.id)
        written = await asyncio.to_thread(read_disk, bus.config, change.name, keeps_edits=False)
        if contents and version_of(written) == change.after:
            with suppress(RulesBroken):  # the draft stays, and the status names the file that is not applied
                await apply_change(bus, change, contents)
                completed.append(change)
                continue
        await bus.store.write(partial(history.delete_pending, id=change.id))
    return completed


async def check_stored(bus: Bus) -> None:
    """Compares the tables whose last change is only in the store with their files.

    A stored table is forgotten once its file has the same content. A file that was replaced by other content is
    reported. The caller holds `files_lock`.
    """
    for name, change in (await bus.store.query(history.read_newest)).items():
        path = bus.config.folder / LOOKUPS_FOLDER / name
        trouble = ""
        if change.replaces and path.is_file():
            version = version_of(await asyncio.to_thread(path.read_bytes))
            if version == change.after:
                await forget_stored(bus, change)
            elif version not in change.replaces:
                trouble = f"{name} was replaced on disk before its last change was exported. See the table's history"
        report_trouble(bus, f"file.{name}", trouble)


async def forget_stored(bus: Bus, change: TableChange) -> None:
    """Deletes the stored copy of a table that replaced its read-only file, so that the file is used again."""
    if change.replaces:
        await asyncio.to_thread(_delete_stored, bus.cluster.workers.folder, change)
        contents = await bus.store.query(history.read_content, change.name, change.id)
        await bus.store.write(partial(history.save_change, change=replace(change, replaces=[]), content=contents))


def _delete_stored(data: Path, change: TableChange) -> None:
    with _locking(data):
        stored = read_all_stored(data).get(change.name)
        if stored is not None and version_of(stored.content) == change.after:
            stored_path(data, change.name).unlink()


def restore_stored(data: Path) -> bool:
    """Writes the stored tables and open edits from the store to the data folder, if that lacks them.

    This runs before a start, and is needed after a backup was restored. Returns whether any file was written.
    """
    with suppress(StoreError, OSError):  # the start reports them
        stores = find_stores(data)
        files = query_store(stores.get(1) or stores[min(stores)], _read_missing, data) if stores else {}
        for path, content in files.items():
            path.parent.mkdir(exist_ok=True)
            write_whole(path, content)
        return bool(files)
    return False


def _read_missing(db: sqlite3.Connection, data: Path) -> dict[Path, bytes]:
    files = {}
    newest = {} if (data / STORED_FOLDER).exists() else history.read_newest(db)
    for name, change in newest.items():
        contents = history.read_content(db, name, change.id) if change.replaces else None
        if contents:
            table = StoredTable(change.replaces, unpack_contents(contents)[1])
            files[stored_path(data, name)] = msgspec.msgpack.encode(table)
    copies = [] if (data / EDITS_FOLDER).exists() else queries.read_drafts(db, "edits")
    for row in copies:
        found = queries.read_draft(db, "edits", row.id)
        if found is not None:
            files[edits_path(data, row.id)] = found[1]
    return files


def report_trouble(bus: Bus, subject: str, text: str) -> None:
    """Shows a problem in the status; an empty text ends it."""
    if text:
        bus.services.health(f"table.{subject}", "degraded", text)
    else:
        bus.services.healths.pop(f"table.{subject}", None)
