"""`esb backup` and `esb restore`: copy the store, and put a copy back."""

import shutil
import time
from pathlib import Path

import click
import msgspec

from esb.cli.bus_config import find_bus
from esb.cli.cli_part import require_workers
from esb.cli.client import call_api
from esb.cli.options import config_option, json_option
from esb.cli.output import CommandError, as_command_errors, print_next, print_response, print_with_next
from esb.cli.terminal import print_line
from esb.config.dated_backups import dated_place, delete_oldest, identify_folder
lazy from esb.admin.operation.backup import BackedUp, back_up_store
lazy from esb.admin.request_types import BackupRequest
lazy from esb.admin.store.backup import Restored
lazy from esb.admin.store.backup import restore as restore_store
lazy from esb.admin.store.backup_failure import record_failure
lazy from esb.admin.store.data_folder import check_bus_keys, read_worker_count
lazy from esb.cli.config_files import load_config
lazy from esb.cli.connection import BusConfig
lazy from esb.clock import SystemClock
lazy from esb.engine.store.sqlite.locations import find_stores


def _request_backup(config: BusConfig, request: BackupRequest) -> BackedUp:
    """Asks for a backup.

    Also records a failure that no bus has seen, such as a missing secret or a store that cannot be opened."""
    try:
        response = call_api(config, back_up_store, request)
    except CommandError as error:
        if error.code != 1:  # with 1 the bus has answered
            record_failure(config.data_folder, error.message)
        raise
    return response


def _look_for_backup(place: Path) -> None:
    """Warns if the command does not see the backup, as with a bus in a container or on another machine."""
    try:
        place.stat()
    except FileNotFoundError:
        print_line(f"! {place} does not exist here. It is in the file system of the bus, so fetch it there", err=True)
    except OSError:
        pass  # this user may not look into the folders of the bus


@click.command(epilog="Example: esb backup nightly --keep 14")
@click.argument("place", metavar="DEST", type=click.Path(path_type=Path))
@click.option("--keep", type=click.IntRange(1), help="Make a dated backup inside DEST, and keep only this many.")
@config_option
@json_option
def backup(place: Path, keep: int | None, file: Path | None, as_json: bool) -> None:
    """Copy the store with all large bodies into the new folder DEST; with workers, all stores at the same moment. The
    bus continues to run and writes the copy itself, so it needs write permission there. The store of a stopped bus can
    be copied too.
    """
    place = place if keep is None else dated_place(place, time.time())
    config, _ = find_bus(file)
    request = BackupRequest(place=str(place.absolute()), seen=identify_folder(place.absolute()))
    response = _request_backup(config, request if keep is None else {**request, "dated": True})
    _look_for_backup(place.absolute())
    for early in response["deleted"]:
        print_line(f"! deleted {early} to leave room for the bus. To keep more backups, use another disk", err=True)
    print_response(response, as_json, lambda result: print_line(f"{result['backup']}: {result['bytes']} bytes"))
    try:
        if keep is not None:
            for deleted in delete_oldest(place, keep):
                print_line(f"deleted {deleted}", err=True)
    except OSError as error:
        raise CommandError(f"the backup is complete, but an old one cannot be deleted: {error}", 3) from error
    print_next(response)


@click.command(epilog="Example: esb restore nightly/esb-2027-03-01T020000Z")
@click.argument("place", metavar="SRC", type=click.Path(path_type=Path))
@config_option
@json_option
def restore(place: Path, file: Path | None, as_json: bool) -> None:
    """Restore a backup into the `data` folder of the configuration. No bus may run, and the folder may contain no
    store. After the next start all targets are paused, and esb says how many deliveries may be repeated; `esb resume
    bus` continues. Exits with 3 when the backup cannot be restored.
    """
    config, _ = load_config(file)
    with as_command_errors():
        check_bus_keys(place, config.data_folder)
        restored = _restore_stores(place, config.data_folder, SystemClock().now())
    count = read_worker_count(config.data_folder)
    command = "esb run" if count == 1 else f"esb run --workers {count}"
    response = {
        **msgspec.to_builtins(restored),
        "data": str(config.data_folder),
        "next": f"{command}, then esb resume bus",
    }
    print_with_next(response, as_json, lambda result: _print_restored(restored, config.data_folder))


def _restore_stores(place: Path, data: Path, now: float) -> Restored:
    if set(find_stores(place)) - {0} or (data / "workers").exists():
        return require_workers().restore(place, data, now)
    restored = restore_store(place, data, now)
    shutil.rmtree(data / "leases", ignore_errors=True)  # the checkpoints are newer than the restored store
    return restored


def _print_restored(restored: Restored, data: Path) -> None:
    print_line(f"{data}: {restored.copied}")
    print_line(
        "the accounting balances" if restored.balanced else ("THE ACCOUNTING DOES NOT BALANCE: esb account shows where")
    )
