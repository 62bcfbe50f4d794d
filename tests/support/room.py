"""Sets the free space of a `small_disk`."""

import os
import re
import shutil
from pathlib import Path


def leave_free(disk: Path, size: int) -> None:
    ballast = disk / "ballast"
    ballast.unlink(missing_ok=True)
    with ballast.open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(disk).free - size)


def named_megabytes(error: str) -> int:
    """The space that S521 asks for."""
    found = re.search(r"needs (\d+) MB", error)
    assert found is not None, error
    return int(found[1])
