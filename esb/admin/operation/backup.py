"""Backups on request of an operator: checks the folder, copies, and describes the result."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from esb.admin.control_bus import ControlBus
from esb.admin.request_parsing import BadRequest, parse_action
from esb.admin.request_types import BackupRequest
from esb.admin.serializers import WithNext


class BackedUp(WithNext):
    backup: str
    bytes: int


def parse_folder(request: Mapping[str, Any]) -> Path:
    """The folder for the backup. Raises BadRequest."""
    folder = Path(request["place"])
    if not folder.is_absolute():
        raise BadRequest("the path of a backup must be absolute")
    return folder


def describe_backup(folder: Path) -> BackedUp:
    """The response to a finished backup."""
    size = sum(item.stat().st_size for item in folder.rglob("*") if item.is_file())
    return {"backup": str(folder), "bytes": size, "next": "esb status"}


async def back_up_store(control: ControlBus, request: BackupRequest) -> BackedUp:
    """Copies the store, as of one moment and with all bodies, into a new folder."""
    folder = parse_folder(request)
    await control.access.copy_to(folder)
    await control.record_action(parse_action(request, "backup"), str(folder))
    return describe_backup(folder)
