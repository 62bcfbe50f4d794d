"""The parts of `esb run`, `esb backup`, `esb restore` and `esb doctor` that deal with several workers."""

import asyncio
import logging
import sqlite3
import time
from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from esb.admin.store.data_folder import check_path_length, worker_folder
from esb.admin.store.saved_owners import LoadLast, read_owners
from esb.cli.cli_part import DoctorChecks, Finding, WorkerCommands
from esb.cli.doctor import make_finding
from esb.cli.service_manager import ServiceManager
from esb.config.model import Config
from esb.config.store_key import store_cipher
from esb.engine.register.naming import bind_offline
from esb.engine.store.sqlite.conversion_room import migration_bytes, require_room
from esb.engine.store.sqlite.locations import find_stores
from esb.engine.store.sqlite.machine_needs import require_needs
from esb.engine.store.sqlite.open_checks import DATABASE_NAME, check_store_keys, lock_folder, read_only_uri
from esb.errors import EsbError, StoreError
from esb.features.workers.backup import back_up_workers, restore_all
from esb.features.workers.ownership import describe_divided_groups
from esb.features.workers.retired_stores import describe_orphan_stores
from esb.features.workers.store_assignment import assign_stores
from esb.features.workers.supervisor import Supervisor, worker_config
from esb.features.workers.worker_group import WorkerGroup

log = logging.getLogger("esb")

WORKER_END_GRACE_S = 5.0
"""Seconds beyond `drain` that workers get to end after their supervisor has died."""


def _supervise(config: Config, count: int, words: Sequence[str], load_last: LoadLast, manager: ServiceManager) -> int:
    """Checks and assigns the stores, then runs the supervisor until the bus stops. Returns the exit code."""
    require_needs(config.data_folder)
    cipher = store_cipher(config)
    for folder in find_stores(config.data_folder).values():
        check_store_keys(folder / DATABASE_NAME, cipher)
    check_path_length(worker_folder(config.data_folder, count))
    _wait_for_stores(config)
    _require_room_for_migrations(config.data_folder)
    numbers = assign_stores(config, count, time.time(), load_last)
    return asyncio.run(Supervisor(config, count, numbers, words, manager).run())


def _require_room_for_migrations(data: Path) -> None:
    """Raises StoreError if a disk lacks the room to migrate all of its stores at once, as the workers do. Each worker
    reports other faults of its store itself.
    """
    needed: dict[int, tuple[Path, int]] = {}
    for folder in find_stores(data).values():
        uri = read_only_uri(folder / DATABASE_NAME)
        disk = folder.stat().st_dev
        with suppress(sqlite3.Error), closing(sqlite3.connect(uri, uri=True)) as db:
            first, size = needed.get(disk, (folder, 0))
            needed[disk] = (first, size + migration_bytes(db))
    for folder, size in needed.values():
        require_room(folder, size, "converting the stores of all workers")


def _wait_for_stores(config: Config) -> None:
    """Returns when no other bus uses these stores. Workers whose supervisor has died end within `drain`; after that the
    start fails, before any worker is started."""
    until = time.monotonic() + float(config.bus.drain) + WORKER_END_GRACE_S
    for folder in {config.data_folder, *find_stores(config.data_folder).values()}:
        while True:
            try:
                with lock_folder(folder):
                    break
            except StoreError as error:
                if time.monotonic() > until:
                    raise
                log.warning("%s: waiting until it ends", error)
                time.sleep(2)


def _check_owners(config: Config) -> list[Finding]:
    """Returns the findings of `esb doctor` about the stores of retired workers, and about groups of routes that are
    divided among several stores.
    """
    if not find_stores(config.data_folder).keys() - {0}:
        return []
    try:
        config = bind_offline(config)
        owners = read_owners(config)
    except EsbError as error:
        return [make_finding("workers", False, str(error), warn=True)]
    stores = describe_orphan_stores(config, owners, time.time())
    findings = [make_finding(str(folder), True, text) for folder, text in stores.items()]
    if warning := describe_divided_groups(config, owners):
        findings.append(make_finding("workers", False, warning, warn=True))
    return findings


CHECKS: Final = DoctorChecks(always=_check_owners)
WORKER_COMMANDS: Final = WorkerCommands(
    supervise=_supervise,
    make_group=WorkerGroup,
    adapt_config=worker_config,
    back_up=back_up_workers,
    restore=restore_all,
)
