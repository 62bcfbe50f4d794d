"""Decides what becomes of the content that a waiting file had, when the file has changed.

A file that may be unfinished waits in its place (`end_wait.py`), where its sender may continue it or overwrite it.
Each source therefore keeps a copy of the content that it has seen.
"""

from functools import partial
from itertools import takewhile
from operator import eq
from pathlib import Path
from typing import BinaryIO, Final, Literal

from esb_plugins.file_kit.file_ends import open_content

Change = Literal["equal", "continued", "restarted", "replaced"]
"""`continued`: the file begins with the copy. `restarted`: the copy begins with the file, as during a second upload."""
Fate = Literal["keep", "drop", "submit"]

CHUNK_BYTES: Final = 65_536
REMOVED_LOG_TEXT: Final = "%s was removed while it waited for its end, and is not read"


def find_change(seen: bytes | Path, present: bytes | Path) -> Change:
    """Compares the copy of a file with its present content. Blocks, and raises OSError.

    NULs at the end do not count, because some senders reserve the room for a file with them.
    """
    with open_content(seen) as old, open_content(present) as new:
        common_bytes = _count_common_bytes(old, new)
        has_old_rest = _has_content_from(old, common_bytes)
        has_new_rest = _has_content_from(new, common_bytes)
    if has_old_rest:
        return "replaced" if has_new_rest else "restarted"
    return "continued" if has_new_rest else "equal"


def decide_fate(change: Change, *, is_waiting: bool) -> Fate:
    """Returns what becomes of a copy. `is_waiting` says whether the present content of its file waits too."""
    match change:
        case "replaced":
            return "submit"
        case "restarted":
            return "keep" if is_waiting else "submit"
        case "equal":
            return "keep" if is_waiting else "drop"
        case "continued":
            return "drop"


def _count_common_bytes(one: BinaryIO, other: BinaryIO) -> int:
    count = 0
    while chunk := one.read(CHUNK_BYTES):
        other_chunk = other.read(len(chunk))
        if chunk != other_chunk:
            are_equal = map(eq, chunk, other_chunk)
            return count + sum(takewhile(bool, are_equal))
        count += len(chunk)
    return count


def _has_content_from(file: BinaryIO, offset: int) -> bool:
    file.seek(offset)
    chunks = iter(partial(file.read, CHUNK_BYTES), b"")
    return any(chunk.strip(b"\0") for chunk in chunks)
