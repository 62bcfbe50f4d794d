"""Trigger files (option `trigger`): a marker file signals that other files are complete, and is removed with them.

The released files are recorded before the marker is removed, and the record is deleted after all of them are claimed.
After a crash in between, the next start claims the same files, and the marker never releases later ones.
"""

import os
import re
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from uuid import uuid4

from esb_plugins.adapters.file import claimed_files, durable_files
from esb_plugins.adapters.file.durable_files import FileState
from esb_plugins.file_kit.markers import Trigger
from msgspec import Struct

OnError = Callable[[str, OSError], None]
"""Gets the name of a file that cannot be moved, and the error."""
_RECORD_NAME = re.compile(r"\.[0-9a-f]{32}\.release")


class Release(Struct, frozen=True):
    """A marker file and the data files that it declares complete, with the state in which they were seen."""

    marker: FileState
    files: tuple[FileState, ...]


def find_releases(
    trigger: Trigger, folder: Path, present: Sequence[FileState], ready: Sequence[FileState]
) -> list[Release]:
    """Returns each marker file of a folder with the data files that it declares complete.

    A marker for several files counts only when all of them that are present are settled.
    """
    present_counts = Counter(trigger.key(item.name) for item in present)
    groups: dict[str, list[FileState]] = {}
    for item in ready:
        groups.setdefault(trigger.key(item.name), []).append(item)
    settled = {key: files for key, files in groups.items() if len(files) >= present_counts[key]}
    candidates = ((_find_marker(folder, trigger.marker_spellings(key)), files) for key, files in settled.items())
    return [Release(marker, tuple(files)) for marker, files in candidates if marker is not None]


def _find_marker(folder: Path, names: Sequence[str]) -> FileState | None:
    """Returns the state of the first of these files that exists, or None."""
    return next((state for name in names if (state := durable_files.read_state(folder, name))), None)


def claim_release(
    folder: Path, work: Path, release: Release, on_error: OnError = claimed_files.raise_error
) -> list[Path]:
    """Removes a marker file, and moves the data files that it declares complete into `work`.

    Nothing happens if one of the files has changed since the scan. `on_error` gets the name of each file that cannot be
    moved now. `finish_releases` moves such files later, and also completes the release if this function raises OSError.
    """
    if any(durable_files.read_state(folder, item.name) != item for item in release.files):
        return []
    work.mkdir(exist_ok=True)
    record = work / f".{uuid4().hex}.release"
    durable_files.replace_file(
        record, "".join(_encode_state(item) for item in (release.marker, *release.files)).encode()
    )
    return _claim_recorded(folder, work, release, record, on_error)


def finish_releases(folder: Path, work: Path, on_error: OnError = claimed_files.raise_error) -> None:
    """Claims the remaining data files of each marker file whose handling a crash has interrupted."""
    if not work.is_dir():
        return
    for record in sorted(path for path in work.iterdir() if _RECORD_NAME.fullmatch(path.name)):
        marker, *files = (_parse_state(line) for line in record.read_text().splitlines())
        _claim_recorded(folder, work, release=Release(marker, tuple(files)), record=record, on_error=on_error)


def _claim_recorded(folder: Path, work: Path, release: Release, record: Path, on_error: OnError) -> list[Path]:
    """Removes a marker file, and moves its data files, which are listed in the file `record`, into `work`.

    The record stays while one of them cannot be moved.
    """
    remaining: list[str] = []

    def note_remaining(name: str, error: OSError) -> None:
        remaining.append(name)
        on_error(name, error)

    if durable_files.read_state(folder, release.marker.name) == release.marker:
        try:
            (folder / release.marker.name).unlink(missing_ok=True)
        except OSError as error:  # the same marker would release its files again
            on_error(release.marker.name, error)
            record.unlink(missing_ok=True)
            return []
        durable_files.sync_folder(folder)
    claimed = claimed_files.claim_files(
        folder, work, release.files, new_id=lambda: uuid4().hex, on_error=note_remaining
    )
    if not remaining:
        record.unlink(missing_ok=True)
    durable_files.sync_folder(work)
    return claimed


def _encode_state(item: FileState) -> str:
    """Encodes a file state as a line. The name is in hex, because it may contain line breaks or any bytes."""
    return f"{item.size} {item.mtime} {item.inode} {os.fsencode(item.name).hex()}\n"


def _parse_state(line: str) -> FileState:
    size, mtime, inode, name = line.split(" ")
    return FileState(os.fsdecode(bytes.fromhex(name)), int(size), int(mtime), int(inode))
