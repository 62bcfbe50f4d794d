"""The folders of `esb backup`, and the dated ones of `--keep`, for the command and for the bus."""

import re
import shutil
from contextlib import suppress
from datetime import UTC, datetime
from itertools import count
from pathlib import Path
from typing import Final

_NAME: Final = r"esb-\d{4}-\d\d-\d\dT\d{6}Z"


def dated_place(folder: Path, now: float) -> Path:
    """The place of a new backup in this folder. When the name is in use it gets the next second."""
    places = (folder / f"esb-{datetime.fromtimestamp(at, UTC):%Y-%m-%dT%H%M%S}Z" for at in count(int(now)))
    return next(place for place in places if not place.exists())


def identify_folder(place: Path) -> str:
    """Returns the device and inode of the nearest existing folder above an absolute path, or "" if it has none.

    Two processes that get the same text mean the same folder by that path."""
    for folder in place.parents:
        with suppress(OSError, ValueError):
            state = folder.stat()
            return f"{state.st_dev}:{state.st_ino}"
    return ""


def list_dated(folder: Path) -> list[Path]:
    """The finished backups in a folder, the oldest first."""
    return sorted(path for path in folder.iterdir() if re.fullmatch(_NAME, path.name))


def delete_backup(place: Path) -> None:
    """Deletes the folder of a backup. It is renamed first, so that a half-deleted backup does not look complete. Raises
    OSError.
    """
    shutil.rmtree(place.rename(place.with_name(f"{place.name}.part")))


def delete_incomplete(folder: Path) -> None:
    """Deletes the remains of interrupted backups. No backup may be running."""
    for path in folder.glob("*.part"):
        if re.fullmatch(rf"{_NAME}\.part", path.name):
            shutil.rmtree(path, ignore_errors=True)


def delete_oldest(newest: Path, keep: int) -> list[Path]:
    """Deletes dated backups beside `newest` until `keep` are left, and returns them. Raises OSError."""
    others = [path for path in list_dated(newest.parent) if path != newest]
    oldest = others[: max(0, len(others) - (keep - 1))]
    for path in oldest:
        delete_backup(path)
    return oldest
