"""Finds the old files of a folder that no source reads."""

import stat
from collections.abc import Callable
from os import scandir
from pathlib import Path

from msgspec import Struct

MAX_NAMES = 100
"""Maximum number of names in the result of one search."""


class Unread(Struct, frozen=True):
    """The reason why a file is not read. It is reported when the file is `after_s` seconds old."""

    reason: str
    after_s: float
    is_about_marker: bool = False


def find_unread(folder: Path, now: float, explain: Callable[[str], Unread | None]) -> dict[str, str]:
    """Returns the names of old files with the reason why no source reads them. `explain` returns None for a file that
    will be read. Raises OSError."""
    reasons: dict[str, str] = {}
    with scandir(folder) as entries:
        for entry in entries:
            if entry.name.startswith(".") or len(reasons) >= MAX_NAMES:
                continue
            unread = explain(entry.name)
            if unread is not None and _age_s(Path(entry.path), now) >= unread.after_s:
                reasons[entry.name] = unread.reason
    return dict(sorted(reasons.items()))


def _age_s(path: Path, now: float) -> float:
    """Returns the seconds since a file was written or moved here, or -1 for anything but a regular file."""
    try:
        state = path.stat(follow_symlinks=False)
    except OSError:
        return -1.0
    return now - max(state.st_mtime, state.st_ctime) if stat.S_ISREG(state.st_mode) else -1.0
