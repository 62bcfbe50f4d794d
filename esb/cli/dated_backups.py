"""Names backups by their time, and deletes the oldest ones (`esb backup --keep`)."""

from __future__ import annotations

import re
import shutil
from datetime import UTC, datetime
from itertools import count
from pathlib import Path
from typing import Final

_NAME: Final = re.compile(r"esb-\d{4}-\d\d-\d\dT\d{6}Z")


def dated_place(folder: Path, now: float) -> Path:
    """The place of a new backup in this folder. When the name is in use it gets the next second."""
    places = (folder / f"esb-{datetime.fromtimestamp(at, UTC):%Y-%m-%dT%H%M%S}Z" for at in count(int(now)))
    return next(place for place in places if not place.exists())


def delete_oldest(newest: Path, keep: int) -> list[Path]:
    """Deletes dated backups beside `newest` until `keep` are left, and returns them. Raises OSError."""
    others = sorted(path for path in newest.parent.iterdir() if _NAME.fullmatch(path.name) and path != newest)
    oldest = others[: max(0, len(others) - (keep - 1))]
    for path in oldest:
        # Renamed first, so that a half-deleted backup does not look complete.
        shutil.rmtree(path.rename(path.with_name(f"{path.name}.part")))
    return oldest
