"""Stored files that wait in `work` to be deleted, because their sender may only have paused.

The name of such a file has the size that is stored, so that a restart forgets nothing.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from esb_plugins.adapters.file.claimed_files import split_claimed
from esb_plugins.file_kit.new_names import fit_name
from msgspec import Struct

_PENDING_NAME: Final = re.compile(r"([0-9a-f]{32})-(\d+)\.(.+)", re.DOTALL)


class PendingDelete(Struct, frozen=True):
    path: Path
    claim_id: str
    size: int
    name: str


def pending_name(claimed: Path, size: int) -> str:
    claim_id, name = split_claimed(claimed)
    return fit_name(f"{claim_id}-{size}.{Path(name).stem}", Path(name).suffix)


def is_pending(path: Path) -> bool:
    return _PENDING_NAME.fullmatch(path.name) is not None and path.parent.name == "work"


def list_pending(folder: Path) -> list[PendingDelete]:
    """The waiting files of a watched folder."""
    matches = {path: _PENDING_NAME.fullmatch(path.name) for path in folder.glob("work/*")}
    return [
        PendingDelete(path, claim_id=match[1], size=int(match[2]), name=match[3])
        for path, match in matches.items()
        if match
    ]


def delete_files(paths: Sequence[Path]) -> None:
    for path in paths:
        path.unlink(missing_ok=True)
