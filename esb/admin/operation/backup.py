"""Backups on request of an operator: checks the folder, copies, and describes the result."""

import asyncio
import os
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import Any

from esb.admin.control_bus import ControlBus
from esb.admin.endpoints.declarations import NO_PREVIEW, post
from esb.admin.request_parsing import BadRequest, parse_action
from esb.admin.request_types import BackupRequest
from esb.admin.serializers import ProblemJson, WithNext
from esb.admin.store.backup_failure import is_backup_running, read_failure, recording_failure
from esb.admin.store.backup_room import make_room, measure_backup, require_sound
from esb.config.dated_backups import delete_incomplete, identify_folder
from esb.config.locations import bus_data_folder
from esb.engine.mounts.private_mounts import read_view
from esb.engine.store.sqlite.open_checks import disk_errors
from esb.errors import StoreError
from esb.remedies import READ_MANUAL


class BackedUp(WithNext):
    """The response to a backup. `deleted` lists the older backups that were deleted to make room."""

    backup: str
    bytes: int
    deleted: list[str]


async def make_backup(data: Path, request: Mapping[str, Any], copy: Callable[[Path], Awaitable[None]]) -> BackedUp:
    """Lets `copy` write the stores under `data` into the requested folder. Raises BadRequest and StoreError; the latter
    stays a problem of the status."""
    place = Path(request["place"])
    if not place.is_absolute():
        raise BadRequest("the path of a backup must be absolute")
    is_dated = bool(request.get("dated"))
    is_alone = not is_backup_running(data)
    with recording_failure(data), disk_errors(place):
        await asyncio.to_thread(_refuse_private_folder, place, request.get("seen"))
        if is_dated and is_alone:
            await asyncio.to_thread(delete_incomplete, place.parent)
        deleted = await asyncio.to_thread(make_room, data, place, is_dated=is_dated)
        await copy(place)
        if is_dated:
            await asyncio.to_thread(require_sound, place)
        size = await asyncio.to_thread(measure_backup, place)
    return {"backup": str(place), "bytes": size, "deleted": list(map(str, deleted)), "next": "esb status"}


def _refuse_private_folder(place: Path, seen: str | None) -> None:
    """Raises StoreError for a place that only the bus can see. A caller within the same service sees it too."""
    point = read_view(os.getpid()).find_private(place)
    if point is not None and seen != identify_folder(place):
        raise private_folder_error(place, point)


def private_folder_error(place: Path, point: Path) -> StoreError:
    """Returns the error for a backup in the private mount at `point`."""
    return StoreError(
        f"{place} is in a private {point} that only the bus can see. A backup there is deleted when the bus stops. "
        "Name another folder, such as /var/lib/esb/backups",
        code="S588",
    )


@post("/backup", seen=NO_PREVIEW, role="admin", ask="workers")
async def back_up_store(control: ControlBus, request: BackupRequest) -> BackedUp:
    """Backs up the store into a new folder on the machine of the bus."""
    backed_up = await make_backup(bus_data_folder(control.config.data_folder), request, control.access.copy_to)
    await control.record_action(parse_action(request, "backup"), backed_up["backup"])
    return backed_up


def backup_problems(control: ControlBus) -> list[ProblemJson]:
    """Returns a problem for the status if the last backup has failed. The bus stays ready."""
    reason = read_failure(bus_data_folder(control.config.data_folder))
    problem: ProblemJson = {
        "component": "backup",
        "state": "degraded",
        "title": "The last backup failed",
        "reason": f"{reason}. The next successful backup ends this problem",
        "remedies": [READ_MANUAL.of(topic="backup-and-restore")],
    }
    return [problem] if reason else []
