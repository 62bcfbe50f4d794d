"""Keeps accepted files in `work` for a while before they are deleted, because their sender may only have paused.

The name of such a file contains the size that was read, so that growth is also noticed after a restart."""

import re
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from esb_plugins.adapters.file.claimed_files import require_gone, split_claimed
from esb_plugins.file_kit.new_names import fit_name
from msgspec import Struct

_PENDING_NAME: Final = re.compile(r"([0-9a-f]{32})-(\d+)\.(.+)", re.DOTALL)


class PendingDelete(Struct, frozen=True):
    """A file that waits at `path` to be deleted. `size` is the number of bytes that were read from it."""

    path: Path
    claim_id: str
    size: int
    name: str


def pending_name(claimed: Path, size: int) -> str:
    """Returns the name under which an accepted file waits in `work` to be deleted: `ID-SIZE.NAME`."""
    claim_id, name = split_claimed(claimed)
    return fit_name(f"{claim_id}-{size}.{Path(name).stem}", Path(name).suffix)


def is_pending(path: Path) -> bool:
    """Whether this is the path of a file that waits to be deleted."""
    return _PENDING_NAME.fullmatch(path.name) is not None and path.parent.name == "work"


def list_pending(folder: Path) -> list[PendingDelete]:
    """Returns the files of a watched folder that wait to be deleted."""
    matches = {path: _PENDING_NAME.fullmatch(path.name) for path in folder.glob("work/*")}
    return [
        PendingDelete(path, claim_id=match[1], size=int(match[2]), name=match[3])
        for path, match in matches.items()
        if match
    ]


def delete_files(paths: Sequence[Path]) -> dict[Path, OSError]:
    """Deletes files, and returns the error of each that stays."""
    errors = {}
    for path in paths:
        try:
            path.unlink(missing_ok=True)
            require_gone(path)
        except OSError as error:
            errors[path] = error
    return errors
